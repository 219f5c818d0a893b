//! Homing: a copy that keeps files on its node is started there again.
//!
//! What the last copy of a slot left in its volumes only the node that ran it has. Where that
//! one bids, the slot is its own, whatever others would take for it. A replica that was stopped
//! for an update or by the user waits for that node, even if it has no capacity.
//!
//! Any other job that names a volume is drawn to where that is by the prices: a backup, the next run
//! of a schedule, a service that was stopped and is run anew.

use gossip_core::fact::TaskEnd;
use gossip_core::id::NodeId;
use gossip_core::market::Call;
use gossip_core::slot::{Generation, SlotId};
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};

use super::Core;
use crate::allocation::Allocation;
use crate::ledger::AllocationId;

/// What a volume adds to a price where nobody writes to it; twice that where it is not at all. It
/// outweighs hundreds of copies on one node.
const VOLUME_PRICE: u64 = 1_000_000;

impl Core {
    /// Adds to this node's prices what it lacks of a group's volumes. Of a service only one copy is
    /// better off for them: the others are to be elsewhere.
    pub(crate) fn price_volumes(&self, call: &Call, spec: &JobSpec, prices: &mut [u64]) {
        for (name, _) in spec.group(&call.group).into_iter().flat_map(GroupSpec::volumes) {
            let is_written =
                self.allocations.values().any(|it| self.written_by(it).any(|it| it == name));
            let lack = if is_written {
                0
            } else {
                2 - u64::from(self.bidder.stock.volumes.contains(name))
            };
            let copies = self.bidder.ledger.copies(&call.job, &call.group);
            for (nth, price) in (copies..).zip(prices.iter_mut()) {
                let lack = if spec.kind == JobKind::Service && nth > 0 { 2 } else { lack };
                *price = price.saturating_add(lack * VOLUME_PRICE);
            }
        }
    }

    /// A task runs: its volumes are here, long before anybody looks at the disk.
    pub(super) fn note_volumes(&mut self, id: &AllocationId) {
        let names = self.allocations.get(id).into_iter().flat_map(|it| self.written_by(it));
        let names: Vec<_> = names.map(str::to_owned).collect();
        self.bidder.stock.volumes.extend(names);
    }

    fn written_by(&self, it: &Allocation) -> impl Iterator<Item = &str> + use<'_> {
        let group =
            self.state.spec(&it.generation.spec).and_then(|spec| spec.group(&it.id.slot.group));
        let all = group.into_iter().flat_map(GroupSpec::volumes);
        all.filter_map(|(name, is_written)| is_written.then_some(name))
    }

    /// The node that stopped a service's copy for an update, has its files, and is not lost: it is
    /// waited for while it is slow to answer or takes no work.
    pub(super) fn awaited_home(&self, slot: &SlotId) -> Option<NodeId> {
        let (_, spec) = self.state.spec_of(&slot.job)?;
        if let Some(home) = self.resumed_home(slot) {
            let has_data = spec.group(&slot.group)?.keeps_files() && !self.state.is_out(&home);
            let is_abandoned = self.state.node(&home)?.emptied.is_some_and(|it| it.leaves_files);
            return (has_data && !is_abandoned).then_some(home);
        }
        let has_own =
            |it: &&GroupSpec| spec.kind == JobKind::Service && !spec.global && it.keeps_files();
        let group = spec.group(&slot.group).filter(has_own)?;
        let (last, outcome) = self.state.outcomes(slot).last()?;
        let card = self.state.node(&last.node).filter(|_| !self.is_lost(&last.node))?;
        let is_awaited = outcome.end == TaskEnd::Stopped
            && self.state.ranks(slot).max() == Some(*last)
            && self.state.is_wanted_since(slot, last.generation)
            && self.keeps(slot, &last.generation)
            && card.emptied.is_none_or(|it| !it.leaves_files)
            && group.may_be_on(&last.node, card)
            && self.bears(&last.node, slot, group);
        is_awaited.then_some(last.node)
    }

    /// The node that has what the last copy of a slot kept; `None` where nothing is kept.
    pub(super) fn home(&self, slot: &SlotId, generation: &Generation) -> Option<NodeId> {
        let spec = self.state.spec(&generation.spec)?;
        if !spec.group(&slot.group)?.keeps_files() {
            return self.home_of_joined(slot, spec).or_else(|| self.resumed_home(slot));
        }
        self.state.last_run(slot).map(|(node, _)| node)
    }

    /// The node with the writable layer of a slot that has not run since `start`.
    fn resumed_home(&self, slot: &SlotId) -> Option<NodeId> {
        let (_, spec) = self.state.spec_of(&slot.job)?;
        if spec.resumes.is_none() || spec.global || self.state.claims(slot).next().is_some() {
            return None;
        }
        let (node, outcome) = self.state.last_run(slot)?;
        (outcome.slot.job != slot.job).then_some(node)
    }
}
