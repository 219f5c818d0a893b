//! Constraints and quotas hold, and after the faults every service runs, healthy and whole.

use gossip_core::spec::JobKind;
use starling_core::effect::Launch;

use super::{Bench, Judge};
use crate::sim::host::Host;
use crate::sim::mixed::{self, BROKEN, LIMITED};
use crate::sim::situation::Situation;
use crate::sim::{HEAL_AT, HEAL_MS_MAX, WARM_UP};

impl Bench {
    pub(crate) fn judge_launch(&mut self, at: u64, host: usize, launch: &Launch) {
        let slot = &launch.id.slot;
        let Some(spec) = self.sight.spec(&slot.job).cloned() else { return };
        if spec.groups.iter().any(|it| !it.constraints.is_empty()) && mixed::zone(host) != "even" {
            self.complain(
                Judge::Rules,
                at,
                format!("{slot:?} starts on h{}, against its constraint", host + 1),
            );
        }
        // Each side of a partition may use the whole quota.
        let is_calm = !(WARM_UP..HEAL_AT + HEAL_MS_MAX).contains(&at);
        let running = self.sight.copies().filter(|(it, _)| it.job == slot.job).count();
        if spec.namespace == LIMITED.0 && is_calm && running >= LIMITED.1 {
            self.complain(
                Judge::Rules,
                at,
                format!("{slot:?} starts beside {running} tasks, over its quota"),
            );
        }
        if spec.run_of.is_some() {
            self.reach(Situation::CronRun);
        }
        if spec.update.went_back.is_some() {
            self.reach(Situation::RolledBack);
        }
    }

    pub(crate) fn compare_services(&mut self, at: u64, hosts: &[Host]) {
        for it in self.sight.slots().into_iter().filter(|it| it.kind == JobKind::Service) {
            let (slot, on) = (&it.slot, self.sight.hosts(&it.slot));
            let Some(group) = self.sight.spec(&slot.job).and_then(|it| it.group(&slot.group))
            else {
                continue;
            };
            let running = on
                .iter()
                .flat_map(|host| hosts[*host].core())
                .flat_map(|it| it.allocations().values());
            let mut running = running.filter(|it| it.id.slot == *slot).flat_map(|it| &it.task);
            let has_sidecar =
                |host: &usize| hosts[*host].with_sidecars().any(|id| id.slot == *slot);
            let fault = match self.sight.copies_of(slot) {
                0 => "does not run",
                2.. => "runs twice",
                _ if running.any(|task| task.env.contains_key(BROKEN)) => "was not rolled back",
                _ if group.tasks.len() > 1 && !on.iter().all(has_sidecar) => "has no sidecar",
                _ => continue,
            };
            let name = self.sight.spec(&slot.job).map(|it| it.name.clone()).unwrap_or_default();
            self.complain(Judge::Rules, at, format!("{name} {slot:?} {fault}"));
        }
    }
}
