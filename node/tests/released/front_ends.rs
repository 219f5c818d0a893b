//! The fixtures since 16738fd4, which also hold the objects of every front end.
//!
//! The node's settings name fixed ports, so each test has its own network namespace.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    NODE, Release, assert_bundled_jobs, assert_cluster_state, assert_contains, assert_local_data,
    difference, exec,
};
use crate::support::image::{possible, text};
use crate::support::spaces::{Spaces, skipped};
use crate::support::{Host, Told, until};

/// Declares a module with the tests of one release.
macro_rules! release_tests {
    ($module:ident, $commit:literal) => {
        mod $module {
            const RELEASE: super::Release = super::Release($commit);

            #[test]
            fn a_data_directory_keeps_the_objects_and_data_of_every_front_end() {
                super::open_data_directory(RELEASE);
            }

            #[test]
            fn a_backup_restores_the_objects_of_every_front_end() {
                super::restore_backup(RELEASE);
            }

            #[test]
            fn a_bundle_runs_with_the_secrets_and_configs_of_a_new_cluster() {
                super::import_bundle(RELEASE);
            }
        }
    };
}

release_tests!(of_16738fd4, "16738fd4");
release_tests!(of_1ab78a3a, "1ab78a3a");
release_tests!(of_6799d1ba, "6799d1ba");

/// The file from which the release deployed the project `shop`.
const SHOP: &str = "
services:
  web:
    image: notes:latest
    command: [/busybox, sleep, 1d]
    restart: always
    secrets: [key]
    volumes:
      - /bin/busybox:/busybox:ro
      - ./site.conf:/site.conf:ro
      - ./uploads:/uploads
      - orders:/orders
secrets:
  key: {file: key.txt}
volumes:
  orders:
";

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Api {
    Native,
    Docker,
    Kubernetes,
    Marathon,
    Mesos,
}

/// What the release answered to a GET request.
#[derive(Deserialize)]
struct Recorded {
    api: Api,
    path: String,
    answer: Value,
}

fn open_data_directory(release: Release) {
    with_isolated_host(release, "released-data", NODE, |host| {
        release.unpack_data(host);
        start_agent(host);
        assert_cluster_state(release, host, &[]);
        assert_objects(release, host);
        assert_local_data(host);
        assert_docker_files(release, host);
        assert_service_files(host);
        assert_volumes(host);
        // Later releases stored their jobs in today's form.
        if release.0 == "16738fd4" {
            reapply_services(release, host);
            assert_service_files(host);
        }
    });
}

fn restore_backup(release: Release) {
    with_isolated_host(release, "released-backup", NODE, |host| {
        host.run(&["restore", text(&release.decompress(host, "backup.tar"))]).ok();
        start_agent(host);
        // A backup holds no images, and Docker's answers include the image's settings.
        let bundle = release.decompress(host, "jobs.bundle");
        host.run(&["bundle", "import", "--images-only", text(&bundle)]).ok();
        // It holds no volumes either, so this service cannot run.
        assert_cluster_state(release, host, &["container"]);
        assert_objects(release, host);
    });
}

fn import_bundle(release: Release) {
    with_isolated_host(release, "released-bundle", "importer", |host| {
        start_agent(host);
        let file = host.data().with_file_name("value");
        for (kind, name) in [("secret", "password"), ("config", "motd")] {
            fs::write(&file, format!("new {kind}\n")).expect("a file");
            host.run(&[kind, "create", name, text(&file)]).ok();
        }
        host.line("network create backend").ok();
        host.run(&["bundle", "import", text(&release.decompress(host, "jobs.bundle"))]).ok();
        assert_bundled_jobs(release, host);
        assert_eq!(cat(host, "vault.1", "/run/secrets/password /motd"), "new secret\nnew config\n");
    });
}

fn with_isolated_host(release: Release, tag: &str, name: &str, test: impl FnOnce(&Host) + Send) {
    if !possible() {
        return;
    }
    match Spaces::make(&format!("{tag}-{}", release.0), &["host"]) {
        Ok(spaces) => spaces.within("host", || {
            let host = Host::new(name);
            test(&host);
            // Deletes the tasks' secrets, which are outside the data directory.
            host.line("down --stop-tasks").ok();
        }),
        Err(reason) => skipped(&reason),
    }
}

fn start_agent(host: &Host) {
    let socket = docker_socket(host);
    host.run(&["up", "--cpus", "4", "--memory", "4Gi", "--docker-socket", text(&socket)]).ok();
}

fn docker_socket(host: &Host) -> PathBuf {
    host.data().with_file_name("docker.sock")
}

