//! The shipped agent on a disk that somebody else fills: it lives, says so, keeps what runs
//! and what it promised, and is back by itself once there is room.

use std::fs;
use std::process::Command;

use crate::support::disk::SmallDisk;
use crate::support::{Host, Told, post, until};

/// The warnings of `status`, as one text.
fn warnings(host: &Host) -> String {
    host.json(&["status"])["warnings"].to_string()
}

fn sleeper(host: &Host, name: &str) -> Told {
    host.run(&["--json", "run", "-d", "--name", name, "--exec", "--", "sleep", "1000"])
}

/// What `seen` says of a node called `name`, in the words of `node ls`.
fn state(seen: &Host, name: &str) -> String {
    let list = seen.run(&["node", "ls"]).ok();
    let line = list.lines().find(|line| line.trim_start().starts_with(name)).unwrap_or_default();
    line.split_whitespace().nth(1).unwrap_or_default().to_owned()
}

/// Asks for jobs until one is refused because the disk is full.
fn until_refused(host: &Host) -> Told {
    let mut refused = None;
    let mut number = 0;
    until("a job is refused", || {
        number += 1;
        let told = sleeper(host, &format!("n{number}"));
        if told.code != 0 {
            refused = Some(told);
        }
        refused.is_some()
    });
    refused.expect("one was")
}

/// Has a host's disk filled until nothing can be written: somebody else takes its reserve, and
/// large jobs come from another host. `each` is done between them.
fn until_nothing(full: &Host, other: &Host, disk: &SmallDisk, mut each: impl FnMut(usize)) {
    fs::write(disk.0.join("journal.reserve"), "").expect("emptied");
    disk.fill("fill-2");
    let large = format!("LARGE={}", "x".repeat(64 << 10));
    let mut number = 0;
    until("nothing can be written", || {
        number += 1;
        let name = format!("large-{number}");
        let words = ["run", "-d", "--name", &name, "-e", &large, "--cpus", "64"];
        // One that the full disk does not keep is on one disk only, which is said.
        let told = other.run(&[&words[..], &["--exec", "--", "true"]].concat());
        assert!(told.code == 0 || told.code == 3, "{told:?}");
        each(number);
        warnings(full).contains("nothing is stored")
    });
}

