//! The primary's decisions: which flushes may succeed, and what the next record should be.
//!
//! ```text
//! Connected ──Compared──▶ flushes wait for it ──Confirmed──▶ proposed ──▶ recorded as in sync
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::presence::loses_majority;
use crate::{
    Incarnation, LEASE, Millis, Node, Peer, Position, Presence, Record, TiebreakerUse, tiebreaker,
};

/// How long a flush waits for a replica that is disconnected, being compared, or slow.
const WAIT_DISCONNECTED: Millis = 1_000;
const WAIT_COMPARING: Millis = 3_000;
const WAIT_SLOW: Millis = 15_000;

/// Where the copies and votes should be. The primary approaches it in safe steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Goal<N: Node> {
    /// Name another node only while nothing writes to the volume.
    pub primary: N,
    pub holders: BTreeSet<N>,
    /// Empty if the cluster is too small for a majority. The primary then has the only vote.
    pub voters: BTreeSet<N>,
    #[serde(default)]
    pub tiebreaker: TiebreakerUse,
    pub min_copies: u8,
}

/// What happened on the primary's disk and connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Progress<N> {
    /// A flush begins. [`Tenure::issued`] is then its number.
    Flush,
    /// The primary's disk has every write before that flush.
    Synced(u64),
    /// Every write is sent to this replica from now on.
    Connected(N, Incarnation),
    /// It was also sent all else in which it differed. A flush must follow.
    Compared(N),
    Confirmed(N, u64),
    Disconnected(N),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Link {
    incarnation: Incarnation,
    /// The first flush after the comparison.
    complete_from: Option<u64>,
    confirmed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase<N> {
    /// With the time at which it could first have served, and whether each peer is ahead.
    Opening(Option<Millis>, BTreeMap<N, bool>),
    Open(Position),
}

/// The state of a primary, from its start or promotion until it stops or is replaced.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tenure<N: Node> {
    phase: Phase<N>,
    /// It began with a start of its node, whose disk may have been reverted meanwhile.
    is_resumed: bool,
    pub(crate) goal: Option<Goal<N>>,
    /// False while an unknown proposal, or one for another primary, may be chosen.
    pub(crate) is_settled: bool,
    /// A voter supports a challenger until the next record.
    is_contested: bool,
    /// The voters before the shutdown of others left it the only vote.
    former_voters: Option<BTreeMap<N, Incarnation>>,
    grants: BTreeMap<N, Millis>,
    lease_until: Millis,
    links: BTreeMap<N, Link>,
    /// The copies of all proposals since the last record. Any of those may have been chosen.
    proposed: BTreeSet<(N, Incarnation)>,
    issued: u64,
    synced: u64,
    released: u64,
    waiting_since: Millis,
}

impl<N: Node> Tenure<N> {
    pub(crate) fn new() -> Self {
        Self {
            phase: Phase::Opening(None, BTreeMap::new()),
            is_resumed: false,
            goal: None,
            is_settled: false,
            is_contested: false,
            former_voters: None,
            grants: BTreeMap::new(),
            lease_until: 0,
            links: BTreeMap::new(),
            proposed: BTreeSet::new(),
            issued: 0,
            synced: 0,
            released: 0,
            waiting_since: 0,
        }
    }

    pub(crate) fn resume() -> Self {
        Self { is_resumed: true, ..Self::new() }
    }

    /// The position from which it serves, once it does.
    pub fn start(&self) -> Option<Position> {
        if let Phase::Open(start) = self.phase { Some(start) } else { None }
    }

    pub(crate) fn note_position(&mut self, node: N, is_ahead: bool) {
        if let Phase::Opening(_, peers) = &mut self.phase {
            peers.insert(node, is_ahead);
        }
    }

    fn replica_ahead(&self, record: &Record<N>, peers: &BTreeMap<N, Peer>) -> Option<N> {
        let Phase::Opening(_, heard) = &self.phase else { return None };
        peers.iter().find_map(|(node, peer)| {
            let is_in_sync = record.is_in_sync(*node, peer.incarnation) && !peer.is_diverged;
            (is_in_sync && heard.get(node) == Some(&true)).then_some(*node)
        })
    }

    /// Calls `begin_run` if it may now begin to serve. It waits `patience` for absent replicas.
    /// After a start it also waits for the other voters and holders: any of them may be the only one
    /// that remembers a later stamp.
    pub(crate) fn try_open(
        &mut self,
        now: Millis,
        record: &Record<N>,
        peers: &BTreeMap<N, Peer>,
        patience: Millis,
        begin_run: impl FnOnce() -> Position,
    ) {
        if self.is_settled
            && self.has_lease(now)
            && self.replica_ahead(record, peers).is_none()
            && let Phase::Opening(since, heard) = &mut self.phase
        {
            let is_known = |node: &N| *node == record.primary || heard.contains_key(node);
            let others = record.voters.keys().chain(&record.holders).filter(|_| self.is_resumed);
            if record.in_sync.keys().chain(others).all(is_known)
                || now >= *since.get_or_insert(now) + patience
            {
                self.phase = Phase::Open(begin_run());
            }
        }
    }

