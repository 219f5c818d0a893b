//! Answering: what this node says to a call. That is two things: which of its slots it has, and
//! how many more it would take.
//!
//! Must never keep the first back for want of the second: nobody else should be given those.

use std::collections::BTreeSet;

use gossip_core::id::{ContentHash, NodeId};
use gossip_core::market::{Answer, Call, Decline, Message};
use gossip_core::slot::{ClaimRank, SlotId};
use gossip_core::spec::{COUNT_MAX, JobSpec};

use super::{Called, Core};
use crate::effect::{Effect, Now};

/// What is known here of the slots of a call.
#[derive(Debug, Default)]
pub(super) struct Had {
    held: Vec<(u32, ClaimRank)>,
    /// Their last copy ends here: anybody else may have them.
    stopping: BTreeSet<u32>,
}

impl Core {
    pub(super) fn called(&mut self, now: Now, from: NodeId, call: &Call, out: &mut Vec<Effect>) {
        if call.indices.len() > COUNT_MAX as usize {
            // No driver makes such a one, and it would take long to look through.
            return;
        }
        self.other_drives(now, from, call.job, out);
        self.stop_drawing(&call.job);
        let spec = self.called_spec(call);
        let priority = spec.as_ref().ok().map(|spec| self.priority(&call.job, spec));
        let had = self.had_of(call, spec.as_ref().ok());
        let answer = self.answer_call(now, from, call.clone(), spec, had);
        let is_full = matches!(answer.decline, Some(Decline::Full { .. }));
        self.draws.note(now.moment, call, priority.filter(|_| is_full));
        self.send(from, Message::Answer(answer), out);
    }

    fn had_of(&self, call: &Call, spec: Option<&JobSpec>) -> Had {
        let is_leased = self.is_leased(&call.job);
        // What ends here may run on for a while.
        let lingers = is_leased || self.waits_for_lost(&call.job) || self.stops_first(&call.job);
        let indices: BTreeSet<_> = if is_leased {
            call.indices.iter().collect()
        } else {
            let own = self.allocations.keys().filter(|id| id.slot.job == call.job);
            let own = own.map(|id| id.slot.index).filter(|index| call.indices.contains(index));
            own.chain(self.state.ever_placed(call)).collect()
        };
        let mut had = Had::default();
        for index in indices {
            let slot = SlotId { job: call.job, group: call.group.clone(), index };
            let rank = match self.of_slot(&slot).last() {
                Some(it) if it.stop.is_none() || lingers => Some(it.claim.rank(self.me)),
                Some(_) => {
                    had.stopping.insert(index);
                    None
                }
                None if is_leased => self.claimed_elsewhere(&slot),
                None => spec.and_then(|spec| self.has_had(call, spec, &slot)),
            };
            had.held.extend(rank.map(|rank| (index, rank)));
        }
        had
    }

    /// Holds room for what it bids.
    pub(super) fn answer_call(
        &mut self,
        now: Now,
        from: NodeId,
        mut call: Call,
        spec: Result<JobSpec, String>,
        had: Had,
    ) -> Answer {
        match self.narrow(now, from, &mut call, spec, &had) {
            Ok(spec) => self.bid(now, from, call, spec, had.held),
            Err(why) => {
                Answer { epoch: call.epoch, prices: vec![], decline: Some(why), held: had.held }
            }
        }
    }

    /// Leaves in a call what this node may take if its ledger has room, or says why that is nothing.
    fn narrow(
        &self,
        now: Now,
        from: NodeId,
        call: &mut Call,
        spec: Result<JobSpec, String>,
        Had { held, stopping }: &Had,
    ) -> Result<JobSpec, Decline> {
        let not_bidding = |reason: &str| Err(Decline::NotBidding { reason: reason.to_owned() });
        if self.waits_for_lost(&call.job) && self.placer(&call.job) != Some(from) {
            return not_bidding("another node alone places this job");
        }
        if let Some(reason) = self.declines_all() {
            return not_bidding(reason);
        }
        if let Some(away) = self.away(now.moment, &call.job, &call.group, &call.generation) {
            return Err(away);
        }
        let spec = spec.map_err(|reason| Decline::Unfit { reason })?;
        if stopping.len() + held.len() >= call.indices.len() {
            return not_bidding("its last copy has not stopped yet");
        }
        if !stopping.is_empty() {
            call.indices.retain(|index| !stopping.contains(index));
        }
        if let Some(over) = self.keep_joined(call, &spec).or_else(|| self.heed_quota(call, &spec)) {
            return Err(over);
        }
        match self.fits_beside_kept(now.moment, call, &spec) {
            Some(0) => return not_bidding("it keeps its room for what comes first"),
            most => call.indices.truncate(most.unwrap_or(usize::MAX)),
        }
        Ok(spec)
    }

    /// The spec that a call names: the one known here, or the one it brings, if that is it.
    pub(super) fn called_spec(&self, call: &Call) -> Result<JobSpec, String> {
        if let Some(spec) = self.state.spec(&call.generation.spec) {
            return Ok(spec.clone());
        }
        if ContentHash::of(&call.spec) != call.generation.spec {
            return Err("its spec is not the one that it names".to_owned());
        }
        JobSpec::from_blob(&call.spec).map_err(|bad| bad.to_string())
    }

    fn bid(
        &mut self,
        now: Now,
        from: NodeId,
        call: Call,
        spec: JobSpec,
        held: Vec<(u32, ClaimRank)>,
    ) -> Answer {
        let late = self.price_of_fetching_late(&call, &spec);
        let mut answer = self.bidder.answer(now.moment, from, &call, &spec, held);
        answer.prices.iter_mut().for_each(|price| *price = price.saturating_add(late));
        self.price_volumes(&call, &spec, &mut answer.prices);
        // What was called lives as long as the hold that backs the bid.
        let ledger = &self.bidder.ledger;
        self.called.retain(|epoch, _| ledger.held(epoch).is_some());
        if ledger.held(&call.epoch).is_some() {
            let blob =
                if self.state.spec(&call.generation.spec).is_none() { call.spec } else { vec![] };
            self.called.insert(call.epoch, Called { generation: call.generation, spec, blob });
        }
        answer
    }
}
