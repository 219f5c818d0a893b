//! Services that are updated copy by copy, between real agents: whoever counts living copies
//! misses one at most, whatever becomes of who took the update, of the image, or of the new
//! version itself.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support;
use crate::support::{Host, Told, cluster, send, until, until_promptly};
use crate::support::{image, layers};
use rustix::process::Signal;

/// Comes over a link of [`RATE`] in some seconds: nobody who looks every few milliseconds can
/// miss that it is under way.
const LONG: usize = 48 << 20;
const RATE: &str = "12m";

/// The copies of one test, told apart from all other processes of this machine by the seconds
/// that they sleep.
struct Copies(String);

impl Copies {
    fn of(test: u32) -> Self {
        Self(format!("{}{test}", std::process::id() + 1_000_000))
    }

    /// What the copies of one version sleep for.
    fn version(&self, number: u32) -> String {
        format!("{}{number}", self.0)
    }

    /// On which nodes copies live, with what each sleeps for.
    fn living(&self) -> Vec<(String, String)> {
        let copy = |dir: std::path::PathBuf| {
            let words = fs::read(dir.join("cmdline")).ok()?;
            let mut words = words.split(|byte| *byte == 0);
            let is_one = words.next()?.ends_with(b"sleep");
            let slept = String::from_utf8(words.next()?.to_vec()).ok()?;
            if !is_one || !slept.starts_with(&self.0) {
                return None;
            }
            let environ = fs::read(dir.join("environ")).ok()?;
            let mut environ = environ.split(|byte| *byte == 0);
            let node = environ.find_map(|it| it.strip_prefix(b"STARLING_NODE="))?;
            Some((String::from_utf8(node.to_vec()).ok()?, slept))
        };
        let entries = fs::read_dir("/proc").expect("procfs").flatten();
        entries.filter_map(|entry| copy(entry.path())).collect()
    }

    fn count(&self, version: &str) -> usize {
        self.living().iter().filter(|(_, slept)| slept == version).count()
    }

    /// Starts a service of three, one on each host, of the first version.
    fn serve(&self, host: &Host, words: &[&str]) {
        let service = ["run", "-d", "--name", "web", "--replicas", "3", "--stop-timeout", "1s"];
        host.run(&[&service[..], &["--update-monitor", "300ms"], words].concat()).ok();
        let one = self.version(1);
        until("all serve", || self.count(&one) == 3 && host.running("web") == 3);
    }

    /// The fewest that lived at any time while this was done.
    fn fewest_while(&self, work: impl FnOnce()) -> usize {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let watch = scope.spawn(|| {
                let mut fewest = usize::MAX;
                while !is_over.load(Ordering::Relaxed) {
                    fewest = fewest.min(self.living().len());
                    std::thread::sleep(Duration::from_millis(2));
                }
                fewest
            });
            // A test that fails must not count for ever.
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            is_over.store(true, Ordering::Relaxed);
            let fewest = watch.join().expect("it counts");
            done.map_or_else(|why| std::panic::resume_unwind(why), |()| fewest)
        })
    }
}

#[test]
fn a_copy_is_stopped_only_when_the_image_of_the_next_is_on_its_host() {
    if !image::possible() {
        return;
    }
    let hosts: Vec<_> = ["h1", "h2", "h3"].map(Host::new).into();
    hosts[0].run(&["up", "--image-rate", RATE]).ok();
    let token = hosts[0].invite(2);
    hosts[1..].iter().for_each(|host| host.join(&token));
    layers::load(&hosts[0], "app:1", "one", 0);
    layers::load(&hosts[0], "app:2", "two", LONG);
    let copies = Copies::of(1);
    let (one, two) = (copies.version(1), copies.version(2));
    copies.serve(&hosts[0], &["--network", "none", "app:1", "sleep", &one]);
    let mut has_image: BTreeMap<String, bool> = BTreeMap::new();
    let fewest = copies.fewest_while(|| {
        let mut update = hosts[1]
            .command(&["update", "web", "--image", "app:2", "--", "sleep", &two])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("starts");
        while update.try_wait().expect("asked").is_none() {
            let serving: Vec<_> =
                copies.living().into_iter().filter(|(_, slept)| *slept == one).collect();
            for (at, host) in hosts.iter().enumerate() {
                let name = format!("h{}", at + 1);
                let is_gone = !serving.iter().any(|(node, _)| *node == name);
                if is_gone && !has_image.contains_key(&name) {
                    let there = host.json(&["image", "where", "app:2"]).to_string();
                    has_image.insert(name.clone(), there.contains(&format!("\"{name}\"")));
                }
            }
            std::thread::sleep(support::LOOK_EVERY);
        }
        let told: Told = update.wait_with_output().expect("ends").into();
        assert!(told.err.contains("web: 1 of 3 updated"), "{told:?}");
        assert_eq!(told.ok(), "web is up to date: 3 of 3\n");
    });
    assert_eq!(fewest, 2, "one at a time was down");
    assert_eq!(has_image.values().filter(|has| **has).count(), 3, "{has_image:?}");
    assert_eq!((copies.count(&one), copies.count(&two)), (0, 3));
}

