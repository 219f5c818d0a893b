//! Acquires, renews and releases the leases of local never-twice replicas.

use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::lease::{Refusal, Word};
use gossip_core::market::Message;
use gossip_core::panel::Panel;
use gossip_core::slot::SlotId;
use gossip_core::spec::{JobSpec, OnLoss};

use super::{Allocations, AllocationsContext};
use crate::cluster::Cluster;
use crate::effect::{Dice, Effect, Now};
use crate::leases::lease::Lease;
use crate::leases::panels::voted_as;
use crate::outbox::Outbox;
use crate::policy::job_status;
use crate::worker::allocation::{Allocation, Cause, Phase};
use crate::worker::ledger::AllocationId;

impl Allocations {
    /// Renews the leases that are due, and stops tasks whose lease is about to expire.
    pub(crate) fn tick_leases(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        dice: &mut dyn Dice,
        out: &mut Outbox,
    ) {
        let state = cx.cluster.state();
        let mut words = Vec::new();
        for it in self.by_id.values_mut() {
            let (is_there, has_task) = (!matches!(it.phase, Phase::Claiming(_)), it.has_task());
            let Some(lease) = it.lease.as_mut().filter(|_| is_there) else { continue };
            if !has_task {
                lease.lapse(now.moment);
            }
            if let Some(panel) = cx.leases.elected_panel(cx.cluster, &it.id.slot.job) {
                lease.seat(panel);
            }
            let is_member = |node: &NodeId| !state.is_out(node);
            if let Some((round, holds)) = lease.ask(now.moment, dice.roll(), is_member) {
                let (slot, epoch) = (it.id.slot.clone(), it.id.epoch);
                let word = match lease.panel() {
                    Panel { term: 0, .. } => Word::Ask { slot, epoch, round, holds },
                    later => Word::AskAs { panel: later.clone(), slot, epoch, round, holds },
                };
                words.extend(lease.asked().map(|to| (*to, word.clone())));
            }
            let grace = if has_task { lease.ends(now.moment) } else { None };
            if let Some(grace) = grace.filter(|_| it.stop.is_none()) {
                let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
                out.push(Effect::Stop { id: it.id.clone(), grace_ms });
            }
        }
        words.into_iter().for_each(|(to, word)| out.send(to, Message::Lease(word)));
    }

    fn leased_copy(&mut self, slot: &SlotId) -> Option<(AllocationId, &mut Allocation)> {
        let id = self.of_slot(slot).find(|it| it.lease.is_some())?.id.clone();
        let it = self.by_id.get_mut(&id)?;
        Some((id, it))
    }

    pub(crate) fn let_run(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        from: NodeId,
        slot: &SlotId,
        round: u64,
        out: &mut Outbox,
    ) {
        let Some((id, it)) = self.leased_copy(slot) else { return };
        let Some(lease) = &mut it.lease else { return };
        let Some(until) = lease.granted(now.moment, from, round) else { return };
        if it.phase == Phase::Leaseless {
            self.launch(cx, now, &id, out);
        } else if it.has_task() {
            out.push(Effect::Prolong { id, until });
        }
    }

    /// A copy that has no task gives up where another one's holder lives, or where a later claim
    /// was: as long as it is there, nobody else is called.
    pub(crate) fn not_let_run(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        slot: &SlotId,
        round: u64,
        why: Refusal,
        out: &mut Outbox,
    ) {
        let Some((id, it)) = self.leased_copy(slot) else { return };
        let Some(lease) = &mut it.lease else { return };
        lease.refused(now.moment, round, why);
        if it.phase != Phase::Leaseless {
            return;
        }
        let (has_run, generation) = (it.has_run, it.generation);
        match why {
            Refusal::Outranked
                if !has_run && job_status::counts_losses(cx.cluster, &generation) =>
            {
                self.stop(cx, now, &id, Cause::Superseded, out);
            }
            Refusal::Held(by) if cx.leases.lives_with(cx.cluster, &by, slot) => {
                self.stop(cx, now, &id, Cause::Superseded, out);
            }
            Refusal::Outranked => {
                let reason = "a newer replica was started".to_owned();
                self.finish(cx, now, &id, TaskEnd::Lost { reason }, out);
            }
            Refusal::Held(_) | Refusal::Unknown | Refusal::Forgetful => {}
        }
    }

    /// The host slept, and its clock of moments with it.
    pub(crate) fn slept(&mut self, by: Duration) {
        let leases = self.by_id.values_mut().filter_map(|it| it.lease.as_mut());
        leases.for_each(|lease| lease.slept(by));
    }

    /// Points the job's local leases at a new witness panel.
    pub(crate) fn set_panel(&mut self, cluster: &Cluster, vote: JobId, panel: &Panel) {
        for it in self.by_id.values_mut() {
            let is_meant = |_: &&mut _| voted_as(cluster.state(), &it.id.slot.job) == vote;
            it.lease.as_mut().filter(is_meant).into_iter().for_each(|lease| lease.seat(panel));
        }
    }
}

/// A copy is gone for good: whoever is next need not wait.
pub(super) fn end_lease(it: &Allocation, out: &mut Outbox) {
    for to in it.lease.iter().flat_map(|lease| &lease.panel().witnesses) {
        let (slot, epoch) = (it.id.slot.clone(), it.id.epoch);
        out.send(*to, Message::Lease(Word::End { slot, epoch }));
    }
}

/// What a copy of a job needs to run, where that is more than a claim.
pub(super) fn lease_for(spec: &JobSpec) -> Option<Lease> {
    (spec.on_loss == OnLoss::NeverTwice).then(|| Lease::new(spec.witnesses.clone()))
}

/// The same after a restart of the agent: what runs has leave, for a while that its supervisor knows.
pub(super) fn lease_left(spec: &JobSpec, phase: &Phase) -> Option<Lease> {
    let lease = lease_for(spec)?;
    let runs = matches!(phase, Phase::Running(_));
    Some(if runs { Lease::found(spec.witnesses.clone()) } else { lease })
}
