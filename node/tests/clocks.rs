//! Hosts whose clocks are years off: a board without a battery says 1970, a typing error 2036.
//! Nothing that hosts agree on may depend on what time it is.

use std::path::Path;

use crate::support;
use crate::support::{Host, until};
use testnet::fabric::clock::Clock;

/// Ten years.
const YEARS: i64 = 10 * 365 * 86_400;

/// A clock that is off by so many seconds.
fn clock(dir: &Path, skew: i64) -> Clock {
    let clock = Clock::at(dir.join(skew.to_string()));
    clock.make().and_then(|()| clock.skew(skew)).expect("a clock");
    clock
}

/// Joins with a clock that is off, and keeps it as long as it is up.
fn join(host: &Host, token: &str, clock: &Clock) {
    let mut join = host.command(&["join", token]);
    clock.give_to(&mut join);
    support::Told::from(join.output().expect("it runs")).ok();
}

#[test]
fn two_hosts_of_five_whose_clocks_are_years_off_work_like_the_others() {
    let dir = tempfile::tempdir().expect("a directory");
    let [ahead, behind] = [YEARS, -YEARS].map(|skew| clock(dir.path(), skew));
    let hosts = ["h1", "h2", "h3", "h4", "h5"].map(Host::new);
    hosts[0].up();
    join(&hosts[1], &hosts[0].invite(1), &ahead);
    // Invitations hold at those who made them, whatever the others think that the time is.
    hosts[2].join(&hosts[1].invite(1));
    join(&hosts[3], &hosts[2].invite(1), &behind);
    hosts[4].join(&hosts[3].invite(1));
    let all_ready =
        || hosts.iter().all(|host| host.run(&["node", "ls"]).ok().matches("ready").count() == 5);
    until("all know all", all_ready);
    let started = |host: &Host| host.json(&["status"])["started"].as_i64().expect("a time") / 1000;
    let off = [1, 3].map(|n| (started(&hosts[n]) - started(&hosts[0])) / (YEARS / 10));
    assert!(off[0] >= 9 && off[1] <= -9, "their clocks are off: {off:?}");

    let said = |host: &Host| {
        let warnings = host.read("status")["warnings"].to_string();
        ["ahead of those of most", "behind those of most"].map(|it| warnings.contains(it))
    };
    let [right, early, late] = [[false, false], [true, false], [false, true]];
    until("those say so who are off", || {
        hosts.each_ref().map(said) == [right, early, right, late, right]
    });

    for host in &hosts {
        let told = host.run(&["run", "--exec", "--", "echo", "done"]);
        assert_eq!(told.ok(), "done\n");
    }
    let spread = ["run", "-d", "--name", "web", "--replicas", "5", "--cpus", "0.8", "--exec"];
    hosts[3].run(&[&spread[..], &["--", "sleep", "86400"]].concat()).ok();
    until("one runs on each", || hosts.iter().all(|host| host.running("web") == 5));
    let (h2, h4) = (hosts[1].agent(), hosts[3].agent());
    hosts[0].run(&["stop", "web"]).ok();
    until("none runs", || hosts.iter().all(|host| host.running("web") == 0));
    assert!(all_ready(), "nobody is thought to be gone");
    assert_eq!((hosts[1].agent(), hosts[3].agent()), (h2, h4), "the same agents");
}

#[test]
fn what_was_written_before_a_clock_was_set_back_is_still_shown() {
    let dir = tempfile::tempdir().expect("a directory");
    let (host, clock) = (Host::new("h1"), clock(dir.path(), 0));
    let mut up = host.command(&["up"]);
    clock.give_to(&mut up);
    support::Told::from(up.output().expect("it runs")).ok();
    host.run(&["run", "--name", "count", "--exec", "--", "seq", "3"]).ok();
    clock.skew(-YEARS).expect("set back");
    assert_eq!(host.run(&["logs", "count"]).ok(), "1\n2\n3\n");
    assert_eq!(host.run(&["logs", "-n", "1", "count"]).ok(), "3\n");
}
