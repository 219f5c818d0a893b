//! Invariant 12: by default, a replica that stayed healthy is not stopped for its replacement.

use std::collections::BTreeMap;
use std::ops::Range;

use gossip_core::spec::Heal;

use super::gaps::SEEN_MS;
use super::{Bench, Judge};
use crate::sim::situation::Situation;
use crate::sim::tasks::TaskName;

#[derive(Debug, Default)]
pub(super) struct Healthy {
    /// Since when each running task has been healthy without a break.
    since: BTreeMap<(usize, TaskName), u64>,
    /// The tasks that were healthy a moment ago, and for which period.
    recent: Vec<(TaskName, Range<u64>)>,
}

impl Healthy {
    pub(super) fn begin(&mut self, at: u64, host: usize, name: &TaskName) {
        self.since.entry((host, name.clone())).or_insert(at);
    }

    pub(super) fn contains(&self, host: usize, name: &TaskName) -> bool {
        self.since.contains_key(&(host, name.clone()))
    }

    /// Returns since when it was healthy, if it was.
    pub(super) fn end(&mut self, at: u64, host: usize, name: &TaskName) -> Option<u64> {
        self.recent.retain(|(_, period)| period.end + SEEN_MS >= at);
        let since = self.since.remove(&(host, name.clone()))?;
        self.recent.push((name.clone(), since..at));
        Some(since)
    }

    /// Whether a replica that was placed earlier, or was healthy before `since`, may have answered a
    /// probe and then failed.
    fn had_senior(&self, (id, _): &TaskName, since: u64) -> bool {
        self.recent.iter().any(|((other, _), period)| {
            other.slot == id.slot
                && (other.epoch < id.epoch || (other.epoch > id.epoch && period.start < since))
        })
    }
}

impl Bench {
    pub(crate) fn checked(&mut self, at: u64, host: usize, name: TaskName, is_healthy: bool) {
        match is_healthy && self.sight.runs(host, &name) {
            true => self.healthy.begin(at, host, &name),
            false => _ = self.healthy.end(at, host, &name),
        }
    }

    pub(super) fn judge_original(&mut self, at: u64, host: usize, name: &TaskName) {
        let Some(since) = self.healthy.end(at, host, name) else { return };
        let slot = &name.0.slot;
        let is_default =
            self.sight.spec(&slot.job).is_some_and(|it| it.heal == Some(Heal::Original));
        let is_excused = self.emptied.contains(&host)
            || self.homes.abandoned.contains(&host)
            || self.harm.failed_disks.contains(&host);
        if !self.is_mixed || !is_default || is_excused || !self.sight.is_wanted(slot) {
            return;
        }
        let others = self.healthy.since.iter().filter(|((_, it), _)| it.0.slot == *slot);
        let others: Vec<_> =
            others.map(|((_, it), other_since)| (it.0.epoch.counter, *other_since)).collect();
        // A replacement was placed in the knowledge of the original, so its epoch is higher.
        let is_replacement = |(epoch, other_since): &(u64, u64)| {
            *epoch > name.0.epoch.counter && *other_since > since
        };
        if !others.is_empty()
            && others.iter().all(is_replacement)
            && !self.healthy.had_senior(name, since)
        {
            self.complain(
                Judge::Originals,
                at,
                format!(
                    "h{} stops {slot:?}, healthy since {since} ms, for its replacements \
                     (epoch, healthy since): {others:?}",
                    host + 1
                ),
            );
        } else if !others.is_empty() {
            self.reach(Situation::OriginalKept);
        }
    }
}
