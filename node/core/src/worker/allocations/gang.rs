//! Tasks of a gang take their room, and start once all others of it have theirs.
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

use gossip_core::fact::TaskEnd;
use gossip_core::id::JobId;

use super::{Allocations, AllocationsContext};
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::policy::job_status;
use crate::worker::allocation::Phase;
use crate::worker::ledger::AllocationId;

/// How long the first waits for the last: a claim that a driver asked for in vain is known as such
/// long before.
const GATHER_FOR: Duration = Duration::from_secs(10);

impl Allocations {
    /// Whether a task must not start yet, for want of others.
    pub(super) fn waits_for_gang(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) -> bool {
        let lacks = self.by_id.get(id).is_some_and(|it| it.gathers)
            && job_status::lacks_copies(cx.view(self), &id.slot.job, &id.slot.group);
        let Some(it) = self.by_id.get_mut(id) else { return false };
        it.gathers = lacks;
        if lacks && !matches!(it.phase, Phase::Gathering(_)) {
            let until = now.moment + GATHER_FOR;
            it.phase = Phase::Gathering(until);
            out.look_again(id.slot.job, until);
        }
        lacks
    }

    /// Something of a job changed: perhaps the last one is there.
    pub(crate) fn gather(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        job: &JobId,
        out: &mut Outbox,
    ) {
        let gathering = self.by_id.values().filter_map(|it| match it.phase {
            Phase::Gathering(until) if it.id.slot.job == *job => Some((it.id.clone(), until)),
            _ => None,
        });
        let gathering: Vec<_> = gathering.collect();
        let Some((first, _)) = gathering.first() else { return };
        let lacks = job_status::lacks_copies(cx.view(self), job, &first.slot.group);
        for (id, until) in gathering {
            if !lacks {
                self.by_id.entry(id.clone()).and_modify(|it| it.gathers = false);
                self.launch(cx, now, &id, out);
            } else if until <= now.moment {
                let reason = "not every task of the gang could be scheduled".to_owned();
                // It never ran, and must not count as a loss where those are counted.
                let end = match self.by_id.get(&id).map(|it| it.generation) {
                    Some(of) if job_status::counts_losses(cx.cluster, &of) => {
                        TaskEnd::unstarted(reason)
                    }
                    _ => TaskEnd::Lost { reason },
                };
                self.finish(cx, now, &id, end, out);
            } else {
                out.look_again(*job, until);
            }
        }
    }
}
