//! A service with a volume runs where its data is, unless the user allows an empty replacement.

use crate::support::{Host, api, busybox, cluster, image, until};

const COUNT_STARTS: &str = "echo >>/data/starts; trap exit TERM; while :; do sleep 0.1; done";

/// Two hosts. On h2 run `db`, with default flags, and `cache`, which may be replaced.
fn services_on_second_host() -> Option<Vec<Host>> {
    let hosts = image::possible().then(|| cluster(2))?;
    busybox::load(&hosts[0], r#"{"Volumes":{"/data":{}}}"#);
    hosts[0].line("node cordon h1").ok();
    for (name, flags) in [("db", ""), ("cache", "--on-loss replace")] {
        let run = format!("run -d --name {name} --replicas 1 -v {name}:/data {flags} box");
        hosts[0].sh(&run, COUNT_STARTS).ok();
        expect_starts(&hosts[0], name, "h2", 1);
    }
    hosts[0].line("node uncordon h1").ok();
    Some(hosts)
}

fn expect_starts(client: &Host, job: &str, node: &str, starts: u32) {
    until(&format!("{job} runs on {node} with {starts} starts in its volume"), || {
        client.places(job) == [node]
            && client.sh(&format!("exec {job}.1"), "wc -l </data/starts").out
                == format!("{starts}\n")
    });
}

#[test]
fn a_service_has_its_data_after_a_clean_shutdown() {
    let Some(hosts) = services_on_second_host() else { return };
    hosts[1].line("down --stop-tasks").ok();
    expect_starts(&hosts[0], "cache", "h1", 1);
    assert_eq!(hosts[0].running("db"), 0);
    hosts[1].up();
    expect_starts(&hosts[0], "db", "h2", 2);
}

#[test]
fn a_service_waits_for_a_dead_node_until_that_is_removed() {
    let Some(hosts) = services_on_second_host() else { return };
    hosts[1].kill_all();
    expect_starts(&hosts[0], "cache", "h1", 1);
    assert_eq!(hosts[0].running("db"), 0);
    assert_eq!(hosts[0].json(&["why", "db"])["opinions"][0]["would_bid"], false);
    assert!(hosts[0].line("--json node rm h2").err.contains(r#""code":"node_has_volumes""#));
    let (status, _) = api::request(&hosts[0].data(), "DELETE /v1/nodes/h2", "").expect("a reply");
    assert_eq!(status, 409);
    hosts[0].line("node rm --force h2").ok();
    expect_starts(&hosts[0], "db", "h1", 1);
}