    pub fn issued(&self) -> u64 {
        self.issued
    }

    /// The flushes up to this one have succeeded.
    pub fn released(&self) -> u64 {
        self.released
    }

    /// Whether the replica is connected and has every acknowledged write.
    pub fn is_current(&self, node: N) -> bool {
        self.links.get(&node).is_some_and(|link| link.confirmed > 0)
    }

    /// A connection that this denies must be closed.
    pub fn has_link(&self, node: N) -> bool {
        self.links.contains_key(&node)
    }

    pub fn lease_until(&self) -> Millis {
        self.lease_until
    }

    pub(crate) fn has_lease(&self, now: Millis) -> bool {
        now < self.lease_until
    }

    /// Takes a voter's reply to the ping that was sent at `at`.
    pub(crate) fn note_grant(&mut self, record: &Record<N>, voter: N, at: Option<Millis>) {
        self.is_contested |= at.is_none();
        self.grants.extend(at.map(|at| (voter, at)));
        let mut times: Vec<_> = self.grants.values().collect();
        times.sort_unstable();
        if let Some(at) = times.into_iter().nth_back(record.majority() - 1) {
            self.lease_until = self.lease_until.max(at.saturating_add(LEASE));
        }
    }

    pub(crate) fn note_record(&mut self, record: &Record<N>) {
        // A former holder deletes its copy, so what it has confirmed no longer counts.
        self.links.retain(|node, _| record.holders.contains(node));
        (self.is_settled, self.is_contested) = (true, false);
        self.grants.clear();
        self.proposed.clear();
    }

    pub(crate) fn note_voters(
        &mut self,
        old: &Record<N>,
        new: &Record<N>,
        peers: &BTreeMap<N, Peer>,
    ) {
        if new.voters.len() > 1 {
            self.former_voters = None;
        } else if old.voters.len() > 2 && loses_majority(old, peers) {
            self.former_voters = Some(old.voters.clone());
        }
    }

    pub(crate) fn note_removal(&mut self, node: N) {
        self.former_voters.take_if(|voters| voters.contains_key(&node));
    }

    /// Whether it has yet to return the votes that it took when other nodes shut down.
    pub fn owes_votes(&self, record: &Record<N>) -> bool {
        self.former_voters.as_ref().is_some_and(|voters| *voters != record.voters)
    }

    /// What an earlier incarnation has confirmed says nothing about the copy.
    pub(crate) fn note_incarnation(&mut self, node: N, incarnation: Incarnation) {
        self.links.retain(|other, link| *other != node || link.incarnation == incarnation);
    }

    pub(crate) fn note_proposal(&mut self, me: N, next: &Record<N>) {
        self.is_settled &= next.primary == me;
        self.proposed.extend(next.in_sync.clone());
    }

    pub(crate) fn note_progress(&mut self, now: Millis, progress: Progress<N>) {
        match progress {
            Progress::Flush => {
                if self.issued == self.released {
                    self.waiting_since = now;
                }
                self.issued += 1;
            }
            Progress::Synced(flush) => self.synced = self.synced.max(flush),
            Progress::Connected(node, incarnation) => {
                self.links.insert(node, Link { incarnation, complete_from: None, confirmed: 0 });
            }
            Progress::Compared(node) => {
                self.links
                    .entry(node)
                    .and_modify(|link| link.complete_from = Some(self.issued + 1));
                self.waiting_since = now;
            }
            Progress::Confirmed(node, flush) => {
                if let Some(link) = self.links.get_mut(&node)
                    && link
                        .complete_from
                        .is_some_and(|first| (first..=self.issued).contains(&flush))
                {
                    link.confirmed = link.confirmed.max(flush);
                }
            }
            Progress::Disconnected(node) => _ = self.links.remove(&node),
        }
    }

    fn waited(&self, now: Millis) -> Millis {
        if self.issued == self.released { 0 } else { now.saturating_sub(self.waiting_since) }
    }

    fn link(&self, node: N, incarnation: Incarnation) -> Option<&Link> {
        self.links.get(&node).filter(|link| link.incarnation == incarnation)
    }

    pub(crate) fn release(&mut self, now: Millis, record: &Record<N>) {
        let is_late = self.waited(now) >= WAIT_SLOW;
        self.links.retain(|node, link| {
            let is_slow =
                is_late && link.complete_from.is_some() && link.confirmed <= self.released;
            record.holders.contains(node) && !is_slow
        });
        if !self.is_settled || record.in_sync.len() < record.min_copies.into() {
            return;
        }
        let recorded = record.in_sync.iter().map(|(node, incarnation)| (*node, *incarnation));
        let required = recorded
            .chain(self.proposed.iter().copied())
            .filter(|(node, _)| *node != record.primary);
        let joining = self.links.values().filter(|link| link.complete_from.is_some());
        let durable = required
            .map(|(node, incarnation)| {
                self.link(node, incarnation).map_or(0, |link| link.confirmed)
            })
            .chain(joining.map(|link| link.confirmed))
            .fold(self.synced, u64::min);
        if durable > self.released {
            (self.released, self.waiting_since) = (durable, now);
        }
    }

