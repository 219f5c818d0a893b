//! The loop's half that is about time: what is done with each tick, and once a second.
//!
//! Where all are connected, each pair exchanges a sign of life every second. Among many a
//! connection is quiet while the ring vouches for its peer, and is asked only when something was
//! said on it. Either way one that owes an answer for too long is closed, and nothing else follows.
//!
//! On metered links two members that both say so keep their connection quiet as well. It is asked
//! every 20 s, and its peer counts as heard while it owes no answer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::watch::{BEAT, Input, Need};
use gossip_core::wire::Frame;
use libp2p::swarm::Swarm;
use rand::seq::IteratorRandom as _;

use super::{Feed, LATE, OUTBOX_MAX, TICK, peers};
use crate::api::Event;
use crate::transport::lazy_stream::Lazy;
use crate::transport::swarm::Behaviour;

/// A sign of life. Of two members the lesser says it, and the other one answers at once: so the
/// answer carries the receipt, and three packets do where four did.
pub(super) const ALIVE: Frame = Frame::Vector(Vec::new());

/// A peer that owes a word for this long is disconnected.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Among many, seconds between two comparisons of all that is held with a neighbour.
const COMPARED_EVERY: u64 = 60;

/// The same where all are connected, once nothing has changed for that long. Until then it is one.
const IDLE_COMPARED_EVERY: u64 = 15;

/// On metered links the lesser member asks after this silence. NAT routers forget after 30 s.
const METERED_SILENCE: Duration = Duration::from_secs(20);

/// The greater member asks so much later.
const COURTESY: Duration = Duration::from_secs(2);

/// For so long after something happened ticks keep their pace; then the watch sets it.
const STIRRED_FOR: Duration = Duration::from_secs(2);

impl Feed {
    pub(super) fn next_tick(&self) -> Instant {
        let wanted = self.watching.next_tick();
        let soonest = (self.ticked + TICK).max(self.watching.hushed_until());
        if self.is_stirred() { wanted.min(soonest) } else { wanted }
    }

    fn is_stirred(&self) -> bool {
        self.ticked < self.stirred + STIRRED_FOR
    }

    pub(super) fn on_tick(&mut self, swarm: &mut Lazy<Swarm<Behaviour>>) {
        let now = Instant::now();
        self.tell_changes();
        // Neither a host that slept nor an agent that takes no events says anything about peers.
        if now.duration_since(self.ticked) > LATE || self.outbox.len() >= OUTBOX_MAX {
            self.connections.values_mut().for_each(|it| (it.heard, it.awaited) = (now, None));
            let nodes: Vec<_> = self.connections.keys().copied().collect();
            nodes.into_iter().for_each(|node| self.watch(Input::Heard(node)));
        }
        let before = std::mem::replace(&mut self.ticked, now);
        self.tick_watch(now);
        let is_quiet =
            self.watching.watch.has_skimmed() && !self.is_stirred() && !self.is_short_of_peers;
        if !is_quiet {
            self.is_gate_behind = true;
            self.look_where(now, swarm);
            self.tick_errands(now);
            self.tell_needs(now, swarm);
            self.settle_doubts(before..now, swarm);
            self.publish_if_due(now);
        }
        let is_beat = self.watching.second(now) != self.watching.second(self.beat);
        if is_beat || !is_quiet || !self.heard.is_empty() {
            self.tell_heard(is_beat, now);
        }
        if self.punctual.receiver_count() > 0 {
            let punctual: BTreeSet<_> =
                self.watching.punctual(now).chain(self.quiet_peers(now)).collect();
            self.punctual.send_if_modified(|known| std::mem::replace(known, punctual) != *known);
        }
        if is_beat {
            self.on_beat(now, swarm);
            self.beat = now;
        }
        if !is_quiet {
            self.follow_leads(now, swarm);
            self.dial(now, None, swarm);
        }
    }

    /// The metered connections whose peers owe no answer for longer than a beat.
    fn quiet_peers(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let all = self.connections.iter().take_while(|_| self.watching.watch.is_metered());
        all.filter(move |(node, peer)| {
            !self.is_talkative(node) && peer.awaited.is_none_or(|since| now < since + BEAT)
        })
        .map(|(node, _)| *node)
    }

