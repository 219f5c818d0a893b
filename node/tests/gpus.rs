//! GPUs as users ask for them: each is one task's alone, whatever becomes of agents.
//!
//! The GPUs are harmless devices that a description calls so, as vendors' tools describe
//! theirs. Which one a task has is seen by what reading it yields.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::support::image;
use crate::support::image::{beside, text};
use crate::support::{Host, Told, until};
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use serde_json::json;

/// Ends at once, and never: the kernel's `null` and `zero`.
const NUMBERS: [u32; 2] = [3, 5];

/// A directory beside a host's own that describes so many GPUs of it.
fn describe(host: &Host, count: usize) -> PathBuf {
    let directory = beside(host, "cdi");
    let nodes = NUMBERS.iter().take(count).enumerate().map(|(at, minor)| {
        let path = directory.join(format!("gpu{at}"));
        let mode = Mode::RUSR | Mode::WUSR | Mode::RGRP | Mode::WGRP;
        mknodat(CWD, &path, FileType::CharacterDevice, mode, makedev(1, *minor)).expect("a node");
        let node = json!({ "path": format!("/dev/gpu{at}"), "hostPath": path });
        let parts = json!({ "deviceNodes": [node] });
        let of = |name: String| json!({ "name": name, "containerEdits": parts });
        [of(at.to_string()), of(format!("GPU-{at}"))]
    });
    fs::write(directory.join("driver"), "library\n").expect("written");
    // A library that all programs need, under a name that none of them knows.
    let library = "/usr/lib/driver.d/libdriver.so.9";
    let mounts = [
        json!({ "hostPath": directory.join("driver"), "containerPath": "/usr/lib/driver" }),
        json!({ "hostPath": libc(), "containerPath": library }),
    ];
    let args = ["nvidia-cdi-hook", "update-ldcache", "--folder", "/usr/lib/driver.d"];
    let hook = json!({ "hookName": "createContainer", "path": "/no/such/program", "args": args });
    let spec = json!({
        "cdiVersion": "0.6.0", "kind": "nvidia.com/gpu",
        "devices": nodes.flatten().collect::<Vec<_>>(),
        "containerEdits": { "env": ["NVIDIA_VISIBLE_DEVICES=void"], "mounts": mounts, "hooks": [hook] },
    });
    fs::write(directory.join("gpus.json"), spec.to_string()).expect("written");
    directory
}

/// The C library of this machine's programs.
fn libc() -> String {
    let told = std::process::Command::new("ldd").arg("/bin/sh").output().expect("ldd runs");
    let text = String::from_utf8_lossy(&told.stdout).into_owned();
    let found =
        text.split_whitespace().find(|word| word.starts_with('/') && word.contains("libc.so"));
    found.expect("programs are linked to it").to_owned()
}

/// Runs a command of a host whose GPUs are described there.
fn with(host: &Host, cdi: &Path, words: &[&str]) -> Told {
    host.command(words).env("STARLING_CDI", cdi).output().expect("the binary runs").into()
}

/// One host without a GPU, and one with two.
fn hosts() -> [Host; 2] {
    let hosts = [Host::new("h1"), Host::new("h2")];
    with(&hosts[0], &describe(&hosts[0], 0), &["up"]).ok();
    let token = hosts[0].invite(1);
    with(&hosts[1], &describe(&hosts[1], 2), &["join", &token]).ok();
    until("each knows what the other has", || {
        let nodes = hosts[0].read("nodes");
        let items = nodes["items"].as_array().cloned().unwrap_or_default();
        let gpus =
            |of: &str| items.iter().filter_map(|node| node[of]["gpus"].as_u64()).sum::<u64>();
        items.len() == 2 && (gpus("capacity"), gpus("free")) == (2, 2)
    });
    hosts
}

/// The GPUs that the running tasks of a job have.
fn gpus(host: &Host, job: &str) -> Vec<String> {
    let listing = host.read(&format!("tasks?job={job}"));
    let tasks = listing["items"].as_array().cloned().unwrap_or_default();
    let running = tasks.iter().filter(|task| task["state"] == "running");
    let gpus = running.flat_map(|task| task["gpus"].as_array().cloned().unwrap_or_default());
    gpus.filter_map(|gpu| gpu.as_str().map(str::to_owned)).collect()
}

