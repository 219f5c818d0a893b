//! When a node trusts the tie-breaker, and what it asks it.

use super::{Machine, PING_EVERY, RECENT};
use crate::{Millis, Node, Question, TRUST_FOR, Version, Vote};

impl<N: Node> Machine<N> {
    /// The other voter, while the tie-breaker votes beside it and this node.
    fn partner(&self) -> Option<&N> {
        let record = self.record().filter(|record| record.voters.contains_key(&self.me))?;
        record.voting_tiebreaker().and(record.voters.keys().find(|node| **node != self.me))
    }

    /// It had not gone on alone by then. Another incarnation may have forgotten that it did.
    fn partner_heard(&self) -> Option<Millis> {
        let (node, record) = self.partner().zip(self.record())?;
        let peer = self.peers.get(node).filter(|peer| record.is_voter(*node, peer.incarnation))?;
        Some(peer.heard)
    }

    pub(super) fn hears_partner(&self, now: Millis) -> bool {
        self.partner_heard().is_some_and(|at| now < at + RECENT)
    }

    /// An operator who removes the other node gives up whatever that alone has.
    fn trusts_tiebreaker(&self, now: Millis) -> bool {
        let is_recent =
            self.partner_heard().max(self.trusted_at).is_some_and(|at| now < at + TRUST_FOR);
        self.partner().is_some_and(|node| is_recent || self.removed.contains(node))
    }

    pub(super) fn ask(&mut self, now: Millis, request: Option<Vote<N>>) {
        if self.trusts_tiebreaker(now)
            && let Some(record) = self.record()
            && let Some(tiebreaker) = record.voting_tiebreaker()
        {
            self.questions.push(Question { tiebreaker, version: record.version, request });
        }
    }

    pub(super) fn watch_tiebreaker(&mut self, now: Millis) {
        if now >= self.next_read && self.trusts_tiebreaker(now) && !self.hears_partner(now) {
            self.next_read = now + PING_EVERY;
            self.ask(now, None);
        }
    }

    pub(super) fn note_answer(&mut self, now: Millis, version: Version<N>, vote: Option<Vote<N>>) {
        if self.trusts_tiebreaker(now) && self.record().is_some_and(|own| own.version == version) {
            self.trusted_at = Some(now);
            vote.into_iter().for_each(|vote| self.count(now, None, vote));
        }
    }

    /// Call it before a message is noted, which may renew the trust or come from a new incarnation.
    pub(super) fn review_trust(&mut self, now: Millis) {
        self.trusted_at = self.trusted_at.max(self.partner_heard());
        if self.partner().is_some() && !self.trusts_tiebreaker(now) {
            // The tie-breaker may have forgotten its promise.
            self.proposal = None;
            // A replica that was cut off would otherwise win just before the primary's next ping.
            self.next_try = if self.tenure.is_none() { now + RECENT } else { self.next_try };
        }
    }
}
