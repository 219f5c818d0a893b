//! Opens the data directory, backup and bundle that a released binary wrote.
//!
//! `cargo testnet fixtures` wrote them, and recorded how that release reported each job. If a test
//! here fails, fix the reader: users have such files, so the fixtures must not be regenerated.
//! `testnet/scripts/fixtures` opens the clusters with replicated volumes.

mod front_ends;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::support::image::{possible, text};
use crate::support::{Host, PATIENCE, until};

const FIRST: Release = Release("f015c8c");

/// The node's name in the fixtures.
const NODE: &str = "released";

/// A quota is stored as a spec of this format, but is not listed as a job.
const QUOTA_FORMAT: u64 = 12;

#[test]
fn the_fixtures_have_every_spec_format_of_the_release() {
    let jobs = FIRST.jobs();
    let formats = jobs.iter().filter_map(|job| job["spec"]["version"].as_u64());
    let formats: BTreeSet<u64> = formats.chain([QUOTA_FORMAT]).collect();
    assert_eq!(formats, (1..=20).collect::<BTreeSet<u64>>());
}

#[test]
fn a_released_data_directory_keeps_jobs_logs_images_and_volumes() {
    if !possible() {
        return;
    }
    let host = Host::new(NODE);
    FIRST.unpack_data(&host);
    host.up();
    assert_cluster_state(FIRST, &host, &[]);
    assert_local_data(&host);
}

#[test]
fn a_released_backup_restores_the_node_and_its_jobs() {
    let host = Host::new(NODE);
    host.run(&["restore", text(&FIRST.decompress(&host, "backup.tar"))]).ok();
    host.up();
    // This job was submitted after the backup.
    assert_cluster_state(FIRST, &host, &["container"]);
}

#[test]
fn a_released_bundle_runs_in_a_new_cluster() {
    if !possible() {
        return;
    }
    let host = Host::new("importer");
    host.up();
    host.run(&["bundle", "import", text(&FIRST.decompress(&host, "jobs.bundle"))]).ok();
    assert_bundled_jobs(FIRST, &host);
}

/// Checks the logs, images and volumes of the native jobs.
fn assert_local_data(host: &Host) {
    let logs = host.run(&["logs", "succeeded"]);
    assert_eq!((logs.out.as_str(), logs.err.as_str()), ("to stdout\n", "to stderr\n"));
    assert_eq!(host.run(&["logs", "array.2"]).ok(), "index 2\n");
    let logs = host.run(&["logs", "service.1"]).ok();
    assert!(logs.starts_with("level info\nlevel debug\n"), "{logs}");
    assert_images_and_volume(host);

    host.run(&["rollout", "undo", "service"]).ok();
    assert_eq!(exec(host, &["service.2", "printenv", "LEVEL"]), "info\n");

    // The container was running when the directory was archived. /state is its image's VOLUME.
    let files = exec(host, &["container.1", "/busybox", "cat", "/greeting", "/state/row"]);
    assert_eq!(files, "from the image\nkept\n");
}

fn assert_bundled_jobs(release: Release, host: &Host) {
    let released = release.jobs();
    for name in ["service", "scheduled", "shipped", "writer"] {
        let job = released.iter().find(|job| job["name"] == name).expect("a recorded job");
        let mut spec = job["spec"].clone();
        // An import is a new submission: its schedule starts now.
        if let Some(schedule) = spec.get_mut("schedule").and_then(Value::as_object_mut) {
            schedule.remove("since");
        }
        // It also gets the default heal policy, which needs format 16.
        let version = spec["version"].as_u64().expect("a format");
        spec["heal"] = "original".into();
        spec["version"] = version.max(16).into();
        assert_contains(&get_job(host, name)["spec"], &spec, name);
        until(name, || get_job(host, name)["state"] == job["state"]);
    }
    assert_eq!(exec(host, &["service.2", "printenv", "LEVEL"]), "debug\n");
    assert_images_and_volume(host);
}