#[test]
fn an_agent_on_a_full_disk_lives_and_says_so_and_comes_back_by_itself() {
    let hosts = [Host::new("h1"), Host::new("h2")];
    let [full, other] = &hosts;
    let Some(disk) = SmallDisk::of(full, "size=64m") else { return };
    full.up();
    sleeper(full, "one").ok();
    let go = full.data().parent().expect("a home").join("go");
    let wait = format!("while [ ! -e {} ]; do sleep 0.1; done; exit 7", go.display());
    full.run(&["run", "-d", "--name", "ends", "--exec", "--", "sh", "-c", &wait]).ok();
    until("both run", || full.running("one") + full.running("ends") == 2);
    other.join(&full.invite(1));
    until("it knows them", || other.running("one") == 1);
    let agent = full.agent();
    disk.fill("fill");

    // Whatever needs a durable write is refused, with a reason and what to do.
    let told = until_refused(full);
    assert!(told.err.contains(r#""code":"disk_full""#), "{told:?}");
    assert!(told.err.contains(r#""hint":""#), "{told:?}");
    let spec = serde_json::json!({
        "name": "raw", "kind": "service",
        "groups": [{ "name": "main", "count": 1, "tasks": [{
            "name": "main", "run": { "process": { "argv": ["true"] } },
        }]}],
    });
    let (status, answer) = post(full, &spec, "raw");
    assert!(status == 507 && answer.to_string().contains("disk_full"), "{status}: {answer}");
    let told = full.run(&["--json", "invite"]);
    assert!(told.code != 0 && told.err.contains(r#""code":"disk_full""#), "{told:?}");
    assert!(warnings(full).contains("is full"), "{}", warnings(full));
    let doctor = full.run(&["doctor"]);
    assert!(doctor.out.contains("is full"), "{doctor:?}");
    let log = fs::read_to_string(full.data().join("agent.log")).unwrap_or_default();
    until("all know that it declines", || {
        hosts.iter().all(|host| state(host, "h1") == "declining" && state(host, "h2") == "ready")
    });

    // What runs goes on, its end is known to all, and what others want runs with them.
    fs::write(&go, "").expect("written");
    until("its end is heard of", || {
        let told = other.run(&["ps", "-a", "ends"]);
        told.out.lines().any(|line| line.contains("failed") || line.contains(" 7 "))
    });
    other
        .run(&["run", "-d", "--replicas", "3", "--name", "more", "--exec", "--", "sleep", "99"])
        .ok();
    until("they run", || other.running("more") == 3);
    assert!(other.tasks("more").iter().all(|(_, node, _)| node == "h2"));
    assert_eq!((full.agent(), full.running("one")), (agent, 1), "{log}");

    // To stop something makes room, and an agent that crashes comes back on a full disk.
    full.run(&["stop", "ends"]);
    full.crash_agent();
    full.up();
    assert_eq!(full.running("one"), 1);
    until("it says so again", || warnings(full).contains("is full"));

    disk.free("fill");
    until("all is as before", || !warnings(full).contains("is full"));
    until("all know it", || hosts.iter().all(|host| state(host, "h1") == "ready"));
    sleeper(full, "after").ok();
    until("it runs", || full.running("after") == 1);
}

#[test]
fn what_was_confirmed_before_nothing_could_be_written_stays_and_nothing_is_confirmed_then() {
    let hosts = [Host::new("h1"), Host::new("h2")];
    let [full, other] = &hosts;
    let Some(disk) = SmallDisk::of(full, "size=64m") else { return };
    full.up();
    other.join(&full.invite(1));
    sleeper(full, "one").ok();
    until("it runs", || full.running("one") == 1);
    disk.fill("fill");
    until_refused(full);
    let mut stopped = Vec::new();
    until_nothing(full, other, &disk, |number| {
        // To stop something is taken as long as anything is.
        let name = format!("n{number}");
        if full.run(&["stop", &name]).code == 0 {
            stopped.push(name);
        }
    });
    let agent = full.agent();
    let refused = full.run(&["--json", "stop", "one"]);
    assert!(refused.code != 0 && refused.err.contains(r#""code":"disk_full""#), "{refused:?}");
    assert!(!refused.err.contains("once space is freed"), "it was not taken: {refused:?}");
    // It is heard and answers all the same.
    until("it is known to decline", || state(other, "h1") == "declining");
    assert_eq!(full.running("one") + other.running("one"), 2, "one task, seen from both");
    // And it goes down without waiting for room, and comes back.
    disk.free("fill");
    disk.free("fill-2");
    until("it writes again", || !warnings(full).contains("is full"));
    assert_eq!(full.agent(), agent);
    // Whatever was confirmed meanwhile is on the disk.
    full.crash_agent();
    full.up();
    let runs = |name: &String| full.running(name) + other.running(name) > 0;
    until("what was stopped is", || !stopped.iter().any(runs));
    full.run(&["stop", "one"]).ok();
    until("it is stopped", || full.running("one") == 0);
}

#[test]
fn an_agent_goes_down_without_waiting_for_room() {
    let (host, other) = (Host::new("h1"), Host::new("h2"));
    let Some(disk) = SmallDisk::of(&host, "size=64m") else { return };
    host.up();
    sleeper(&host, "one").ok();
    until("it runs", || host.running("one") == 1);
    other.join(&host.invite(1));
    disk.fill("fill");
    until_nothing(&host, &other, &disk, |_| {});
    host.run(&["down"]).ok();
    disk.free("fill-2");
    disk.free("fill");
    host.up();
    assert_eq!(host.running("one"), 1, "its task went on");
}

#[test]
fn a_disk_without_inodes_refuses_images_as_a_full_one_does() {
    let host = Host::new("h1");
    let Some(_disk) = SmallDisk::of(&host, "size=96m,nr_inodes=4000") else { return };
    host.up();
    let elsewhere = tempfile::tempdir().expect("a directory");
    let many = elsewhere.path().join("many");
    fs::create_dir(&many).expect("a directory");
    for number in 0..8000 {
        fs::write(many.join(number.to_string()), "").expect("written");
    }
    let archive = elsewhere.path().join("many.tar");
    let tarred =
        Command::new("tar").arg("-cf").arg(&archive).arg("-C").arg(&many).arg(".").status();
    assert!(tarred.is_ok_and(|status| status.success()));
    let archive = archive.to_str().expect("a plain path");
    let told = host.run(&["--json", "image", "import", archive, "many:1"]);
    assert_eq!(told.code, 1, "{told:?}");
    let said = format!("{}{}", told.out, told.err);
    assert!(said.contains("\"disk_full\"") && said.contains("inodes"), "{said}");
    assert!(said.contains("starling image prune"), "{said}");
    // What the agent needs is left.
    sleeper(&host, "one").ok();
    until("it runs", || host.running("one") == 1);
}