/// Checks what needs no volume.
fn assert_objects(release: Release, host: &Host) {
    for line in release.json_lines("answers.jsonl") {
        assert_answer(release, host, serde_json::from_value(line).expect("a recorded answer"));
    }
    assert_tokens(release, host);
    assert_secret_values(host);
    assert_eq!(exec(host, &["tools_clock.1", "printenv", "ORIGIN"]), "marathon\n");
    assert_reservation(release, host);
}

fn assert_answer(release: Release, host: &Host, recorded: Recorded) {
    let Recorded { api, path, mut answer } = recorded;
    let (status, body) = send(&mut curl(release, host, api, "admin", &path));
    assert_eq!(status, 200, "{path}: {body}");
    let actual: Value = serde_json::from_str(&body).expect("JSON");
    // These lists have no order and may grow. The release omitted anonymous volumes from `Mounts`.
    for key in ["items", "Mounts"] {
        let removed = answer.as_object_mut().expect("an object").remove(key);
        for expected in removed.iter().flat_map(list) {
            let is_match = |item: &Value| difference(item, expected, key).is_none();
            assert!(list(&actual[key]).iter().any(is_match), "{path} lacks {expected}: {body}");
        }
    }
    assert_contains(&actual, &answer, &path);
}

fn assert_tokens(release: Release, host: &Host) {
    for (token, expected) in [
        ("admin", [200, 200, 200]),
        ("viewer", [200, 200, 403]),
        ("team", [200, 403, 403]),
        ("revoked", [401, 401, 401]),
    ] {
        let paths = ["/v1/jobs", "/v1/images", "/v1/tokens"];
        let statuses = paths.map(|path| send(&mut curl(release, host, Api::Native, token, path)).0);
        assert_eq!(statuses, expected, "{token}");
    }
}

fn assert_secret_values(host: &Host) {
    for (namespace, name, value) in [
        ("default", "password", "second password"),
        ("team", "password", "team password"),
        ("default", "shop_key", "compose secret"),
        ("default", "k8s.login_password", "kubernetes secret"),
    ] {
        let flags = format!("--namespace {namespace} --secret {name},type=env,target=VALUE");
        let output = host.line(&format!("run --rm {flags} --exec -- printenv VALUE")).ok();
        assert_eq!(output, format!("{value}\n\n"));
    }
}