/// What each host says to one more copy of a job.
fn reasons(host: &Host, job: &str) -> String {
    let why = host.json(&["why", job]);
    let opinions = why["opinions"].as_array().cloned().unwrap_or_default();
    opinions.iter().map(|it| format!("{}: {}\n", it["name"], it["reason"])).collect()
}

#[test]
fn a_gpu_is_one_tasks_alone_and_outlives_its_agent() {
    if !image::possible() {
        return;
    }
    let hosts = hosts();
    let root = beside(&hosts[1], "image");
    image::make(&root);
    // Its GPU, what reading it yields, and whether it could make itself the other one.
    let script = "ls /dev | while read d; do case $d in gpu*) \
                  echo $d $(head -c 3 /dev/$d | tail -c +1 | cat -v);; esac; done; \
                  cat /usr/lib/driver; echo $NVIDIA_VISIBLE_DEVICES; sleep 1000";
    let run = |name: &str| {
        let words = ["run", "-d", "--gpus", "1", "--network", "none", "-u", "app", "--name", name];
        let rest = [image::ON_ANY_HOST, "--rootfs", text(&root), "--", "sh", "-c", script];
        hosts[0].run(&[&words[..], &rest].concat()).ok();
    };
    run("a");
    run("b");
    until("both have one", || [gpus(&hosts[0], "a"), gpus(&hosts[0], "b")].concat().len() == 2);
    run("c");
    until("the third is told why it waits", || {
        let said = reasons(&hosts[0], "c");
        said.contains("\"h1\": \"too large for this node: gpus 0 < 1\"")
            && said.contains("\"h2\": \"no room now: gpus 0 < 1\"")
    });
    let had = [gpus(&hosts[0], "a"), gpus(&hosts[0], "b")];
    assert_eq!(had.concat().iter().collect::<BTreeSet<_>>().len(), 2, "{had:?}");
    let outputs: BTreeSet<String> = ["a", "b"].map(|job| output(&hosts[0], job)).into();
    let wanted = ["gpu0\nlibrary\nvoid\n", "gpu1 ^@^@^@\nlibrary\nvoid\n"].map(str::to_owned);
    assert_eq!(outputs, wanted.into(), "each sees its own, and a user without rights uses it");

    hosts[1].crash_agent();
    hosts[1].up();
    until("it knows its tasks again", || hosts[1].running("a") + hosts[1].running("b") == 2);
    assert_eq!([gpus(&hosts[1], "a"), gpus(&hosts[1], "b")], had, "they keep what they have");
    until("it bids again", || reasons(&hosts[1], "c").contains("no room now: gpus 0 < 1"));
    assert_eq!(gpus(&hosts[1], "c"), Vec::<String>::new());

    hosts[0].run(&["stop", "a"]).ok();
    until("the third has the GPU of the first", || gpus(&hosts[0], "c") == had[0]);
    hosts[0].run(&["stop", "b", "c"]).ok();
    until("all are free", || {
        let nodes = hosts[1].json(&["node", "inspect", "h2"]);
        nodes["free"]["gpus"] == 2
    });
}

/// The first three lines that a job wrote.
fn output(host: &Host, job: &str) -> String {
    let mut told = String::new();
    until("it wrote them", || {
        told = host.run(&["logs", job]).out;
        told.lines().count() >= 3
    });
    told
}

#[test]
fn processes_are_told_theirs_and_all_are_had_at_once_or_not_at_all() {
    if !image::possible() {
        return;
    }
    let hosts = hosts();
    let run = |flags: &[&str]| {
        let words = ["--exec", "--", "sh", "-c", "echo \"<$CUDA_VISIBLE_DEVICES>\""];
        hosts[1].run(&[&["run"], flags, &words].concat())
    };
    assert_eq!(run(&["--gpus", "device=1"]).ok(), "<GPU-1>\n");
    assert_eq!(run(&["--gpus", "\"device=GPU-0\""]).ok(), "<GPU-0>\n");
    assert_eq!(run(&["--gpus", "all"]).ok(), "<GPU-0,GPU-1>\n");
    let holds = ["run", "-d", "--name", "one", "--gpus", "1", "--exec", "--", "sleep", "1000"];
    hosts[0].run(&holds).ok();
    until("one is taken", || gpus(&hosts[0], "one").len() == 1);
    for (flags, reason) in [
        (["--gpus", "all"], "no room now: gpus 1 < 2 (all at once)"),
        (["--gpus", "3"], "too large for this node: gpus 2 < 3"),
        (["--gpus", "device=7"], "too large for this node: gpus 0 < 1 (called 7)"),
        (["--gpus", "driver=amd"], "too large for this node: gpus 0 < 1 (of amd)"),
    ] {
        let told = run(&[&["--timeout", "1s"], &flags[..]].concat());
        assert!(told.code == 75 && told.err.contains(reason), "{flags:?}: {told:?}");
    }
    for words in ["--gpus=0", "--gpus=some", "--gpus=1,device=0"] {
        let told = run(&[words]);
        assert!(told.code != 0 && told.err.contains("--gpus"), "{words}: {told:?}");
    }
}

