//! This node's role as a lease witness for never-twice jobs.

pub mod lease;
pub(crate) mod panels;
pub(crate) mod witness;

use std::collections::BTreeSet;

use gossip_core::id::NodeId;
use gossip_core::state::State;

use self::lease::Witness;
use self::panels::Panels;
use crate::cluster::Cluster;
use crate::effect::Now;

/// The leases that this node granted, and the witness panel of each job.
#[derive(Debug)]
pub(crate) struct Leases {
    witness: Witness,
    /// Peers that have been unreachable for longer than a lease lasts.
    away: BTreeSet<NodeId>,
    panels: Panels,
}

impl Leases {
    pub(crate) fn new(cluster: &Cluster, now: Now) -> Self {
        let is_new = *cluster.state() == State::default() && !cluster.is_rescued();
        let witness = Witness::new((!is_new).then_some(now.moment));
        Self { witness, away: BTreeSet::new(), panels: Panels::default() }
    }

    /// Expires granted leases. Returns the peers whose leases have just run out.
    pub(crate) fn tick(&mut self, cluster: &Cluster, now: Now) -> Vec<NodeId> {
        self.witness.lapse(now.moment);
        self.look_who_is_away(cluster, now)
    }
}
