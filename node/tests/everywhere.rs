//! Services with a copy on each node, through the shipped binary.

use std::fs;

use crate::support::{Host, cluster, until};

#[test]
fn a_global_service_runs_on_each_node_that_is_there_and_that_joins() {
    let hosts = cluster(2);
    let file = hosts[0].data().join("jobs.toml");
    let text = "[agent]\nexec = true\nglobal = true\ncommand = [\"sleep\", \"1000\"]\n";
    fs::write(&file, text).expect("written");
    let deploy = ["deploy", file.to_str().expect("text")];
    assert_eq!(hosts[0].json(&deploy)["done"], "started");
    let nodes = || {
        let tasks = hosts[1].tasks("agent").into_iter().filter(|(_, _, state)| state == "running");
        let mut nodes: Vec<_> = tasks.map(|(_, node, _)| node).collect();
        nodes.sort();
        nodes
    };
    until("each has one", || nodes() == ["h1", "h2"]);
    let third = Host::new("h3");
    third.join(&hosts[0].invite(1));
    until("so has the new one", || nodes() == ["h1", "h2", "h3"]);
    assert_eq!(hosts[0].json(&deploy)["done"], "unchanged");
    let told = hosts[1].run(&["--json", "scale", "agent=5"]);
    assert!(
        told.code != 0
            && told.err.contains(r#""code":"not_updatable""#)
            && told.err.contains("global"),
        "{told:?}"
    );
    let told = hosts[1].run(&["update", "agent", "--update-monitor", "100ms", "-e", "A=1"]);
    assert_eq!(told.ok(), "agent is up to date: 3 of 3\n");
    assert_eq!(nodes(), ["h1", "h2", "h3"]);
}
