//! A crowd of ours: the shipped binary, heard through its event feed.

use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use testnet::fabric::procfs;

use super::crowd::{Agents, Crowd, Fault, signal};
use super::joining::{self, Joined};
use super::lines::Lines;
use super::{events, wall_clock};
use crate::bench::cluster::{Cluster, pid_in};
use crate::bench::until;

/// Between two looks at whether they have found each other.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Nobody is asked for so long after an announcement.
const UNASKED: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(in crate::bench) struct Ours {
    cluster: Cluster,
    /// After the cluster, with which they end.
    _agents: Agents,
    members: usize,
    lines: Lines,
    /// Jobs submitted so far, and the next host to be lost.
    jobs: usize,
    next: usize,
}

impl Ours {
    /// Starts it; also how long they took to join.
    pub(in crate::bench) fn start(cluster: Cluster) -> io::Result<(Self, Joined)> {
        let (mut ours, took) = Self::unheard(cluster)?;
        ours.listen().map(|()| (ours, took))
    }

    /// The same, and nobody listens to it yet.
    pub(super) fn unheard(cluster: Cluster) -> io::Result<(Self, Joined)> {
        let (members, (took, agents)) = (cluster.hosts, joining::invited(&cluster)?);
        let (_agents, lines) = (Agents(agents), Lines::new());
        let ours = Self { cluster, _agents, members, lines, jobs: 0, next: 1 };
        ours.until_together(members)?;
        Ok((ours, took))
    }

    /// From a submission until the asked host, which has no room, hears that its task runs.
    pub(in crate::bench) fn place(&mut self) -> io::Result<Duration> {
        self.lines.clear();
        let begun = Instant::now();
        self.cluster.run(0, &["run", "--exec", "--", "sleep", "0.5"])?;
        let (_, runs) =
            self.lines.until_all(0..1, 1, |line| line.contains(r#""event":"running""#))?;
        Ok(runs - begun)
    }

    /// All but one start again at once, as when the power is back: until the last hears all.
    pub(in crate::bench) fn restart_all(&mut self) -> io::Result<Duration> {
        let (cluster, members) = (&self.cluster, self.members);
        at_once(1..members, |host| cluster.command(host, &["down"]))?;
        let begun = Instant::now();
        at_once(1..members, |host| cluster.command(host, &["up"]))?;
        self.until_together(members)?;
        let took = begun.elapsed();
        self.listen()?;
        Ok(took)
    }

    /// From the first agent that has a new job on its disk to the last.
    pub(in crate::bench) fn spread_job(&mut self) -> io::Result<Duration> {
        self.lines.clear();
        self.jobs += 1;
        let name = format!("news-{}", self.jobs);
        // More than anybody has: it is known, and nothing runs.
        let run = ["run", "-d", "--name", &name, "--cpus", "1000", "--exec", "--", "true"];
        // That it waits for room is said with a code of its own.
        self.cluster.command(0, &run).output()?;
        let is_it = |line: &str| line.contains("job-submitted") && line.contains(&name);
        let (first, last) = self.lines.until_all(0..self.members, 1, is_it)?;
        self.cluster.run(0, &["stop", &name])?;
        Ok(last - first)
    }

    /// The next host to be lost, its process, and its id.
    fn next_victim(&mut self) -> io::Result<(usize, i32, String)> {
        let lost = self.next;
        self.next = self.next % (self.members - 1) + 1;
        let status = self.status(lost)?;
        Ok((lost, pid_in(&status)?, status["node"].as_str().unwrap_or_default().to_owned()))
    }

    /// Starts a host's agent again, once that process has ended.
    fn bring_back(&self, host: usize, pid: i32) -> io::Result<()> {
        until("the agent ends", LOOK_EVERY, || Ok(procfs::started(pid).is_none()))?;
        self.cluster.run(host, &["up"]).map(drop)
    }

    /// Waits until each hears all others.
    fn until_together(&self, members: usize) -> io::Result<()> {
        (0..members).try_for_each(|host| until_hears(&self.cluster, host, members))
    }

    fn status(&self, host: usize) -> io::Result<serde_json::Value> {
        self.cluster.api(host)?.get("/v1/status")
    }

    fn ask(&self, host: usize, path: &str, connection: &str) -> io::Result<UnixStream> {
        let mut stream = UnixStream::connect(self.cluster.data(host).join("api.sock"))?;
        write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: {connection}\r\n\r\n")?;
        Ok(stream)
    }

    fn pid(&self, host: usize) -> io::Result<i32> {
        pid_in(&self.status(host)?)
    }
}

/// Waits until a host knows of all others of so many that they live, and what they have free.
fn until_hears(cluster: &Cluster, host: usize, members: usize) -> io::Result<()> {
    let (mut api, line) =
        (cluster.api(host)?, format!("\nstarling_nodes_current {}\n", members - 1));
    until(&format!("h{host} hears all others"), LOOK_EVERY, || {
        Ok(String::from_utf8_lossy(&api.bytes("GET", "/v1/metrics", "")?).contains(&line))
    })
}

/// Starts something on each of these hosts, and waits for all.
pub(super) fn at_once(
    hosts: impl Iterator<Item = usize>,
    start: impl Fn(usize) -> Command,
) -> io::Result<()> {
    let start = |host| start(host).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let all: Vec<_> = hosts.map(start).collect::<io::Result<_>>()?;
    let all: Vec<_> = all.into_iter().map(Child::wait_with_output).collect();
    for output in all {
        let output = output?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()));
        }
    }
    Ok(())
}

