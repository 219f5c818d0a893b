//! More hosts than are all connected: the shipped binary keeps to its neighbours, and loses nobody.
//!
//! One cluster for all of it, for so many agents take a small machine whole.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::support::{Host, LOOK_EVERY, cluster, kill, until};
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::watch::{FULL_MAX, WATCHED};
use serde_json::Value;

/// Some more than are all connected.
const HOSTS: usize = FULL_MAX + 3;

/// Three on each side of the ring, and two chords.
const NEIGHBOURS_MAX: usize = 8;

/// Longer than it takes to lose a host that said nothing of its absence.
const AWAY: Duration = Duration::from_secs(9);

/// Enough to have dialed all, more than once.
const KNOCKING: Duration = Duration::from_secs(3);

/// The names of the hosts that one lists, and of which this holds.
fn listed(host: &Host, holds: impl Fn(&Value) -> bool) -> BTreeSet<String> {
    let nodes = host.read("nodes");
    let items = nodes["items"].as_array().into_iter().flatten().filter(|it| holds(it));
    items.map(|it| it["name"].as_str().expect("a name").to_owned()).collect()
}

fn connected(host: &Host) -> BTreeSet<String> {
    listed(host, |it| it["over"].is_string())
}

fn id(host: &Host) -> NodeId {
    host.json(&["status"])["node"].as_str().and_then(|id| id.parse().ok()).expect("its key")
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    u64::try_from(since.as_millis()).expect("this century")
}

/// Whom a host has lost since then.
fn lost(host: &Host, since: u64) -> BTreeSet<NodeId> {
    told_of(host, "node-lost", since)
}

/// Of whom a host has told such an event since then.
fn told_of(host: &Host, event: &str, since: u64) -> BTreeSet<NodeId> {
    let told = host.run(&["--json", "events"]).ok();
    let events = told.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let such = events.filter(|it| it["event"] == event && it["at"].as_u64() >= Some(since));
    such.map(|it| it["node"].as_str().and_then(|id| id.parse().ok()).expect("a key")).collect()
}

#[test]
fn many_hosts_keep_to_their_neighbours_and_know_of_all() {
    // A copy that knows more members than the first has neighbours later, and dials them all.
    let mut hosts = cluster(NEIGHBOURS_MAX + 2);
    let (twin, token) = (Host::new("twin"), hosts[0].invite(HOSTS as u32));
    let saved = twin.data().with_extension("backup").display().to_string();
    hosts[1].run(&["backup", &saved]).ok();
    for number in hosts.len() + 1..=HOSTS {
        let host = Host::new(&format!("h{number}"));
        host.join(&token);
        hosts.push(host);
    }
    hosts.sort_by_cached_key(|host| ContentHash::of(id(host).as_bytes()));
    until("each has its neighbours alone", || {
        let knows_all = |host| listed(host, |it| it["free"].is_object()).len() == HOSTS;
        hosts.iter().all(|host| knows_all(host) && connected(host).len() <= NEIGHBOURS_MAX)
    });
    until("the way to each neighbour is timed", || {
        listed(&hosts[0], |it| it["round_trip_us"].is_u64()) == connected(&hosts[0])
    });
    let paths = hosts[0].json(&["status"])["paths"].clone();
    assert!(paths["relayed"] == 0 && paths["round_trip_us"].is_u64(), "{paths}");
    a_copy_gets_in_nowhere(twin, &saved);
    let since = now_ms();
    let holder = work_is_placed_and_read_beyond_the_neighbours(&hosts);
    an_absence_is_excused_by_all(holder, &hosts, since);
    the_ring_closes_over_all_watchers_of_one(&hosts, since);
}

fn a_copy_gets_in_nowhere(twin: Host, saved: &str) {
    twin.run(&["restore", saved]).ok();
    twin.up();
    let end = Instant::now() + KNOCKING;
    while Instant::now() < end {
        assert_eq!(connected(&twin), BTreeSet::new());
        std::thread::sleep(LOOK_EVERY);
    }
}

fn work_is_placed_and_read_beyond_the_neighbours(hosts: &[Host]) -> &Host {
    let near = connected(&hosts[0]).into_iter().chain([hosts[0].name().to_owned()]);
    let far: Vec<_> = near.map(|name| format!("--constraint=node.hostname!={name}")).collect();
    let mut run = vec!["run", "-d", "--name", "far", "--replicas", "1"];
    run.extend(far.iter().map(String::as_str));
    run.extend(["--exec", "--", "sh", "-c", "echo from afar; exec sleep 86400"]);
    hosts[0].run(&run).ok();
    until("all see it run", || hosts.iter().all(|host| host.running("far") == 1));
    let (_, name, _) = hosts[0].tasks("far").remove(0);
    let holder = hosts.iter().find(|host| host.name() == name).expect("one of them");
    let near = connected(holder);
    let reader = hosts.iter().find(|host| host.name() != name && !near.contains(host.name()));
    let reader = reader.expect("one that is not connected with it");
    until("its output is read", || reader.run(&["logs", "far"]).ok().contains("from afar"));
    holder
}

fn an_absence_is_excused_by_all(holder: &Host, hosts: &[Host], since: u64) {
    let before = hosts[0].tasks("far");
    holder.run(&["down"]).ok();
    let back = Instant::now() + AWAY;
    until("it was away for long", || Instant::now() > back);
    holder.up();
    for host in hosts {
        until("it is back", || listed(host, |it| it["state"] == "ready").len() == HOSTS);
        assert_eq!(lost(host, since), BTreeSet::new(), "{}", host.name());
        assert_eq!(host.tasks("far"), before, "{}", host.name());
        let is_told = told_of(host, "node-away", since).contains(&id(holder));
        assert_eq!(is_told, host.name() != holder.name(), "{}", host.name());
    }
}

fn the_ring_closes_over_all_watchers_of_one(hosts: &[Host], since: u64) {
    let (frozen, others) = hosts.split_at(WATCHED + 1);
    let gone: BTreeSet<_> = frozen.iter().map(id).collect();
    let agents: Vec<_> = frozen.iter().map(Host::agent).collect();
    agents.iter().for_each(|agent| kill(*agent, "STOP"));
    until("all lose them", || others.iter().all(|host| lost(host, since).is_superset(&gone)));
    agents.iter().for_each(|agent| kill(*agent, "CONT"));
    for host in others {
        until("they are back", || listed(host, |it| it["state"] == "ready").len() == HOSTS);
        assert_eq!(lost(host, since), gone, "{} lost one that lives", host.name());
    }
}
