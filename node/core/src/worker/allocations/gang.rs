//! Gathering: tasks of a gang take their room, and start once all others of it have theirs.
//!
//! ```text
//! claim on disk ─▶ are all claimed? ─yes─▶ launch
//!                        └─ not soon: the room is given back, and all stand in line again
//! ```
//!
//! A tender gives all away or none; this is for what comes in between, as a node that dies with its
//! part. Two gangs that have half of the room each do not keep it from each other for long.
//!
//! It counts for the first start alone: one that is lost later does not stop the others.

use std::time::Duration;

use gossip_core::fact::{ClaimState, TaskEnd};
use gossip_core::id::JobId;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobSpec;

use super::Core;
use crate::allocation::Phase;
use crate::effect::{Effect, Now};
use crate::ledger::AllocationId;

/// How long the first waits for the last: a claim that a driver asked for in vain is known as such
/// long before.
const GATHER_FOR: Duration = Duration::from_secs(10);

impl Core {
    /// Whether the open slots of a job are placed all or none: it is a gang, of which nothing runs
    /// and nothing has come to its end.
    pub(super) fn gathers(&self, job: &JobId, spec: &JobSpec) -> bool {
        let has_begun = |slot: SlotId| {
            let mut claims = self.state.claims(&slot);
            claims.any(|(node, it)| it.state == ClaimState::Running && !self.is_lost(node))
                || self.state.outcomes(&slot).any(|(_, it)| it.end.is_final())
        };
        spec.gang && !spec.slots(job).any(has_begun)
    }

    /// Whether a task must not start yet, for want of others.
    pub(super) fn waits_for_gang(&mut self, now: Now, id: &AllocationId) -> bool {
        let lacks = self.allocations.get(id).is_some_and(|it| it.gathers)
            && self.lacks_copies(&id.slot.job, &id.slot.group);
        let Some(it) = self.allocations.get_mut(id) else { return false };
        it.gathers = lacks;
        if lacks && !matches!(it.phase, Phase::Gathering(_)) {
            let until = now.moment + GATHER_FOR;
            it.phase = Phase::Gathering(until);
            self.look_again(id.slot.job, until);
        }
        lacks
    }

    /// Something of a job changed: perhaps the last one is there.
    pub(super) fn gather(&mut self, now: Now, job: &JobId, out: &mut Vec<Effect>) {
        let gathering = self.allocations.values().filter_map(|it| match it.phase {
            Phase::Gathering(until) if it.id.slot.job == *job => Some((it.id.clone(), until)),
            _ => None,
        });
        let gathering: Vec<_> = gathering.collect();
        let Some((first, _)) = gathering.first() else { return };
        let lacks = self.lacks_copies(job, &first.slot.group);
        for (id, until) in gathering {
            if !lacks {
                self.allocations.entry(id.clone()).and_modify(|it| it.gathers = false);
                self.launch(now, &id, out);
            } else if until <= now.moment {
                let reason = "not all that start with it found room".to_owned();
                // It never ran, and must not count as a loss where those are counted.
                let end = match self.allocations.get(&id).map(|it| it.generation) {
                    Some(of) if self.counts_losses(&of) => TaskEnd::unstarted(reason),
                    _ => TaskEnd::Lost { reason },
                };
                self.finish(now, &id, end, out);
            } else {
                self.look_again(*job, until);
            }
        }
    }
}
