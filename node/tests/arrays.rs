//! Arrays with more tasks than run at once, with real agents.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::{Host, cluster, until};

fn run(host: &Host, flags: &str, command: &[&str]) {
    let flags: Vec<_> = flags.split(' ').collect();
    host.run(&[&["run", "-d"], &flags[..], &["--exec", "--"], command].concat()).ok();
}

#[test]
fn each_task_of_a_long_array_runs_once_and_the_first_still_has_its_output() {
    const TASKS: u32 = 1100;
    let hosts = cluster(2);
    let file = hosts[0].data().with_file_name("starts");
    fs::write(&file, "").expect("a file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).expect("permissions");
    let script = "echo $STARLING_INDEX >> $0; echo I am $STARLING_INDEX";
    let flags = format!("--name long --array {TASKS} --constraint node.hostname==h2");
    run(&hosts[0], &flags, &["sh", "-c", script, file.to_str().expect("text")]);
    hosts[0].run(&["wait", "long"]).ok();
    let starts = fs::read_to_string(&file).expect("a file");
    let mut starts: Vec<u32> = starts.lines().map(|it| it.parse().expect("an index")).collect();
    starts.sort_unstable();
    assert_eq!(starts, Vec::from_iter(1..=TASKS));
    hosts[1].crash_agent();
    hosts[1].up();
    assert_eq!(hosts[1].run(&["logs", "long.1"]).ok(), "I am 1\n");
    hosts[1].run(&["rm", "long"]);
    let kept = || fs::read_dir(hosts[1].data().join("run/tasks")).expect("a directory").flatten();
    until("its output goes with it", || {
        kept().all(|it| it.file_name().to_string_lossy().starts_with('.'))
    });
}

#[test]
fn so_many_at_a_time_are_packed_on_one_node_and_leave_it_at_the_deadline_of_a_drain() {
    let hosts = cluster(2);
    let flags = "--name few --array 9 --max-concurrent 2 --strategy binpack";
    run(&hosts[0], flags, &["sleep", "1000"]);
    until("two run", || hosts[0].running("few") == 2);
    let first = hosts[0].places("few");
    assert_eq!(first[0], first[1]);
    hosts[0].run(&["node", "drain", &first[0], "--deadline", "1s"]).ok();
    let other = if first[0] == "h1" { "h2" } else { "h1" };
    until("two run on the other", || hosts[0].places("few") == [other, other]);
}
