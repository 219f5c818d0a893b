//! The loop's half that is about the watch ring: feeds it, and does what it wants.
//!
//! The watch decides on whom to look and whom to accuse; here its connections are
//! made, its statements travel, and what members say is checked before it counts.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gossip_core::id::{ContentHash, NodeId};
use gossip_core::log::LogId;
use gossip_core::moment::Moment;
use gossip_core::watch::statement::Signed;
use gossip_core::watch::{Effect, Input, Opinion, Seen, Watch};
use gossip_core::wire::{Frame, Pass};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::Feed;
use crate::address;
use crate::api::Event;
use crate::watch::{self, Ask, Door, Hello, Report};

/// Reports of watches that wait.
pub(crate) const REPORTS_MAX: usize = 256;

/// The most statements that one member may bring between two heartbeats.
const SAID_MAX: u32 = 1024;

/// That an agent ended is heard within this of all who say so.
const RUMOUR: Duration = Duration::from_secs(3);

/// What the ring needs of the world.
pub(crate) struct Watching {
    pub(super) watch: Watch,
    pub(super) door: Arc<Door>,
    reports: mpsc::Sender<Report>,
    /// Ends with the loop.
    lines: JoinSet<()>,
    line_of: BTreeMap<NodeId, AbortHandle>,
    passes: BTreeMap<NodeId, Pass>,
    /// Where each was seen last.
    seen_at: BTreeMap<NodeId, SocketAddr>,
    /// Since when the watch on each is open.
    opened: BTreeMap<NodeId, Instant>,
    /// How many statements each brought since the last heartbeat.
    said: BTreeMap<NodeId, u32>,
    origin: Instant,
}

impl Watching {
    pub(crate) fn new(watch: Watch, door: Arc<Door>, reports: mpsc::Sender<Report>) -> Self {
        Self {
            watch,
            door,
            reports,
            lines: JoinSet::new(),
            line_of: BTreeMap::new(),
            passes: BTreeMap::new(),
            seen_at: BTreeMap::new(),
            opened: BTreeMap::new(),
            said: BTreeMap::new(),
            origin: Instant::now(),
        }
    }

    /// The journal says that somebody began this life.
    pub(crate) fn remember(&mut self, log: LogId) {
        let mut nothing_follows = Vec::new();
        self.watch.handle(self.now(), Input::Life(log), &mut nothing_follows);
    }

    /// Whether a member is thought to hear nobody.
    pub(super) fn thinks_gone(&self, node: &NodeId) -> bool {
        self.watch.opinion(node).is_some_and(Opinion::is_gone)
    }

    /// Whether a later start of a member is known than the last one that was connected.
    pub(super) fn has_restarted(&self, node: &NodeId) -> bool {
        self.passes.get(node).is_some_and(|pass| Some(pass.log) < self.watch.life_of(node))
    }

