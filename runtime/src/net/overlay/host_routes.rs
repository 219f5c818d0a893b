//! The host's routes into the cluster network.
//!
//! Invariant: the host routes only the blocks of members and the addresses of services, and none
//! that overlaps one of its other routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use libc::NETLINK_ROUTE;

use super::plan::{Config, Plan};
use super::router::{Route, single};
use crate::net::route::{self, Host};
use crate::net::wire::{Wire, WireError};
use crate::net::{Bridge, Subnet};

/// Lower than any route that an administrator adds. Of several agents on a host, a block's own wins.
const OWN_METRIC: u32 = 1 << 20;
const PEER_METRIC: u32 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct HostRoutes {
    bridge: u32,
    /// Each with its gateway.
    installed: BTreeMap<Subnet, Ipv4Addr>,
    /// The host's other routes that overlap the cluster's range.
    networks: BTreeSet<Subnet>,
}

/// Where the host has routes to, apart from the default route and those of Starling.
fn site_routes(host: &Host) -> impl Iterator<Item = Subnet> {
    let bridges = host.links.iter().filter(|link| link.name.starts_with("star-"));
    let bridges: BTreeSet<_> = bridges.map(|link| Some(link.index)).collect();
    let others = host.routes.iter().filter(move |route| !bridges.contains(&route.by));
    others.map(|route| route.to).filter(|to| !to.is_default())
}

/// The host's routes and bridges, without the interfaces of its containers.
fn routes_and_bridges() -> Result<Host, WireError> {
    let mut wire = Wire::open(NETLINK_ROUTE)?;
    let (links, routes) = (route::bridges(&mut wire)?, route::routes(&mut wire)?);
    Ok(Host { links, routes, ..Host::default() })
}

/// The networks of the site that this host has routes to.
pub fn site_networks() -> Result<Vec<Subnet>, WireError> {
    Ok(site_routes(&routes_and_bridges()?).collect())
}

impl HostRoutes {
    pub(super) fn read(bridge: &Bridge, range: Option<Subnet>) -> Result<Self, WireError> {
        let host = routes_and_bridges()?;
        let index = host.link(bridge.name()).map_or(0, |link| link.index);
        let own = host.routes.iter().filter(|route| route.by == Some(index));
        let overlaps = |to: &Subnet| range.is_some_and(|range| to.overlaps(range));
        Ok(Self {
            bridge: index,
            installed: own.filter_map(|route| Some((route.to, route.via?))).collect(),
            networks: site_routes(&host).filter(overlaps).collect(),
        })
    }

    pub(super) fn networks(&self) -> &BTreeSet<Subnet> {
        &self.networks
    }

    pub(super) fn leads_to(&self, to: Subnet) -> bool {
        self.installed.contains_key(&to)
    }

    /// `router` is the router's address on the bridge.
    pub(super) fn update(
        &mut self,
        config: &Config,
        plan: &Plan,
        router: Ipv4Addr,
    ) -> Result<(), WireError> {
        let blocks = plan.peers.iter().map(|peer| peer.block).chain([config.block]);
        let used = blocks.chain(plan.services.iter().map(|service| single(service.address)));
        let is_free = |to: &Subnet| {
            !self.networks.iter().chain(&plan.excluded).any(|other| other.overlaps(*to))
        };
        let wanted: BTreeMap<_, _> = used.filter(is_free).map(|to| (to, router)).collect();
        if wanted == self.installed {
            return Ok(());
        }
        let mut wire = self.retain(&wanted)?;
        for to in wanted.into_keys() {
            if !self.leads_to(to) {
                let metric = if to == config.block { OWN_METRIC } else { PEER_METRIC };
                let metric = metric.saturating_add(self.bridge);
                Route { metric, ..self.route(to, router) }.put(&mut wire)?;
                self.installed.insert(to, router);
            }
        }
        Ok(())
    }

    pub(super) fn clear(&mut self) -> Result<(), WireError> {
        self.retain(&BTreeMap::new()).map(drop)
    }

    fn retain(&mut self, wanted: &BTreeMap<Subnet, Ipv4Addr>) -> Result<Wire, WireError> {
        let mut wire = Wire::open(NETLINK_ROUTE)?;
        let stale = self.installed.extract_if(.., |to, gateway| wanted.get(to) != Some(gateway));
        for (to, gateway) in stale.collect::<Vec<_>>() {
            self.route(to, gateway).remove(&mut wire)?;
        }
        Ok(wire)
    }

    fn route(&self, to: Subnet, gateway: Ipv4Addr) -> Route {
        Route { gateway: Some(gateway), ..Route::new(to, self.bridge) }
    }
}
