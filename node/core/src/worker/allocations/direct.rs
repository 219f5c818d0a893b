//! Claims without an auction, for the tasks that a framework launches on this node's offers.

use gossip_core::fact::{Claim, Entry, Record};
use gossip_core::id::{ContentHash, JobId};
use gossip_core::intent::Edit;
use gossip_core::slot::{Epoch, Generation, SlotId};
use gossip_core::spec::{GroupSpec, JobSpec};

use super::lifecycle::{fresh_claim, use_volumes};
use super::{Allocations, AllocationsContext};
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::outbox::Outbox;
use crate::policy::volumes::records::TaskEvent;
use crate::worker::allocation::{Allocation, Phase};
use crate::worker::footprint::Footprint;
use crate::worker::frameworks::slot;
use crate::worker::ledger::{AllocationId, Hold};

impl Allocations {
    /// Submits a job of one task and claims it in the same append, if the ledger has room.
    pub(crate) fn claim_directly(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        (job, tender): (JobId, u64),
        (spec, (hash, blob)): (&JobSpec, (ContentHash, Vec<u8>)),
        out: &mut Outbox,
    ) {
        let id = AllocationId { slot: slot(job), epoch: Epoch { counter: 1, tender } };
        let Some(group) = spec.group(&id.slot.group) else { return };
        let generation = Generation { counter: 1, spec: hash };
        let Some(claim) = claim_here(cx, now, &id, generation, (spec, group)) else { return };
        use_volumes(now, Some(spec), &id, TaskEvent::Claimed, out);
        out.push(Effect::Tell(What::JobSubmitted { job, name: spec.name.clone() }));
        let edit = Edit::Submit { generation, over: Default::default(), at: now.wall };
        let submission = vec![Entry::Fact(Record::Spec(blob)), Entry::Edit { job, edit }];
        let won = vec![(id, claim, group.tasks.first().cloned())];
        self.claim_all(cx.cluster, generation, submission, (won, spec), out);
    }

    /// Restarts a task on this node without a delay.
    pub(crate) fn restart(&mut self, now: Now, id: &AllocationId, out: &mut Outbox) {
        let Some(own) = self.by_id.get_mut(id).filter(|own| own.stop.is_none()) else { return };
        own.streak = 0;
        if own.has_task() {
            own.is_restarting = true;
            out.push(Effect::Stop { id: id.clone(), grace_ms: own.grace_ms() });
        } else if let Phase::Waiting(until) = &mut own.phase {
            *until = now.moment;
        }
    }

    /// The same with all containers of a pod. Repeating it changes nothing.
    pub(super) fn restart_all_parts(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) {
        let is_untold =
            |own: &Allocation| own.has_task() && own.over.is_none() && !own.is_restarting;
        if self.by_id.get(id).is_some_and(is_untold) {
            self.restart(now, id, out);
        }
        if let Some(pod) = self.pod_mut(id).filter(|pod| !pod.is_stopping()) {
            pod.stop();
            self.step_pod(cx, now, id, out);
        }
    }

    /// Sets the memory limit that an executor starts with.
    pub(crate) fn set_memory_limit(&mut self, id: &AllocationId, bytes: u64) {
        if let Some(task) = self.by_id.get_mut(id).and_then(|own| own.task.as_mut()) {
            task.limits.memory_bytes = Some(bytes);
        }
    }

    pub(crate) fn set_final_update(
        &mut self,
        id: &AllocationId,
        update: Option<gossip_core::object::Blob>,
    ) {
        if let Some(own) = self.by_id.get_mut(id) {
            own.final_update = update.map(Box::new);
        }
    }

    /// Changes how long the task may take to exit after its stop signal.
    pub(crate) fn set_grace(&mut self, slot: &SlotId, grace_ms: u64) {
        let own = self.by_id.values_mut().filter(|it| it.id.slot == *slot);
        own.flat_map(|it| &mut it.task).for_each(|task| task.stop_grace_ms = grace_ms);
    }
}

/// Takes the capacity for one task from the ledger, if it has that.
pub(super) fn claim_here(
    cx: &mut AllocationsContext<'_>,
    now: Now,
    id: &AllocationId,
    generation: Generation,
    (spec, group): (&JobSpec, &GroupSpec),
) -> Option<Claim> {
    let hold = Hold {
        driver: cx.cluster.me(),
        job: id.slot.job,
        group: group.name.clone(),
        each: group.ask(),
        which: group.gpus(),
        footprint: Footprint::of(spec, group).into(),
        count: 1,
        until: now.moment,
    };
    cx.bidding.ledger_mut().hold(id.epoch, hold);
    let gpus = cx.bidding.claim(id)?;
    Some(fresh_claim(cx, now, id, generation, gpus))
}
