//! Chooses the successor of one record: a compare-and-swap by single-decree Paxos.
//!
//! Each record names the voters for the next, so the panel changes like any other field.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Node, Record};

/// A round and its proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot<N>(pub u64, pub N, pub crate::Incarnation);

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Vote<N: Node> {
    Prepare(Ballot<N>),
    Promise(Ballot<N>, Option<(Ballot<N>, Record<N>)>),
    Accept(Ballot<N>, Record<N>),
    Accepted(Ballot<N>),
    /// The voter has promised this ballot.
    Refused(Ballot<N>),
}

/// A node's votes. They are on disk before any reply is sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Acceptor<N: Node> {
    pub(crate) promised: Option<Ballot<N>>,
    accepted: Option<(Ballot<N>, Record<N>)>,
}

impl<N: Node> Default for Acceptor<N> {
    fn default() -> Self {
        Self { promised: None, accepted: None }
    }
}

impl<N: Node> Acceptor<N> {
    /// Answers a `Prepare`, or with a value an `Accept`.
    pub(crate) fn answer(&mut self, ballot: Ballot<N>, value: Option<Record<N>>) -> Vote<N> {
        if let Some(higher) = self.promised.filter(|promised| *promised > ballot) {
            return Vote::Refused(higher);
        }
        self.promised = Some(ballot);
        let Some(value) = value else { return Vote::Promise(ballot, self.accepted.clone()) };
        self.accepted = Some((ballot, value));
        Vote::Accepted(ballot)
    }

    /// Whether it has done nothing to replace this primary.
    pub(crate) fn supports(&self, primary: N) -> bool {
        self.promised.is_none_or(|ballot| ballot.1 == primary)
            && self.accepted.as_ref().is_none_or(|(_, next)| next.primary == primary)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Proposal<N: Node> {
    ballot: Ballot<N>,
    value: Record<N>,
    phase: Phase<N>,
    /// `None` is the tie-breaker.
    replied: BTreeSet<Option<N>>,
    pub(crate) asks_tiebreaker: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase<N> {
    /// With the highest ballot in which a voter had accepted a value.
    Preparing(Option<Ballot<N>>),
    Accepting,
}

pub(crate) enum Outcome<N: Node> {
    Prepared(Record<N>),
    Chosen(Record<N>),
}

impl<N: Node> Proposal<N> {
    pub(crate) fn new(ballot: Ballot<N>, value: Record<N>) -> Self {
        let (phase, replied) = (Phase::Preparing(None), BTreeSet::new());
        Self { ballot, value, phase, replied, asks_tiebreaker: false }
    }

    /// The request of the current phase, which may be repeated.
    pub(crate) fn request(&self) -> Vote<N> {
        match self.phase {
            Phase::Preparing(_) => Vote::Prepare(self.ballot),
            Phase::Accepting => Vote::Accept(self.ballot, self.value.clone()),
        }
    }

    pub(crate) fn is_outbid(&self, by: Ballot<N>) -> bool {
        by > self.ballot
    }

    pub(crate) fn count(
        &mut self,
        voter: Option<N>,
        vote: Vote<N>,
        majority: usize,
    ) -> Option<Outcome<N>> {
        match (self.phase, vote) {
            (Phase::Preparing(highest), Vote::Promise(ballot, accepted))
                if ballot == self.ballot =>
            {
                if let Some((earlier, value)) =
                    accepted.filter(|(earlier, _)| Some(*earlier) > highest)
                {
                    (self.phase, self.value) = (Phase::Preparing(Some(earlier)), value);
                }
            }
            (Phase::Accepting, Vote::Accepted(ballot)) if ballot == self.ballot => {}
            _ => return None,
        }
        self.replied.insert(voter);
        if self.replied.len() < majority {
            return None;
        }
        self.replied.clear();
        Some(match std::mem::replace(&mut self.phase, Phase::Accepting) {
            Phase::Preparing(_) => Outcome::Prepared(self.value.clone()),
            Phase::Accepting => Outcome::Chosen(self.value.clone()),
        })
    }
}