/// The framework subscribes with its old id, and is offered its reservation and its volume.
fn assert_reservation(release: Release, host: &Host) {
    let framework = release.json("framework.json");
    let call = json!({
        "type": "SUBSCRIBE",
        "framework_id": framework["info"]["id"],
        "subscribe": {"framework_info": framework["info"]},
    });
    let mut scheduler = curl(release, host, Api::Mesos, "admin", "/api/v1/scheduler")
        .args(["-H", "content-type: application/json", "-d"])
        .arg(call.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .expect("curl runs");
    let offer = first_offer(BufReader::new(scheduler.stdout.take().expect("a pipe")));
    scheduler.kill().expect("curl is killed");
    scheduler.wait().expect("curl ends");

    assert_eq!(offer["framework_id"], framework["info"]["id"]);
    let reserved = list(&offer["resources"]).iter().filter(|resource| resource["role"] == "db");
    assert_contains(&Value::Array(reserved.cloned().collect()), &framework["reserved"], "reserved");
}

/// Reads Mesos events, each preceded by a line with its length.
fn first_offer(mut events: impl BufRead) -> Value {
    loop {
        let mut line = String::new();
        events.read_line(&mut line).expect("a line");
        let Ok(length) = line.trim().parse::<usize>() else { panic!("no offer: {line:?}") };
        let mut record = vec![0; length];
        events.read_exact(&mut record).expect("an event");
        let event: Value = serde_json::from_slice(&record).expect("JSON");
        if event["type"] == "OFFERS" {
            return event["offers"]["offers"][0].clone();
        }
    }
}

fn assert_docker_files(release: Release, host: &Host) {
    for name in ["d-stopped", "d-created"] {
        let path = format!("/containers/{name}/start");
        let (status, body) =
            send(curl(release, host, Api::Docker, "admin", &path).args(["-X", "POST"]));
        assert_eq!(status, 204, "{path}: {body}");
    }
    for name in ["d-running", "d-stopped"] {
        // /state is the image's volume, and /row is in the writable layer.
        for file in ["/named/row", "/anonymous/row", "/state/row", "/row"] {
            assert_eq!(cat(host, &format!("{name}.1"), file), format!("{name} {file}\n"));
        }
    }
    assert_eq!(cat(host, "d-created.1", "/named/row"), "d-created /named/row\n");
}

fn assert_service_files(host: &Host) {
    for (task, files, content) in [
        ("vault.1", "/run/secrets/password /motd", "second password\nnative config\n"),
        ("blog-web-1.1", "/posts/row", "post\n"),
        ("shop-web.1", "/site.conf /run/secrets/key", "shipped\ncompose secret\n"),
        ("shop-web.1", "/uploads/seed /uploads/row /orders/row", "seeded\nupload\norder\n"),
        ("wiki.1", "/pages/row /settings/theme", "page\ndark\n"),
        ("wiki.1", "/login/password", "kubernetes secret\n"),
    ] {
        assert_eq!(cat(host, task, files), content, "{task}");
    }
    let fetch = "exec wiki.1 /busybox timeout 5 /busybox wget -qO- http://docs/row";
    until("the Kubernetes Service answers", || host.line(fetch).out == "page\n");
}

/// Replaces the tasks of the release's Compose service and Deployment with today's translation.
fn reapply_services(release: Release, host: &Host) {
    let specs =
        || ["shop-web", "wiki"].map(|job| host.read(&format!("jobs/{job}"))["spec"].clone());
    let before = specs();
    let shop = host.data().with_file_name("shop");
    fs::create_dir_all(shop.join("uploads")).expect("a directory");
    for (file, content) in [
        ("compose.yaml", SHOP),
        ("site.conf", "shipped\n"),
        ("uploads/seed", "seeded\n"),
        ("key.txt", "compose secret\n"),
    ] {
        fs::write(shop.join(file), content).expect("a file");
    }
    host.run(&["compose", "-f", text(&shop.join("compose.yaml")), "up", "--wait"]).ok();

    let path = "/apis/apps/v1/namespaces/default/deployments/wiki";
    let mut patch = curl(release, host, Api::Kubernetes, "admin", path);
    patch.args(["-X", "PATCH", "-H", "content-type: application/merge-patch+json"]);
    let (status, body) = send(patch.args(["-d", r#"{"metadata":{"labels":{"applied":"again"}}}"#]));
    assert_eq!(status, 200, "{body}");
    // Only the new form mounts a service account's token.
    let token = "exec wiki.1 /busybox test -e /var/run/secrets/kubernetes.io/serviceaccount/token";
    until("the pod is replaced", || host.line(token).code == 0);
    assert!(before.iter().zip(specs()).all(|(old, new)| *old != new));
}

/// Every named volume has one current copy, and the framework's has what its task wrote.
fn assert_volumes(host: &Host) {
    let listing = host.json(&["volume", "ls"]);
    let mut persistent = None;
    // The anonymous volumes of the containers that this test removed may still be listed.
    for volume in list(&listing["items"]).iter().filter(|volume| volume["anonymous"] == false) {
        let name = volume["name"].as_str().expect("a name");
        assert_contains(&volume["copies"], &json!([{"state": "current"}]), name);
        if name.starts_with("mesos-entries-") {
            persistent = Some(name);
        }
    }
    let name = persistent.expect("the persistent volume");
    let run = "run --rm --pull never --network none -v /bin/busybox:/busybox:ro";
    let output = host.line(&format!("{run} -v {name}:/data notes:latest /busybox cat /data/row"));
    assert_eq!(output.ok(), "entry\n");
}

fn cat(host: &Host, task: &str, files: &str) -> String {
    let mut args = vec![task, "/busybox", "cat"];
    args.extend(files.split(' '));
    exec(host, &args)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

/// Prepares a request with the release's token of this name.
fn curl(release: Release, host: &Host, api: Api, token: &str, path: &str) -> Command {
    let tokens = release.json("tokens.json");
    let mut command = Command::new("curl");
    command.args(["-ksSN", "--noproxy", "*", "--max-time", "60"]);
    command.args(["--oauth2-bearer", tokens[token].as_str().expect("a token")]);
    let origin = match api {
        Api::Native => "https://127.0.0.1:8443",
        Api::Kubernetes => "https://127.0.0.1:6443",
        Api::Marathon => "http://127.0.0.1:8080",
        Api::Mesos => "http://127.0.0.1:5050",
        Api::Docker => {
            command.arg("--unix-socket").arg(docker_socket(host));
            "http://localhost"
        }
    };
    command.arg(format!("{origin}{path}"));
    command
}

/// Returns the status and the body.
fn send(request: &mut Command) -> (u16, String) {
    let output = request.args(["-w", "\n%{http_code}"]).output().expect("curl runs");
    let response = Told::from(output).ok();
    let (body, status) = response.rsplit_once('\n').expect("a status line");
    (status.parse().expect("a status"), body.to_owned())
}
