//! When a slot of a batch has come to its end: by its task, or by being lost too often.
//!
//! Must never unsettle one: whatever is learned later may only turn a failure into a success.

use std::collections::{BTreeMap, BTreeSet};

use super::State;
use crate::id::NodeId;
use crate::job::slot::{Epoch, Generation, SlotId};
use crate::protocol::market::Call;
use crate::replica::fact::{Outcome, TaskEnd};

impl State {
    /// How a batch slot ended for good: a success if there is any, else the last failure, else the
    /// last of more losses than its job allows.
    pub fn settled(&self, slot: &SlotId, generation: &Generation) -> Option<&Outcome> {
        let ends = || self.outcomes_at(slot, generation).filter(|it| it.end.is_final());
        let end = ends().find(|it| it.end.is_success()).or_else(|| ends().last());
        end.or_else(|| {
            let last = self.losses(slot, generation).last()?;
            let most = self.spec(&generation.spec)?.reruns?;
            let times: BTreeSet<_> = self.losses(slot, generation).map(|it| it.epoch).collect();
            (times.len() > most as usize).then_some(last)
        })
    }

    /// What says that a task of a slot was lost; of one loss several may.
    pub fn losses(&self, slot: &SlotId, generation: &Generation) -> impl Iterator<Item = &Outcome> {
        self.outcomes_at(slot, generation).filter(|it| matches!(it.end, TaskEnd::Lost { .. }))
    }

    /// Who claims a slot at that generation, member or not.
    pub fn claimants(&self, slot: &SlotId, generation: &Generation) -> BTreeMap<Epoch, NodeId> {
        let all = self.claims.get(slot).into_iter().flatten();
        let all = all.filter(|(_, claim)| claim.generation == *generation);
        all.map(|(node, claim)| (claim.epoch, *node)).collect()
    }

    /// The indices of a call for which there is a claim or an outcome; some twice.
    pub fn ever_placed(&self, call: &Call) -> impl Iterator<Item = u32> {
        let slot = |index| SlotId { job: call.job, group: call.group.clone(), index };
        call.indices.runs().iter().flat_map(move |(first, last)| {
            let run = slot(*first)..=slot(*last);
            let claimed = self.claims.range(run.clone()).map(|(slot, _)| slot.index);
            claimed.chain(self.outcomes.range(run).map(|(slot, _)| slot.index))
        })
    }

    pub(super) fn succeeded(&self, slot: &SlotId, generation: &Generation) -> bool {
        self.outcomes_at(slot, generation).any(|it| it.end.is_success())
    }

    fn outcomes_at(&self, slot: &SlotId, at: &Generation) -> impl Iterator<Item = &Outcome> {
        self.outcomes(slot).filter(move |(rank, _)| rank.generation == *at).map(|(_, it)| it)
    }
}
