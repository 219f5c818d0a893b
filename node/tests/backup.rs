//! A host that is lost and comes back from a backup, through the shipped binary.

use std::os::unix::fs::PermissionsExt as _;

use crate::support::{Host, cluster, until};

#[test]
fn a_restored_host_is_the_one_it_was_and_hears_what_it_did_since() {
    let hosts = cluster(2);
    let run = |name: &str| {
        let there = "node.hostname==h2";
        let words = ["run", "-d", "--name", name, "--constraint", there, "--exec", "--"];
        hosts[1].run(&[&words[..], &["sleep", "86400"]].concat()).ok();
        until("it runs", || hosts[0].running(name) == 1);
    };
    run("before");
    let file = hosts[0].data().parent().expect("a home").join("h2.tar");
    let path = file.to_str().expect("text");
    hosts[1].run(&["backup", path]).ok();
    let mode = file.metadata().expect("written").permissions().mode() & 0o777;
    assert_eq!(mode, 0o600, "it has the host's key");
    run("after");
    let was = hosts[1].json(&["status"])["node"].clone();
    let told = hosts[1].run(&["--json", "restore", path]);
    assert!(told.code != 0 && told.err.contains(r#""code":"not_empty""#), "{told:?}");
    hosts[1].kill_all();

    let again = Host::new("h2");
    let told = again.run(&["restore", "/dev/null"]);
    assert!(told.code != 0 && told.err.contains("it is truncated"), "{told:?}");
    again.run(&["restore", path]).ok();
    let is_marked = || again.data().join("restored").exists();
    assert!(is_marked());
    again.up();
    assert_eq!(again.json(&["status"])["node"], was);
    let both = || ["before", "after"].iter().all(|name| again.running(name) == 1);
    until("both run, one since the backup", both);
    until("it has met all, and may be a witness again", || !is_marked());
}
