//! Who gets the room where there is too little for all, between real agents.

use crate::support::{Host, cluster, until};

/// Copies of half a node each, which go when they are told to.
const HALF: [&str; 6] = ["--cpus", "0.5", "--stop-timeout", "1s", "--exec", "--"];

fn serve(host: &Host, name: &str, priority: &str) {
    let run = ["run", "-d", "--name", name, "--replicas", "4", "--priority", priority];
    host.run(&[&run[..], &HALF, &["sleep", "1000"]].concat()).ok();
    until("all nodes are full", || host.running(name) == 4);
}

#[test]
fn what_matters_less_makes_way_and_comes_back() {
    let hosts = cluster(2);
    serve(&hosts[0], "lesser", "20");
    let run = ["run", "--priority", "80", "--name", "urgent"];
    let told = hosts[1].run(&[&run[..], &HALF, &["sh", "-c", "echo done"]].concat());
    assert_eq!(told.ok(), "done\n");
    until("all are back", || hosts.iter().all(|host| host.running("lesser") == 4));
    let made_way = || {
        let told = hosts[0].run(&["ps", "-a", "lesser"]).err;
        told.matches("lost: preempted by a job of higher priority").count()
    };
    assert_eq!(made_way(), 1);

    // A job's own importance changes without a stop.
    hosts[1].run(&["update", "lesser", "--priority", "80", "--update-monitor", "100ms"]).ok();
    hosts[0].run(&[&["run", "-d", "--name", "equal"], &HALF[..], &["true"]].concat()).ok();
    until("it is known why it waits", || {
        hosts[1].run(&["why", "equal"]).out.matches("no room now").count() == 2
    });
    let waits = &hosts[0].tasks("equal")[0].2;
    assert_eq!((waits.as_str(), hosts[0].running("lesser"), made_way()), ("pending", 4, 1));
}

#[test]
fn tasks_of_a_gang_start_together_or_wait() {
    let hosts = cluster(2);
    let one = ["run", "-d", "--name", "one", "--replicas", "1"];
    hosts[0].run(&[&one[..], &HALF, &["sleep", "1000"]].concat()).ok();
    until("it runs", || hosts[0].running("one") == 1);
    let gang = ["run", "-d", "--name", "gang", "--array", "4", "--gang"];
    hosts[1].run(&[&gang[..], &HALF, &["sleep", "1000"]].concat()).ok();
    let waits =
        || hosts[0].run(&["why", "gang"]).out.matches("capacity for the whole gang").count();
    until("all wait, though there is room for three", || waits() == 4);
    hosts[1].run(&["stop", "one"]).ok();
    until("all run", || hosts[0].running("gang") == 4);
}
