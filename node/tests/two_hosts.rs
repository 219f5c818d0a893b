//! The README's first five minutes, in two network namespaces joined by a cable.
//!
//! Each host has an address of its own and the default ports, as two machines
//! would. Needs root and `ip`; says SKIPPED where they are missing.

use crate::support::spaces::{Spaces, skipped};

#[test]
fn the_first_five_minutes_on_two_hosts() {
    let pair = match Spaces::pair("two", "10.84.0") {
        Ok(pair) => pair,
        Err(reason) => return skipped(&reason),
    };
    pair.ok("h0", &["up"]);
    pair.join("h1", "h0");
    for host in ["h0", "h1"] {
        pair.until("both are listed", |pair| {
            let nodes = pair.ok(host, &["node", "ls"]);
            nodes.contains("h0") && nodes.contains("h1") && nodes.matches("ready").count() == 2
        });
        let ran = pair.ok(host, &["run", "--exec", "--", "uname", "-n"]);
        assert!(!ran.trim().is_empty());
    }
    let web = ["run", "-d", "--name", "web", "--replicas", "2", "--exec", "--", "sleep", "1d"];
    pair.ok("h0", &web);
    pair.until("one copy on each host", |pair| {
        let tasks = pair.ok("h1", &["ps", "web"]);
        tasks.matches("running").count() == 2 && tasks.contains("h0") && tasks.contains("h1")
    });
    let sum = ["run", "--name", "sum", "--array", "10", "--exec", "--", "sh", "-c"];
    let sum = [&sum[..], &["echo $STARLING_INDEX"]].concat();
    assert_eq!(pair.ok("h1", &sum).lines().count(), 10);
    assert!(pair.ok("h1", &["why", "web"]).contains("h0"));
    pair.ok("h1", &["logs", "web"]);
    pair.ok("h1", &["stop", "web"]);
    pair.until("it is stopped everywhere", |pair| !pair.ok("h0", &["ps"]).contains("web"));
    pair.ok("h1", &["down"]);
    pair.ok("h0", &["down"]);
}
