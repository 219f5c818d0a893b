//! Builds the node listing.

use std::time::Duration;

use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::removal::Standing;

use super::{Freshness, NodeView, View};
use crate::cluster::verdicts;
use crate::policy::volumes::moves;
use crate::worker::allocations::drain;

const READY: &str = "ready";

/// A member, and whether it can be asked.
#[derive(Clone, Debug)]
pub struct Presence {
    pub id: NodeId,
    pub name: String,
    pub me: bool,
    pub is_ready: bool,
    pub silence: Duration,
}

impl View<'_> {
    /// How fresh this node's view is.
    pub(crate) fn freshness(self, now: Moment) -> Freshness {
        let nodes: Vec<_> = self.cluster.state().nodes().collect();
        let silent = nodes.iter().filter(|(id, _)| self.is_silent(id, now));
        let silent: Vec<_> = silent
            .map(|(id, card)| {
                let seconds = self.cluster.silence(id, now).map_or(0, |silence| silence.as_secs());
                (card.name.clone(), seconds)
            })
            .collect();
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let known = count(nodes.len());
        let peer = self.cluster.node_name(&self.cluster.me());
        Freshness { peer, heard: known.saturating_sub(count(silent.len())), known, silent }
    }

    pub(crate) fn is_silent(self, node: &NodeId, now: Moment) -> bool {
        self.cluster.is_lost(node) || self.cluster.liveness().is_overdue(node, now)
    }

    /// All nodes, by name.
    pub(crate) fn node_views(self, now: Moment) -> Vec<NodeView> {
        let nodes = self.cluster.state().nodes();
        let mut views: Vec<_> = nodes.map(|(id, card)| self.node_view(now, id, card)).collect();
        views.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        views
    }

    /// All that are no members any more, by name.
    pub(crate) fn former_node_views(self, now: Moment) -> Vec<NodeView> {
        let nodes = self.cluster.state().former_nodes();
        let mut views: Vec<_> = nodes.map(|(id, card)| self.node_view(now, id, card)).collect();
        views.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        views
    }

    /// All nodes, by name. Unlike their views, this does not depend on the number of tasks.
    pub(crate) fn presences(self, now: Moment) -> Vec<Presence> {
        let presence = |(id, card): (&NodeId, &NodeCard)| Presence {
            id: *id,
            name: card.name.clone(),
            me: *id == self.cluster.me(),
            is_ready: self.node_state(id) == READY,
            silence: self.cluster.silence(id, now).unwrap_or_default(),
        };
        let mut all: Vec<_> = self.cluster.state().nodes().map(presence).collect();
        all.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        all
    }

    fn node_state(self, id: &NodeId) -> &'static str {
        match self.cluster.state().standing_of(id) {
            Standing::Removed(_) => "removed",
            Standing::Orphaned(_) => "ungranted",
            Standing::Good => match self.cluster.judged_of(id) {
                Some(judged) => verdicts::word(judged.opinion),
                None if self.cluster.is_lost(id) => "silent",
                None => READY,
            },
        }
    }

    fn node_view(self, now: Moment, id: &NodeId, card: &NodeCard) -> NodeView {
        let me = *id == self.cluster.me();
        let (free, details) = match self.cluster.advert_of(id).filter(|_| !self.cluster.is_lost(id))
        {
            _ if me => (
                Some(self.bidding.bidder().ledger.free()),
                Some(self.bidding.details(self.cluster).into()),
            ),
            Some(advert) => (Some(advert.free), advert.details.clone()),
            None => (None, None),
        };
        let declines = self.cluster.declines(id);
        let judged = self.cluster.judged_of(id);
        let claims = self.cluster.state().held_by(id).collect::<Vec<_>>();
        NodeView {
            id: *id,
            name: card.name.clone(),
            me,
            state: self.node_state(id).to_owned(),
            declines,
            cordoned: card.cordoned,
            draining: claims.iter().any(|claim| drain::is_to_leave(self.cluster, id, claim))
                || moves::is_evacuating(self.cluster, id, card),
            has_drain: card.emptied.is_some(),
            labels: card.labels.clone(),
            pools: card.offered(),
            capacity: card.capacity,
            free,
            details,
            tasks: u32::try_from(claims.len()).unwrap_or(u32::MAX),
            heard_ms: self
                .cluster
                .silence(id, now)
                .map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)),
            addresses: card.addresses.clone(),
            version: card.version.clone(),

            old_daemons: card
                .software
                .iter()
                .flat_map(|software| software.old_daemons.clone())
                .collect(),
            enforces_limits: card.enforces_limits,
            rank: card.chain.rank(),
            over: None,
            round_trip_us: None,
            judged,
        }
    }
}
