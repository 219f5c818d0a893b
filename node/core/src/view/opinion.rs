//! What a node says to one more copy of a job, for people who ask why nobody takes it.

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Decline;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::round::Round;
use gossip_core::slot::SlotId;
use serde::{Deserialize, Serialize};

use super::View;
use crate::policy::{affinity, eligibility, network, quota, sizing, volumes};
use crate::worker::decline::{DeclineCause, Declined};

/// What one node says to a job's open slots, if it were asked now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Opinion {
    /// Who.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it would bid.
    pub would_bid: bool,
    /// Why not, or what room it has.
    pub reason: String,
    /// Why not, for programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<DeclineCause>,
    /// For clients of earlier versions: the job's last round, where this node called.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub called: Option<(WallTime, Round)>,
}

impl View<'_> {
    /// What this node says to one more copy of each group of a job.
    pub(crate) fn opinion_on(self, now: Moment, job: &JobId) -> Option<Opinion> {
        let (generation, spec) = self.cluster.state().spec_of(job)?;
        let (node, name) = (self.cluster.me(), self.cluster.node_name(&self.cluster.me()));
        let ledger = &self.bidding.bidder().ledger;
        let at_all = self.cluster.declines_all().map(|reason| Declined {
            decline: Decline::NotBidding { reason: reason.into() },
            cause: self.cluster.hindrance().is_none().then_some(DeclineCause::Cordoned),
        });
        let declined = at_all.or_else(|| {
            spec.groups.iter().find_map(|group| {
                let slot = |index| SlotId { job: *job, group: group.name.clone(), index };
                let is_open = |index: u32| {
                    self.cluster
                        .state()
                        .claims(&slot(index))
                        .all(|(node, claim)| self.cluster.is_claim_lost(node, claim))
                };
                let open = group.indices().filter(|index| is_open(*index));
                if let Some(why) = volumes::refusal(self.cluster, *job, (spec, group), open)
                    .or_else(|| eligibility::drill_refusal(self, group))
                {
                    return Some(why.into());
                }
                let away =
                    || self.bidding.away(now, job, &group.name, &generation).map(Declined::from);
                if let Some(unfit) = self.bidding.bidder().unfit(group).or_else(away) {
                    return Some(unfit);
                }
                if let Some((0, why)) = self.bidding.bidder().bound(spec, job, group) {
                    return Some(why);
                }
                if let Some(apart) = network::apart(self, spec, group) {
                    return Some(apart.into());
                }
                let first = spec.pod().and_then(|_| group.indices().find(|index| is_open(*index)));
                if let Some(reason) =
                    first.and_then(|index| affinity::obstacle(self, &node, spec, &slot(index)))
                {
                    return Some(Decline::NotBidding { reason }.into());
                }
                if let Some(over) = quota::over_quota(self, job, spec, &group.name) {
                    return Some(Declined::new(DeclineCause::Quota, over));
                }
                ledger
                    .decline(&group.ask(), &group.gpus())
                    .or_else(|| sizing::fit(self, *job, group, is_open).err())
                    .map(Declined::from)
            })
        });
        let (reason, cause) = match &declined {
            Some(why) => (why.decline.to_string(), why.cause),
            None => (format!("has capacity: {} free", ledger.free()), None),
        };
        Some(Opinion { node, name, would_bid: declined.is_none(), reason, cause, called: None })
    }
}
