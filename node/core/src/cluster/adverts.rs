//! Adverts: what this node has free, told to all, and what the others tell.
//!
//! Must never: take an older word for a newer one. They come over many ways.

use std::env::consts::{ARCH, OS};
use std::sync::Arc;

use super::leading::SILENT_AFTER;
use super::{ADVERT_EVERY, ADVERT_MIN_GAP, Core};
use crate::effect::{Effect, Now};
use gossip_core::advert::{Advert, Details, Images};
use gossip_core::id::NodeId;
use gossip_core::moment::Moment;

impl Core {
    /// Of how many others this node knows that they answer, and what they have free.
    pub fn told_free(&self, now: Moment) -> usize {
        let is_heard = |node: &NodeId| self.silence(node, now).is_some_and(|it| it <= SILENT_AFTER);
        let alive = self.alive();
        self.adverts.nodes().filter(|node| alive.contains(node) && is_heard(node)).count()
    }

    /// What this node's advert says beside [`Effect::Publish`].
    pub fn details(&self) -> Details {
        let stock = &self.bidder.stock;
        Details {
            platform: Some([OS, ARCH].join("/")),
            pools: self.bidder.ledger.ground().free(),
            disk: stock.disk,
            images: Images::of(&stock.held),
            bandwidth: stock.link,
            round_trip_us: None,
            pressure: stock.pressure,
        }
    }

    pub(super) fn advert(&mut self, now: Now, advert: Arc<Advert>, out: &mut Vec<Effect>) {
        let node = advert.log.node;
        if self.state.is_out(&node) {
            return;
        }
        self.hear(now, node, out);
        let before = self.adverts.get(&node);
        if before.is_some_and(|before| !advert.is_newer_than(before)) {
            return;
        }
        let freed = before.is_none_or(|before| !before.free.fits(&advert.free));
        let bids = advert.bidding && before.is_none_or(|before| !before.bidding);
        self.compare_clocks(now, node, advert.wall);
        self.adverts.insert(node, advert);
        if freed || bids {
            self.poke(now);
        }
    }

    pub(super) fn publish(&mut self, now: Now, out: &mut Vec<Effect>) {
        let (free, running) = (self.bidder.ledger.free(), self.running());
        let due = self.published.is_none_or(|(at, last_free, last_running)| {
            let changed = last_free != free || last_running != running;
            now.moment >= at + if changed { ADVERT_MIN_GAP } else { ADVERT_EVERY }
        });
        if due {
            self.published = Some((now.moment, free, running));
            let capacity = self.bidder.ledger.capacity();
            let bidding = self.declines_all().is_none();
            out.push(Effect::Publish { free, capacity, running, bidding });
        }
    }
}
