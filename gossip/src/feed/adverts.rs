//! The loop's half that is about adverts: tells those who are connected what this node has free,
//! and judges what others say of themselves, on their connection or in a bulletin.
//!
//! Whoever says too many is not listened to for a while: all else that it says still counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gossip_core::advert::Advert;
use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::watch::Input;
use gossip_core::wire::{Age, Frame};

use super::{Feed, OUTBOX_SOFT_MAX};
use crate::admission::gatekeeper::wall_time;
use crate::api::{Event, Say};
use crate::transport::rate_limit::{Budget, Rate};

/// Peers' newest adverts kept, one for each node.
const ADVERTS_MAX: usize = 65_536;

/// So often each is told what is new: a frame may be lost with its stream.
const TOLD: u8 = 3;

/// What a member may say of itself: more than twice as much as one whose tasks come and go
/// without end.
const SAID: Rate = Rate::new(100, Duration::from_secs(5));

/// How much one member said.
#[derive(Default)]
struct Heard {
    of_itself: Budget,
    in_other_names: Budget,
}

/// What all have free.
#[derive(Default)]
pub(super) struct Adverts {
    newest: BTreeMap<NodeId, Advert>,
    /// Whose newest is no sign of life, and would be one to the agent.
    untold: BTreeSet<NodeId>,
    heard: BTreeMap<NodeId, Heard>,
    /// What the agent has free, as it said last.
    pub(super) said: Option<Say>,
    /// How many this start made.
    made: u64,
}

impl Feed {
    /// A connected member says what it has free.
    pub(super) fn on_advert(&mut self, from: NodeId, advert: Advert) {
        let now = Instant::now();
        let heard = self.adverts.heard.entry(from).or_default();
        if advert.log.node != from {
            if heard.in_other_names.is_worth_a_line(now) {
                let reason = "an advert in another member's name".to_owned();
                self.tell_softly(Event::Rejected { author: from, reason });
            }
        } else if self.listens_to(&advert, now) {
            self.take_advert(advert, Age::Fresh, now);
        }
    }

    /// Whether the node whose own this advert is may say it: a member, in its last start, and not
    /// too often.
    pub(super) fn listens_to(&mut self, advert: &Advert, now: Instant) -> bool {
        let node = advert.log.node;
        // Another start of its node may be known from its log alone.
        let is_over = self.sync.latest(&node).is_some_and(|latest| latest > advert.log);
        if node == self.key.id() || is_over || self.notice.read().out.contains(&node) {
            return false;
        }
        let said = &mut self.adverts.heard.entry(node).or_default().of_itself;
        let is_allowed = said.allows(&SAID, now);
        if !is_allowed && said.is_worth_a_line(now) {
            tracing::warn!(node = %node.short(), "says too often what it has free");
        }
        is_allowed
    }

    /// Takes an advert that is listened to, if it is news.
    pub(super) fn take_advert(&mut self, mut advert: Advert, age: Age, now: Instant) {
        let node = advert.log.node;
        let is_news = match self.adverts.newest.get(&node) {
            Some(last) => advert.is_newer_than(last),
            None => self.adverts.newest.len() < ADVERTS_MAX,
        };
        if !is_news {
            return;
        }
        // The author holds its own log, so an advert is as good as its vector.
        self.watch(Input::Life(advert.log));
        self.sync.told(node, [(advert.log, advert.next)]);
        self.pull(node, now);
        match age {
            Age::Fresh => {
                self.book.heard_of(&node, now);
                self.adverts.untold.remove(&node);
                self.tell_softly(Event::Advert(advert.clone()));
            }
            Age::Kept => {
                advert.wall = WallTime::default();
                self.adverts.untold.insert(node);
            }
        }
        self.adverts.newest.insert(node, advert);
    }

    /// The agent hears what those had free of whom it is known now that they live.
    pub(super) fn tell_kept_adverts(&mut self) {
        let Self { adverts, watching, outbox, .. } = self;
        adverts.untold.retain(|node| {
            let is_told = outbox.len() < OUTBOX_SOFT_MAX && watching.watch.vouches_for(node);
            let advert = adverts.newest.get(node).filter(|_| is_told);
            outbox.extend(advert.cloned().map(Event::Advert));
            !is_told
        });
    }

    /// Tells those who are connected that this node has something else free.
    pub(super) fn say(&mut self, what: Say) {
        self.adverts.said = Some(what);
        self.connections.values_mut().for_each(|peer| peer.adverts = 0);
        self.say_to_untold();
    }

    /// Once a second, too: says it again to those who may have missed it.
    pub(super) fn say_to_untold(&mut self) {
        let untold = self.connections.iter_mut().filter(|(_, peer)| peer.adverts < TOLD);
        let untold = untold.map(|(node, peer)| {
            peer.adverts += 1;
            *node
        });
        let untold: Vec<_> = untold.collect();
        if !untold.is_empty()
            && let Some(advert) = self.own_advert()
        {
            self.send_all(&untold, &Frame::Advert(advert));
        }
    }

    /// Tells one that comes, and again a second later.
    pub(super) fn say_to(&mut self, node: &NodeId) {
        if let Some(peer) = self.connections.get_mut(node) {
            peer.adverts = 1;
        }
        self.say_again_to(node);
    }

    /// For one that missed it, and for its clock.
    pub(super) fn say_again_to(&mut self, node: &NodeId) {
        if let Some(advert) = self.own_advert() {
            self.send(node, &Frame::Advert(advert));
        }
    }

    /// What was said last, with where the log stands now.
    pub(super) fn own_advert(&mut self) -> Option<Advert> {
        let Say { free, capacity, running, bidding, mut details } = self.adverts.said.clone()?;
        let round_trip = self.watching.watch.round_trip();
        details.round_trip_us = round_trip.and_then(|it| it.as_micros().try_into().ok());
        self.adverts.made += 1;
        let (log, next, number) = (self.log, self.sync.held(&self.log), self.adverts.made);
        let (wall, details) = (wall_time(), Some(details));
        Some(Advert { log, next, number, free, capacity, running, bidding, wall, details })
    }
}
