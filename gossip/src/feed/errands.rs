//! The loop's half that is about members who are no neighbours: a connection is made when there
//! is something to say, and closed when neither end has had a use for it for a while.
//!
//! ```text
//! a word for it ─▶ kept ─▶ dialed ─▶ said      in vain: a bulletin says so, and it dials this node
//! ```
//!
//! Where all are connected nothing here does anything. Must never close a connection that was hard
//! to get, nor one that the other end has not given up too.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use gossip_core::bulletin::NAMED_MAX;
use gossip_core::id::NodeId;
use gossip_core::market::Message;
use gossip_core::watch::Need;
use gossip_core::wire::Frame;
use libp2p::swarm::Swarm;
use tokio::sync::oneshot;

use super::{Connection, Feed, peers};
use crate::transport::swarm::Behaviour;

/// A connection is kept for so long after its last use: who placed work once mostly does again.
const LINGER: Duration = Duration::from_secs(300);

/// And for so long where a dial alone did not make it.
const HARD_WON: Duration = Duration::from_secs(24 * 3600);

/// A word that waits longer for its connection is lost: no call is open as long.
const WORDS_WAIT: Duration = Duration::from_millis(2500);

/// So long does whoever wants a stream.
const STREAMS_WAIT: Duration = Duration::from_secs(5);

/// The most words, and the most streams, that wait for one member.
const WAITING_MAX: usize = 64;

/// A dial that takes longer most likely ends at a translator of addresses.
const IN_VAIN: Duration = Duration::from_secs(1);

/// Why one member is needed.
struct Errand {
    until: Instant,
    /// Since when it is dialed.
    dialed: Option<Instant>,
    words: Vec<(Instant, Frame)>,
    streams: Vec<(Instant, oneshot::Sender<()>)>,
}

/// Who is needed though it may be no neighbour.
#[derive(Default)]
pub(super) struct Errands {
    with: BTreeMap<NodeId, Errand>,
    /// Until when everybody is, since a connection led through a third member: to make such a one
    /// takes longer than a call waits, so all are made ahead.
    with_all: Option<Instant>,
}

impl Errands {
    fn keep(&mut self, node: NodeId, until: Instant) -> &mut Errand {
        let new = || Errand { until, dialed: None, words: Vec::new(), streams: Vec::new() };
        let errand = self.with.entry(node).or_insert_with(new);
        errand.until = errand.until.max(until);
        errand
    }

    /// A member says that it cannot dial this node.
    pub(super) fn is_sought_by(&mut self, node: NodeId, now: Instant) {
        self.keep(node, now + HARD_WON);
    }

    /// A connection leads through a third member.
    pub(super) fn need_all(&mut self, now: Instant) {
        self.with_all = Some(now + HARD_WON);
    }

    fn needs(&self, node: &NodeId) -> bool {
        self.with_all.is_some() || self.with.contains_key(node)
    }
}

impl Feed {
    /// Whether there is to be a connection with that member.
    pub(super) fn wants(&self, node: &NodeId) -> bool {
        let watch = &self.watching.watch;
        watch.is_near(node) || (self.errands.needs(node) && watch.vouches_for(node))
    }

    /// Says something about placing work, now or when there is a connection.
    pub(super) fn deliver(&mut self, to: NodeId, word: Message, swarm: &mut Swarm<Behaviour>) {
        let now = Instant::now();
        if let (Message::Away { for_ms }, true) = (&word, self.watching.watch.is_sparse()) {
            self.publish_absence(*for_ms, now);
        } else if self.watching.watch.is_sparse() && self.book.knows(&to) {
            let errand = self.errands.keep(to, now + LINGER);
            if !self.connections.contains_key(&to) && errand.words.len() < WAITING_MAX {
                errand.words.push((now, Frame::Market(word)));
                return self.hurry_to(&to, now, swarm);
            }
        }
        self.send(&to, &Frame::Market(word));
    }

    /// Somebody wants a stream to that member, and waits until `done` is dropped.
    pub(super) fn reach_for(
        &mut self,
        node: NodeId,
        done: oneshot::Sender<()>,
        swarm: &mut Swarm<Behaviour>,
    ) {
        if self.connections.contains_key(&node) || !self.watching.watch.vouches_for(&node) {
            return;
        }
        let now = Instant::now();
        let errand = self.errands.keep(node, now + LINGER);
        if errand.streams.len() < WAITING_MAX {
            errand.streams.push((now, done));
        }
        self.hurry_to(&node, now, swarm);
    }

    fn hurry_to(&mut self, node: &NodeId, now: Instant, swarm: &mut Swarm<Behaviour>) {
        let is_wanted = self.wants(node);
        let errand = self.errands.with.get_mut(node).filter(|it| is_wanted && it.dialed.is_none());
        if let Some(errand) = errand {
            errand.dialed = Some(now);
            self.dial(now, Some(node), swarm);
        }
    }

    /// A member is connected: what waited for that goes on.
    pub(super) fn run_errands(&mut self, node: &NodeId) {
        let Some(errand) = self.errands.with.get_mut(node) else { return };
        errand.dialed = None;
        errand.streams.clear();
        for (_, word) in std::mem::take(&mut errand.words) {
            self.send(node, &word);
        }
    }

    /// Those who live, and do not answer the dial of an errand.
    pub(super) fn seeks(&self, now: Instant) -> Vec<NodeId> {
        let all = self.errands.with.iter();
        let late = all.filter(|(_, it)| it.dialed.is_some_and(|since| now >= since + IN_VAIN));
        late.map(|(node, _)| *node).take(NAMED_MAX).collect()
    }

    /// With each tick: forgets what is over.
    pub(super) fn tick_errands(&mut self, now: Instant) {
        let roster = self.roster.lock().unwrap_or_else(PoisonError::into_inner);
        for (node, _) in roster.iter().filter(|(_, (_, hold))| hold.was_taken()) {
            self.errands.keep(*node, now + LINGER);
        }
        if self.connections.values().any(Connection::is_far) {
            self.errands.need_all(now);
        }
        self.errands.with_all.take_if(|until| *until <= now);
        self.errands.with.retain(|node, errand| {
            errand.words.retain(|(since, _)| now < *since + WORDS_WAIT);
            errand.streams.retain(|(since, _)| now < *since + STREAMS_WAIT);
            let is_missed =
                self.watching.watch.vouches_for(node) && !self.connections.contains_key(node);
            errand.dialed = is_missed.then(|| errand.dialed.unwrap_or(now));
            now < errand.until
        });
    }

    /// With each tick: tells each peer what it is needed for, and closes what nobody needs.
    pub(super) fn tell_needs(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>) {
        let (watch, mut changed) = (&self.watching.watch, Vec::new());
        for (node, peer) in &mut self.connections {
            let is_new = peer.is_new(now);
            let is_used = is_new || self.reach.is_relay(node) || self.errands.needs(node);
            let need = watch.need_of(node).max(if is_used { Need::Work } else { Need::Nothing });
            if std::mem::replace(&mut peer.need, need) != need {
                changed.push((*node, need));
            }
            // Work would be sent where it leads nowhere. Neighbours are asked first (`doubting`).
            let is_stale = !is_new && need < Need::News && self.watching.has_restarted(node);
            if is_stale || need.max(watch.need_at(node)) == Need::Nothing {
                peers::disconnect(node, swarm);
            }
        }
        changed.into_iter().for_each(|(node, need)| self.send(&node, &Frame::Need(need)));
    }
}