impl Crowd for Ours {
    /// That its agent goes down is what one announces to all, signed, and nobody writes down.
    fn announce(&mut self) -> io::Result<Duration> {
        let (lost, pid, node) = self.next_victim()?;
        let (begun, mut last) = (wall_clock(), None);
        signal(pid, Signal::TERM)?;
        std::thread::sleep(UNASKED);
        for host in (0..self.members).filter(|host| *host != lost) {
            until(&format!("h{host} hears of it"), LOOK_EVERY, || {
                let all = events(&mut self.cluster.api(host)?, "node-away")?;
                let at = all.iter().rfind(|it| it["node"] == node).and_then(|it| it["at"].as_u64());
                // It counts whole milliseconds: this is the end of that one.
                let took = at.and_then(|at| Duration::from_millis(at + 1).checked_sub(begun));
                last = last.max(took);
                Ok(took.is_some())
            })?;
        }
        self.bring_back(lost, pid)?;
        self.until_together(self.members).map(|()| last.unwrap_or_default())
    }

    fn listen(&mut self) -> io::Result<()> {
        self.lines = Lines::new();
        for host in 0..self.members {
            self.lines.listen(host, self.ask(host, "/v1/events?follow=true", "keep-alive")?);
        }
        Ok(())
    }

    fn lose(&mut self, fault: Fault) -> io::Result<Duration> {
        // One that is only suspected to be silent is not known to be gone: serf does not say that.
        let is_gone = |line: &str| line.contains(r#""dead""#) || line.contains(r#""ended""#);
        let (lost, pid, node) = self.next_victim()?;
        let of_it = format!(r#""node":"{node}""#);
        let is_it =
            |line: &str| line.contains(&of_it) && line.contains("node-judged") && is_gone(line);
        self.lines.clear();
        let begun = Instant::now();
        signal(pid, if fault == Fault::Killed { Signal::KILL } else { Signal::STOP })?;
        let known = self.lines.until_all((0..self.members).filter(|host| *host != lost), 1, is_it);
        if fault == Fault::Frozen {
            signal(pid, Signal::CONT)?;
        } else {
            self.bring_back(lost, pid)?;
            self.lines.listen(lost, self.ask(lost, "/v1/events?follow=true", "keep-alive")?);
        }
        let took = known?.1 - begun;
        self.until_together(self.members).map(|()| took)
    }

    fn processes(&self) -> io::Result<Vec<i32>> {
        (0..self.members).map(|host| self.pid(host)).collect()
    }
}
