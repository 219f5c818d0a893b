//! Invariant 17: a fault of one node, link or task harms no healthy task.
//!
//! While a fault is alone, no original is stopped, no host that is cut off takes another's work, and no
//! replacement starts where it would not fit.

use std::collections::BTreeSet;

use gossip_core::slot::SlotId;

use super::{Bench, Judge};
use crate::sim::act::LoneFault;
use crate::sim::tasks::TaskName;

#[derive(Debug, Default)]
pub(crate) struct Harm {
    pub(super) fault: Option<LoneFault>,
    pub(super) hosts: usize,
    /// The tasks that ran when it began.
    originals: BTreeSet<(usize, TaskName)>,
    /// The replica that fits only on the first host.
    pub(crate) leak: Option<SlotId>,
    /// The hosts whose tasks were ever to be replaced because of their disks.
    pub(crate) failed_disks: BTreeSet<usize>,
}

impl Bench {
    pub(in crate::sim) fn begin_lone_fault(&mut self, fault: Option<LoneFault>, hosts: usize) {
        (self.harm.fault, self.harm.hosts, self.harm.originals) =
            (fault, hosts, self.sight.running().collect());
    }

    pub(super) fn check_stop(&mut self, at: u64, host: usize, name: &TaskName) {
        let Some(fault) = self.harm.fault.filter(|fault| *fault != LoneFault::HungDisk(host))
        else {
            return;
        };
        let slot = &name.0.slot;
        if self.harm.originals.contains(&(host, name.clone()))
            && self.healthy.contains(host, name)
            && self.sight.is_wanted(slot)
        {
            self.complain(
                Judge::Harm,
                at,
                format!("h{} stops {slot:?} during {fault:?}", host + 1),
            );
        }
    }

    pub(super) fn check_takeover(&mut self, at: u64, host: usize, name: &TaskName) {
        let slot = &name.0.slot;
        let mut originals = self.harm.originals.iter();
        let is_takeover = originals.any(|(other, (id, _))| id.slot == *slot && *other != host);
        let is_harmful = match self.harm.fault.filter(|_| is_takeover) {
            // One of two nodes cannot tell whose link it is.
            Some(LoneFault::Flap(cut_off)) => cut_off == host && self.harm.hosts > 2,
            Some(LoneFault::SwitchRestart) => self.harm.hosts > 2,
            Some(LoneFault::Leak(_)) => host != 0 && self.harm.leak.as_ref() == Some(slot),
            _ => false,
        };
        if is_harmful {
            self.complain(
                Judge::Harm,
                at,
                format!("h{} takes {slot:?} during {:?}", host + 1, self.harm.fault),
            );
        }
    }
}