    fn now(&self) -> Moment {
        Moment(u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

impl Feed {
    /// Takes one input of the ring, and all that follows at once.
    pub(super) fn watch(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        let mut effects = Vec::new();
        while let Some(input) = inputs.pop_front() {
            self.watching.watch.handle(self.watching.now(), input, &mut effects);
            for effect in effects.drain(..) {
                inputs.extend(self.do_for_watch(effect));
            }
        }
    }

    fn do_for_watch(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Dial { node, number, was_open } => {
                let addresses = self.watch_addresses(&node, was_open);
                let token = self.watching.passes.get(&node).map(|pass| pass.token);
                let Some(token) = token.filter(|_| !addresses.is_empty()) else {
                    return Some(Input::Watch(node, number, Seen::Failed));
                };
                let hello = Hello { node: self.key.id(), token };
                let ask = Ask { node, number, was_open, hello, addresses };
                let line = watch::watch(ask, self.watching.reports.clone());
                let line = self.watching.lines.spawn(line);
                if let Some(before) = self.watching.line_of.insert(node, line) {
                    before.abort();
                }
            }
            Effect::Hang(node) => {
                if let Some(line) = self.watching.line_of.remove(&node) {
                    line.abort();
                }
            }
            Effect::Tell(nodes, signed) => {
                self.send_all(&nodes, &Frame::Said(signed.bytes().to_vec()));
            }
            // Rare by itself, and not said again.
            Effect::Judged(verdict) => {
                // Others may say so when its next start is here already.
                if let (true, Some(there)) =
                    (verdict.opinion.is_gone(), Instant::now().checked_sub(RUMOUR))
                {
                    self.gatekeeper.ended(&verdict.node, there);
                }
                self.outbox.push_back(Event::Judged(verdict));
            }
        }
        None
    }

    /// Where to watch a node: where it was seen last, or else wherever it listens.
    fn watch_addresses(&self, node: &NodeId, was_open: bool) -> Vec<SocketAddr> {
        let last = self.watching.seen_at.get(node).copied();
        if let (Some(last), true) = (last, was_open) {
            return vec![last];
        }
        // Behind another translator of addresses somebody may have the same ones as this node.
        let theirs = self.book.addresses(node).filter(|address| !self.reach.is_own(address));
        let mut addresses: Vec<_> = theirs.filter_map(watch::socket_of).collect();
        let ways = self.connections.get(node).map(|connection| &connection.ways);
        let at = |way: &super::Way| address::ip_of(&way.address);
        let near: Vec<_> = ways.into_iter().flat_map(|ways| ways.values()).filter_map(at).collect();
        // Those that are known to lead there come first.
        addresses.sort_by_key(|address| (Some(*address) != last, !near.contains(&address.ip())));
        addresses
    }

    /// Something became of a watch.
    pub(super) fn on_watch(&mut self, report: Report) {
        let Report { node, number, seen, at } = report;
        if let Some(at) = at {
            self.watching.seen_at.insert(node, at);
        }
        match seen {
            Seen::Opened(_) => {
                self.watching.opened.insert(node, Instant::now());
            }
            Seen::Closed | Seen::Left => {
                if let Some(there) = self.watching.opened.remove(&node) {
                    self.gatekeeper.ended(&node, there);
                }
            }
            _ => {}
        }
        self.watch(Input::Watch(node, number, seen));
    }

    /// A member that was not connected is now.
    pub(super) fn let_watch(&mut self, node: NodeId) {
        let token: ContentHash = self.watching.door.token(&node);
        self.send(&node, &Frame::Pass(Pass { log: self.log, token }));
        self.watch(Input::Connected(node));
    }

    /// A member may be watched.
    pub(super) fn on_pass(&mut self, from: NodeId, pass: Pass) {
        let before = self.watching.passes.get(&from);
        if pass.log.node == from && before.is_none_or(|before| before.log <= pass.log) {
            self.watching.passes.insert(from, pass);
            self.watch(Input::TakesWatches(pass.log));
        }
    }

    /// A member says where it listens: a watch that led nowhere may lead there.
    pub(super) fn on_card(&mut self, node: NodeId, addresses: &[String]) {
        let before = self.watch_addresses(&node, false);
        self.book.learn(node, addresses, Instant::now());
        self.take_early_bulletin(&node, Instant::now());
        if before != self.watch_addresses(&node, false) {
            self.watch(Input::Moved(node));
        }
    }

    /// A member brought a statement, its own or another one's.
    pub(super) fn on_said(&mut self, from: NodeId, bytes: &[u8]) {
        let said = self.watching.said.entry(from).or_default();
        *said += 1;
        if *said > SAID_MAX {
            return;
        }
        // What is no news is not worth a signature's check.
        let Some(signed) = Signed::read(bytes) else { return };
        if !self.watching.watch.is_news(&signed) {
            return;
        }
        if signed.holds(&self.cluster) {
            self.watch(Input::Said(signed));
        } else {
            let reason = "a statement about somebody's life that nobody signed".to_owned();
            self.tell_softly(Event::Rejected { author: from, reason });
        }
    }

    pub(super) fn tick_watch(&mut self) {
        while self.watching.lines.try_join_next().is_some() {}
        let was_sparse = self.watching.watch.is_sparse();
        self.watch(Input::Tick);
        if !was_sparse && self.watching.watch.is_sparse() {
            self.connections.keys().for_each(|node| self.ask_for_bulletins(node));
        }
    }

    /// Once a second.
    pub(super) fn beat_watch(&mut self) {
        for (node, said) in std::mem::take(&mut self.watching.said) {
            if said > SAID_MAX {
                tracing::warn!(node = %node.short(), said, "says too much about others' lives");
            }
        }
    }
}
