//! Seating: jobs whose copies never run in two places at once, whatever is cut off or dies.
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
use gossip_core::rendezvous;
use gossip_core::slot::{Epoch, SlotId};
use gossip_core::spec::OnLoss;

use super::Core;
use crate::tender::Closed;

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

impl Core {
    /// Whether copies of a job are waited for, and not replaced, when their node is lost. Where its
    /// first version says so it holds for all.
    pub(crate) fn waits_for_lost(&self, job: &JobId) -> bool {
        let Some(intent) = self.state.job(job) else { return false };
        let ends = [intent.generations.first(), intent.generations.last()];
        let mut specs = ends.into_iter().flatten().filter_map(|it| self.state.spec(&it.spec));
        specs.any(|spec| spec.on_loss == OnLoss::Wait)
    }

    /// Who alone places such a job: its first taker, or whoever comes after it once it was removed.
    pub(crate) fn placer(&self, job: &JobId) -> Option<NodeId> {
        self.state.job(job)?;
        let taker = self.first_taker(job);
        let members: BTreeSet<_> = self.others().chain([self.me]).collect();
        let heir = || members.iter().find(|it| rendezvous::rank(job.as_bytes(), it, &members) == 0);
        taker.filter(|taker| members.contains(taker)).or_else(heir).copied()
    }

    fn first_taker(&self, job: &JobId) -> Option<&NodeId> {
        let intent = self.state.job(job)?;
        intent.authors.get(intent.generations.first()?)
    }

    /// The node that placed a job and was removed since. It may have given any slot to itself while
    /// it was cut off, and nobody will ever hear of that.
    pub(super) fn removed_placer(&self, job: &JobId) -> Option<NodeId> {
        self.first_taker(job).copied().filter(|it| self.state.is_out(it))
    }

    /// Whether this node has to leave the placing of a job to another.
    pub(super) fn leaves_placing(&self, job: &JobId) -> bool {
        self.waits_for_lost(job) && self.placer(job) != Some(self.me)
    }

    /// Why nothing of a job can be placed, where that is one node's to do and it is lost.
    pub(crate) fn lacks_placer(&self, job: &JobId) -> Option<String> {
        let placer = self.waits_for_lost(job).then(|| self.placer(job))??;
        self.is_lost(&placer)
            .then(|| format!("{} alone places it, and is silent", self.node_name(&placer)))
    }

    /// Notes to whom a tender of such a job gave what. One that was opened before the job was to
    /// wait says nothing of what others have.
    pub(super) fn note_seats(&mut self, job: &JobId, closed: &Closed) {
        if !self.waits_for_lost(job) {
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
    pub(super) fn doubted(&self, slot: &SlotId) -> BTreeSet<NodeId> {
        let has_ended = |epoch: &Epoch| {
            let mut ends = self.state.outcomes(slot);
            ends.any(|(rank, _)| rank.epoch == *epoch)
        };
        match self.seats.given.get(slot) {
            Some(None) => BTreeSet::new(),
            Some(Some((node, epoch))) if has_ended(epoch) || self.state.is_out(node) => {
                BTreeSet::new()
            }
            Some(Some((node, _))) => BTreeSet::from([*node]),
            None if self.seats.fresh.contains(&slot.job) => BTreeSet::new(),
            None => self.others().collect(),
        }
    }

    /// The award of a slot to a node that was removed since, of which no end is known.
    pub(super) fn seated_on_removed(&self, slot: &SlotId) -> Option<(Epoch, NodeId)> {
        let (node, epoch) = (*self.seats.given.get(slot)?)?;
        let has_ended = self.state.outcomes(slot).any(|(rank, _)| rank.epoch == epoch);
        (self.state.is_out(&node) && !has_ended).then_some((epoch, node))
    }

    /// For whom an open slot waits, where that keeps it from being placed.
    pub(crate) fn waits_for(&self, slot: &SlotId) -> Option<String> {
        if let Some(home) = self.awaited_home(slot).filter(|it| self.declines(it)) {
            return Some(format!(
                "its files are on {}, which takes no work now",
                self.node_name(&home)
            ));
        }
        if let Some(home) = self.awaited_home(slot) {
            return Some(format!("waiting for node {}, which has its data", self.node_name(&home)));
        }
        if !self.waits_for_lost(&slot.job) {
            let starts_together = self.state.spec_of(&slot.job).is_some_and(|(_, spec)| spec.gang);
            let for_all = || "there is no room yet for all that start together".to_owned();
            return self.lacks_witnesses(&slot.job).or(starts_together.then(for_all));
        }
        if self.leaves_placing(&slot.job) {
            return self.lacks_placer(&slot.job);
        }
        let lost = self.doubted(slot).into_iter().filter(|node| self.is_lost(node));
        let names: Vec<_> = lost.map(|node| self.node_name(&node)).collect();
        (!names.is_empty()).then(|| format!("it may run on {}, silent now", names.join(", ")))
    }
}
