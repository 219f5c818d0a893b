//! Gives the changes of a Compose project one order.
//!
//! One node, the *sequencer*, writes the project's record: the primary of its volume, or else its
//! home. A primary runs a [`Round`] with the volume's voters before and after each write.
//!
//! ```text
//! round ─▶ compare the parent ─▶ write the next stamp ─▶ round ─▶ acknowledge
//! ```
//!
//! A voter replies once it knows the primary's term and has its record. Two majorities share a voter,
//! so a later primary either reads a write, or the earlier one learns that it was replaced.
//!
//! Invariant: of concurrent records, the one with the greatest [`Stamp`] wins. No clock takes part.

use std::collections::BTreeSet;

use gossip_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// What gives a sequencer its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Authority {
    Home(NodeId),
    /// The id of the project volume's mirror.
    Volume(u64),
}

/// The place of one record in its project's order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// Rises when another authority takes over.
    pub epoch: u64,
    /// The term of the volume's primary, or 0 for a home.
    pub term: u64,
    pub counter: u64,
}

impl Stamp {
    /// The same for all records that one sequencer wrote in a row.
    pub fn tenure(self) -> (u64, u64) {
        (self.epoch, self.term)
    }
}

/// What a record stores of its order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub authority: Option<Authority>,
    pub stamp: Stamp,
}

impl Order {
    /// That of the next record. A writer without an authority outranks nobody.
    #[must_use]
    pub fn next(self, writer: Option<(Authority, u64)>) -> Self {
        let Stamp { epoch, term: earlier, counter } = self.stamp;
        let (authority, term) =
            writer.map_or((self.authority, earlier), |(authority, term)| (Some(authority), term));
        // The terms of a restored volume start again.
        let is_takeover = authority != self.authority || term < earlier;
        let epoch = epoch.saturating_add(is_takeover.into());
        Self { authority, stamp: Stamp { epoch, term, counter: counter.saturating_add(1) } }
    }
}

/// What one node knows of a project.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The newest term of the project volume.
    pub term: u64,
    pub stamp: Stamp,
}

impl Position {
    /// Whether a voter in this position replies to a primary in the other one.
    pub fn can_answer(self, primary: Self) -> bool {
        self.term > primary.term || (self.term == primary.term && self.stamp >= primary.stamp)
    }
}

/// How a round ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A majority has this node's record, and knows of no later primary.
    Confirmed,
    /// A voter has this later record. The primary must get it, and ask again.
    Behind(Stamp),
    /// The volume has a later primary.
    Replaced,
}

/// One poll of the voters by their primary.
#[derive(Clone, Debug)]
pub struct Round {
    own: Position,
    needed: usize,
    confirmed: BTreeSet<NodeId>,
}

impl Round {
    pub fn new(own: Position, voters: usize) -> Self {
        Self { own, needed: voters / 2 + 1, confirmed: BTreeSet::new() }
    }

    pub fn position(&self) -> Position {
        self.own
    }

    /// Takes a voter's reply. `None` while the round goes on.
    pub fn reply(&mut self, voter: NodeId, position: Position) -> Option<Verdict> {
        if position.term > self.own.term {
            return Some(Verdict::Replaced);
        }
        if position.stamp > self.own.stamp {
            return Some(Verdict::Behind(position.stamp));
        }
        self.confirmed.extend((position == self.own).then_some(voter));
        (self.confirmed.len() >= self.needed).then_some(Verdict::Confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_takeover_outranks_any_number_of_later_writes_by_the_former_sequencer() {
        let home = |number| Some((Authority::Home(NodeId::new([number; 32])), 0));
        let volume = |id, term| Some((Authority::Volume(id), term));
        for (former, successor) in [
            (home(1), home(2)),
            (home(1), volume(7, 1)),
            (volume(7, 1), volume(7, 2)),
            (volume(7, 5), volume(7, 1)),
            (volume(7, 5), volume(8, 5)),
            (volume(7, 5), home(1)),
        ] {
            let shared = Order::default().next(former);
            let stale = shared.next(former).next(None).next(former);
            assert!(shared.next(successor).stamp > stale.stamp, "{former:?} {successor:?}");
            assert_eq!(stale.stamp.tenure(), shared.stamp.tenure());
        }
    }
}
