//! What matters more has the room of what matters less, as far as that may run elsewhere.

use std::collections::BTreeMap;

use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::{OnLoss, PRIORITY};

use super::super::host::Host;
use super::super::{HEAL_AT, HEAL_MS_MAX};
use super::{Bench, Judge};

/// How long what matters less may have the room: two tries, each with the longest grace.
const MADE_WITHIN_MS: u64 = 12_000;

/// Since when something waits for room that it could have.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    waits_since: BTreeMap<SlotId, u64>,
}

impl Bench {
    /// Looks who waits, and who has the room. `room` is what is left on each host.
    pub(crate) fn compare_priorities(&mut self, at: u64, hosts: &[Host], room: &[Resources]) {
        let wanted = self.sight.slots();
        if wanted.iter().all(|it| it.priority == PRIORITY) {
            return;
        }
        let before = std::mem::take(&mut self.priorities.waits_since);
        let kept_below = self.kept_for_gangs(&wanted, room);
        for it in wanted.iter().filter(|it| !it.settled) {
            let has_room = |host: &Host| self.free_for(it.priority, host).fits(&it.ask);
            // Of a gang there may be room for one, and not for all.
            let is_gang = self.sight.gang(&it.slot.job).is_some();
            // Such a one can have no other room than that beside the one that it goes with.
            let joins = self.sight.joins(&it.slot);
            let is_behind = it.priority < kept_below;
            let runs = self.sight.copies_of(&it.slot) > 0;
            if is_gang || joins || is_behind || runs || !hosts.iter().any(has_room) {
                continue;
            }
            let since = before.get(&it.slot).copied().unwrap_or(at);
            if at - since >= MADE_WITHIN_MS && at > HEAL_AT + HEAL_MS_MAX {
                let what = format!("{:?} waits, and what matters less has its room", it.slot);
                self.complain(Judge::Priorities, at, what);
            }
            self.priorities.waits_since.insert(it.slot.clone(), since);
        }
    }

    /// What a host would have free if all made way that matters less.
    fn free_for(&self, priority: u8, host: &Host) -> Resources {
        let stays = host.tasks.existing().filter(|((id, _), _)| {
            self.sight
                .spec(&id.slot.job)
                .is_none_or(|spec| spec.priority >= priority || spec.on_loss != OnLoss::Replace)
                || self.sight.priority_along(&id.slot.job) >= Some(priority)
        });
        let used = stays.fold(Resources::default(), |sum, (_, task)| sum.saturating_add(&task.ask));
        host.capacity().saturating_sub(&used)
    }
}
