//! When the core wants to be woken.
//!
//! Must never sleep through what falls due, nor for so long that it takes itself to have been away.

use std::time::Duration;

use gossip_core::moment::Moment;

use super::{ADVERT_EVERY, ADVERT_MIN_GAP, Core};
use crate::allocation::Allocation;

/// The longest this machine sleeps.
const IDLE_STEP: Duration = Duration::from_millis(500);

/// The same where it may [rest](Core::rests_until): less than [`crate::liveness::AWAY_AFTER`].
const REST: Duration = Duration::from_millis(1300);

impl Core {
    /// When this machine wants its next input at the latest.
    pub fn deadline(&self, now: Moment) -> Moment {
        let advert = self.published.map_or(now, |(at, ..)| at + ADVERT_EVERY);
        self.due_before(advert.min(now + IDLE_STEP))
    }

    /// The same for a shell that says by itself that this node lives, and gives a tick with each
    /// word of who else does: an idle node is then woken by nothing else.
    pub fn rests_until(&self, now: Moment) -> Moment {
        let is_idle = self.published.is_some() && self.allocations.is_empty();
        // Who is about to lose somebody needs to know well whether it was late itself.
        let hears_all = self.liveness.deadline().is_none_or(|lost| lost > now + REST * 2);
        match is_idle && hears_all && self.drives.is_empty() {
            true => self.due_before(now + REST),
            false => self.deadline(now),
        }
    }

    fn due_before(&self, latest: Moment) -> Moment {
        let changed = self.published.filter(|(_, free, running)| {
            *free != self.bidder.ledger.free() || *running != self.running()
        });
        let drives = self.lines.asking().iter().filter_map(|job| self.drives.get(job));
        drives
            .filter_map(|drive| drive.tender.as_ref()?.deadline())
            .chain(changed.map(|(at, ..)| at + ADVERT_MIN_GAP))
            .chain(self.bidder.ledger.deadline())
            .chain(self.liveness.deadline())
            .chain(self.lines.deadline())
            .chain(self.dirty.values().copied())
            .chain(self.allocations.values().filter_map(Allocation::deadline))
            .chain(self.asks.deadline())
            .chain(self.emptied_by())
            .fold(latest, Moment::min)
    }
}
