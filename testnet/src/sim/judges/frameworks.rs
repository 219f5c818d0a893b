//! Offers never exceed what is unclaimed and never leak; every task's updates end, in order.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::resources::Resources;
use starling_core::worker::frameworks::protocol::{Status, TaskState};

use super::{Bench, Judge};
use crate::sim::host::Host;
use crate::sim::situation::Situation;

#[derive(Debug, Default)]
pub(super) struct Deliveries {
    /// The host of each task that was launched.
    launched: BTreeMap<String, usize>,
    /// The host and the last state of each task that an update arrived for.
    latest: BTreeMap<String, (usize, TaskState)>,
    /// A power cut may make the updates of these start over.
    may_repeat: BTreeSet<String>,
}

impl Deliveries {
    pub(super) fn power_failed(&mut self, host: usize) {
        self.may_repeat
            .extend(self.latest.iter().filter(|(_, it)| it.0 == host).map(|it| it.0.clone()));
    }
}

impl Bench {
    pub(crate) fn framework_task_launched(&mut self, host: usize, task: &str) {
        self.reach(Situation::FrameworkTask);
        self.deliveries.launched.insert(task.to_owned(), host);
    }

    pub(crate) fn update_arrived(&mut self, at: u64, host: usize, status: &Status) {
        let rank = |state: TaskState| if state.is_terminal() { u8::MAX } else { state as u8 };
        let before = self.deliveries.latest.get(&status.task).map(|it| it.1);
        let is_out_of_order = |it: TaskState| {
            rank(status.state) < rank(it) || (it.is_terminal() && it != status.state)
        };
        if before.is_some_and(is_out_of_order) && !self.deliveries.may_repeat.contains(&status.task)
        {
            self.complain(
                Judge::Deliveries,
                at,
                format!("{}: {:?} came after {before:?}", status.task, status.state),
            );
        }
        self.deliveries.latest.insert(status.task.clone(), (host, status.state));
    }

    /// Call it after each step, once the effects have been performed.
    pub(crate) fn compare_offers(&mut self, at: u64, index: usize, host: &Host) {
        let Some(core) = host.core() else { return };
        let offers = core.ledger().offers();
        let offered = offers.values().map(|it| it.total().resources);
        let claimed = core.allocations().keys().map(|id| core.ledger().claimed(id));
        let sum =
            offered.chain(claimed).fold(Resources::default(), |sum, it| sum.saturating_add(&it));
        self.capacity.ledger(at, index, sum, host.capacity());
        let known: BTreeSet<_> = host.frameworks.open_offers.iter().map(|it| &it.1).collect();
        if !offers.keys().eq(known) {
            self.complain(
                Judge::Offers,
                at,
                format!("h{} holds other offers than its frameworks", index + 1),
            );
        }
    }

    pub(crate) fn compare_deliveries(&mut self, at: u64, hosts: &[Host]) {
        let Deliveries { launched, latest, .. } = std::mem::take(&mut self.deliveries);
        let begun =
            launched.into_iter().chain(latest.iter().map(|(task, it)| (task.clone(), it.0)));
        for (task, host) in begun.filter(|(_, host)| !hosts[*host].is_absent) {
            if latest.get(&task).is_none_or(|it| !it.1.is_terminal()) {
                self.complain(
                    Judge::Deliveries,
                    at,
                    format!("{task} on h{} has no terminal update", host + 1),
                );
            }
        }
    }
}