/// Checks what the key and the journal hold. Skips the jobs named in `absent`.
fn assert_cluster_state(release: Release, host: &Host, absent: &[&str]) {
    let identity = release.json("identity.json");
    assert_contains(&host.json(&["status"]), &identity, "status");
    assert_eq!(host.json(&["node", "inspect", NODE])["labels"]["zone"], "attic");

    let quotas = host.json(&["quota", "ls"]);
    let quotas = quotas["items"].as_array().expect("a list");
    let team = quotas.iter().find(|item| item["namespace"] == "team").expect("the quota");
    let limits = json!({"cpu_milli": 2000, "memory_bytes": 1_073_741_824, "tasks": 5});
    assert_contains(&team["quota"], &limits, "quota");

    assert_eq!(exec(host, &["service.2", "printenv", "LEVEL"]), "debug\n");
    assert_eq!(exec(host, &["sidecar.1/metrics", "printenv", "STARLING_JOB"]), "sidecar\n");
    for job in release.jobs() {
        let id = job["id"].as_str().expect("an id");
        let name = job["name"].as_str().expect("a name");
        if !absent.contains(&name) {
            until(name, || get_job(host, id)["state"] == job["state"]);
            let found = get_job(host, id);
            assert_contains(&found["spec"], &job["spec"], name);
            assert_eq!(found["exit_code"], job["exit_code"], "{name}");
        }
    }
    let jobs = host.json(&["jobs", "-a"]);
    assert!(jobs["items"].as_array().expect("a list").iter().all(|job| job["name"] != "removed"));
    assert_eq!(host.run(&["dispatch", "on-demand"]).ok(), "dispatched\n");
}

/// The image holds only text, so the container runs the host's static busybox.
fn assert_images_and_volume(host: &Host) {
    host.run(&["image", "verify"]).ok();
    let mut run = vec!["run", "--rm", "--pull", "never", "--network", "none"];
    run.extend(["-v", "/bin/busybox:/busybox:ro", "-v", "notes:/notes", "notes:latest"]);
    run.extend(["/busybox", "sh", "-c", "/busybox cat /greeting /notes/note; echo $ORIGIN"]);
    assert_eq!(host.run(&run).ok(), "from the image\nfrom the volume\nimage\n");
    assert_eq!(host.run(&["dispatch", "shipped"]).ok(), "from the shipped file\n");
}

/// Asserts equality, except that objects in `actual` may have additional fields.
fn assert_contains(actual: &Value, expected: &Value, path: &str) {
    if let Some(message) = difference(actual, expected, path) {
        panic!("{message}");
    }
}

/// Describes the first part of `expected` that `actual` lacks.
fn difference(actual: &Value, expected: &Value, path: &str) -> Option<String> {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            expected.iter().find_map(|(key, value)| match actual.get(key) {
                Some(found) => difference(found, value, &format!("{path}.{key}")),
                None => Some(format!("{path}.{key} is missing")),
            })
        }
        (Value::Array(actual), Value::Array(expected)) if actual.len() == expected.len() => {
            actual.iter().zip(expected).enumerate().find_map(|(index, (found, value))| {
                difference(found, value, &format!("{path}[{index}]"))
            })
        }
        _ => (actual != expected).then(|| format!("{path}: expected {expected}, found {actual}")),
    }
}

/// Waits until the task `args[0]` has processes, and returns the output of a command in it.
fn exec(host: &Host, args: &[&str]) -> String {
    until(args[0], || host.run(&["top", args[0]]).code == 0);
    let mut command = vec!["exec"];
    command.extend_from_slice(args);
    host.run(&command).ok()
}

fn get_job(host: &Host, job: &str) -> Value {
    let mut stream = UnixStream::connect(host.data().join("api.sock")).expect("the API socket");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    write!(stream, "GET /v1/jobs/{job} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
        .expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 200"), "{job}: {response}");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}

/// The fixtures of the release with this commit id.
#[derive(Clone, Copy)]
struct Release(&'static str);

impl Release {
    /// Each job's id, name, state, exit code and spec, as the release reported them.
    fn jobs(self) -> Vec<Value> {
        self.json_lines("jobs.jsonl")
    }

    fn json(self, name: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(name)).expect("the fixture")).expect("JSON")
    }

    fn json_lines(self, name: &str) -> Vec<Value> {
        let lines = fs::read_to_string(self.path(name)).expect("the fixture");
        lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    fn unpack_data(self, host: &Host) {
        fs::create_dir_all(host.data()).expect("a data directory");
        let unpacked = Command::new("tar")
            .args(["--numeric-owner", "--xattrs", "--xattrs-include=*", "-xf"])
            .arg(self.decompress(host, "data.tar"))
            .current_dir(host.data())
            .status();
        assert!(unpacked.expect("tar runs").success());
    }

    /// Decompresses the fixture `NAME.zst` next to the host's data directory.
    fn decompress(self, host: &Host, name: &str) -> PathBuf {
        let path = host.data().with_file_name(name);
        let source = File::open(self.path(&format!("{name}.zst"))).expect("the fixture");
        zstd::stream::copy_decode(source, File::create(&path).expect("a file"))
            .expect("valid zstd");
        path
    }

    fn path(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(self.0).join(name)
    }
}
