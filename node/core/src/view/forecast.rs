//! Who would run the copies of a job that nobody submitted yet.
//!
//! ```text
//! question ─▶ each node's bidder, on a copy of its ledger ─▶ a tender like any other ─▶ who gets what
//! ```
//!
//! So it says what would happen if it happened now. Nothing is held for it: by the time of the
//! submission it may be otherwise.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::market::{Answer, CALL_SLOTS_MAX, Call, Decline, Message};
use gossip_core::moment::Moment;
use gossip_core::slot::{Epoch, Generation, GroupName};
use gossip_core::spec::JobSpec;
use serde::{Deserialize, Serialize};

use super::View;
use crate::policy::{network, quota, sizing, volumes};
use crate::scheduler::auction;
use crate::scheduler::tender::{Heard, Lot, Step, Tender};

/// What is asked of each node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Question {
    /// A job that there is, or an id that none has.
    pub job: JobId,
    /// What it would be.
    pub spec: JobSpec,
    /// Which of its groups.
    pub group: GroupName,
    /// How many copies of that there are, which stay where they are.
    pub present: u32,
    /// How many more there would be.
    pub more: NonZeroU32,
}

impl Question {
    /// The call that it would be. No claim ever comes of it.
    fn call(&self) -> Call {
        let indices = (1..=self.more.get()).take(CALL_SLOTS_MAX);
        Call {
            epoch: Epoch { counter: 1, tender: 0 },
            job: self.job,
            generation: Generation { counter: 1, spec: ContentHash::of(b"") },
            spec: Vec::new(),
            group: self.group.clone(),
            indices: indices.map(|more| self.present.saturating_add(more)).collect(),
            hold_ms: 1,
        }
    }
}

impl View<'_> {
    /// What this node would bid.
    pub(crate) fn estimate(self, now: Moment, question: &Question) -> Answer {
        let mut call = question.call();
        let not_bidding = |reason: &str| Decline::NotBidding { reason: reason.to_owned() };
        let declined = |decline| {
            let (epoch, prices, held) = (Epoch { counter: 1, tender: 0 }, Vec::new(), Vec::new());
            Answer { epoch, prices, decline: Some(decline), held }
        };
        if let Some(reason) = self.cluster.declines_all() {
            return declined(not_bidding(reason));
        }
        if let Some(apart) = network::keep_joined(self, &mut call, &question.spec) {
            return declined(apart);
        }
        if let Some(group) = question.spec.group(&question.group) {
            // With no replicas present, the question may be about the successor of any of them.
            let indices = question.present.saturating_add(1)..=group.count;
            if let Some(why) =
                volumes::refusal(self.cluster, question.job, (&question.spec, group), indices)
            {
                return declined(why);
            }
        }
        let asked = call.indices.len();
        if let Some(over) = quota::heed_quota(self, &mut call, &question.spec) {
            return declined(over);
        }
        let left = call.indices.len();
        match self.bidding.fits_beside_kept(self, now, &call, &question.spec) {
            Some(0) => {
                return declined(not_bidding(
                    "capacity is reserved for a replacement or a higher-priority job",
                ));
            }
            most => call.indices.truncate(most.unwrap_or(usize::MAX)),
        }
        if let Err(full) = sizing::narrow(self, &mut call, &question.spec, &[]) {
            return declined(full);
        }
        let mut answer =
            self.bidding.bidder().estimate(now, self.cluster.me(), &call, &question.spec);
        let surcharge = sizing::surcharge(self, question.spec.group(&question.group));
        answer.prices.iter_mut().for_each(|price| *price = price.saturating_add(surcharge));
        self.bidding.price_volumes(self, &call, &question.spec, &mut answer.prices);
        if answer.decline.is_none() && left < asked {
            let namespace = &question.spec.namespace;
            answer.decline = Some(not_bidding(&format!("the quota of {namespace} leaves {left}")));
        }
        answer
    }

    /// How many copies each node would get, by what all of them answered. The others find no room.
    pub(crate) fn forecast(
        self,
        now: Moment,
        question: &Question,
        answers: BTreeMap<NodeId, Answer>,
    ) -> BTreeMap<NodeId, u32> {
        let Some(group) = question.spec.group(&question.group) else { return BTreeMap::new() };
        let call = question.call();
        let (job, spec) = (&question.job, &question.spec);
        let indices = quota::within_quota(self, job, spec, &question.group, call.indices.into());
        let lot = Lot {
            job: call.job,
            generation: call.generation,
            spec: call.spec,
            group: call.group,
            indices,
            homes: BTreeMap::new(),
            homebound: [].into(),
            excluded: [].into(),
            doubted: BTreeMap::new(),
            deciders: None,
            sharing: auction::sharing(self.cluster, &question.job, group, &[]),
            all_or_none: question.spec.gang,
            heeds_older: false,
            is_unsure: false,
        };
        let (mut steps, asked) = (Vec::new(), answers.keys().copied().collect());
        let mut tender = Tender::open(now, call.epoch, lot, asked, &mut steps);
        for (node, answer) in answers {
            tender.hear(now, node, Heard::Answer(answer), &mut steps);
        }
        let awards = steps.into_iter().filter_map(|step| match step {
            Step::Send(node, Message::Award { indices, .. }) => {
                Some((node, u32::try_from(indices.len()).unwrap_or(u32::MAX)))
            }
            _ => None,
        });
        awards.collect()
    }
}
