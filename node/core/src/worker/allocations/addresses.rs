//! Assigns overlay addresses to new claims.
//!
//! Invariant: no two allocations of this node have the same number, and an allocation keeps its
//! number across restarts. A service's replica gets the same number whenever that is free, because
//! clustered databases remember their peers by address.

use std::collections::BTreeSet;

use gossip_core::fact::Claim;
use gossip_core::overlay::{next_task_number, stable_task_number};
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};

use super::Allocations;
use crate::cluster::Cluster;

impl Allocations {
    pub(super) fn assign_addresses<'a>(
        &mut self,
        cluster: &Cluster,
        spec: &JobSpec,
        claims: impl Iterator<Item = &'a mut Claim>,
    ) {
        let mut taken: Option<BTreeSet<u16>> = None;
        for claim in claims.filter(|_| cluster.card().overlay.is_some()) {
            if spec.group(&claim.slot.group).and_then(GroupSpec::networking).is_none() {
                continue;
            }
            let held = || self.by_id.values().filter_map(|it| it.claim.address).collect();
            let taken = taken.get_or_insert_with(held);
            if spec.kind == JobKind::Service {
                let name = format!("{}.{}", spec.reference(), claim.slot.index);
                claim.address = stable_task_number(&name, taken);
            } else {
                claim.address = next_task_number(self.last_address, taken);
                self.last_address = claim.address.unwrap_or(self.last_address);
            }
            taken.extend(claim.address);
        }
    }
}
