//! A crowd of Debian's `serf`, with the profile for local networks that it has by default;
//! heard through its own log.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::SETTLE;
use super::crowd::{Agents, Crowd, Fault, signal};
use super::lines::Lines;

/// The first agent's ports: one to talk to others, and as many further one for orders.
const PORT: usize = 17_000;

/// What is announced, in bytes.
pub(super) const NEWS_BYTES: usize = 200;

#[derive(Debug)]
pub(super) struct Serf {
    agents: Agents,
    lines: Lines,
    news: usize,
    next: usize,
}

fn ports(agent: usize, members: usize) -> (String, String) {
    let at = |port: usize| format!("127.0.0.1:{port}");
    (at(PORT + agent), at(PORT + members + agent))
}

impl Serf {
    /// Starts them; also how long the last took to know all when they all joined one.
    pub(super) fn start(members: usize) -> io::Result<(Self, Duration)> {
        let mut serf = Self { agents: Agents::default(), lines: Lines::new(), news: 0, next: 1 };
        for agent in 0..members {
            let child = serf.agent(agent, members)?;
            serf.agents.0.push(child);
        }
        let took = serf.join_at_once()?;
        Ok((serf, took))
    }

    fn agent(&self, agent: usize, members: usize) -> io::Result<Child> {
        let (bind, rpc) = ports(agent, members);
        let mut command = Command::new("serf");
        command.args(["agent", "-log-level=info", &format!("-node=s{agent}.")]);
        command.args([format!("-bind={bind}"), format!("-rpc-addr={rpc}")]);
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        if let Some(said) = child.stdout.take() {
            self.lines.listen(agent, said);
        }
        self.lines.until_all([agent], 1, |line| line.contains("EventMemberJoin"))?;
        Ok(child)
    }

    fn order(&self, agent: usize, words: &[&str]) -> Command {
        let (_, rpc) = ports(agent, self.agents.0.len());
        let mut command = Command::new("serf");
        let (verb, rest) = words.split_first().unwrap_or((&"", &[]));
        command.args([verb, format!("-rpc-addr={rpc}").as_str()]).args(rest);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Over connections that are open: a process for each order would be most of the figure.
    fn join_at_once(&self) -> io::Result<Duration> {
        let members = self.agents.0.len();
        let connect = |agent| {
            let mut port = TcpStream::connect(ports(agent, members).1)?;
            port.write_all(&packed("handshake", &[("Version", &[1])]))?;
            port.read_exact(&mut [0]).map(|()| port)
        };
        let mut all: Vec<_> = (1..members).map(connect).collect::<io::Result<_>>()?;
        let first = [&[0x91], &text(&ports(0, members).0)[..]].concat();
        let join = packed("join", &[("Existing", &first)]);
        std::thread::sleep(SETTLE);
        self.lines.clear();
        let begun = Instant::now();
        all.iter_mut().try_for_each(|port| port.write_all(&join))?;
        let is_it = |line: &str| line.contains("EventMemberJoin");
        Ok(self.lines.until_all(0..members, members - 1, is_it)?.1 - begun)
    }
}

/// An order for an agent's port, as MessagePack: its head, and the fields of its body as they are.
fn packed(command: &str, fields: &[(&str, &[u8])]) -> Vec<u8> {
    let mut bytes = [&[0x82], &text("Command")[..], &text(command), &text("Seq"), &[1]].concat();
    bytes.push(0x80 | fields.len() as u8);
    fields.iter().for_each(|(name, value)| bytes.extend([&text(name), *value].concat()));
    bytes
}

/// A text of less than 32 bytes.
fn text(text: &str) -> Vec<u8> {
    [&[0xa0 | text.len() as u8], text.as_bytes()].concat()
}

impl Crowd for Serf {
    fn announce(&mut self) -> io::Result<Duration> {
        self.lines.clear();
        self.news += 1;
        let (name, news) = (format!("news-{}", self.news), "x".repeat(NEWS_BYTES));
        self.order(0, &["event", &name, &news]).status()?;
        let is_it = |line: &str| line.contains("user-event") && line.contains(&name);
        let (first, last) = self.lines.until_all(0..self.agents.0.len(), 1, is_it)?;
        Ok(last - first)
    }

    fn lose(&mut self, fault: Fault) -> io::Result<Duration> {
        let (lost, members) = (self.next, self.agents.0.len());
        self.next = self.next % (members - 1) + 1;
        let pid = self.agents.0[lost].id().cast_signed();
        self.lines.clear();
        let begun = Instant::now();
        signal(pid, if fault == Fault::Killed { Signal::KILL } else { Signal::STOP })?;
        let name = format!(" s{lost}. ");
        let others = (0..members).filter(|agent| *agent != lost);
        let is_it = |line: &str| line.contains("EventMemberFailed") && line.contains(&name);
        let (_, last) = self.lines.until_all(others.clone(), 1, is_it)?;
        let took = last - begun;
        match fault {
            Fault::Killed => {
                self.agents.0[lost].wait()?;
                self.agents.0[lost] = self.agent(lost, members)?;
                self.order(lost, &["join", &ports(0, members).0]).status()?;
            }
            Fault::Frozen => signal(pid, Signal::CONT)?,
        }
        let is_back = |line: &str| line.contains("EventMemberJoin") && line.contains(&name);
        self.lines.until_all(others, 1, is_back)?;
        Ok(took)
    }

    fn processes(&self) -> io::Result<Vec<i32>> {
        Ok(self.agents.0.iter().map(|agent| agent.id().cast_signed()).collect())
    }
}
