//! Namespaces with quotas, with the shipped binary.

use crate::support::{cluster, until};

#[test]
fn a_namespace_has_names_of_its_own_and_no_more_than_its_quota() {
    let hosts = cluster(2);
    let told = hosts[0].run(&["quota", "set", "team", "--tasks", "2", "--memory", "1g"]).ok();
    assert_eq!(told, "quota of team: 1GiB, 2 tasks\n");
    let run = |at: usize, namespace: &str| {
        let words = ["run", "-d", "--name", "web", "--replicas", "3", "--stop-timeout", "1s"];
        let rest = ["--namespace", namespace, "--exec", "--", "sleep", "1000"];
        hosts[at].run(&[&words[..], &rest].concat())
    };
    run(1, "team");
    until("two of three run", || hosts[0].running("team/web") == 2);
    run(0, "default").ok();
    until("another's do not count", || hosts[1].running("default/web") == 3);
    assert_eq!(hosts[1].running("team/web"), 2);
    let told = hosts[1].run(&["why", "team/web"]).ok();
    assert!(told.contains("the quota of team is used up: tasks 2 of 2"), "{told}");
    let told = hosts[1].run(&["quota", "ls"]).ok();
    let rows: Vec<_> = told.lines().map(|row| row.split_whitespace().collect::<Vec<_>>()).collect();
    assert_eq!(rows[1], ["default", "0.3", "192MiB", "0", "3", "0", "0B"], "{told}");
    assert_eq!(rows[2], ["team", "0.2", "128MiB/1GiB", "0", "2/2", "0", "0B"], "{told}");
    // It is listed nowhere as a job, and what it leaves is taken once there is more.
    assert_eq!(hosts[0].run(&["-q", "jobs"]).ok().lines().count(), 2);
    hosts[1].run(&["quota", "rm", "team"]).ok();
    until("the third runs", || hosts[0].running("team/web") == 3);
    let told = hosts[0].run(&["quota", "set", "Team", "--tasks", "2"]);
    assert!(told.code != 0 && told.err.contains("Team"), "{told:?}");
    // A name alone is one of the usual namespace, and never another's.
    assert_eq!(hosts[0].run(&["rm", "web"]).ok(), "web\n");
    let told = hosts[0].run(&["rm", "web"]);
    assert!(told.code != 0 && told.err.contains("use team/web"), "{told:?}");
    assert_eq!(hosts[0].run(&["rm", "team/web"]).ok(), "team/web\n");
}
