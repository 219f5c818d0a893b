//! Invariant 3: from a bound after healing on, every wanted slot that fits has
//! exactly one task, and what is not wanted has none.
//!
//! The last moment at which that did not hold is the heal time; after the
//! bound it is a violation. A batch slot may have none between its tasks, but
//! must have come to its end when the run does, and an update may be under way: it has
//! as many copies down as its spec allows.

use std::collections::BTreeMap;

use gossip_core::id::JobId;
use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobKind;

use super::super::{HEAL_AT, HEAL_MS_MAX};
use super::sight::Wanted;
use super::{Bench, Judge};

/// How long room may be there before a copy that waits for it runs: it has to be noticed, called
/// for, tendered, and started, which alone may take a second.
const PLACED_WITHIN_MS: u64 = 2000;

/// The same at worst: the slowest start takes two.
const PLACED_BY_MS: u64 = 2200;

/// When the picture was last wrong.
#[derive(Debug, Default)]
pub(crate) struct Healing {
    wrong_at: Option<u64>,
    /// Since when there is room for each that does not run.
    fits_since: BTreeMap<SlotId, u64>,
    /// When there was no room for each that does not run.
    pub(super) short_at: BTreeMap<SlotId, u64>,
    /// When each first ran what the last update brought.
    pub(super) updated_at: BTreeMap<SlotId, u64>,
}

impl Healing {
    /// How long healing took.
    pub(crate) fn took(&self) -> u64 {
        self.wrong_at.map_or(0, |at| at.saturating_sub(HEAL_AT))
    }
}

/// Takes what one copy asks where it fits; `false` if that is nowhere.
pub(super) fn takes_room(room: &mut [Resources], ask: &Resources) -> bool {
    let fitting = room.iter_mut().find(|room| room.fits(ask));
    fitting.map(|room| *room = room.saturating_sub(ask)).is_some()
}

impl Bench {
    /// Compares what runs with what is wanted. `room` is what is left on each host.
    pub(crate) fn compare(&mut self, at: u64, room: &[Resources]) {
        let mut short_at = std::mem::take(&mut self.healing.short_at);
        let (mut wrong, down) = self.wrong(at, room, &mut short_at);
        self.healing.short_at = short_at;
        let before = std::mem::take(&mut self.healing.fits_since);
        for slot in down {
            let since = before.get(&slot).copied().unwrap_or(at);
            if at - since >= PLACED_BY_MS {
                let what = format!("{slot:?} does not run and would fit");
                wrong.push((Judge::Healed, what));
            }
            self.healing.fits_since.insert(slot, since);
        }
        if wrong.is_empty() {
            return;
        }
        self.healing.wrong_at = Some(at);
        if at > HEAL_AT + HEAL_MS_MAX {
            for (judge, what) in wrong {
                self.complain(judge, at, what);
            }
        }
    }

    /// What is wrong, and the slots that do not run though they would fit.
    fn wrong(
        &self,
        at: u64,
        room: &[Resources],
        short_at: &mut BTreeMap<SlotId, u64>,
    ) -> (Vec<(Judge, String)>, Vec<SlotId>) {
        let (mut wrong, mut waiting) = (Vec::new(), Vec::new());
        let mut down: BTreeMap<JobId, usize> = BTreeMap::new();
        let wanted = self.sight.slots();
        let kept_below = self.kept_below(&wanted, room);
        // Where there is room for one more, of several that are down one would fit.
        let (mut room, mut left) = (room.to_vec(), room.to_vec());
        // Tasks of batches that wait for the same room may have it first, one after the other. An
        // update is no better for that: it stops copies that have their room.
        for it in &wanted {
            let waits = it.kind == JobKind::Batch && !it.settled;
            if waits && self.sight.copies_of(&it.slot) == 0 {
                takes_room(&mut left, &it.ask);
            }
        }
        for it in &wanted {
            let copies = self.sight.copies_of(&it.slot);
            if self.sight.is_doubled(&it.slot) {
                let what = format!("{:?} has {}", it.slot, self.sight.places(&it.slot));
                wrong.push((Judge::Healed, what));
            }
            // Of those that go with another one another judge knows.
            let joins = self.sight.joins(&it.slot);
            if copies > 0 || it.kind != JobKind::Service || joins {
                continue;
            }
            if it.priority < kept_below {
                short_at.insert(it.slot.clone(), at);
                continue;
            }
            if !takes_room(&mut room, &it.ask) {
                short_at.insert(it.slot.clone(), at);
            } else if short_at.get(&it.slot).is_none_or(|short| at - short >= PLACED_WITHIN_MS) {
                let down = down.entry(it.slot.job).or_default();
                *down += 1;
                match self.sight.may_be_down(&it.slot.job) {
                    None if takes_room(&mut left, &it.ask) => waiting.push(it.slot.clone()),
                    Some(most) => {
                        let haste = self.haste(&it.slot, *down, most);
                        wrong.extend(haste.map(|what| (Judge::Updates, what)));
                    }
                    None => {}
                }
            }
        }
        for (slot, _) in self.sight.copies() {
            if !wanted.iter().any(|it| it.slot == *slot) && !self.sight.is_disputed(slot) {
                let what = format!("unwanted {slot:?} has {}", self.sight.places(slot));
                wrong.push((Judge::Healed, what));
            }
        }
        (wrong, waiting)
    }

    /// Room may be kept from all that matter less than this: something has not enough yet.
    fn kept_below(&self, wanted: &[Wanted], room: &[Resources]) -> u8 {
        let waits = wanted.iter().find(|it| {
            let is_short = !room.iter().any(|room| room.fits(&it.ask));
            !it.settled && is_short && self.sight.copies_of(&it.slot) == 0
        });
        waits.map_or(0, |it| it.priority).max(self.kept_for_gangs(wanted, room))
    }

    /// What is left without those that ended just now, and may have their room still to start again.
    pub(super) fn without_pauses(&self, at: u64, room: &[Resources]) -> Vec<Resources> {
        let mut room = room.to_vec();
        for it in self.sight.slots() {
            let pauses = self.sight.ran_lately(at, &it.slot, PLACED_WITHIN_MS)
                || self.sight.ended_lately(at, &it.slot, PLACED_WITHIN_MS);
            if pauses && self.sight.copies_of(&it.slot) == 0 {
                takes_room(&mut room, &it.ask);
            }
        }
        room
    }

    /// At the end of the healed time: every batch slot came to its end.
    pub(crate) fn compare_batches(&mut self, at: u64, room: &[Resources]) {
        let wanted = self.sight.slots();
        let kept_below = self.kept_below(&wanted, room);
        let room = self.without_pauses(at, room);
        for it in wanted.iter().filter(|it| it.priority >= kept_below) {
            let open = it.kind == JobKind::Batch && !it.settled;
            let is_gang = self.sight.gang(&it.slot.job).is_some();
            let fits = room.iter().any(|room| room.fits(&it.ask))
                && (!is_gang || self.has_room_for_all(&it.slot.job, &room));
            let pauses = self.sight.ran_lately(at, &it.slot, PLACED_WITHIN_MS);
            if open && fits && !pauses && self.sight.copies_of(&it.slot) == 0 {
                let what = format!("batch {:?} has not ended and does not run", it.slot);
                self.complain(Judge::Healed, at, what);
            }
        }
    }
}
