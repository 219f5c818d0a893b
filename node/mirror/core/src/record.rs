//! What the voters of a volume agree on.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The name of a node.
pub trait Node: Copy + Ord {}

impl<N: Copy + Ord> Node for N {}

/// A random name for a node's copy and votes. The node takes a new one when it may have lost either.
pub type Incarnation = u64;

/// Begins with a volume's creation or a forced promotion: a rising number, and the node that did it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Era<N>(pub u32, pub N);

/// Identifies a record. The greater one replaces the lesser.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version<N>(pub Era<N>, pub u64);

/// An era and an epoch. It has one primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Term<N>(pub Era<N>, pub u32);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Record<N: Node> {
    pub version: Version<N>,
    /// Counts the changes of the primary.
    pub epoch: u32,
    pub primary: N,
    /// The copies that have every acknowledged write.
    pub in_sync: BTreeMap<N, Incarnation>,
    /// The nodes that keep or build a copy. Any other node deletes its own.
    pub holders: BTreeSet<N>,
    /// A majority of these chooses the next record.
    pub voters: BTreeMap<N, Incarnation>,
    /// The incarnation of the cluster's tie-breaker. It votes only beside exactly two voters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiebreaker: Option<Incarnation>,
    /// With fewer copies in sync, flushes wait.
    pub min_copies: u8,
    /// This era began with all writes that were acknowledged up to that record.
    pub covers: Option<Version<N>>,
}

impl<N: Node> Record<N> {
    /// The first record of an era, in which its author has the only copy and the only vote.
    pub fn first(era: Era<N>, incarnation: Incarnation, min_copies: u8) -> Self {
        let only = BTreeMap::from([(era.1, incarnation)]);
        Self {
            version: Version(era, 0),
            epoch: 0,
            primary: era.1,
            in_sync: only.clone(),
            holders: [era.1].into(),
            voters: only,
            tiebreaker: None,
            min_copies,
            covers: None,
        }
    }

    pub fn term(&self) -> Term<N> {
        Term(self.version.0, self.epoch)
    }

    pub fn is_in_sync(&self, node: N, incarnation: Incarnation) -> bool {
        self.in_sync.get(&node) == Some(&incarnation)
    }

    pub(crate) fn is_primary(&self, node: N, incarnation: Incarnation) -> bool {
        self.primary == node && self.is_in_sync(node, incarnation)
    }

    pub(crate) fn is_voter(&self, node: N, incarnation: Incarnation) -> bool {
        self.voters.get(&node) == Some(&incarnation)
    }

    pub fn voting_tiebreaker(&self) -> Option<Incarnation> {
        self.tiebreaker.filter(|_| self.voters.len() == 2)
    }

    /// Two voters need two votes, with or without the tie-breaker.
    pub(crate) fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    pub(crate) fn set_primary(&mut self, node: N) {
        (self.primary, self.epoch) = (node, self.epoch.saturating_add(1));
    }

    pub(crate) fn give_primary_the_only_vote(&mut self) {
        self.voters.clone_from(&self.in_sync);
        self.voters.retain(|node, _| *node == self.primary);
    }

    /// Whether its primary has all that was acknowledged under an older record.
    pub(crate) fn continues(&self, older: Version<N>) -> bool {
        self.version.0 == older.0
            || self.covers.is_some_and(|covered| covered.0 == older.0 && older <= covered)
    }
}
