//! Describing: what people say of this node, whether it takes new work, and whether it is emptied.
//!
//! All of that is the node's own word, on its card: nobody else can be of another mind about
//! it, and it judges by it what it bids for. It holds over restarts.

use std::collections::BTreeMap;

use gossip_core::fact::{Emptied, Entry, NodeCard, Record};
use gossip_core::id::NodeId;
use gossip_core::labels::{self, Labels};
use gossip_core::moment::WallTime;
use gossip_core::pool::{POOLS_MAX, Pools};
use gossip_core::slot::{Generation, SlotId};
use gossip_core::spec::GroupSpec;

use super::Core;
use super::emptying::Emptying;
use super::noting::SAID_DIRECTLY;
use crate::allocation::Allocation;
use crate::effect::{Description, Effect, Now};

impl Core {
    /// What was said of this node before it started again holds still.
    pub(super) fn stay_described(&mut self, now: Now) {
        if let Some(before) = self.state.node(&self.me) {
            (self.card.labels, self.card.cordoned) = (before.labels.clone(), before.cordoned);
            self.card.notes.clone_from(&before.notes);
            self.card.emptied = before.emptied;
            self.card.pools.clone_from(&before.pools);
            self.card.votes.clone_from(&before.votes);
        }
        self.heed_card(now);
    }

    /// Does from now on as the card says.
    fn heed_card(&mut self, now: Now) {
        self.emptying = self.card.emptied.map(|said| Emptying::new(now, said));
        self.bidder.place.labels.clone_from(&self.card.labels);
        self.bidder.ledger.set_pools(&self.card.offered());
    }

    /// The card follows where this node listens.
    pub(super) fn listens(&mut self, addresses: Vec<String>, out: &mut Vec<Effect>) {
        if self.card.addresses != addresses {
            self.card.addresses = addresses;
            self.append(vec![Entry::Fact(Record::Card(self.card.clone()))], out);
        }
    }

    /// Takes what is said of this node from now on, in a note of that number or to itself; answers
    /// what is to be written of it.
    pub(super) fn describe(
        &mut self,
        now: Now,
        (said, note): (Description, Option<u64>),
        out: &mut Vec<Effect>,
    ) -> Result<Vec<Entry>, String> {
        let (labels, pools) = described(&self.card, &said)?;
        let cordoned = said.drain.map(|_| true).or(said.cordoned).unwrap_or(self.card.cordoned);
        let emptied = said.drain.map(|drain| Emptied {
            until: WallTime(now.wall.0.saturating_add(drain.deadline_ms)),
            leaves_files: drain.leaves_files,
        });
        let emptied = emptied.or(self.card.emptied).filter(|_| cordoned);
        let mut card = NodeCard { labels, pools, cordoned, emptied, ..self.card.clone() };
        card.notes.hear(&said, note.unwrap_or(card.notes.latest().saturating_add(SAID_DIRECTLY)));
        let is_news = card != self.card;
        self.card = card;
        self.heed_card(now);
        // It is said with the next step.
        self.published = None;
        self.mark_own(now);
        if said.drain.is_some() {
            self.bidder.ledger.release_all();
            self.empty(now, out);
        }
        Ok(if is_news { vec![Entry::Fact(Record::Card(self.card.clone()))] } else { Vec::new() })
    }

    /// Looks at all that runs here again: updates may wait for what changed.
    pub(super) fn mark_own(&mut self, now: Now) {
        let jobs: Vec<_> = self.allocations.keys().map(|id| id.slot.job).collect();
        self.mark(now, jobs);
    }

    /// Whether a copy leaves files here for the next one.
    pub fn keeps_files(&self, it: &Allocation) -> bool {
        self.keeps(&it.claim.slot, &it.generation) || self.takes_files_along(it)
    }

    pub(super) fn keeps(&self, slot: &SlotId, generation: &Generation) -> bool {
        let group = self.state.spec(&generation.spec).and_then(|spec| spec.group(&slot.group));
        group.is_some_and(GroupSpec::keeps_files)
    }

    /// Whether a cordoned node leaves a copy to others when its successor's turn comes: not with
    /// files that nobody else has, nor where nobody would take it.
    pub(crate) fn is_left(&self, by: &NodeId, slot: &SlotId, generation: &Generation) -> bool {
        let newest = self.state.spec_of(&slot.job).and_then(|(_, spec)| spec.group(&slot.group));
        // What shares a network runs where that is, and nowhere else.
        let may_go = |group: &&GroupSpec| group.joins().is_none() && !self.keeps(slot, generation);
        let Some(group) = newest.filter(may_go) else { return false };
        self.alive().iter().any(|node| node != by && self.would_take(node, slot, group))
    }
}

/// A card's labels and pools once that is said, or why they cannot be so.
pub(super) fn described(card: &NodeCard, said: &Description) -> Result<(Labels, Pools), String> {
    let labels = changed(&card.labels, said.labels.clone());
    let pools = changed(&card.pools, said.pools.clone());
    if pools.len() > POOLS_MAX {
        return Err(format!("a node has at most {POOLS_MAX} named resources"));
    }
    labels::flaw(&labels).map_or(Ok((labels, pools)), Err)
}

/// With what is said now; a name without a value is said no more.
fn changed<K: Ord + Clone, V: Clone>(
    before: &BTreeMap<K, V>,
    said: BTreeMap<K, Option<V>>,
) -> BTreeMap<K, V> {
    let mut all = before.clone();
    for (name, value) in said {
        match value {
            Some(value) => all.insert(name, value),
            None => all.remove(&name),
        };
    }
    all
}
