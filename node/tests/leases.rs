//! Copies that must never run twice, and yet run elsewhere when their host is lost.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::support::{Host, cluster, crash_each_agent, kill, until};

/// Writes its fencing token down again and again, until it is killed.
const WRITER: &str = "while :; do echo $STARLING_FENCING_TOKEN >> \"$0\"; sleep 0.02; done";

/// The tokens that were written, each once for as long as nobody else wrote.
fn writers(file: &Path) -> Vec<u64> {
    let text = fs::read_to_string(file).expect("a file");
    // The last line may be under way.
    let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
    let mut tokens: Vec<u64> = whole.lines().map(|line| line.parse().expect("a token")).collect();
    tokens.dedup();
    tokens
}

/// Which host runs it. A copy can write before that is told.
fn holder(hosts: &[Host]) -> usize {
    let mut node = None;
    until("it is told to run", || {
        let tasks = hosts[0].tasks("single").into_iter();
        node = tasks.filter(|(_, _, state)| state == "running").map(|(_, node, _)| node).next();
        node.is_some()
    });
    hosts.iter().position(|host| Some(host.name()) == node.as_deref()).expect("one of them")
}

#[test]
fn a_copy_whose_agent_hangs_is_killed_before_another_starts_and_there_is_one_in_the_end() {
    let hosts = cluster(3);
    let home = hosts[0].data().parent().expect("a home").to_owned();
    let file = home.join("written");
    fs::write(&file, "").expect("a file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).expect("permissions");
    let file_name = file.to_str().expect("text");
    let run = ["run", "-d", "--name", "single", "--on-loss", "never-twice", "--exec", "--"];
    hosts[0].run(&[&run[..], &["sh", "-c", WRITER, file_name]].concat()).ok();
    until("it writes", || writers(&file).len() == 1);
    let first = holder(&hosts);
    let (agent, asked) = (hosts[first].agent(), &hosts[(first + 1) % 3]);
    kill(agent, "STOP");
    until("another one writes", || writers(&file).len() == 2);
    kill(agent, "CONT");
    until("all agree on the one that is left", || {
        hosts.iter().all(|host| {
            let tasks = host.tasks("single");
            tasks.len() == 1 && tasks.iter().all(|(_, _, state)| state == "running")
        })
    });
    // A crash of the agent for a moment is not felt, whoever it let run.
    crash_each_agent(&hosts);
    asked.run(&["run", "--exec", "--", "sleep", "2"]).ok();
    let tokens = writers(&file);
    assert_eq!(tokens.len(), 2, "never two at a time: {tokens:?}");
    assert!(tokens.is_sorted(), "{tokens:?}");
}

#[test]
fn two_hosts_are_too_few_to_tell_and_that_is_said() {
    let hosts = cluster(2);
    let path = hosts[0].data().with_file_name("jobs.toml");
    let job = "[once]\nexec = true\non-loss = 'never-twice'\ncommand = ['true']";
    fs::write(&path, job).expect("a file");
    let file = path.to_str().expect("text");
    let planned = hosts[0].run(&["plan", file]).ok();
    assert!(planned.contains("wait until it is back or removed"), "{planned}");
    let told = hosts[0].run(&["deploy", file]);
    assert!(told.code == 0 && told.err.contains("needs 3 nodes"), "{told:?}");
    hosts[0].run(&["wait", "once"]).ok();
    assert_eq!(hosts[0].json(&["deploy", file])["done"], "unchanged");
}

#[test]
fn the_removal_of_a_silent_witness_that_leaves_fewer_to_be_most_takes_force() {
    let hosts = cluster(3);
    let run = ["run", "-d", "--name", "single", "--on-loss", "never-twice", "--exec", "--"];
    hosts[0].run(&[&run[..], &["sleep", "1000"]].concat()).ok();
    hosts[1..].iter().for_each(Host::kill_all);
    until("both are missed", || hosts[0].run(&["node", "ls"]).out.matches("dead").count() == 2);
    assert_eq!(hosts[0].run(&["node", "rm", "h2"]).out, "h2 removed\n");
    let told = hosts[0].run(&["--json", "node", "rm", "h3"]);
    assert!(
        told.code != 0
            && told.err.contains(r#""code":"node_witness""#)
            && told.err.contains("single"),
        "{told:?}"
    );
    assert_eq!(hosts[0].run(&["node", "rm", "--force", "h3"]).out, "h3 removed\n");
}

#[test]
fn a_copy_outlives_most_of_its_first_witnesses_and_the_death_of_a_later_one() {
    let mut hosts = cluster(3);
    let run = ["run", "-d", "--name", "single", "--on-loss", "never-twice", "--replicas", "1"];
    let here = ["--constraint", "node.hostname==h1", "--exec", "--", "sleep", "1000"];
    hosts[0].run(&[&run[..], &here].concat()).ok();
    let witnesses = |host: &Host| host.read("jobs/single/why")["witnesses"].to_string();
    for (old, new) in [(1, "h4"), (2, "h5")] {
        hosts.push(Host::new(new));
        hosts[old + 2].join(&hosts[0].invite(1));
        hosts[old].kill_all();
        hosts[0].run(&["node", "rm", hosts[old].name()]).ok();
        until("the new one has its seat", || witnesses(&hosts[old + 2]).contains(new));
    }
    hosts[3].kill_all();
    // Longer than a lease lasts.
    hosts[0].run(&[&["run"], &here[..4], &["sleep", "11"]].concat()).ok();
    assert_eq!(hosts[4].run(&["exec", "single.1", "--", "echo", "inside"]).ok(), "inside\n");
    let tasks = hosts[0].json(&["ps", "-a", "single"]);
    let [task] = tasks["items"].as_array().expect("a list").as_slice() else { panic!("{tasks}") };
    assert!(task["state"] == "running" && task["restarts"] == 0, "{task}");
}
