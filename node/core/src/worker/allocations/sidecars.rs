//! Sidecars: the tasks that run beside a copy's first one.
//!
//! They start once that runs, in its network; each is started again by itself whenever it ends, and
//! the copy is not ready meanwhile. They are stopped after the first task has ended, so that they
//! serve it to its last.
//!
//! Must never let a copy end or start again while one of them is left: its room and its lease are
//! theirs too.

use std::collections::BTreeMap;

use gossip_core::fact::{AILING_BYTES_MAX, Entry, Record, TaskEnd};
use gossip_core::spec::JobSpec;

use super::{Allocations, AllocationsContext};
use crate::cluster::Cluster;
use crate::effect::{Effect, Launch, Now};
use crate::leases::lease::Lease;
use crate::outbox::Outbox;
use crate::worker::allocation::{Allocation, Over};
use crate::worker::ledger::AllocationId;
use crate::worker::sidecar::Sidecar;

/// What was found of sidecars after a restart, by copy and name: the last start, and whether it runs.
pub type SidecarFinds = BTreeMap<AllocationId, BTreeMap<String, (u32, bool)>>;

impl Allocation {
    /// Takes from its spec what runs beside its task.
    pub(super) fn learn_sidecars(&mut self, spec: &JobSpec) {
        self.learn_pod(spec);
        if self.pod.is_some() {
            return;
        }
        for task in spec.group(&self.id.slot.group).iter().flat_map(|it| it.sidecars(&spec.name)) {
            self.sidecars.entry(task.name.clone()).or_default().task.get_or_insert(task);
        }
    }

    /// What its claim is to say of them.
    pub(super) fn ailing(&self) -> Option<Box<str>> {
        let native = || {
            self.sidecars
                .iter()
                .find_map(|(name, it)| Some(format!("sidecar {name}: {}", it.ailment()?)))
        };
        let mut said = self.pod.as_ref().map_or_else(native, |pod| pod.ailment())?;
        while said.len() > AILING_BYTES_MAX {
            said.pop();
        }
        Some(said.into())
    }
}

impl Allocations {
    pub(crate) fn restore_sidecars(&mut self, cluster: &Cluster, now: Now, found: &SidecarFinds) {
        for it in self.by_id.values_mut() {
            for (name, (start, runs)) in found.get(&it.id).into_iter().flatten() {
                it.sidecars.insert(name.clone(), Sidecar::found(now.moment, *start, *runs));
            }
            if let Some(spec) = cluster.state().spec(&it.generation.spec) {
                it.learn_sidecars(spec);
            }
        }
    }

    pub(super) fn tick_sidecars(&mut self, cluster: &Cluster, now: Now, out: &mut Outbox) {
        let all = self.by_id.values().filter(|it| !it.sidecars.is_empty());
        for id in all.map(|it| it.id.clone()).collect::<Vec<_>>() {
            self.tend_sidecars(cluster, now, &id, out);
        }
    }

    /// Starts those that are due, and says how they are.
    pub(super) fn tend_sidecars(
        &mut self,
        cluster: &Cluster,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get_mut(id).filter(|it| it.wants_sidecars()) else {
            return;
        };
        let until = it.lease.as_ref().and_then(|lease| lease.begins(now.moment));
        let may = it.lease.is_none() || until.is_some();
        let due: Vec<_> =
            it.sidecars.values_mut().filter_map(|it| it.step(now.moment, may)).collect();
        for (task, restarts) in due {
            let launch = it.launch(cluster.state().spec(&it.generation.spec), task, until);
            out.push(Effect::LaunchSidecar(Box::new(Launch {
                restarts,
                // Its first start keeps its output.
                streak: restarts,
                gpus: Vec::new(),
                ..launch
            })));
        }
        let ailing = it.ailing();
        if it.claim.ailing != ailing {
            it.unproven &= !it.claim.is_ready();
            it.claim.ailing = ailing;
            let claim = it.claim.clone();
            out.append(vec![Entry::Fact(Record::Claim(claim))]);
        }
    }

    /// A start of one runs, or has come to its `end`.
    pub(crate) fn sidecar(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        (id, name, start): (&AllocationId, &str, u32),
        end: Option<TaskEnd>,
        out: &mut Outbox,
    ) {
        if let Some(pod) = self.pod_mut(id) {
            match end {
                Some(end) => pod.ended(now, name, start, end),
                None => pod.started(now, name, start),
            }
            return self.step_pod(cx, now, id, out);
        }
        let Some(it) = self.by_id.get_mut(id) else { return };
        let Some(sidecar) = it.sidecars.get_mut(name) else { return };
        let has_failed = match end {
            Some(end) => {
                let is_its_own = end.is_final() && end != TaskEnd::Expired;
                sidecar.ended(now.moment, start, end) && is_its_own
            }
            None => {
                out.extend(sidecar.started(now.moment, start).then(|| stop(id, name, sidecar)));
                // It was prolonged while nobody could be told.
                let until = it.lease.as_ref().and_then(Lease::until);
                out.extend(until.map(|until| Effect::Prolong { id: id.clone(), until }));
                false
            }
        };
        if !it.sidecars.values().any(Sidecar::has_task)
            && let Some(over) = it.over.take()
        {
            // It may have been told to end once more meanwhile.
            it.lease.iter_mut().for_each(|lease| drop(lease.ended(&over.end)));
            it.parted = false;
            return self.all_ended(cx, now, id, over, out);
        }
        let how = it.ailing().filter(|_| has_failed && it.wants_sidecars());
        self.tend_sidecars(cx.cluster, now, id, out);
        how.into_iter().for_each(|how| self.fails(cx, now, id, &how, out));
    }

    /// A copy's first task has ended, and some of them have not.
    pub(super) fn stop_sidecars(&mut self, id: &AllocationId, over: Over, out: &mut Outbox) {
        let Some(it) = self.by_id.get_mut(id) else { return };
        for (name, sidecar) in &mut it.sidecars {
            out.extend(sidecar.stop().then(|| stop(id, name, sidecar)));
        }
        (it.over, it.trial) = (Some(over), None);
        it.claim.ailing = Some("main task ended; stopping sidecars".into());
        if it.stop.is_none() {
            let claim = it.claim.clone();
            out.append(vec![Entry::Fact(Record::Claim(claim))]);
        }
    }
}

fn stop(id: &AllocationId, name: &str, it: &Sidecar) -> Effect {
    Effect::StopSidecar { id: id.clone(), name: name.to_owned(), grace_ms: it.grace_ms() }
}
