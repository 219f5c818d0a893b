//! Proposes the next record, casts this node's votes and counts those of the others.

use super::{Body, Machine, PING_EVERY};
use crate::consensus::{Outcome, Proposal};
use crate::{Ballot, Millis, Node, Record, Vote};

const RETRY_AFTER: Millis = 500;

impl<N: Node> Machine<N> {
    /// Takes the reply of a voter, or with `None` of the tie-breaker.
    pub(super) fn count(&mut self, now: Millis, voter: Option<N>, vote: Vote<N>) {
        if let Vote::Refused(higher) = vote {
            self.highest_round = self.highest_round.max(higher.0);
            self.proposal.take_if(|proposal| proposal.is_outbid(higher));
            return;
        }
        let Some((proposal, record)) = self.proposal.as_mut().zip(self.stored.record.as_ref())
        else {
            return;
        };
        match proposal.count(voter, vote, record.majority()) {
            Some(Outcome::Prepared(value)) => {
                self.tenure.iter_mut().for_each(|tenure| tenure.note_proposal(self.me, &value));
                self.request_votes(now);
            }
            Some(Outcome::Chosen(value)) => {
                let former = self.contacts();
                self.adopt(now, value);
                self.broadcast(now, former, Body::Newer);
            }
            None => {}
        }
    }

    fn request_votes(&mut self, now: Millis) {
        let Some((proposal, record)) = self.proposal.as_ref().zip(self.record()) else { return };
        let (request, voters) = (proposal.request(), record.voters.keys().copied().collect());
        if proposal.asks_tiebreaker {
            self.ask(now, Some(request.clone()));
        }
        self.broadcast(now, voters, Body::Vote(request));
    }

    /// A node without a vote answers too, so that it never proposes the same ballot twice.
    pub(super) fn vote(&mut self, now: Millis, ballot: Ballot<N>, value: Option<Record<N>>) {
        let before = self.stored.acceptor.clone();
        let reply = self.stored.acceptor.answer(ballot, value);
        self.is_dirty |= self.stored.acceptor != before;
        self.send(now, ballot.1, Body::Vote(reply));
    }

    fn next_record(&self, now: Millis) -> Option<Record<N>> {
        let record = self.record()?;
        if let Some(tenure) = self.tenure() {
            let peers = self.recent_peers(now);
            return tenure.next_record(now, record, &peers).filter(|_| self.awaited.is_empty());
        }
        // Replicas take turns, so that they seldom compete.
        let turn =
            record.in_sync.range(..self.me).filter(|(node, _)| **node != record.primary).count()
                as u64;
        let is_due = self.misses_primary(now.saturating_sub(turn * PING_EVERY));
        (is_due && self.is_in_sync() && record.voters.len() > 1).then(|| {
            let mut next = record.clone();
            next.in_sync.remove(&record.primary);
            next.set_primary(self.me);
            if record.voting_tiebreaker().is_some() {
                next.give_primary_the_only_vote();
            }
            next
        })
    }

    pub(super) fn propose(&mut self, now: Millis) {
        let Some(mut next) = (now >= self.next_try).then(|| self.next_record(now)).flatten() else {
            return;
        };
        self.next_try = now + RETRY_AFTER + self.nonce % RETRY_AFTER;
        // While both nodes vote at once, nothing is written to the store.
        let asks_tiebreaker = self.proposal.is_some() || !self.hears_partner(now);
        let proposal = self.proposal.get_or_insert_with(|| {
            next.version.1 += 1;
            self.tenure.iter_mut().for_each(|tenure| tenure.note_proposal(self.me, &next));
            let round =
                self.stored.acceptor.promised.map_or(0, |ballot| ballot.0).max(self.highest_round);
            Proposal::new(Ballot(round.saturating_add(1), self.me, self.stored.incarnation), next)
        });
        proposal.asks_tiebreaker = asks_tiebreaker;
        self.request_votes(now);
    }
}
