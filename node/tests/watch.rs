//! Who is dead, and how soon the others know: the watch ring of the shipped binary.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::support;
use crate::support::vitals;
use crate::support::{Host, cluster, kill, until};
use serde_json::Value;

/// Far more than it takes, and far less than silence would.
const EVIDENCE_MAX_MS: u64 = 2_500;

/// An agent that is back within this was never dead.
const GRACE: Duration = Duration::from_secs(3);

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    u64::try_from(since.as_millis()).expect("this century")
}

fn id(host: &Host) -> String {
    host.json(&["status"])["node"].as_str().expect("a key").to_owned()
}

/// What a host told of another since then, of this kind: each with its time.
fn events(host: &Host, kind: &str, node: &str, since: u64) -> Vec<Value> {
    let told = host.run(&["--json", "events"]).ok();
    let lines = told.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let is_meant = |event: &Value| {
        let at = event["at"].as_u64().expect("a time");
        event["event"] == kind && event["node"] == node && at >= since
    };
    lines.filter(is_meant).collect()
}

fn judged(host: &Host, node: &str, since: u64, opinion: &str) -> Option<Value> {
    let mut told = events(host, "node-judged", node, since).into_iter();
    told.find(|event| event["opinion"] == opinion)
}

fn state(host: &Host, node: &str) -> String {
    host.read(&format!("nodes/{node}"))["state"].as_str().expect("a state").to_owned()
}

/// All watch whom they should: until then a death is only a silence.
fn settled(hosts: &[Host]) {
    // As many watch each as each watches.
    let wanted = 2 * (hosts.len() - 1).min(3);
    until("everybody is watched", || hosts.iter().all(|host| established(host.agent()) >= wanted));
}

/// How many TCP connections a process has to others, its own listener aside.
fn established(pid: i32) -> usize {
    let table = std::fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap_or_default();
    let mut inodes = std::collections::BTreeSet::new();
    for line in table.lines().skip(1) {
        let columns: Vec<_> = line.split_whitespace().collect();
        if columns.get(3) == Some(&"01") {
            inodes.extend(columns.get(9).map(|inode| format!("socket:[{inode}]")));
        }
    }
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let links = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    links.filter(|link| inodes.contains(&*link.to_string_lossy())).count()
}

#[test]
fn a_dead_agent_is_known_to_all_others_in_a_moment_and_its_task_hides_nothing() {
    let hosts = cluster(5);
    let run = ["run", "-d", "--name", "s", "--replicas", "5", "--exec", "--", "sleep", "86400"];
    hosts[0].run(&run).ok();
    until("it runs everywhere", || hosts[0].running("s") == 5);
    settled(&hosts);
    let (dead, others) = hosts.split_last().expect("some");
    let (node, pid) = (id(dead), dead.agent());
    let killed = now_ms();
    kill(pid, "KILL");
    let mut took = Vec::new();
    for host in others {
        let mut event = Value::Null;
        until("the death is known", || {
            event = judged(host, &node, killed, "suspect").unwrap_or_default();
            event.is_object()
        });
        assert_eq!(event["cause"], "ended", "{event}");
        assert!(event["by"].as_array().is_some_and(|by| by.len() >= 2), "{event}");
        took.push(event["at"].as_u64().expect("a time") - killed);
    }
    println!("known to the others after {took:?} ms");
    assert!(took.iter().all(|took| *took < EVIDENCE_MAX_MS), "{took:?}");
    until("it is dead to all", || others.iter().all(|host| state(host, "h5") == "dead"));
    let judged = others[0].json(&["node", "inspect", "h5"])["judged"].clone();
    assert!(judged["cause"] == "ended" && judged["by"][0].is_string(), "{judged}");
    let doubted = others[0].json(&["status"])["doubted"]["h5"].clone();
    assert!(doubted["opinion"] == "dead" && doubted["cause"] == "ended", "{doubted}");
    assert!(doubted["by"][0].is_string(), "{doubted}");
    let told = others[0].run(&["events"]).ok();
    assert!(told.contains("node h5 is suspect: agent exited, reported by "), "{told}");
    dead.up();
    until("it is back", || others.iter().all(|host| state(host, "h5") == "ready"));
}

#[test]
fn an_agent_that_starts_again_in_time_was_never_dead() {
    let hosts = cluster(3);
    let node = id(&hosts[2]);
    // A machine that is busy may take longer, which proves nothing.
    for _ in 0..20 {
        settled(&hosts);
        let killed = now_ms();
        let begun = Instant::now();
        hosts[2].crash_agent();
        hosts[2].up();
        let took = begun.elapsed();
        until("it is back", || hosts[..2].iter().all(|host| state(host, "h3") == "ready"));
        if took < GRACE * 2 / 3 {
            for host in &hosts[..2] {
                assert_eq!(judged(host, &node, killed, "dead"), None);
                assert_eq!(events(host, "node-lost", &node, killed), Vec::<Value>::new());
            }
            return;
        }
    }
    panic!("no agent started within {GRACE:?}");
}

#[test]
fn a_paused_agent_is_missed_accuses_nobody_and_is_back_at_once() {
    let hosts = cluster(3);
    settled(&hosts);
    let (node, pid) = (id(&hosts[2]), hosts[2].agent());
    let paused = now_ms();
    kill(pid, "STOP");
    for host in &hosts[..2] {
        until("it is missed", || judged(host, &node, paused, "dead").is_some());
        let event = judged(host, &node, paused, "dead").expect("told");
        assert_eq!(event["cause"], "silent", "{event}");
        println!("dead after {} ms", event["at"].as_u64().expect("a time") - paused);
    }
    let resumed = now_ms();
    kill(pid, "CONT");
    for host in &hosts[..2] {
        until("it is back", || judged(host, &node, resumed, "alive").is_some());
        let event = judged(host, &node, resumed, "alive").expect("told");
        println!("back after {} ms", event["at"].as_u64().expect("a time") - resumed);
        assert_eq!(state(host, "h3"), "ready");
        let accused = judged(&hosts[2], &id(host), resumed, "suspect");
        assert_eq!(accused, None, "it accuses somebody");
    }
}

#[test]
fn whoever_goes_down_in_order_is_no_suspect() {
    let hosts = cluster(3);
    settled(&hosts);
    let (node, since) = (id(&hosts[2]), now_ms());
    hosts[2].run(&["down"]).ok();
    // Longer than a silent one would be left in peace.
    std::thread::sleep(GRACE + GRACE / 2);
    for host in &hosts[..2] {
        assert_eq!(events(host, "node-judged", &node, since), Vec::<Value>::new());
    }
}

#[test]
fn a_stranger_who_would_watch_gets_nothing() {
    let host = Host::new("h1");
    host.up();
    let agent = host.agent();
    let there = vitals::tcp(&host);
    let whole = [&b"watch 1\n"[..], &[7; 64]].concat();
    for hello in [&whole[..], &whole[..20], b"w", b"watch 2\nand so on"] {
        let mut stream = TcpStream::connect(there).expect("it listens");
        stream.set_read_timeout(Some(support::PATIENCE)).expect("set");
        stream.write_all(hello).expect("said");
        let mut heard = Vec::new();
        let _closed_or_reset = stream.read_to_end(&mut heard);
        assert_eq!(heard, b"", "{hello:?}");
    }
    until("it says who it was", || {
        let log = vitals::log(&host);
        log.contains("turned away") && log.contains("a watch without a valid token")
    });
    assert_eq!(host.agent(), agent, "the same agent");
}