    /// The record to propose, if one is needed. `peers` are the nodes that have replied lately.
    pub(crate) fn next_record(
        &self,
        now: Millis,
        record: &Record<N>,
        peers: &BTreeMap<N, Peer>,
    ) -> Option<Record<N>> {
        let mut next = record.clone();
        if let Some(node) = self.replica_ahead(record, peers) {
            next.in_sync.remove(&record.primary);
            next.set_primary(node);
            if next.voters.len() == 1 {
                next.give_primary_the_only_vote();
            }
        } else if self.is_settled {
            self.update_in_sync(now, &mut next, peers);
            if let Some(goal) = &self.goal {
                self.approach(goal, &mut next, peers);
            }
            self.update_tiebreaker(record, &mut next, peers);
            match (peers.get(&next.primary).map(|own| own.presence), &self.former_voters) {
                (Some(Presence::Staying), _) if loses_majority(&next, peers) => {
                    next.give_primary_the_only_vote();
                }
                (Some(Presence::Leaving), Some(voters)) if next.primary == record.primary => {
                    next.voters.clone_from(voters);
                }
                _ => {}
            }
        }
        let is_open = !self.is_settled || self.is_contested || !self.proposed.is_empty();
        (is_open || next != *record).then_some(next)
    }

    fn update_in_sync(&self, now: Millis, next: &mut Record<N>, peers: &BTreeMap<N, Peer>) {
        let current = self.links.iter().filter(|(_, link)| link.confirmed > 0);
        next.in_sync.extend(current.map(|(node, link)| (*node, link.incarnation)));
        for (node, incarnation) in next.in_sync.clone() {
            let is_gone = peers
                .get(&node)
                .is_some_and(|peer| peer.incarnation != incarnation || peer.is_diverged);
            let is_late = match self.link(node, incarnation) {
                None => self.waited(now) >= WAIT_DISCONNECTED,
                Some(link) => link.complete_from.is_none() && self.waited(now) >= WAIT_COMPARING,
            };
            if node != next.primary
                && (is_gone || (is_late && next.in_sync.len() > next.min_copies.into()))
            {
                next.in_sync.remove(&node);
            }
        }
    }

    /// Two nodes share the votes only while either could go on with the tie-breaker's.
    fn update_tiebreaker(&self, old: &Record<N>, next: &mut Record<N>, peers: &BTreeMap<N, Peer>) {
        let (wish, votes) =
            (self.goal.as_ref().map(|goal| goal.tiebreaker), old.voting_tiebreaker().is_some());
        if next.voters.len() > 2 || wish == Some(TiebreakerUse::Unused) {
            next.tiebreaker = None;
        }
        let is_wanted = wish.map_or(votes, |wish| wish == TiebreakerUse::Wanted);
        let partner = tiebreaker::partner(old.primary, next, peers)
            .filter(|(node, _)| is_wanted && (votes || self.is_current(*node)));
        match (partner, next.voters.len()) {
            (Some((_, tiebreaker)), ..=2) => {
                (next.voters, next.tiebreaker) = (next.in_sync.clone(), Some(tiebreaker));
            }
            (None, ..=2) if votes => {
                // The tie-breaker's record then tells a silent node that it may be stale.
                if next.in_sync.len() > next.min_copies.into() {
                    next.in_sync
                        .retain(|node, _| *node == next.primary || peers.contains_key(node));
                }
                next.give_primary_the_only_vote();
            }
            _ => {}
        }
    }

    fn approach(&self, goal: &Goal<N>, next: &mut Record<N>, peers: &BTreeMap<N, Peer>) {
        let me = next.primary;
        let is_ready =
            |node: &N| *node == me || (self.is_current(*node) && next.in_sync.contains_key(node));
        let (is_complete, can_hand_over) =
            (goal.holders.iter().all(is_ready), is_ready(&goal.primary));
        next.min_copies = goal.min_copies;
        next.holders.extend(goal.holders.iter().filter(|node| peers.contains_key(node)));
        if is_complete {
            next.holders
                .retain(|node| [me, goal.primary].contains(node) || goal.holders.contains(node));
            next.in_sync.retain(|node, _| next.holders.contains(node));
        }
        if goal.primary != me && can_hand_over && self.issued == self.released {
            next.set_primary(goal.primary);
        }
        for (node, incarnation) in &mut next.voters {
            *incarnation = peers.get(node).map_or(*incarnation, |peer| peer.incarnation);
        }
        let seat = |node: &N| {
            let peer = peers.get(node).filter(|peer| peer.presence != Presence::Leaving)?;
            Some((*node, peer.incarnation))
        };
        match goal.voters.iter().map(seat).collect::<Option<BTreeMap<_, _>>>() {
            Some(voters) if !voters.is_empty() => next.voters = voters,
            None if next.voters.len() > 1 => {}
            _ => next.give_primary_the_only_vote(),
        }
    }
}
