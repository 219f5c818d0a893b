//! Adverts: what this node has free, told to all, and what the others tell.
//!
//! Must never: take an older word for a newer one. They come over many ways.

use std::sync::Arc;

use gossip_core::advert::Advert;
use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::resources::Resources;

use super::Cluster;
use crate::core::{ADVERT_EVERY, ADVERT_MIN_GAP};
use crate::effect::{Effect, Now};
use crate::outbox::Outbox;
use crate::scheduler::election::SILENT_AFTER;

impl Cluster {
    /// Of how many others this node knows that they answer, and what they have free.
    pub(crate) fn told_free(&self, now: Moment) -> usize {
        let is_heard = |node: &NodeId| self.silence(node, now).is_some_and(|it| it <= SILENT_AFTER);
        let alive = self.alive();
        self.adverts.nodes().filter(|node| alive.contains(node) && is_heard(node)).count()
    }

    pub(crate) fn publish(
        &mut self,
        now: Now,
        free: Resources,
        capacity: Resources,
        running: u32,
        out: &mut Outbox,
    ) {
        let due = self.published.is_none_or(|(at, last_free, last_running)| {
            let changed = last_free != free || last_running != running;
            now.moment >= at + if changed { ADVERT_MIN_GAP } else { ADVERT_EVERY }
        });
        if due {
            self.published = Some((now.moment, free, running));
            let bidding = self.declines_all().is_none();
            out.push(Effect::Publish { free, capacity, running, bidding });
        }
    }

    /// The newest advert of a node.
    pub(crate) fn advert_of(&self, node: &NodeId) -> Option<&Advert> {
        self.adverts.get(node).map(Arc::as_ref)
    }

    /// Stores a newer advert. Returns whether the peer can take more work than before.
    pub(crate) fn store_advert(&mut self, now: Now, node: NodeId, advert: Arc<Advert>) -> bool {
        let before = self.adverts.get(&node);
        if before.is_some_and(|before| !advert.is_newer_than(before)) {
            return false;
        }
        let freed = before.is_none_or(|before| !before.free.fits(&advert.free));
        let bids = advert.bidding && before.is_none_or(|before| !before.bidding);
        self.compare_clocks(now, node, advert.wall);
        self.adverts.insert(node, advert);
        freed || bids
    }
}
