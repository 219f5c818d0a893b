//! The shipped agent, killed at each of its syncs in turn, and on a disk that fails at one: what
//! it confirmed before is true afterwards.

use std::process::{Child, Stdio};
use std::time::Duration;

use crate::support;
use crate::support::{Host, until};
use testnet::sys::syncs::{Fault, Syncs, Watch};

/// Far more syncs than the life below has.
const SYNCS_MAX: u32 = 200;

/// Each job that a user was told of, and whether it is to run.
type Promises = Vec<(String, bool)>;

/// Founds a cluster in the foreground, under a fault.
fn begin(host: &Host, fault: Fault) -> (Child, Syncs) {
    let mut command = host.command(&["up", "--foreground"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let watch = Watch::of(&mut command, fault).expect("a filter");
    let child = command.spawn().expect("the binary runs");
    let syncs = watch.begin(&child).expect("watched");
    (child, syncs)
}

fn is_over(child: &mut Child) -> bool {
    child.try_wait().expect("a status").is_some()
}

/// Uses the agent for as long as it lives; what it confirmed, and whether that was all.
fn live(host: &Host, agent: &mut Child) -> (Promises, bool) {
    let mut promises = Promises::new();
    until("it answers, or is gone", || is_over(agent) || host.run(&["status"]).code == 0);
    for name in ["a", "b", "c"] {
        let sleep = ["run", "-d", "--cpus", "0.1", "--name", name, "--exec", "--", "sleep", "999"];
        if host.run(&sleep).code != 0 {
            return (promises, false);
        }
        promises.push((name.to_owned(), true));
    }
    if host.run(&["stop", "b"]).code != 0 {
        return (promises, false);
    }
    promises[1].1 = false;
    (promises, host.run(&["invite"]).code == 0)
}

/// A start on the same disk knows all that was promised.
fn check(host: &Host, promises: &Promises, when: &str) {
    host.up();
    let jobs = host.json(&["jobs", "-a"]);
    for (name, runs) in promises {
        let items = jobs["items"].as_array().expect("a list");
        let job = items.iter().find(|job| job["name"] == name.as_str());
        let state = job.map(|job| job["state"].as_str().unwrap_or_default());
        // One that is to run and is stopped was told to, by somebody who was told nothing.
        let is_kept = state.is_some_and(|state| *runs || state == "stopped");
        assert!(is_kept, "{when}: {name} is {state:?}, not what was confirmed: {promises:?}");
    }
    let running = promises.iter().filter(|(name, runs)| *runs && name != "b");
    running
        .for_each(|(name, _)| until(&format!("{when}: {name} runs"), || host.running(name) == 1));
}

#[test]
fn whatever_was_confirmed_before_a_kill_at_any_sync_is_true_afterwards() {
    let mut confirmed = 0;
    for at in 1..SYNCS_MAX {
        let host = Host::new("h1");
        let (mut agent, syncs) = begin(&host, Fault::Kill(at));
        let (promises, is_all) = live(&host, &mut agent);
        if is_all {
            println!("{} syncs, {confirmed} promises kept", at - 1);
            assert!(at > 5 && confirmed > 5, "hardly anything was tried");
            return;
        }
        let status = agent.wait().expect("it ends");
        assert!(status.code().is_none() && syncs.seen() == at, "{status}, {syncs:?}");
        confirmed += promises.len();
        check(&host, &promises, &format!("killed at sync {at}"));
    }
    panic!("it never came to the end");
}

#[test]
fn an_agent_whose_disk_fails_ends_and_its_tasks_do_not() {
    let host = Host::new("h1");
    let (mut agent, syncs) = begin(&host, Fault::Slow(Duration::ZERO));
    let (mut promises, is_all) = live(&host, &mut agent);
    assert!(is_all);
    until("it runs", || host.running("a") == 1);
    syncs.suffer(Some(Fault::Fail(0)));
    assert_ne!(host.run(&["stop", "c"]).code, 0, "nothing is confirmed that a disk refused");
    // What was asked then may be on the disk or not.
    promises.retain(|(name, _)| name != "c");
    let status = agent.wait().expect("it ends");
    assert!(status.code().is_some_and(|code| code != 0), "{status}");
    check(&host, &promises, "after a failed sync");
    assert_eq!(host.json(&["ps", "a"])["items"][0]["restarts"], 0, "it ran on");
}

#[test]
fn what_a_second_member_said_it_has_is_there_after_its_kill_and_the_loss_of_the_first() {
    let mut confirmed = 0;
    for further in 1..=6 {
        let hosts = support::cluster(2);
        hosts[1].run(&["down"]).ok();
        let (mut agent, syncs) = begin(&hosts[1], Fault::Slow(Duration::ZERO));
        let hears = || hosts[1].run(&["run", "-d", "--exec", "--", "true"]).code == 0;
        until("they hear each other", hears);
        syncs.suffer(Some(Fault::Kill(syncs.seen() + 1 + further)));
        // The large ones go past the journal's tail, and bring about checkpoints.
        let is_confirmed = |number: &usize| {
            let (name, load) =
                (format!("j{number}"), format!("X={}", "x".repeat(number % 2 * 100_000)));
            let words = ["run", "-d", "--name", &name, "-e", &load, "--cpus", "64"];
            hosts[0].run(&[&words[..], &["--exec", "--", "true"]].concat()).code == 0
        };
        let count = (0..50).take_while(is_confirmed).count();
        until("it was killed", || is_over(&mut agent));
        hosts[0].kill_all();
        hosts[1].up();
        (0..count).for_each(|number| drop(hosts[1].run(&["ps", &format!("j{number}")]).ok()));
        confirmed += count;
    }
    assert!(confirmed > 0, "nothing was tried");
}

#[test]
fn what_was_written_just_before_a_crash_is_taken_by_whoever_joins_later() {
    let [first, later] = ["h1", "h2"].map(Host::new);
    first.up();
    first.run(&["run", "-d", "--name", "a", "--exec", "--", "sleep", "999"]).ok();
    first.crash_agent();
    first.up();
    later.join(&first.invite(1));
    until("it knows the job", || later.run(&["ps", "a"]).out.contains("running"));
}

#[test]
fn an_agent_whose_own_log_finds_no_room_works_on() {
    let host = Host::new("h1");
    let full = std::fs::File::options().write(true).open("/dev/full").expect("it is there");
    let mut command = host.command(&["up", "--foreground"]);
    let mut agent = command.stdout(Stdio::null()).stderr(full).spawn().expect("the binary runs");
    until("it answers", || is_over(&mut agent) || host.run(&["status"]).code == 0);
    host.run(&["run", "--exec", "--", "true"]).ok();
    host.run(&["down"]).ok();
    assert!(agent.wait().expect("ends").success());
}
