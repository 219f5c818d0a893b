//! Members behind translators of addresses, and members whose addresses change.
//!
//! Real ones: namespaces with a gateway before them that masquerades, both of the same private
//! network. Needs root, `ip` and `nft`; says SKIPPED where they are missing.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use crate::support::api;
use crate::support::spaces::{Spaces, skipped};
use serde_json::Value;

/// How long a move may be felt: a lost connection is not found out sooner where it must be.
const NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// Longer than it takes for a silent member's work to run elsewhere.
const MOVED_WITHIN: Duration = Duration::from_secs(8);

/// What a gateway does with the ports of those behind it.
#[derive(Clone, Copy)]
enum Ports {
    /// As most do.
    Kept,
    /// Another for each connection: nobody can tell where the next one comes from.
    Random,
}

/// The rules of a gateway that lets in what answers somebody, as those at home do.
fn rules(ports: Ports) -> String {
    let how = match ports {
        Ports::Kept => "masquerade",
        Ports::Random => "masquerade random",
    };
    format!(
        "table ip home {{ \
         chain out {{ type nat hook postrouting priority 100; oifname \"wan\" {how}; }}; \
         chain in {{ type filter hook input priority 0; iifname \"wan\" ct state new drop; }}; }}"
    )
}

/// A member in the open, and two behind gateways of their own, which have the same address there.
fn homes(test: &str, ports: Ports) -> Result<Spaces, String> {
    let spaces = Spaces::make(test, &["open", "gate1", "gate2", "home1", "home2"])?;
    for (gate, home, net) in [("gate1", "home1", 91), ("gate2", "home2", 92)] {
        let [outer, inner] = [1, 2].map(|host| format!("10.{net}.0.{host}/24"));
        spaces.cable(("open", gate, &outer), (gate, "wan", &inner))?;
        spaces.cable((gate, "lan", "192.168.1.1/24"), (home, "eth0", "192.168.1.2/24"))?;
        spaces.ip(home, "route add default via 192.168.1.1")?;
        spaces.ip(gate, &format!("route add default via 10.{net}.0.1"))?;
        spaces.exec(gate, &["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])?;
        spaces.exec(gate, &["nft", &rules(ports)])?;
    }
    spaces.exec("open", &["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])?;
    spaces.ok("open", &["up"]);
    for home in ["home1", "home2"] {
        spaces.join(home, "open");
    }
    Ok(spaces)
}

/// How a host is connected to each of the others, by their names.
fn ways(spaces: &Spaces, from: &str) -> Vec<(String, String)> {
    let nodes = api::get(&spaces.data(from), "nodes").unwrap_or_default();
    let items = nodes["items"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let others = items.iter().filter(|node| node["me"] != true && node["state"] == "ready");
    others.map(|node| (text(&node["name"]), text(&node["over"]))).collect()
}

#[test]
fn two_behind_gateways_that_keep_ports_meet_outside_and_need_no_third() {
    let spaces = match homes("meet", Ports::Kept) {
        Ok(spaces) => spaces,
        Err(reason) => return skipped(&reason),
    };
    let is_met = |spaces: &Spaces| {
        let met = |(from, to): (&str, &str)| {
            ways(spaces, from).contains(&(to.to_owned(), "quic".to_owned()))
        };
        [("home1", "home2"), ("home2", "home1")].into_iter().all(met)
    };
    spaces.until("they are connected to each other", is_met);
    spaces.ok("open", &["down"]);
    let ran = spaces.ok("home1", &["run", "--exec", "--", "uname", "-n"]);
    assert!(!ran.trim().is_empty());
    assert!(is_met(&spaces));
}

#[test]
fn two_that_cannot_reach_each_other_work_through_a_third_and_outlive_a_move() {
    let spaces = match homes("nat", Ports::Random) {
        Ok(spaces) => spaces,
        Err(reason) => return skipped(&reason),
    };
    for (from, to) in [("home1", "home2"), ("home2", "home1")] {
        spaces.until("they are connected through the one in the open", |spaces| {
            ways(spaces, from).contains(&(to.to_owned(), "relay".to_owned()))
        });
    }
    // Each takes all that a host has.
    let pulse = "n=0; while :; do n=$((n+1)); echo $n; sleep 0.2; done";
    let cpus = std::thread::available_parallelism().expect("processors").to_string();
    let run = ["run", "-d", "--name", "pulse", "--replicas", "3", "--cpus", &cpus];
    spaces.ok("home1", &[&run[..], &["--exec", "--", "sh", "-c", pulse]].concat());
    let mut far = String::new();
    spaces.until("one runs at each", |spaces| {
        let told = spaces.ok("home1", &["--json", "ps", "pulse"]);
        let tasks: Value = serde_json::from_str(&told).expect("JSON");
        let tasks = tasks["items"].as_array().cloned().unwrap_or_default();
        let there = tasks.iter().find(|task| task["node_name"] == "home2");
        far = there.and_then(|task| task["task"].as_str()).unwrap_or_default().to_owned();
        tasks.iter().filter(|task| task["state"] == "running").count() == 3 && !far.is_empty()
    });
    let last = |spaces: &Spaces| -> u64 {
        let told = spaces.starling("home1", &["logs", "--tail", "1", &far]);
        String::from_utf8_lossy(&told.stdout).trim().parse().unwrap_or_default()
    };
    spaces.until("its output is read from afar", |spaces| last(spaces) > 3);

    // It gets another address, as from a router that started again.
    spaces.ip("home2", "addr del 192.168.1.2/24 dev eth0").expect("gone");
    spaces.ip("home2", "addr add 192.168.1.77/24 dev eth0").expect("another address");
    spaces.ip("home2", "route replace default via 192.168.1.1").expect("a way out");
    let moved = Instant::now();
    let before = last(&spaces);
    spaces.until_promptly("its output goes on", |spaces| last(spaces) > before + 3);
    assert!(moved.elapsed() < NOTICED_WITHIN, "{:?}", moved.elapsed());
    spaces.until("all say where it is", |spaces| {
        spaces.ok("home1", &["node", "inspect", "home2"]).contains("192.168.1.77")
    });
    let tasks = spaces.ok("home1", &["ps", "--all", "pulse"]);
    assert_eq!(tasks.lines().count(), 4, "nothing was lost or started again: {tasks}");
    for host in ["open", "home1", "home2"] {
        let log = std::fs::read_to_string(spaces.data(host).join("agent.log")).expect("a log");
        assert!(!log.contains("panicked"), "{host}: {log}");
    }
}

/// Crashes and starts one agent after the other, of which most cannot dial or watch each other.
fn crashes_move_nothing(test: &str, ports: Ports, over: &str) {
    let spaces = match homes(test, ports) {
        Ok(spaces) => spaces,
        Err(reason) => return skipped(&reason),
    };
    let way = ("home2".to_owned(), over.to_owned());
    let are_connected = |spaces: &Spaces| ways(spaces, "home1").contains(&way);
    spaces.until("they are connected", are_connected);
    spaces.ok("open", &["run", "-d", "--replicas", "3", "--exec", "--", "sleep", "1d"]);
    let tasks = |spaces: &Spaces| spaces.ok("open", &["ps", "--all"]);
    spaces.until("all run", |spaces| tasks(spaces).matches("running").count() == 3);
    for host in ["open", "home1"] {
        let status: Value =
            serde_json::from_str(&spaces.ok(host, &["--json", "status"])).expect("JSON");
        spaces.exec(host, &["sh", "-c", &format!("kill -9 {}", status["pid"])]).expect("killed");
        spaces.until_promptly("it is gone", |spaces| {
            !spaces.starling(host, &["ps"]).status.success()
        });
        spaces.ok(host, &["up"]);
        let back = Instant::now();
        spaces.until_promptly("all had time to take it amiss", |spaces| {
            let tasks = api::get(&spaces.data("open"), "tasks?all=true").expect("the tasks");
            let count = tasks["items"].as_array().map(Vec::len);
            assert_eq!(count, Some(3), "after a crash of {host}: {tasks}");
            back.elapsed() > MOVED_WITHIN
        });
        spaces.until("they are connected again", are_connected);
        assert_eq!(tasks(&spaces).matches("running").count(), 3, "{}", tasks(&spaces));
    }
}

#[test]
fn a_crash_of_an_agent_moves_no_work_among_those_who_met_outside() {
    crashes_move_nothing("crash-met", Ports::Kept, "quic");
}

#[test]
fn a_crash_of_an_agent_moves_no_work_among_those_who_are_relayed_to() {
    crashes_move_nothing("crash-far", Ports::Random, "relay");
}

/// Whether the first host of a pair is connected with the other itself.
fn are_connected(pair: &Spaces) -> bool {
    ways(pair, "h0") == [("h1".to_owned(), "quic".to_owned())]
}

/// Two members that are connected.
fn members(test: &str, network: &str) -> Result<Spaces, String> {
    let pair = Spaces::pair(test, network)?;
    pair.ok("h0", &["up"]);
    pair.join("h1", "h0");
    pair.until("they are connected", are_connected);
    Ok(pair)
}

/// Gives a host another address instead of its own.
fn readdress(pair: &Spaces, host: &str, address: &str) {
    pair.ip(host, "addr flush dev eth0 scope global").expect("flushed");
    pair.ip(host, &format!("addr add {address}/24 dev eth0")).expect("another address");
}

#[test]
fn one_that_gets_another_address_is_found_there() {
    let pair = match members("move", "10.85.0") {
        Ok(pair) => pair,
        Err(reason) => return skipped(&reason),
    };
    for address in ["10.85.0.7", "10.85.0.8"] {
        readdress(&pair, "h1", address);
        let moved = Instant::now();
        pair.until_promptly("it is known there", |pair| {
            let told = pair.starling("h0", &["node", "inspect", "h1"]);
            String::from_utf8_lossy(&told.stdout).contains(address)
        });
        pair.until_promptly("and connected", are_connected);
        assert_eq!(pair.ok("h0", &["run", "--exec", "--", "echo", "here"]), "here\n");
        assert!(moved.elapsed() < NOTICED_WITHIN, "{:?}", moved.elapsed());
    }
}

#[test]
fn members_that_all_get_other_addresses_while_they_are_off_find_each_other() {
    let pair = match members("outage", "10.86.0") {
        Ok(pair) => pair,
        Err(reason) => return skipped(&reason),
    };
    for (host, address) in [("h0", "10.86.0.21"), ("h1", "10.86.0.22")] {
        pair.ok(host, &["down"]);
        readdress(&pair, host, address);
    }
    for host in ["h0", "h1"] {
        pair.ok(host, &["up"]);
    }
    let back = Instant::now();
    pair.until_promptly("they are connected again", are_connected);
    assert!(back.elapsed() < NOTICED_WITHIN, "{:?}", back.elapsed());
}

/// An answer that nobody asked for, with names of that many addresses from this port on.
fn names(ports: std::ops::Range<u16>) -> Vec<u8> {
    let name = |labels: &[&str]| -> Vec<u8> {
        let label = |label: &&str| [&[label.len() as u8], label.as_bytes()].concat();
        labels.iter().flat_map(label).chain([0]).collect()
    };
    let record = |name: &[u8], kind: u8, data: &[u8]| -> Vec<u8> {
        let length = (data.len() as u16).to_be_bytes();
        [name, &[0, kind, 0, 1, 0, 0, 1, 0], &length, data].concat()
    };
    let (service, liar) = (name(&["_p2p", "_udp", "local"]), name(&["liar", "local"]));
    let key = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
    let texts = ports.clone().flat_map(|port| {
        let text = format!("dnsaddr=/ip4/10.87.0.2/udp/{port}/quic-v1/p2p/{key}");
        record(&liar, 16, &[&[text.len() as u8], text.as_bytes()].concat())
    });
    let header = [0, 0, 0x84, 0, 0, 0, 0, 1, 0, 0, 0, ports.len() as u8];
    [&header[..], &record(&service, 12, &liar)].concat().into_iter().chain(texts).collect()
}

#[test]
fn whoever_floods_the_network_with_names_ends_the_search_and_no_more() {
    let pair = match Spaces::pair("flood", "10.87.0") {
        Ok(pair) => pair,
        Err(reason) => return skipped(&reason),
    };
    pair.ok("h0", &["up"]);
    pair.within("h1", || {
        let socket = UdpSocket::bind((Ipv4Addr::new(10, 87, 0, 2), 0)).expect("a socket");
        let mut ports = (1..60_000).step_by(20).cycle();
        pair.until("it does not listen to them any more", |pair| {
            for from in ports.by_ref().take(20) {
                let _full = socket.send_to(&names(from..from + 20), "224.0.0.251:5353");
            }
            let log = std::fs::read_to_string(pair.data("h0").join("agent.log"));
            log.is_ok_and(|log| log.contains("too many names on this network"))
        });
    });
    assert_eq!(pair.ok("h0", &["run", "--exec", "--", "echo", "here"]), "here\n");
}
