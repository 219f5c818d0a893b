//! Invariant 9: when all is stopped, no task, claim or hold is left.

use super::super::host::Host;
use super::super::tasks::Tasks;
use super::{Bench, Judge};

impl Bench {
    /// Every job is stopped: nothing is left anywhere.
    pub(crate) fn look_for_residue(&mut self, at: u64, hosts: &[Host]) {
        for (index, host) in hosts.iter().enumerate() {
            let mut left: Vec<String> = names(&host.tasks);
            left.extend(host.with_sidecars().map(|id| format!("a sidecar of {id:?}")));
            if let Some(core) = host.core() {
                left.extend(core.ledger().offers().keys().map(|id| format!("offer {id}")));
                let ledger = core.ledger();
                if ledger.free() != host.capacity() {
                    left.push(format!("{} in the ledger", ledger.used()));
                }
                left.extend(core.allocations().keys().map(|id| format!("allocation {id:?}")));
            }
            for what in left {
                self.complain(Judge::Residue, at, format!("h{}: {what} is left", index + 1));
            }
        }
    }
}

fn names(tasks: &Tasks) -> Vec<String> {
    tasks.existing().map(|(name, _)| format!("task {name:?}")).collect()
}
