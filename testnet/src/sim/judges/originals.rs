//! Invariant 12: by default, a replica that stayed healthy is not stopped for its replacement.

use std::collections::BTreeMap;

use gossip_core::spec::Heal;

use super::gaps::SEEN_MS;
use super::{Bench, Judge};
use crate::sim::situation::Situation;
use crate::sim::tasks::TaskName;

#[derive(Debug, Default)]
pub(super) struct Healthy {
    /// Since when each running task has been healthy without a break.
    since: BTreeMap<(usize, TaskName), u64>,
    /// The tasks that were healthy a moment ago, and until when.
    until: Vec<(TaskName, u64)>,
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
        self.until.retain(|(_, until)| until + SEEN_MS >= at);
        let since = self.since.remove(&(host, name.clone()))?;
        self.until.push((name.clone(), at));
        Some(since)
    }

    /// Whether an earlier replica of the slot may have answered a probe, and failed since.
    fn had_earlier(&self, (id, _): &TaskName) -> bool {
        self.until.iter().any(|((it, _), _)| it.slot == id.slot && it.epoch < id.epoch)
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
            && !self.healthy.had_earlier(name)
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