#[test]
fn an_update_goes_on_without_the_agent_that_took_it() {
    let hosts = cluster(3);
    let copies = Copies::of(2);
    let (one, two) = (copies.version(1), copies.version(2));
    copies.serve(&hosts[0], &["--exec", "--", "sleep", &one]);
    let fewest = copies.fewest_while(|| {
        hosts[1].run(&["update", "-d", "web", "--", "sleep", &two]).ok();
        until_promptly("it began", || copies.count(&two) > 0);
        hosts[1].crash_agent();
        until("the others are done", || hosts[0].read("jobs")["items"][0]["updating"].is_null());
        hosts[1].up();
        until("all is new", || (copies.count(&one), copies.count(&two)) == (0, 3));
    });
    assert!(fewest >= 2, "{fewest}");
}

#[test]
fn a_version_that_ends_at_once_costs_one_copy_and_says_so() {
    let hosts = cluster(3);
    let copies = Copies::of(3);
    let (one, two) = (copies.version(1), copies.version(2));
    copies.serve(&hosts[0], &["--exec", "--", "sleep", &one]);
    let fewest = copies.fewest_while(|| {
        let told = hosts[2].run(&["--json", "update", "web", "--", "sh", "-c", "exit 7"]);
        assert_eq!(told.code, 1, "{told:?}");
        assert!(
            told.err.contains(r#""code":"stuck""#) && told.err.contains("exited with 7"),
            "{told:?}"
        );
        assert!(told.err.contains("starling rollout undo web"), "{told:?}");
        assert_eq!(copies.count(&one), 2);
        for words in [&["jobs"][..], &["why", "web"]] {
            let told = hosts[1].run(words);
            let all = format!("{}{}", told.out, told.err);
            assert!(all.contains("updated") && all.contains("replica 1"), "{all}");
        }
        let told = hosts[1].run(&["ps", "web"]).ok();
        assert_eq!(told.matches("running (older version)").count(), 2, "{told}");
        hosts[1].run(&["update", "web", "--rollback"]).ok();
        assert_eq!(copies.count(&one), 3);
        hosts[1].run(&["update", "web", "--", "sleep", &two]).ok();
    });
    assert_eq!((fewest, copies.count(&one), copies.count(&two)), (2, 0, 3));
}

#[test]
fn a_copy_is_tried_before_the_others_follow_or_it_goes_back() {
    let hosts = cluster(3);
    let copies = Copies::of(4);
    let (one, two) = (copies.version(1), copies.version(2));
    let counts = || (copies.count(&one), copies.count(&two));
    copies.serve(&hosts[0], &["--exec", "--", "sleep", &one]);
    let canary = ["update", "web", "--canary", "1", "--", "sleep", &two];
    let told = hosts[1].run(&canary);
    assert!(told.err.contains("starling rollout resume web"), "{told:?}");
    assert_eq!(told.ok(), "web is paused: 1 of 3 updated\n");
    assert_eq!(counts(), (2, 1));
    let jobs = hosts[2].run(&["jobs"]).ok();
    assert!(jobs.contains("3/3 (1 updated, held)"), "{jobs}");
    // Whatever else is changed meanwhile leaves the others as they are.
    hosts[0].run(&["scale", "web=4"]).ok();
    until("the fourth is as the others", || counts() == (3, 1));
    // An update begins with a replica that is not ready.
    until("all see it run", || hosts.iter().all(|host| host.running("web") == 4));
    // A second try is no better: what most copies run is gone back to.
    hosts[2].run(&["update", "web", "--priority", "60", "--", "sleep", &copies.version(3)]).ok();
    assert_eq!((counts(), copies.count(&copies.version(3))), ((3, 0), 1));
    let undone = hosts[0].run(&["rollout", "undo", "web"]).ok();
    assert_eq!((undone.as_str(), counts()), ("web is up to date: 4 of 4\n", (4, 0)));
    assert!(hosts[0].run(&["why", "web"]).out.contains("priority 60"), "that is not its program");
    // Whoever pauses before there is an update holds the next one.
    let paused = hosts[1].run(&["rollout", "pause", "web"]).ok();
    assert_eq!(paused, "web is paused: its next update waits\n");
    let told = hosts[1].run(&["update", "web", "--", "sleep", &two]).ok();
    assert_eq!((told.as_str(), counts()), ("web is paused: 0 of 4 updated\n", (4, 0)));
    let told = hosts[2].run(&["rollout", "resume", "web"]).ok();
    assert_eq!((told.as_str(), counts()), ("web is up to date: 4 of 4\n", (0, 4)));
    let told = hosts[0].run(&["rollout", "status", "web"]).ok();
    assert_eq!(told, "web is up to date: 4 of 4\n");
}

#[test]
fn a_copy_without_room_takes_none_from_those_that_are_replaced() {
    let hosts = cluster(3);
    let copies = Copies::of(5);
    let (one, two) = (copies.version(1), copies.version(2));
    let full = ["run", "-d", "--name", "web", "--replicas", "4", "--cpus", "1"];
    let usual = ["--stop-timeout", "1s", "--update-monitor", "100ms", "--exec", "--"];
    hosts[0].run(&[&full[..], &usual, &["sleep", &one]].concat()).ok();
    until("three have room", || copies.count(&one) == 3 && hosts[0].running("web") == 3);
    hosts[0].run(&["update", "-d", "web", "--", "sleep", &two]).ok();
    until("all three are new", || (copies.count(&one), copies.count(&two)) == (0, 3));
}

#[test]
fn what_cannot_be_updated_is_said_and_what_is_not_named_stays() {
    let host = Host::new("h1");
    host.up();
    let refused = |words: &[&str], why: &str| {
        let told = host.run(words);
        assert!(told.code != 0 && told.err.contains(why), "{words:?}: {told:?}");
    };
    refused(&["update", "web", "--replicas", "2"], "there is no job");
    host.run(&["run", "-d", "--name", "sum", "--exec", "--", "sleep", "1000"]).ok();
    refused(&["update", "sum", "-e", "A=1"], "it is a batch");
    refused(&["restart", "sum"], "it is a batch");
    let run =
        ["run", "-d", "--name", "web", "--replicas", "2", "-e", "A=1", "-e", "B=2", "-m", "32m"];
    host.run(&[&run[..], &["--exec", "--", "sleep", "1000"]].concat()).ok();
    until("it runs", || host.running("web") == 2);
    refused(&["update", "web", "--image", "app:2"], "plain processes");
    refused(&["update", "web", "-e", "=x"], "needs a name");
    refused(&["update", "web", "--rollback"], "was never changed");
    let told = host.run(&["update", "web", "-e", "A=1"]);
    assert!(told.code == 0 && told.err.contains("unchanged"), "{told:?}");
    // Whoever leaves does not stop it.
    let words = ["update", "web", "-e", "A=3", "--env-rm", "B", "-m", "48m"];
    let words = [&words[..], &["--update-monitor", "2s"]].concat();
    let mut command = host.command(&words);
    let update = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("starts");
    until_promptly("it began", || host.read("jobs").to_string().contains("updating"));
    send(Signal::INT, &update);
    let told: Told = update.wait_with_output().expect("ends").into();
    assert!(told.code == 130 && told.err.contains("the update of web continues"), "{told:?}");
    until("it is over", || !host.read("jobs").to_string().contains("updating"));
    for task in ["web.1", "web.2"] {
        let env = host.run(&["exec", task, "--", "sh", "-c", "echo $A-$B-$STARLING_GENERATION"]);
        assert_eq!(env.ok(), "3--2\n");
    }
    host.run(&["update", "web", "--rollback", "--replicas", "2", "--update-monitor", "100ms"]).ok();
    let env = ["exec", "web.1", "--", "sh", "-c", "echo $A-$B"];
    assert_eq!(host.run(&env).ok(), "1-2\n");
    // One more is no reason to replace the others.
    let told = host.run(&["update", "web", "--replicas", "3", "--update-monitor", "100ms"]);
    assert_eq!(told.ok(), "web is up to date: 3 of 3\n");
    let generation = ["exec", "web.1", "--", "sh", "-c", "echo $STARLING_GENERATION"];
    assert_eq!(host.run(&generation).ok(), "3\n");
    assert_eq!(host.run(&["restart", "web"]).ok(), "web is up to date: 3 of 3\n");
    assert_eq!(host.run(&generation).ok(), "5\n");
    host.run(&["stop", "web"]).ok();
    refused(&["update", "web", "--replicas", "1"], "starling start web");
}
