//! Judges a run by its disks and by what the application was told.

use std::collections::BTreeMap;
use std::sync::Arc;

use mirror_core::{Era, Record, Version};

use crate::host::{Host, Id, Writes};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    /// A copy that may be promoted lacks an acknowledged write.
    LostWrite,
    /// A resync erased an acknowledged write.
    Overwritten,
    /// Two records were chosen for one version.
    TwoRecords,
    PrimaryNotInSync,
    /// Another node wrote to the primary's copy.
    ForeignWrite,
    /// Two nodes served at once, although no clock had jumped.
    TwoPrimaries,
    /// The faults ended and an in-sync copy was left, but the volume did not become healthy.
    Stuck,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Checker {
    pub(crate) violation: Option<Violation>,
    pub(crate) clocks_jumped: bool,
    acknowledged: BTreeMap<Era<Id>, Writes>,
    records: Arc<BTreeMap<Version<Id>, Record<Id>>>,
}

impl Checker {
    pub(crate) fn require(&mut self, holds: bool, otherwise: Violation) {
        self.violation = self.violation.or((!holds).then_some(otherwise));
    }

    pub(crate) fn acknowledge(&mut self, era: Era<Id>, writes: Writes) {
        *self.acknowledged.entry(era).or_default() |= writes;
    }

    pub(crate) fn acknowledged(&self) -> Writes {
        self.acknowledged.values().fold(0, |all, writes| all | writes)
    }

    pub(crate) fn newest(&self) -> Option<&Record<Id>> {
        self.records.values().next_back()
    }

    pub(crate) fn note_record(&mut self, record: &Record<Id>) {
        match self.records.get(&record.version) {
            Some(known) => self.require(known == record, Violation::TwoRecords),
            None => _ = Arc::make_mut(&mut self.records).insert(record.version, record.clone()),
        }
        self.require(record.in_sync.contains_key(&record.primary), Violation::PrimaryNotInSync);
    }

    pub(crate) fn check(&mut self, hosts: &[Arc<Host>]) {
        let Some(newest) = self.newest() else { return };
        let era = newest.version.0;
        let needed = self.acknowledged.get(&era).copied().unwrap_or(0);
        let mut in_sync = hosts
            .iter()
            .enumerate()
            .filter(|(node, host)| newest.is_in_sync(*node, host.saved.incarnation));
        let is_safe = in_sync.all(|(_, host)| needed & !host.disk == 0);
        self.require(is_safe, Violation::LostWrite);
        let serving = hosts.iter().filter(|host| {
            host.machine.may_serve(host.now) && host.term.is_some_and(|term| term.0 == era)
        });
        self.require(self.clocks_jumped || serving.count() <= 1, Violation::TwoPrimaries);
    }
}
