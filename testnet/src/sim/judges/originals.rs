//! Invariant 12: by default, a replica that stayed healthy is not stopped for its replacement.

use std::collections::BTreeMap;

use gossip_core::spec::Heal;

use super::{Bench, Judge};
use crate::sim::situation::Situation;
use crate::sim::tasks::TaskName;

/// Since when each running task has been healthy without a break.
#[derive(Debug, Default)]
pub(super) struct Healthy(pub(super) BTreeMap<(usize, TaskName), u64>);

impl Bench {
    pub(crate) fn checked(&mut self, at: u64, host: usize, name: TaskName, is_healthy: bool) {
        match is_healthy && self.sight.runs(host, &name) {
            true => _ = self.healthy.0.entry((host, name)).or_insert(at),
            false => _ = self.healthy.0.remove(&(host, name)),
        }
    }
    pub(super) fn judge_original(&mut self, at: u64, host: usize, name: &TaskName) {
        let Some(since) = self.healthy.0.remove(&(host, name.clone())) else { return };
        let slot = &name.0.slot;
        let is_default =
            self.sight.spec(&slot.job).is_some_and(|it| it.heal == Some(Heal::Original));
        let is_excused = self.emptied.contains(&host) || self.homes.abandoned.contains(&host);
        if !self.is_mixed || !is_default || is_excused || !self.sight.is_wanted(slot) {
            return;
        }
        let others = self.healthy.0.iter().filter(|((_, it), _)| it.0.slot == *slot);
        let others: Vec<_> =
            others.map(|((_, it), other_since)| (it.0.epoch.counter, *other_since)).collect();
        // A replacement was placed in the knowledge of the original, so its epoch is higher.
        let is_replacement = |(epoch, other_since): &(u64, u64)| {
            *epoch > name.0.epoch.counter && *other_since > since
        };
        if !others.is_empty() && others.iter().all(is_replacement) {
            self.complain(
                Judge::Originals,
                at,
                format!("h{} stops {slot:?} for its replacement", host + 1),
            );
        } else if !others.is_empty() {
            self.reach(Situation::OriginalKept);
        }
    }
}