    /// Tells the agent who lives: together, for each event wakes it.
    fn tell_heard(&mut self, is_beat: bool, now: Instant) {
        let vouched = self.watching.watch.vouched().count();
        let before = std::mem::replace(&mut self.vouched, vouched);
        if before != vouched || (is_beat && self.is_gate_behind) {
            self.tell_gate_of_agents();
        }
        if is_beat {
            let quiet: Vec<_> = self.quiet_peers(now).collect();
            self.heard.extend(quiet);
        }
        let watch = &self.watching.watch;
        let mut heard = Vec::from_iter(std::mem::take(&mut self.heard));
        heard.retain(|node| !watch.vouches_for(node));
        if before < vouched || is_beat {
            heard.reserve(vouched);
            heard.extend(watch.vouched().inspect(|node| self.book.heard_of(node, now)));
        }
        self.tell_kept_adverts();
        if !heard.is_empty() {
            self.tell_softly(Event::Heard(heard));
        }
    }

    /// Once a second: signs of life, everything to one, and who is silent goes.
    fn on_beat(&mut self, now: Instant, swarm: &mut Lazy<Swarm<Behaviour>>) {
        self.beat_watch();
        self.say_to_untold();
        self.ask_for_echoes(now);
        self.look_for_twin(now);
        self.seek_relays(now, swarm);
        let watch = &self.watching.watch;
        // Whatever is lost with a connection is told when the next is made; this is for what nobody
        // thought of.
        let every = match now.duration_since(self.changed).as_secs() {
            _ if watch.is_sparse() || watch.is_metered() => COMPARED_EVERY,
            IDLE_COMPARED_EVERY.. => IDLE_COMPARED_EVERY,
            _ => 1,
        };
        let is_due = self.watching.second(now).is_multiple_of(every);
        let chosen = is_due.then(|| watch.spreads_to().choose(&mut rand::rng())).flatten();
        if let Some(node) = &chosen {
            self.sync.vector(node).iter().for_each(|frame| self.send(node, frame));
            self.ask_for_bulletins(node);
        }
        for node in self.connections.keys().copied().collect::<Vec<_>>() {
            if self.is_talkative(&node) && self.key.id() < node && chosen != Some(node) {
                self.send(&node, &ALIVE);
            }
            self.pull(node, now);
            if self.ask(&node, now).is_some_and(|since| now.duration_since(since) > SILENCE_MAX) {
                tracing::info!(node = %node.short(), "silent for too long, disconnected");
                peers::disconnect(&node, swarm);
            }
        }
    }

    /// Whether this node and that peer tell each other every second that they live.
    pub(super) fn is_talkative(&self, node: &NodeId) -> bool {
        let watch = &self.watching.watch;
        !(watch.is_sparse() || watch.is_metered()) || watch.need_at(node) == Need::All
    }

    /// Asks a peer for a word where one is needed; since when it owes one.
    fn ask(&mut self, node: &NodeId, now: Instant) -> Option<Instant> {
        let (is_talkative, watch) = (self.is_talkative(node), &self.watching.watch);
        let silence =
            METERED_SILENCE + if self.key.id() < *node { Duration::ZERO } else { COURTESY };
        // When one peer is late all are asked, so that the loss of this node's own link shows as such.
        let mut awaited = self.connections.values().filter_map(|peer| peer.awaited);
        let is_any_late = watch.is_metered() && awaited.any(|since| now >= since + BEAT);
        let peer = self.connections.get_mut(node)?;
        let is_due =
            is_any_late || (watch.is_metered() && now.duration_since(peer.heard) >= silence);
        let is_unanswered = peer.heard < self.beat;
        let has_sent = peer.link.take_has_sent();
        let (asks, since) = if is_talkative {
            // What it said of its needs may have been lost.
            (
                (watch.is_sparse() || watch.is_metered()) && is_unanswered,
                Some(peer.heard.max(peer.quiet)),
            )
        } else {
            peer.quiet = now;
            if is_due || !watch.may_be_quiet(node) || (has_sent && is_unanswered) {
                peer.awaited.get_or_insert(now);
            }
            (peer.awaited.is_some(), peer.awaited)
        };
        if asks {
            self.send(node, &Frame::Ping);
        }
        since
    }
}
