//! Tracks each peer's liveness, watch verdicts and removal.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::removal::Removal;
use gossip_core::watch::Verdict;

use super::Cluster;
use super::verdicts::Judged;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::outbox::Outbox;

impl Cluster {
    /// What the watch ring has against a node.
    pub(crate) fn judged_of(&self, node: &NodeId) -> Option<Judged> {
        self.verdicts.of(node, |by| self.node_name(by))
    }

    /// Records an announced absence. Returns whether it was accepted.
    pub(crate) fn excuse(&mut self, node: NodeId, now: Moment, absence: Duration) -> bool {
        self.liveness.excuse(node, now, absence)
    }

    /// Starts failure detection for a member.
    pub(crate) fn welcome(&mut self, node: NodeId, now: Moment) {
        self.liveness.welcome(node, now);
    }

    pub(crate) fn record_verdict(&mut self, now: Now, verdict: Verdict) {
        self.verdicts.take(verdict, now.wall);
    }

    /// Forgets a removed member and reports the removal.
    pub(crate) fn remove_peer(&mut self, node: &NodeId, out: &mut Outbox) {
        self.liveness.forget(node);
        self.contact.forget(node);
        self.verdicts.forget(node);
        self.adverts.remove(node);
        let by = self.state.standing_of(node).against().and_then(Removal::issuer);
        let name = self.node_name(node);
        out.push(Effect::Tell(What::NodeRemoved { node: *node, name, by }));
    }

    /// Resumes failure detection for members whose removal was undone.
    pub(crate) fn readmit_peers(&mut self, now: Now, back: &BTreeSet<NodeId>, out: &mut Outbox) {
        for node in back.iter().filter(|node| **node != self.me) {
            self.liveness.watch(*node, now.moment);
            out.push(Effect::Tell(What::NodeBack { node: *node }));
        }
    }
}
