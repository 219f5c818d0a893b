//! When the core wants to be woken.
//!
//! Must never sleep through what falls due, nor for so long that it takes itself to have been away.

use std::time::Duration;

use gossip_core::moment::Moment;

use super::{ADVERT_EVERY, Core};

/// The longest this machine sleeps.
const IDLE_STEP: Duration = Duration::from_millis(500);

/// The same where it may [rest](Core::rests_until): less than [`crate::cluster::liveness::AWAY_AFTER`].
const REST: Duration = Duration::from_millis(1300);

impl Core {
    /// When this machine wants its next input at the latest.
    pub fn deadline(&self, now: Moment) -> Moment {
        let advert = self.cluster.published().map_or(now, |(at, ..)| at + ADVERT_EVERY);
        self.due_before(advert.min(now + IDLE_STEP))
    }

    /// The same for a shell that says by itself that this node lives, and gives a tick with each
    /// word of who else does: an idle node is then woken by nothing else.
    pub fn rests_until(&self, now: Moment) -> Moment {
        let is_idle =
            self.cluster.published().is_some() && self.worker.allocations.all().is_empty();
        // Who is about to lose somebody needs to know well whether it was late itself.
        let hears_all = self.cluster.liveness().deadline().is_none_or(|lost| lost > now + REST * 2);
        match is_idle && hears_all && self.scheduler.drives().is_empty() {
            true => self.due_before(now + REST),
            false => self.deadline(now),
        }
    }

    fn due_before(&self, latest: Moment) -> Moment {
        let deadlines = [
            self.cluster.deadline(
                self.worker.bidding.bidder().ledger.free(),
                self.worker.allocations.running(),
            ),
            self.jobs.deadline(),
            self.scheduler.deadline(),
            self.worker.bidding.deadline(),
            self.worker.frameworks.deadline(),
            self.worker.allocations.deadline(&self.cluster),
            self.outbox.deadline(),
        ];
        deadlines.into_iter().flatten().fold(latest, Moment::min)
    }
}
