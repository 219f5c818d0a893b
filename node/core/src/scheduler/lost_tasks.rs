//! Losing: tasks of a batch that may be lost only so often, and then have failed.
//!
//! ```text
//! its holder sees it gone ─▶ says so, and does not start it again ─┐
//! its holder is gone ─▶ whoever would call for it says so, if ─────┴─▶ more than the job allows: failed
//!                       that is one loss too many
//! ```
//!
//! One that never runs again is waited for, too (`seating`): so its holder is gone only when it was
//! removed. Must never say so of a member's task while it hears no more than half of all: it may
//! be this node that is lost.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::{Entry, Outcome, Record, TaskEnd};
use gossip_core::id::NodeId;
use gossip_core::market::Call;
use gossip_core::slot::{ClaimRank, Epoch, Generation, SlotId};
use gossip_core::spec::{JobKind, JobSpec};

use super::Core;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::liveness::LOST_AFTER;

/// Stands for a tender that there may have been.
const UNHEARD: Epoch = Epoch { counter: 0, tender: 0 };

impl Core {
    /// Whether each loss of a task of that generation is counted.
    pub(super) fn counts_losses(&self, generation: &Generation) -> bool {
        self.state.spec(&generation.spec).is_some_and(|spec| spec.reruns.is_some())
    }

    /// Takes from the open slots those that were lost once too often, and writes that down.
    pub(super) fn write_off(
        &mut self,
        now: Now,
        open: &mut Vec<(SlotId, Generation)>,
        out: &mut Vec<Effect>,
    ) {
        let (mut lost, mut is_most) = (Vec::new(), None);
        open.retain(|(slot, generation)| {
            let unwritten = self.last_losses(slot, generation);
            for (epoch, node) in &unwritten {
                if self.state.is_out(node) || *is_most.get_or_insert_with(|| self.hears_most()) {
                    let what =
                        if *epoch == UNHEARD { "may have run it" } else { "it may not run again" };
                    let reason = format!("{} is gone, and {what}", self.node_name(node));
                    let (slot, end) = (slot.clone(), TaskEnd::Lost { reason });
                    let (generation, epoch, at) = (*generation, *epoch, now.wall);
                    lost.push(Outcome { slot, generation, epoch, end, at, restarts: 0 });
                }
            }
            unwritten.is_empty()
        });
        for Outcome { slot, epoch, end, .. } in lost.iter().cloned() {
            let drive = self.drives.entry(slot.job).or_default();
            drive.pending.insert(slot.clone(), (now.moment + LOST_AFTER, epoch));
            out.push(Effect::Tell(What::Ended { slot, node: self.me, end }));
        }
        if !lost.is_empty() {
            self.append(lost.into_iter().map(Record::Outcome).map(Entry::Fact).collect(), out);
        }
    }

    fn hears_most(&self) -> bool {
        let (silent, heard): (Vec<_>, Vec<_>) = self.others().partition(|it| self.has_left_off(it));
        heard.len() + 1 > silent.len()
    }

    /// Whether a slot that nobody has will not be placed again.
    pub(super) fn is_spent(&self, slot: &SlotId, generation: &Generation) -> bool {
        !self.last_losses(slot, generation).is_empty()
    }

    /// The losses of an open slot that nobody wrote down, if with them there are too many.
    fn last_losses(&self, slot: &SlotId, generation: &Generation) -> BTreeMap<Epoch, NodeId> {
        let Some(most) = self.state.spec(&generation.spec).and_then(|spec| spec.reruns) else {
            return BTreeMap::new();
        };
        let written: BTreeSet<_> = self.state.losses(slot, generation).map(|it| it.epoch).collect();
        let mut gone = self.state.claimants(slot, generation);
        gone.extend(self.seated_on_removed(slot));
        if most == 0 && gone.is_empty() {
            gone.extend(self.removed_placer(&slot.job).map(|node| (UNHEARD, node)));
        }
        gone.retain(|epoch, _| !written.contains(epoch));
        if gone.len() + written.len() > most as usize { gone } else { BTreeMap::new() }
    }

    /// What is known here of a batch's task that is over for good: a call may overtake that news.
    pub(super) fn has_had(&self, call: &Call, spec: &JobSpec, slot: &SlotId) -> Option<ClaimRank> {
        if spec.kind != JobKind::Batch {
            return None;
        }
        let own = self.state.claims(slot).filter(|(node, _)| **node == self.me);
        let has_run = |end: &TaskEnd| {
            end.is_final() || (spec.runs_once() && matches!(end, TaskEnd::Lost { .. }))
        };
        let ended = self.state.outcomes(slot).filter(|(_, it)| has_run(&it.end));
        let mut all = ended.map(|(rank, _)| *rank).chain(own.map(|(me, it)| it.rank(*me)));
        all.find(|rank| rank.generation == call.generation)
    }
}
