//! Deploys every job file in `node/examples` and checks the result that its header describes.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::support::{Host, PATIENCE, cluster, image, until};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");
const BUSYBOX: &str = "/bin/busybox";

fn deploy(host: &Host, file: &str) {
    host.run(&["deploy", &format!("{EXAMPLES}/{file}")]).ok();
}

fn wait_for_line(host: &Host, task: &str, line: &str) {
    until(&format!("{task} prints {line}"), || {
        host.run(&["logs", task]).out.lines().any(|printed| printed == line)
    });
}

fn first_task(host: &Host, job: &str) -> serde_json::Value {
    host.json(&["ps", "-a", job])["items"][0].clone()
}

fn has_static_busybox() -> bool {
    // ldd fails on a static executable.
    Path::new(BUSYBOX).exists()
        && !Command::new("ldd").arg(BUSYBOX).output().expect("ldd runs").status.success()
}

/// Imports the host's BusyBox under the example's image name, so that no registry is needed.
fn import_busybox(host: &Host) {
    let bin = image::beside(host, "busybox/bin");
    fs::copy(BUSYBOX, bin.join("busybox")).expect("BusyBox is copied");
    for applet in ["sh", "httpd", "wget", "sleep"] {
        symlink("busybox", bin.join(applet)).expect("the applet is linked");
    }
    let root = bin.parent().expect("a parent directory");
    let tar = Command::new("tar").args(["-cf", "root.tar", "bin"]).current_dir(root).status();
    assert!(tar.expect("tar runs").success());
    host.run(&["image", "import", image::text(&root.join("root.tar")), "busybox:1.37"]).ok();
}

#[test]
fn every_example_has_a_test() {
    let mut files: Vec<_> = fs::read_dir(EXAMPLES)
        .expect("the examples directory")
        .map(|entry| entry.expect("an entry").file_name())
        .collect();
    files.sort();
    let tested = [
        "array.toml",
        "global.toml",
        // These five and `shop` are run by `cargo testnet kubernetes`, `frameworks` and `compose`.
        "kubernetes-control-plane.toml",
        "kubernetes-credentials.sh",
        "kubernetes-web.yaml",
        "marathon-app.json",
        "pi_framework.py",
        "pipeline.toml",
        "report.sh",
        "scheduled.toml",
        "service.toml",
        "shop",
        "web.toml",
    ];
    assert_eq!(files, tested, "add a test for each new example, then list it here");
}

#[test]
fn array_prints_the_square_of_each_index() {
    let hosts = cluster(1);
    deploy(&hosts[0], "array.toml");
    hosts[0].run(&["wait", "--timeout", "60s", "squares"]).ok();
    for index in 1..=5 {
        let output = hosts[0].run(&["logs", &format!("squares.{index}")]).ok();
        assert_eq!(output, format!("{}\n", index * index));
    }
}

#[test]
fn global_service_starts_on_a_node_that_joins() {
    let hosts = cluster(1);
    deploy(&hosts[0], "global.toml");
    until("h1 runs a replica", || hosts[0].places("load") == ["h1"]);
    let second = Host::new("h2");
    second.join(&hosts[0].invite(1));
    until("both nodes run a replica", || hosts[0].places("load") == ["h1", "h2"]);
    until("the new replica prints a load average", || {
        let output = hosts[0].run(&["logs", "load.2"]).out;
        output.split(' ').next().is_some_and(|load| load.parse::<f64>().is_ok())
    });
}

#[test]
fn pipeline_runs_the_shipped_script_after_its_dependency() {
    let hosts = cluster(1);
    deploy(&hosts[0], "pipeline.toml");
    hosts[0].run(&["wait", "--timeout", "60s", "report"]).ok();
    assert_eq!(first_task(&hosts[0], "prepare")["state"], "succeeded");
    assert_eq!(hosts[0].run(&["logs", "report"]).ok(), "total: 42\n");
}

#[test]
fn scheduled_jobs_run_on_time_and_on_demand() {
    let hosts = cluster(1);
    deploy(&hosts[0], "scheduled.toml");
    assert_eq!(hosts[0].run(&["dispatch", "greet", "--", "world"]).ok(), "hello world\n");
    wait_for_line(&hosts[0], "tick", "tick");
}

#[test]
fn service_updates_and_rolls_back_a_failing_version() {
    let hosts = cluster(1);
    let host = &hosts[0];
    deploy(host, "service.toml");
    wait_for_line(host, "worker.1", "orders");
    wait_for_line(host, "worker.2", "orders");
    host.run(&["update", "worker", "-e", "QUEUE=invoices"]).ok();
    wait_for_line(host, "worker.1", "invoices");
    wait_for_line(host, "worker.2", "invoices");

    assert_eq!(host.run(&["update", "worker", "--", "false"]).code, 1);
    until("the previous version starts again", || {
        host.run(&["logs", "worker.1"]).out.matches("invoices").count() == 2
            && host.running("worker") == 2
    });
}

#[test]
fn web_server_answers_its_sidecar_and_its_published_port() {
    if !image::possible() {
        return;
    }
    if !has_static_busybox() {
        eprintln!("SKIPPED: the web example needs the package busybox-static");
        return;
    }
    let hosts = cluster(1);
    let host = &hosts[0];
    import_busybox(host);
    deploy(host, "web.toml");
    until("the server is healthy", || first_task(host, "web")["health"]["state"] == "healthy");
    wait_for_line(host, "web.1/poll", "hello");

    let port = first_task(host, "web")["ports"][0]["host"].as_u64().expect("a published port");
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).expect("the timeout is set");
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.ends_with("\r\n\r\nhello\n"), "{response}");
}
