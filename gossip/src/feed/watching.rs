//! The loop's half that is about the watch ring: feeds it, and does what it wants.
//!
//! The watch decides on whom to look and whom to accuse; here its connections are
//! made, its statements travel, and what members say is checked before it counts.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gossip_core::id::{ContentHash, NodeId};
use gossip_core::log::LogId;
use gossip_core::moment::Moment;
use gossip_core::watch::statement::Signed;
use gossip_core::watch::{Cause, Effect, Input, Opinion, Seen, Watch};
use gossip_core::wire::{Frame, Pass};
use tokio::task::{AbortHandle, JoinSet};

use super::Feed;
use crate::api::Event;
use crate::transport::address;
use crate::watch::{self, Ask, Beats, Door, Found, Hello, Lines, Opened};

/// The most statements that one member may bring between two heartbeats.
const SAID_MAX: u32 = 1024;

/// That an agent ended is heard within this of all who say so.
const RUMOUR: Duration = Duration::from_secs(3);

/// What became of the dial of so many a number.
type Dialed = (NodeId, u64, Result<Opened, Seen>);

/// What the ring needs of the world.
pub(crate) struct Watching {
    pub(super) watch: Watch,
    pub(super) door: Arc<Door>,
    pub(super) beats: Beats,
    pub(super) lines: Lines,
    /// They end with the loop.
    pub(super) dials: JoinSet<Dialed>,
    /// The one that counts of each member, with its number.
    dial_of: BTreeMap<NodeId, (u64, AbortHandle)>,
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
    pub(crate) fn new(watch: Watch, door: Arc<Door>) -> io::Result<Self> {
        let origin = Instant::now();
        Ok(Self {
            watch,
            door,
            beats: Beats::new(origin),
            lines: Lines::new()?,
            dials: JoinSet::new(),
            dial_of: BTreeMap::new(),
            passes: BTreeMap::new(),
            seen_at: BTreeMap::new(),
            opened: BTreeMap::new(),
            said: BTreeMap::new(),
            origin,
        })
    }

    /// The journal says that somebody began this life.
    pub(crate) fn remember(&mut self, log: LogId) {
        let mut nothing_follows = Vec::new();
        self.watch.handle(self.moment(Instant::now()), Input::Life(log), &mut nothing_follows);
    }

    /// Whether a member is thought to hear nobody.
    pub(super) fn thinks_gone(&self, node: &NodeId) -> bool {
        self.watch.opinion(node).is_some_and(Opinion::is_gone)
    }

    /// Whether a later start of a member is known than the last one that was connected.
    pub(super) fn has_restarted(&self, node: &NodeId) -> bool {
        self.passes.get(node).is_some_and(|pass| Some(pass.log) < self.watch.life_of(node))
    }

    /// Whether the agent of a member that was connected last is thought to have ended.
    pub(super) fn thinks_ended(&self, node: &NodeId) -> bool {
        let opinion = self.watch.opinion(node);
        matches!(opinion, Some(Opinion::Suspect(Cause::Ended) | Opinion::Dead(Cause::Ended)))
            || self.has_restarted(node)
    }

    /// When the ring, or those who watch this node, want a tick.
    pub(super) fn next_tick(&self) -> Instant {
        self.beats.next().min(self.instant(self.watch.next_tick()))
    }

    /// Until when the ring wants no tick that can wait.
    pub(super) fn hushed_until(&self) -> Instant {
        self.instant(self.watch.hushed_until())
    }

    /// Which second that is in: each begins with a beat.
    pub(super) fn second(&self, at: Instant) -> u64 {
        at.duration_since(self.origin).as_secs()
    }

    pub(super) fn punctual(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.watch.punctual(self.moment(now))
    }

    fn moment(&self, at: Instant) -> Moment {
        Moment(u64::try_from(at.duration_since(self.origin).as_millis()).unwrap_or(u64::MAX))
    }

    fn instant(&self, at: Moment) -> Instant {
        self.origin + Duration::from_millis(at.0)
    }

    fn hang(&mut self, node: &NodeId) {
        self.dial_of.remove(node).into_iter().for_each(|(_, dial)| dial.abort());
        self.lines.hang(node);
    }
}

impl Feed {
    /// Takes one input of the ring, and all that follows at once.
    pub(super) fn watch(&mut self, input: Input) {
        self.watch_at(Instant::now(), input);
    }

    fn watch_at(&mut self, at: Instant, input: Input) {
        let mut inputs = VecDeque::from([input]);
        let mut effects = Vec::new();
        while let Some(input) = inputs.pop_front() {
            self.watching.watch.handle(self.watching.moment(at), input, &mut effects);
            for effect in effects.drain(..) {
                inputs.extend(self.do_for_watch(effect));
            }
        }
    }

    fn do_for_watch(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Dial { node, number, was_open } => {
                self.watching.hang(&node);
                let addresses = self.watch_addresses(&node, was_open);
                let token = self.watching.passes.get(&node).map(|pass| pass.token);
                let Some(token) = token.filter(|_| !addresses.is_empty()) else {
                    return Some(Input::Watch(node, number, Seen::Failed));
                };
                let hello = Hello { node: self.key.id(), token };
                let opened = watch::open(Ask { was_open, hello, addresses });
                let dial = self.watching.dials.spawn(async move { (node, number, opened.await) });
                self.watching.dial_of.insert(node, (number, dial));
            }
            Effect::Hang(node) => self.watching.hang(&node),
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

    /// A watch was opened, or was not.
    pub(super) fn on_dialed(&mut self, (node, number, opened): Dialed) {
        let (watching, now) = (&mut self.watching, Instant::now());
        if watching.dial_of.get(&node).is_none_or(|(wanted, _)| *wanted != number) {
            return;
        }
        let kept = opened.and_then(|Opened { stream, at, way }| {
            watching.lines.keep(node, number, stream, now).map_err(|_no_room| Seen::Failed)?;
            watching.seen_at.insert(node, at);
            watching.opened.insert(node, now);
            Ok(Seen::Opened(way))
        });
        self.watch(Input::Watch(node, number, kept.unwrap_or_else(|seen| seen)));
    }

    /// Takes what came on the watches that are open.
    pub(super) fn look_at_lines(&mut self, now: Instant, has_rung: bool) {
        for Found { node, number, seen, at } in self.watching.lines.look(now, has_rung) {
            if seen != Seen::Beat
                && let Some(there) = self.watching.opened.remove(&node)
            {
                self.gatekeeper.ended(&node, there);
                self.doubt(&node, now);
            }
            self.watch_at(at, Input::Watch(node, number, seen));
        }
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
        if !self.book.knows(&node) {
            self.throng.note(Instant::now());
        }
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
            self.blame(from, "a statement about somebody's life that nobody signed".to_owned());
        }
    }

    pub(super) fn tick_watch(&mut self, now: Instant) {
        self.watching.beats.beat(now, |node| self.gatekeeper.still_admits(node));
        self.look_at_lines(now, false);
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
