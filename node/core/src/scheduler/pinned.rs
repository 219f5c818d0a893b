//! Jobs whose copies never run in two places at once, whatever is cut off or dies.
//!
//! ```text
//! one node alone places them: whoever took the job, as long as it is a member
//!   └─ a slot is given away once whoever may have it has said, to this very call, that it has not
//! ```
//!
//! Nobody else ever tenders such a job, and a lost node's claim counts until the node is back or
//! removed. What its placer gave away in this start it knows. After a restart it does not know
//! which of its last awards arrived, and so every member has to answer first. Whoever answered a
//! call takes no award of an older one (`bidder`).
//!
//! The price is told where it is paid: a copy waits for its node, and a new one for its placer.
//! To remove a node is a word that nothing runs there any more.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::{Epoch, SlotId};

use super::Scheduler;
use super::tender::Closed;
use crate::cluster::Cluster;
use crate::policy::placer;

/// What this node knows of the slots that it alone gives away.
#[derive(Debug, Default)]
pub(super) struct Seats {
    /// Jobs that this start took, and that nobody else may have placed before.
    fresh: BTreeSet<JobId>,
    /// Who was given a slot last, or that nobody has it.
    given: BTreeMap<SlotId, Option<(NodeId, Epoch)>>,
}

impl Seats {
    /// This node takes a job that it never heard of, and alone places from the first.
    pub(super) fn take(&mut self, job: JobId) {
        self.fresh.insert(job);
    }

    /// Nobody places it any more.
    pub(super) fn forget(&mut self, job: &JobId) {
        self.fresh.remove(job);
        self.given.retain(|slot, _| slot.job != *job);
    }
}

impl Scheduler {
    /// Notes to whom a tender of such a job gave what. One that was opened before the job was to
    /// wait says nothing of what others have.
    pub(super) fn note_seats(&mut self, cluster: &Cluster, job: &JobId, closed: &Closed) {
        if !placer::waits_for_lost(cluster, job) {
            return;
        }
        let tender = self.drives.get(job).and_then(|drive| drive.tender.as_ref());
        let Some(tender) = tender.filter(|tender| tender.looks_for_others()) else { return };
        let (group, epoch) = (tender.group().clone(), tender.epoch());
        let given = closed.claimed.iter().chain(&closed.unanswered);
        let given = given.map(|(index, node)| (*index, Some((*node, epoch))));
        let held = closed.held.iter().map(|(index, rank)| (*index, Some((rank.node, rank.epoch))));
        let open = closed.open.iter().filter(|index| !closed.doubted.contains(index));
        for (index, to) in given.chain(held).chain(open.map(|index| (*index, None))) {
            let slot = SlotId { job: *job, group: group.clone(), index };
            self.seats.given.insert(slot, to);
        }
    }

    /// Who may have a slot, for all that this node knows: it is given to nobody before they answer.
    pub(crate) fn doubted(&self, cluster: &Cluster, slot: &SlotId) -> BTreeSet<NodeId> {
        let has_ended = |epoch: &Epoch| {
            let mut ends = cluster.state().outcomes(slot);
            ends.any(|(rank, _)| rank.epoch == *epoch)
        };
        match self.seats.given.get(slot) {
            Some(None) => BTreeSet::new(),
            Some(Some((node, epoch))) if has_ended(epoch) || cluster.state().is_out(node) => {
                BTreeSet::new()
            }
            Some(Some((node, _))) => BTreeSet::from([*node]),
            None if self.seats.fresh.contains(&slot.job) => BTreeSet::new(),
            None => cluster.others().collect(),
        }
    }

    /// The award of a slot to a node that was removed since, of which no end is known.
    pub(super) fn seated_on_removed(
        &self,
        cluster: &Cluster,
        slot: &SlotId,
    ) -> Option<(Epoch, NodeId)> {
        let (node, epoch) = (*self.seats.given.get(slot)?)?;
        let has_ended = cluster.state().outcomes(slot).any(|(rank, _)| rank.epoch == epoch);
        (cluster.state().is_out(&node) && !has_ended).then_some((epoch, node))
    }
}
