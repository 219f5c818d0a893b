//! A host whose data directory was copied to another one, as a cloned machine's is.
//!
//! Three hosts of a network namespace each. Needs root and `ip`; says SKIPPED where they are
//! missing.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::support::spaces::{Spaces, skipped};

const NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// A copy of a data directory, as another machine finds it: without what ran.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("made");
    for entry in std::fs::read_dir(from).expect("listed") {
        let entry = entry.expect("an entry");
        if entry.file_type().expect("known").is_file() {
            std::fs::copy(entry.path(), to.join(entry.file_name())).expect("copied");
        }
    }
}

/// How many of this test's tasks run, wherever.
fn running(mark: &str) -> usize {
    let processes = std::fs::read_dir("/proc").expect("listed").flatten();
    let words = processes.filter_map(|it| std::fs::read(it.path().join("cmdline")).ok());
    words.filter(|words| words.starts_with(format!("sleep\0{mark}\0").as_bytes())).count()
}

#[test]
fn a_copied_host_is_kept_out_and_both_say_why_they_take_no_more_work() {
    let spaces = match Spaces::make("twins", &["h0", "h1", "h2"]) {
        Ok(spaces) => spaces,
        Err(reason) => return skipped(&reason),
    };
    for (host, net) in [("h1", "10.85.1"), ("h2", "10.85.2")] {
        let [hub, other] = [1, 2].map(|host| format!("{net}.{host}/24"));
        spaces.cable(("h0", host, &hub), (host, "eth0", &other)).expect("a cable");
    }
    spaces.ok("h0", &["up"]);
    spaces.join("h1", "h0");
    let mark = format!("86400.{}", std::process::id());
    let run = ["run", "-d", "--name", "web", "--replicas", "2", "--exec", "--", "sleep", &mark];
    spaces.ok("h0", &run);
    let tasks = |spaces: &Spaces| spaces.ok("h0", &["ps", "-q", "web"]);
    spaces.until("one runs on each", |spaces| {
        let told = spaces.ok("h0", &["ps", "web"]);
        told.matches("running").count() == 2 && told.contains("h1")
    });
    let before = tasks(&spaces);

    // Copied while it rests, and both are started.
    spaces.ok("h1", &["down"]);
    copy(&spaces.data("h1"), &spaces.data("h2"));
    spaces.ok("h1", &["up"]);
    spaces.until("it is back", |spaces| {
        spaces.ok("h1", &["node", "ls"]).matches("ready").count() == 2
    });
    let start = Instant::now();
    spaces.ok("h2", &["up"]);
    for (host, what) in
        [("h1", "tasks keep running, and it accepts new ones"), ("h2", "accepts no new tasks")]
    {
        spaces.until_promptly("it says that there is another", |spaces| {
            let said = spaces.starling(host, &["status"]);
            String::from_utf8_lossy(&said.stderr).contains(what)
        });
    }
    assert!(start.elapsed() < NOTICED_WITHIN, "{:?}", start.elapsed());
    let is_listed =
        |spaces: &Spaces| spaces.ok("h0", &["status", "--json"]).contains("\"duplicate_identity\"");
    spaces.until("another member lists the problem", is_listed);
    // A copy that is not told so in its first seconds starts what it held, and stops it then.
    spaces.until("nothing runs twice", |_| running(&mark) == 2);
    for host in ["h1", "h2"] {
        let why = spaces.ok(host, &["why", "web"]);
        assert!(why.contains("another agent is using this node's key"), "{why}");
    }

    // Neither starts anything, and the first one's work counts as before.
    let more = ["run", "-d", "--name", "more", "--replicas", "4", "--exec", "--", "sleep", &mark];
    spaces.ok("h0", &more);
    spaces.until("they run", |_| running(&mark) == 6);
    assert_eq!(tasks(&spaces), before);
    let told = spaces.ok("h0", &["ps"]);
    assert!(told.matches(" h1 ").count() == 1 && !told.contains("h2"), "{told}");

    // While the first one only starts again, the copy stays out.
    spaces.ok("h1", &["down"]);
    spaces.ok("h1", &["up"]);
    spaces.until("it is back", |spaces| {
        let told = spaces.ok("h1", &["node", "ls"]);
        told.contains("ready") && told.contains("declining")
    });
    assert_eq!(running(&mark), 6, "nothing was started twice");

    // Whoever is left is its next life.
    spaces.ok("h1", &["down", "--stop-tasks"]);
    spaces.until("others do its work", |_| running(&mark) == 6);
    spaces.until("the copy is let in", |spaces| {
        spaces.ok("h0", &["node", "ls"]).matches("ready").count() == 2
    });
    let more = ["run", "-d", "--name", "last", "--replicas", "2", "--exec", "--", "sleep", &mark];
    // That nobody confirms it in time while the copy starts again is no harm.
    spaces.starling("h0", &more);
    spaces.until("it takes work", |spaces| spaces.ok("h0", &["ps", "last"]).contains("h2"));
    spaces.until("the problem clears", |spaces| !is_listed(spaces));
}

#[test]
fn a_host_restored_from_an_older_copy_is_heard_again_by_itself() {
    let pair = match Spaces::pair("restored", "10.86.0") {
        Ok(pair) => pair,
        Err(reason) => return skipped(&reason),
    };
    pair.ok("h0", &["up"]);
    pair.join("h1", "h0");
    pair.ok("h1", &["down"]);
    let older = tempfile::tempdir().expect("a directory");
    let older = older.path().join("h1");
    copy(&pair.data("h1"), &older);
    let ready = |pair: &Spaces, host: &str| {
        let told = pair.starling(host, &["node", "ls"]);
        String::from_utf8_lossy(&told.stdout).matches("ready").count()
    };
    for _ in 0..2 {
        pair.ok("h1", &["up"]);
        pair.until("it is back", |pair| ready(pair, "h0") == 2);
        pair.ok("h1", &["down"]);
    }

    // Restored, it starts while nobody is there who could tell it what it wrote since.
    pair.ok("h0", &["down"]);
    std::fs::remove_dir_all(pair.data("h1")).expect("removed");
    copy(&older, &pair.data("h1"));
    pair.ok("h1", &["up"]);
    pair.ok("h0", &["up"]);
    pair.until("they are together", |pair| ready(pair, "h0") == 2);
    // Each takes all that a host has.
    let cpus = std::thread::available_parallelism().expect("processors").to_string();
    let run = ["run", "-d", "--name", "web", "--replicas", "2", "--cpus", &cpus];
    // That nobody confirms it in time while the other one starts again is no harm.
    pair.starling("h0", &[&run[..], &["--exec", "--", "sleep", "1d"]].concat());
    pair.until("what each runs is known to both", |pair| {
        ["h0", "h1"].iter().all(|host| {
            let told = pair.starling(host, &["ps", "web"]);
            String::from_utf8_lossy(&told.stdout).matches("running").count() == 2
        })
    });
}
