//! A foreground `run` delivers all output, and other logs stay bounded.

use std::process::{Child, Stdio};
use std::time::Duration;

use crate::support::{Host, cluster, until};

const BYTES: u64 = 24 << 20;

fn flood(from: &Host, node: &str) -> Child {
    let line = format!(
        "run --name to-{node} --constraint node.hostname=={node} --log-opt max-size=256k --exec -- head -c {BYTES} /dev/zero"
    );
    let words: Vec<_> = line.split(' ').collect();
    let child = from.command(&words).stdout(Stdio::piped()).spawn().expect("it runs");
    until("it runs", || from.running(&format!("to-{node}")) == 1);
    child
}

fn read(mut child: Child) -> (u64, Option<i32>) {
    let bytes = std::io::copy(child.stdout.as_mut().expect("a pipe"), &mut std::io::sink());
    (bytes.expect("read"), child.wait().expect("it ends").code())
}

#[test]
fn a_slow_reader_gets_every_byte_from_any_node() {
    let hosts = cluster(2);
    let children = ["h1", "h2"].map(|node| flood(&hosts[0], node));
    // Longer than a task waits for a reader that is absent.
    std::thread::sleep(Duration::from_secs(17));
    assert_eq!(children.map(read), [(BYTES, Some(0)); 2]);
}

#[test]
fn lost_output_fails_the_command() {
    let hosts = cluster(1);
    let child = flood(&hosts[0], "h1");
    // By now the task is blocked, and its newest file is unread.
    std::thread::sleep(Duration::from_secs(5));
    let mut find = std::process::Command::new("find");
    find.arg(hosts[0].data().join("run/tasks")).args(["-name", "log.*", "-delete"]);
    assert!(find.status().expect("find runs").success());
    let (bytes, code) = read(child);
    assert!(bytes < BYTES);
    assert_eq!(code, Some(125));
}

#[test]
fn a_task_whose_reader_died_finishes_with_a_bounded_log() {
    let hosts = cluster(1);
    let mut child = flood(&hosts[0], "h1");
    child.kill().and_then(|()| child.wait()).expect("killed");
    hosts[0].line("wait --timeout 60 to-h1").ok();
    assert!((1..=512 << 10).contains(&hosts[0].line("logs to-h1").ok().len()));
}

#[test]
fn a_long_line_stays_one_line() {
    let hosts = cluster(1);
    hosts[0].sh("run --name long --exec --", "head -c 300000 /dev/zero; echo; echo end").ok();
    assert_eq!(hosts[0].line("logs -t long").ok().lines().count(), 2);
}
