//! What jobs ask for where a host is lost or comes, with the shipped binary.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::{Host, cluster, kill, until, until_promptly};

fn run(host: &Host, flags: &str, command: &[&str]) {
    let flags: Vec<_> = flags.split(' ').collect();
    host.run(&[&["run", "-d", "--exec"], &flags[..], &["--"], command].concat()).ok();
}

#[test]
fn a_task_that_is_never_to_run_again_has_failed_after_a_power_cut_and_another_runs_anew() {
    let hosts = cluster(2);
    let file = hosts[0].data().with_file_name("starts");
    fs::write(&file, "").expect("a file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).expect("permissions");
    let script = ["sh", "-c", "echo $STARLING_JOB >> $0; sleep 1000", file.to_str().expect("text")];
    let starts = |job| fs::read_to_string(&file).expect("a file").matches(job).count();
    run(&hosts[0], "--name once --rerun never --constraint node.hostname==h2", &script);
    run(&hosts[0], "--name twice --rerun 1 --constraint node.hostname==h2", &script);
    for (job, times) in [("once", 1), ("twice", 2)] {
        until("it runs", || starts("twice") == times && starts("once") == 1);
        hosts[1].kill_all();
        hosts[1].up();
        let told = hosts[0].run(&["wait", job]);
        assert_eq!((told.code, starts(job)), (125, times), "{told:?}");
    }
    // Who bid what outlives whoever called, and the agent that is asked.
    until("that is known", || hosts[1].run(&["why", "once"]).out.contains("BIDDER"));
    hosts[0].kill_all();
    hosts[1].crash_agent();
    hosts[1].up();
    let why = hosts[1].run(&["why", "once"]).ok();
    let bid = why.lines().skip_while(|it| !it.starts_with("BIDDER")).nth(1).unwrap_or_default();
    assert!(bid.starts_with("h2") && bid.split_whitespace().nth(3) == Some("1"), "{why}");
    let placed = hosts[1].json(&["why", "once"])["placed"].clone();
    assert_eq!(placed["names"][placed["by"].as_str().expect("a key")], "h1", "{placed}");
    assert_eq!(placed["round"]["asked"], 2, "{placed}");
}

#[test]
fn the_original_stays_where_its_job_says_so() {
    let hosts = cluster(2);
    run(&hosts[0], "--name web --replicas 2 --heal original", &["sleep", "1000"]);
    until("one runs on each", || hosts[0].places("web") == ["h1", "h2"]);
    let agent = hosts[1].agent();
    kill(agent, "STOP");
    until_promptly("it is replaced", || hosts[0].places("web") == ["h1", "h1"]);
    kill(agent, "CONT");
    until("its replacement is gone", || {
        hosts.iter().all(|it| it.tasks("web").len() == 2 && it.places("web") == ["h1", "h2"])
    });
}

#[test]
fn a_host_that_joins_gets_its_share_of_a_service_that_asks_for_it() {
    let hosts = cluster(1);
    run(&hosts[0], "--name web --replicas 2 --strategy rebalance", &["sleep", "1000"]);
    until("both run", || hosts[0].running("web") == 2);
    let other = Host::new("h2");
    other.join(&hosts[0].invite(1));
    until("one has moved", || hosts[0].places("web") == ["h1", "h2"]);
}

#[test]
fn a_task_that_ends_well_because_its_host_is_shut_down_is_not_done() {
    let hosts = cluster(1);
    let script = "trap 'exit 0' TERM; echo $PPID; sleep 1000 & wait";
    run(&hosts[0], "--name long", &["sh", "-c", script]);
    let supervisor = || hosts[0].run(&["logs", "long"]).out.trim().parse().ok();
    until("it runs", || supervisor().is_some());
    kill(supervisor().expect("it said so"), "TERM");
    until("it runs anew", || {
        hosts[0].read("tasks")["items"][0]["restarts"] == 1 && hosts[0].running("long") == 1
    });
}
