//! What this machine has no room to start goes to another.
//!
//! A full disk or a taken port is no fault of the task: others may well run it. The claim
//! then ends with an outcome that is not final, so that its slot is tendered anew, and this
//! node bids for nothing of that group for a while, or it would win again. Who gave a slot
//! back is read from the log. Once every other living member has, or it was given back too
//! often, the failure here is the task's end as any other.
//!
//! A job may ask that a copy which failed is *rescheduled*: given back so, a few times, and offered
//! first to a node that has not had it.
//!
//! Only what does not run may be given back: nothing is ever doubled by it. What has files here
//! from when it ran waits for room: elsewhere it would begin without them.

use gossip_core::fact::TaskEnd;
use gossip_core::spec::GroupSpec;

use super::{Allocations, AllocationsContext};
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::policy::volumes::host_paths;
use crate::policy::{feasibility, job_status, volumes};
use crate::worker::allocation::Allocation;
use crate::worker::ledger::AllocationId;

/// Whatever is given back leaves an outcome in the log, so a slot of one generation is not
/// given back more often. Where one node alone has room for it, that is some ten minutes.
pub(crate) const TIMES_MAX: usize = 16;

/// So often in a row a service's copy is started again on its node before it is rescheduled.
const RESTARTS_FIRST: u32 = 2;

impl Allocations {
    /// A task was not started, and this machine is to blame.
    pub(crate) fn not_here(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        end: TaskEnd,
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get(id).filter(|it| it.has_task()) else { return };
        let generation = it.generation;
        if it.task.as_ref().is_some_and(|task| task.run.joins().is_some()) {
            // The other one may have ended in the meantime; nobody else can run it.
            let lost = TaskEnd::Lost { reason: end.to_string() };
            return self.ended(cx, now, id, lost, out);
        }
        if it.stop.is_some() || !may_run_elsewhere(cx.cluster, it) {
            return self.ended(cx, now, id, end, out);
        }
        let reason = match end {
            TaskEnd::NotStarted { reason, .. } => reason,
            other => other.to_string(),
        };
        let of = (id.slot.job, id.slot.group.clone(), generation);
        cx.bidding.back_off(now.moment, of, reason.clone());
        self.finish(cx, now, id, TaskEnd::unstarted(reason), out);
    }

    /// Whether a copy whose task ended so is placed anew; `is_last` if it would not be started again.
    pub(super) fn is_rescheduled(
        &self,
        cluster: &Cluster,
        id: &AllocationId,
        end: &TaskEnd,
        is_last: bool,
    ) -> bool {
        let Some(it) = self.by_id.get(id).filter(|it| it.stop.is_none()) else {
            return false;
        };
        let most = cluster.state().spec_of(&id.slot.job).and_then(|(_, spec)| spec.reschedules);
        most.is_some_and(|most| {
            let has_failed = match job_status::is_service(cluster, &it.generation) {
                true => it.streak >= RESTARTS_FIRST,
                false => is_last && !end.is_success(),
            };
            has_failed
                && end.is_final()
                && !self.keeps_files(cluster, it)
                && feasibility::givers(cluster, &id.slot, &it.generation).len()
                    < most.get() as usize
        })
    }
}

/// Whether a living member may have what is lacking here: one that has not tried it yet.
fn may_run_elsewhere(cluster: &Cluster, it: &Allocation) -> bool {
    let (slot, generation) = (&it.id.slot, &it.generation);
    let group = cluster.state().spec(&generation.spec).and_then(|spec| spec.group(&slot.group));
    let has_left_files = it.has_run && group.is_some_and(GroupSpec::keeps_files);
    let homes = [volumes::home(cluster, slot, generation), host_paths::home(cluster, slot)];
    if has_left_files || homes.contains(&Some(cluster.me())) {
        return false;
    }
    let by = feasibility::givers(cluster, slot, generation);
    let mut others = cluster.alive().into_iter().filter(|node| *node != cluster.me());
    // Since it ran here, things may have changed elsewhere, too.
    by.len() < TIMES_MAX && others.any(|node| it.has_run || !by.contains(&node))
}
