//! Hosts in network namespaces of their own, with cables between them, as machines have.
//!
//! Each has the default ports. Needs root and `ip`.

use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use rustix::thread::move_into_link_name_space;

/// How much of its log is shown when something never happened.
const LAST_LINES: usize = 200;

/// Namespaces, and a data directory for each.
pub(crate) struct Spaces {
    /// What makes their names this test's own.
    tag: String,
    names: Vec<&'static str>,
    home: tempfile::TempDir,
}

/// One end of a cable: whose, the interface's name, its address.
pub(crate) type End<'a> = (&'a str, &'a str, &'a str);

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("no {command:?}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}

/// Says why a test does nothing. Not `println!`: the test harness would keep it to itself.
pub(crate) fn skipped(reason: &str) {
    let _ = writeln!(std::io::stderr(), "SKIPPED: no network namespaces here: {reason}");
}

impl Spaces {
    /// Two hosts, h0 and h1, with a cable between them: the first two of that network.
    pub(crate) fn pair(test: &str, network: &str) -> Result<Self, String> {
        let pair = Self::make(test, &["h0", "h1"])?;
        let [first, second] = [1, 2].map(|host| format!("{network}.{host}/24"));
        pair.cable(("h0", "eth0", &first), ("h1", "eth0", &second))?;
        Ok(pair)
    }

    pub(crate) fn make(test: &str, names: &[&'static str]) -> Result<Self, String> {
        let home = tempfile::tempdir().map_err(|error| error.to_string())?;
        std::fs::set_permissions(home.path(), std::fs::Permissions::from_mode(0o755))
            .map_err(|error| error.to_string())?;
        let tag = format!("starling-{test}-{}", std::process::id());
        let spaces = Self { tag, names: names.to_vec(), home };
        for name in names {
            run(Command::new("ip").args(["netns", "add", &spaces.space(name)]))?;
            spaces.ip(name, "link set lo up")?;
        }
        Ok(spaces)
    }

    fn space(&self, name: &str) -> String {
        format!("{}-{name}", self.tag)
    }

    /// `ip` in the namespace of a host.
    pub(crate) fn ip(&self, name: &str, words: &str) -> Result<(), String> {
        let mut command = Command::new("ip");
        command.args(["-n", &self.space(name)]).args(words.split(' '));
        run(&mut command).map(drop)
    }

    pub(crate) fn cable(&self, one: End<'_>, other: End<'_>) -> Result<(), String> {
        let [a, b] = [one, other].map(|(name, ..)| self.space(name));
        let mut command = Command::new("ip");
        command.args(["link", "add", one.1, "netns", &a, "type", "veth"]);
        command.args(["peer", "name", other.1, "netns", &b]);
        run(&mut command)?;
        for (name, interface, address) in [one, other] {
            self.ip(name, &format!("addr add {address} dev {interface}"))?;
            self.ip(name, &format!("link set {interface} up"))?;
        }
        Ok(())
    }

    fn inside(&self, name: &str, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.space(name), program]);
        command
    }

    /// Runs another program there.
    pub(crate) fn exec(&self, name: &str, words: &[&str]) -> Result<String, String> {
        let (program, words) = words.split_first().ok_or("nothing to run")?;
        run(self.inside(name, program).args(words))
    }

    /// Does something there, in a thread of its own.
    pub(crate) fn within<T: Send>(&self, name: &str, work: impl FnOnce() -> T + Send) -> T {
        let space = std::fs::File::open(format!("/run/netns/{}", self.space(name)));
        let space = space.expect("it was made");
        std::thread::scope(|scope| {
            let there = scope.spawn(|| {
                move_into_link_name_space(space.as_fd(), None).expect("there");
                work()
            });
            there.join().expect("done")
        })
    }

    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub(crate) fn starling(&self, name: &str, words: &[&str]) -> Output {
        let mut command = self.inside(name, super::client());
        command.args(words).env("STARLING_DATA", self.data(name));
        command.env("STARLING_NAME", name).env_remove("STARLING_SOCKET");
        command.output().expect("`ip` runs")
    }

    pub(crate) fn ok(&self, name: &str, words: &[&str]) -> String {
        let output = self.starling(name, words);
        assert!(output.status.success(), "{name}: {words:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// A host joins by the invitation of another.
    pub(crate) fn join(&self, host: &str, member: &str) {
        let printed = self.ok(member, &["invite"]);
        self.ok(host, &["join", printed.split_whitespace().last().expect("a token")]);
    }

    pub(crate) fn until(&self, what: &str, holds: impl FnMut(&Self) -> bool) {
        self.wait(what, super::PAUSE_MAX, holds);
    }

    pub(crate) fn until_promptly(&self, what: &str, holds: impl FnMut(&Self) -> bool) {
        self.wait(what, super::LOOK_EVERY, holds);
    }

    fn wait(&self, what: &str, pause_max: Duration, mut holds: impl FnMut(&Self) -> bool) {
        let began = Instant::now();
        assert!(super::poll(pause_max, || holds(self)), "never: {what}{}", self.last_words());
        println!("{what}: after {:?}", began.elapsed());
    }
}

impl Spaces {
    /// What each sees of the others, and the end of what its agent wrote.
    fn last_words(&self) -> String {
        let of = |name: &&str| {
            let told = std::fs::read_to_string(self.data(name).join("agent.log"));
            let told = told.unwrap_or_default();
            let lines: Vec<_> = told.lines().rev().take(LAST_LINES).collect();
            let seen = self.starling(name, &["node", "ls"]).stdout;
            let seen = String::from_utf8_lossy(&seen);
            let told = lines.into_iter().rev().collect::<Vec<_>>().join("\n");
            format!("\n{name}:\n{seen}\n{told}")
        };
        self.names.iter().map(of).collect()
    }
}

impl Drop for Spaces {
    fn drop(&mut self) {
        for name in &self.names {
            if self.data(name).exists() {
                self.starling(name, &["down", "--stop-tasks"]);
            }
            // A namespace that was not made cannot be removed.
            let _ = run(Command::new("ip").args(["netns", "del", &self.space(name)]));
        }
    }
}
