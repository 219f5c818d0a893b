//! Writes the router's packet rules, and keeps connection tracking consistent with them.
//!
//! A UDP flow never closes. It would stay with a replica that has left, or stay untranslated if it
//! began while there was no replica or no rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use libc::NETLINK_NETFILTER;

use crate::container::Protocol;
use crate::net::flows::{self, Flows};
use crate::net::nft::{self, Table};
use crate::net::overlay::plan::Plan;
use crate::net::overlay::pools::Pools;
use crate::net::plan::Family;
use crate::net::ruleset::Ruleset;
use crate::net::wire::{Wire, WireError};

const TABLE: &str = "starling";

pub(super) struct Balancer {
    wire: Wire,
    pools: Arc<Pools>,
    /// The UDP ingress ports that have a replica.
    served: BTreeSet<u16>,
    written: Ruleset,
    /// The kernel's count of changes after our last one. Nobody else should write in this namespace.
    generation: Option<u32>,
}

impl Balancer {
    pub(super) fn start(rules: Ruleset) -> Result<Self, WireError> {
        let mut wire = Wire::open(NETLINK_NETFILTER)?;
        rules.replace(&mut wire, table())?;
        let (generation, served) = (nft::generation(&mut wire), BTreeSet::new());
        Ok(Self { wire, pools: Arc::default(), served, written: rules, generation })
    }

    pub(super) fn pools(&self) -> &Arc<Pools> {
        &self.pools
    }

    /// Writes all rules again if somebody else has changed any.
    pub(super) fn repair(&mut self) -> Result<(), WireError> {
        if nft::generation(&mut self.wire) != self.generation {
            self.written.replace(&mut self.wire, table())?;
            flows::forget_udp(&mut self.wire, |_| true)?;
            self.generation = nft::generation(&mut self.wire);
        }
        Ok(())
    }

    pub(super) fn balance(
        &mut self,
        rules: Ruleset,
        plan: &Plan,
        pools: Arc<Pools>,
    ) -> Result<(), WireError> {
        self.repair()?;
        // A batch that fails changes nothing, so what was written before is still there.
        rules.write(&mut self.wire, table(), Some(&self.written))?;
        (self.written, self.generation) = (rules, nft::generation(&mut self.wire));
        let before = std::mem::replace(&mut self.pools, pools);
        let members: BTreeSet<_> = self.pools.values().flatten().collect();
        for left in before.values().flatten().filter(|replica| !members.contains(replica)) {
            flows::forget_address(&mut self.wire, (*left).into(), Flows::Udp)?;
        }
        let serving = plan.services.iter().filter(|service| {
            !service.ingress.is_empty()
                && !plan.ingress.held.contains(&service.address)
                && self.pools.get(&service.address).is_some_and(|pool| !pool.is_empty())
        });
        let ports = serving.flat_map(|service| &service.ingress);
        let served: BTreeSet<_> = ports
            .filter(|port| port.protocol == Protocol::Udp)
            .flat_map(|port| port.host_ports())
            .collect();
        if !served.is_subset(&self.served) {
            flows::forget_ports(&mut self.wire, &(&served - &self.served))?;
        }
        self.served = served;
        Ok(())
    }
}

fn table() -> Table<'static> {
    Table::new(Family::V4, TABLE)
}
