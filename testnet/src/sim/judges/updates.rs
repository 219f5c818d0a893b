//! An update takes no more copies down at once than its spec allows, and comes to its end.
//!
//! Which copies are down though they would fit is told by `copies`.

use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobKind;

use super::super::{HEAL_AT, HEAL_MS_MAX};
use super::{Bench, Judge};

/// How long an update may go on once there is room for its next copy.
const CAUGHT_UP_MS: u64 = 5000;

impl Bench {
    /// `down` copies of a service are down though they would fit, `slot` the last: what is wrong
    /// with that where an update allows `most`.
    pub(super) fn haste(&self, slot: &SlotId, down: usize, most: usize) -> Option<String> {
        let is_hasty = down > most && !self.sight.matters_less(&slot.job);
        is_hasty.then(|| format!("{down} copies are down, {slot:?} the last"))
    }

    /// A task starts.
    pub(super) fn note_update(&mut self, at: u64, slot: &SlotId) {
        if at > HEAL_AT + HEAL_MS_MAX && self.sight.is_updated(slot) {
            self.healing.updated_at.entry(slot.clone()).or_insert(at);
        }
    }

    /// At the end of the healed time: every update came to its end, or gains a copy every few
    /// seconds still: a dozen that each use up their grace take longer than a run.
    pub(crate) fn compare_updates(&mut self, at: u64, room: &[Resources]) {
        let room = self.without_pauses(at, room);
        for it in self.sight.slots().iter().filter(|it| it.kind == JobKind::Service) {
            let fits = room.iter().any(|room| room.fits(&it.ask));
            // One that waited for room until just now kept the others waiting.
            let mut short = self
                .healing
                .short_at
                .iter()
                .chain(&self.healing.updated_at)
                .filter(|(slot, _)| slot.job == it.slot.job);
            let is_late = short.any(|(_, short)| at - short < CAUGHT_UP_MS);
            let joins = self.sight.joins(&it.slot);
            let is_over = self.sight.is_updated(&it.slot) && self.sight.copies_of(&it.slot) == 1;
            if fits && !is_late && !joins && !is_over {
                let what = format!("{:?} does not run its newest generation alone", it.slot);
                self.complain(Judge::Updates, at, what);
            }
        }
    }
}
