//! Invariant 8: an agent's crash loses no exit code. That it stops no task is for `gaps` to see.

use std::collections::BTreeSet;

use gossip_core::fact::TaskEnd;

use super::super::host::Host;
use super::super::tasks::TaskName;
use super::{Bench, Judge};

/// Tasks of batches that succeeded since their host last had its power back.
#[derive(Debug, Default)]
pub(super) struct Exits(BTreeSet<(usize, TaskName)>);

impl Exits {
    /// An agent that says so before it hears of the end cannot tell which came first.
    pub(super) fn stop_ordered(&mut self, host: usize, name: &TaskName) {
        self.0.remove(&(host, name.clone()));
    }

    pub(super) fn power_failed(&mut self, host: usize) {
        self.0.retain(|(on, _)| *on != host);
    }
}

impl Bench {
    /// A task that nobody told to has ended.
    pub(crate) fn exited(&mut self, host: usize, name: &TaskName, end: &TaskEnd) {
        if end.is_success() && !self.sight.is_service(&name.0.slot.job) {
            self.exits.0.insert((host, name.clone()));
        }
    }

    /// Each has its outcome, unless it was not wanted any more by the time that its agent looked.
    pub(crate) fn compare_exits(&mut self, at: u64, hosts: &[Host]) {
        for (host, (id, start)) in std::mem::take(&mut self.exits.0) {
            let Some(core) = hosts[host].core() else { continue };
            let mut ends = core.state().outcomes(&id.slot);
            let own = ends.find(|(rank, _)| (rank.node, rank.epoch) == (core.me(), id.epoch));
            let said = own.map(|(_, it)| (&it.end, it.restarts == start));
            if !matches!(
                said,
                Some((TaskEnd::Exited { code: 0 } | TaskEnd::Stopped | TaskEnd::Superseded, true))
            ) {
                let what = format!("{id:?} succeeded on h{}, which says {said:?}", host + 1);
                self.complain(Judge::Exits, at, what);
            }
        }
    }
}
