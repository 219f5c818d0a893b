//! A host whose journal is damaged, through the shipped binary.

use std::fs;

use crate::support::{Host, cluster, until};

fn damage(host: &Host) {
    let journal = host.data().join("journal.redb");
    let mut bytes = fs::read(&journal).expect("read");
    bytes[4096..20_000].fill(0xa5);
    fs::write(&journal, bytes).expect("written");
}

#[test]
fn a_member_with_a_damaged_journal_hears_from_the_others_what_was_in_it_and_keeps_its_tasks() {
    let hosts = cluster(2);
    let there = "node.hostname==h2";
    let run = ["run", "-d", "--name", "s", "--constraint", there, "--exec", "--", "sleep", "86400"];
    hosts[1].run(&run).ok();
    until("it runs", || hosts[0].running("s") == 1);
    let before = hosts[0].json(&["ps", "s"])["items"][0].clone();
    hosts[1].crash_agent();
    damage(&hosts[1]);
    hosts[1].up();
    until("it is its own again", || {
        // The agent starts once more when it has recovered, and has no socket meanwhile.
        let status = hosts[1].run(&["--json", "status"]).out;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
        status["free"]["cpu_milli"] == 900 && status["tasks_running"] == 1
    });
    let after = hosts[1].json(&["ps", "s"])["items"][0].clone();
    for what in ["since", "restarts", "node_name"] {
        assert_eq!(before[what], after[what], "{before} {after}");
    }
    let status = hosts[1].run(&["status"]);
    assert!(status.err.contains("journal was damaged"), "{status:?}");
    // What it says counts again.
    hosts[1].run(&["run", "--exec", "--", "true"]).ok();
    hosts[1].run(&["stop", "s"]).ok();
    until("it is stopped", || hosts[0].tasks("s").is_empty());
}

#[test]
fn a_host_that_is_alone_keeps_a_damaged_journal_and_says_so() {
    let host = Host::new("h1");
    host.up();
    host.crash_agent();
    damage(&host);
    let told = host.run(&["--json", "up"]);
    assert!(told.code != 0 && told.err.contains(r#""code":"corrupt_journal""#), "{told:?}");
    assert!(host.data().join("journal.redb").exists());
}