#[test]
fn a_description_that_cannot_be_read_is_named_and_stops_nothing() {
    if !image::possible() {
        return;
    }
    let host = Host::new("h1");
    let cdi = describe(&host, 1);
    fs::write(cdi.join("broken.yaml"), "kind: [").expect("written");
    with(&host, &cdi, &["up"]).ok();
    let status = host.json(&["status"]);
    assert_eq!(status["capacity"]["gpus"], 1);
    assert!(status["warnings"].to_string().contains("broken.yaml"), "{status}");
    // By what the agent was told, and without being told again.
    let doctor = host.run(&["doctor"]).out;
    let lines: Vec<_> = doctor.lines().filter(|line| line.contains(" gpus ")).collect();
    assert!(lines.len() == 2 && lines[0].contains("gpu0 (nvidia)"), "{doctor}");
    assert!(lines[1].contains("broken.yaml"), "{doctor}");
    let plan = host.run(&["runtime", "plan", "--gpus", "1", "--rootfs", "/srv", "true"]).ok();
    assert!(plan.contains("/dev/gpu0") && plan.contains("/usr/lib/driver"), "{plan}");
    let told = host.run(&["runtime", "plan", "--gpus", "2", "--exec", "true"]);
    assert!(told.code != 0 && told.err.contains("gpus 1 < 2"), "{told:?}");
    let root = beside(&host, "image");
    image::make(&root);
    let run = |words: &[&str]| {
        let flags = ["run", "--gpus", "1", "--network", "none", "--rootfs", text(&root)];
        host.run(&[&flags[..], words].concat())
    };
    let loaded = run(&["cat", "/proc/self/maps"]).ok();
    assert!(loaded.contains("/usr/local/nvidia/lib64/libc.so.6"), "its libraries: {loaded}");
    // What the container needs is gone, and nobody else has a GPU.
    fs::remove_file(cdi.join("driver")).expect("removed");
    let told = run(&["true"]);
    assert!(told.code == 125 && told.err.contains("driver is missing"), "{told:?}");
    assert!(told.err.contains("\n hint: "), "{told:?}");
}

#[test]
fn a_process_can_open_a_gpu_that_only_its_group_may_open() {
    use std::os::unix::fs::{PermissionsExt as _, chown};
    if !image::possible() {
        return;
    }
    let host = Host::new("h1");
    let cdi = describe(&host, 1);
    let device = cdi.join("gpu0");
    chown(&device, None, Some(4242)).expect("group changed");
    fs::set_permissions(&device, fs::Permissions::from_mode(0o660)).expect("mode changed");
    with(&host, &cdi, &["up"]).ok();
    host.run(&["run", "--gpus", "1", "--exec", "--", "cat", text(&device)]).ok();
    assert_eq!(host.run(&["run", "--exec", "--", "cat", text(&device)]).code, 1);
}

#[test]
fn gpus_that_are_described_after_the_agent_started_are_offered() {
    if !image::possible() {
        return;
    }
    let host = Host::new("h1");
    with(&host, &describe(&host, 0), &["up"]).ok();
    describe(&host, 2);
    until("the node offers both GPUs", || {
        // The API is unavailable for a moment while the agent reloads.
        serde_json::from_str::<serde_json::Value>(&host.run(&["status", "--json"]).out)
            .is_ok_and(|status| status["capacity"]["gpus"] == 2)
    });
}
