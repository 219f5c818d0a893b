//! A host without room for what it won, between real agents: another runs it, and nothing of
//! it has failed.

use crate::support::disk::SmallDisk;
use crate::support::image;
use crate::support::layers;
use crate::support::{Host, until, until_promptly};

/// More than the small disk has.
const LONG: usize = 96 << 20;

/// Leaves a host no room for anything else, and says the job's name.
fn fill(host: &Host, name: &str) -> String {
    let job = format!("filler-{name}");
    let words = ["run", "-d", "--name", &job, "--cpus", "1", "--exec", "--", "sleep", "9999"];
    host.run(&words).ok();
    until("it is full", || {
        host.tasks(&job).iter().any(|(_, at, is)| at == name && is == "running")
    });
    job
}

#[test]
fn what_one_host_has_no_room_for_another_runs() {
    if !image::possible() {
        return;
    }
    let (has, small, other) = (Host::new("h1"), Host::new("h2"), Host::new("h3"));
    let Some(_disk) = SmallDisk::of(&small, "size=64m") else { return };
    has.up();
    layers::load(&has, "big:1", "of big:1\n", LONG);
    fill(&has, "h1");
    other.join(&has.invite(1));
    let filler = fill(&has, "h3");
    small.join(&has.invite(1));
    // Only the small one has room for it, until its image is fetched.
    has.run(&["run", "-d", "--name", "app", "--network", "none", "big:1"]).ok();
    until_promptly("it is given back", || {
        let all = has.read("tasks?all=true&job=app").to_string();
        assert!(!all.contains("\"failed\""), "{all}");
        all.contains("\"given back\"")
    });
    let told = has.run(&["why", "app"]).ok();
    assert!(told.contains("h2") && told.contains("cannot fetch"), "{told}");
    has.run(&["stop", &filler]).ok();
    until("it has run", || {
        let all = has.read("tasks?all=true&job=app");
        let items = all["items"].as_array().cloned().unwrap_or_default();
        items.iter().any(|task| task["node_name"] == "h3" && task["state"] == "succeeded")
    });
    assert_eq!(has.run(&["logs", "app"]).ok(), "of big:1\n");
    assert_eq!(has.run(&["wait", "app"]).code, 0);
}
