//! Interfaces and routes of the router namespace, and of the containers that are plugged into it.
//!
//! Each container has a point-to-point veth, so that its address cannot be used by another one.
//! The veth's alias records its task.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteProtocol,
    RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::mtu::MTU;
use super::plan::{Config, FixedRange};
use super::{DOCKER_RESOLVER, GATEWAY};
use crate::net::addresses::{Mac, Subnet};
use crate::net::executor::{self, StepError, alias, alias_task};
use crate::net::loopback::raise_loopback;
use crate::net::plan::INSIDE;
use crate::net::route::{self, Cable, Host, Trait};
use crate::net::wire::{Wire, WireError};

pub(super) const TUNNEL: &str = "wg0";
/// The router's interface on the bridge.
pub(super) const UPLINK: &str = INSIDE;

/// How often interfaces, routes and rules are compared with what they should be.
pub(super) const AUDIT_EVERY: Duration = Duration::from_secs(4);

const LOOPBACK_INDEX: u32 = 1;
/// Added to a task's number, it gives the index of its interface without a lookup.
const FIRST_INDEX: u32 = 1 << 16;

/// A new namespace inherits the host's values, so all that matter are set.
const SYSCTLS: [(&str, &str); 10] = [
    ("conf/all/route_localnet", "1"),
    ("ip_forward", "1"),
    ("conf/all/rp_filter", "1"),
    ("conf/default/rp_filter", "1"),
    ("conf/all/send_redirects", "0"),
    ("conf/default/send_redirects", "0"),
    ("conf/all/arp_ignore", "0"),
    ("conf/default/arp_ignore", "0"),
    ("conf/all/accept_redirects", "0"),
    ("icmp_ratelimit", "0"),
];

/// An IPv4 route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::net) struct Route {
    pub(in crate::net) to: Subnet,
    pub(in crate::net) interface: u32,
    pub(in crate::net) gateway: Option<Ipv4Addr>,
    pub(in crate::net) source: Option<Ipv4Addr>,
    pub(in crate::net) mtu: Option<u16>,
    pub(in crate::net) metric: u32,
}

impl Route {
    pub(in crate::net) fn new(to: Subnet, interface: u32) -> Self {
        Self { to, interface, gateway: None, source: None, mtu: None, metric: 0 }
    }

    /// Adds it, or replaces the route to the same destination with the same metric.
    pub(in crate::net) fn put(self, wire: &mut Wire) -> Result<(), WireError> {
        wire.ask(NLM_F_CREATE | NLM_F_REPLACE, RouteNetlinkMessage::NewRoute(self.message()))
    }

    /// The same, in another routing table.
    pub(in crate::net) fn put_in(self, wire: &mut Wire, table: u32) -> Result<(), WireError> {
        let mut message = self.message();
        message.attributes.push(RouteAttribute::Table(table));
        wire.ask(NLM_F_CREATE | NLM_F_REPLACE, RouteNetlinkMessage::NewRoute(message))
    }

    pub(super) fn remove(self, wire: &mut Wire) -> Result<(), WireError> {
        let route = Self { mtu: None, source: None, ..self };
        match wire.ask(0, RouteNetlinkMessage::DelRoute(route.message())) {
            Err(error) if error.is(&[libc::ESRCH, libc::ENODEV]) => Ok(()),
            done => done,
        }
    }

    fn message(self) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header.address_family = AddressFamily::Inet;
        message.header.destination_prefix_length = self.to.prefix();
        // The local table comes first, and has a route for all loopback addresses.
        message.header.table = if self.to.base().is_loopback() {
            libc::RT_TABLE_LOCAL
        } else {
            RouteHeader::RT_TABLE_MAIN
        };
        message.header.protocol = RouteProtocol::Static;
        message.header.scope = self.gateway.map_or(RouteScope::Link, |_| RouteScope::Universe);
        message.header.kind = RouteType::Unicast;
        let attributes = [
            Some(RouteAttribute::Destination(RouteAddress::Inet(self.to.base()))),
            Some(RouteAttribute::Oif(self.interface)),
            Some(RouteAttribute::Priority(self.metric)),
            self.gateway.map(|it| RouteAttribute::Gateway(RouteAddress::Inet(it))),
            self.source.map(|it| RouteAttribute::PrefSource(RouteAddress::Inet(it))),
            self.mtu.map(|it| RouteAttribute::Metrics(vec![RouteMetric::Mtu(it.into())])),
        ];
        message.attributes = attributes.into_iter().flatten().collect();
        message
    }
}

pub(super) fn single(address: Ipv4Addr) -> Subnet {
    Subnet::around(address, 32)
}

pub(in crate::net) fn failed(step: &str) -> impl Fn(WireError) -> StepError {
    move |source| StepError::Kernel { step: step.to_owned(), source }
}

/// Makes a router of the calling thread's network namespace, or restores its settings.
pub(super) fn set_up(wire: &mut Wire, config: &Config) -> Result<(), StepError> {
    for (name, value) in SYSCTLS {
        let path = format!("/proc/sys/net/ipv4/{name}");
        fs::write(&path, value).map_err(|source| StepError::Switch { path, value, source })?;
    }
    raise_loopback().map_err(|errno| StepError::Enter(errno.into()))?;
    for address in [config.node_address(), GATEWAY] {
        let added = route::add_address(wire, LOOPBACK_INDEX, address, single(address));
        added.map_err(failed("give the router its addresses"))?;
    }
    Ok(())
}

/// The tasks whose interface is up and has its route, with the numbers of their addresses.
pub(super) fn plugged(router: &Host, block: Subnet) -> BTreeMap<String, u32> {
    let routes: BTreeSet<_> = router.routes.iter().map(|route| (route.by, route.to)).collect();
    let task = |link: &route::Link| {
        let number = link.index.checked_sub(FIRST_INDEX)?;
        routes.get(&(Some(link.index), single(block.nth(number))))?;
        Some((alias_task(&link.alias)?.to_owned(), number))
    };
    router.links.iter().filter_map(task).collect()
}

/// Whether the router's interface on the bridge has a link, its address and its routes.
pub(super) fn has_uplink(router: &Host, address: Ipv4Addr) -> bool {
    router.link(UPLINK).is_some_and(|link| {
        let routes = || router.routes.iter().filter(|route| route.by == Some(link.index));
        link.has_carrier
            && router.addresses.iter().any(|own| (own.0, own.1) == (link.index, address))
            && routes().any(|route| route.to.prefix() == 0)
            && routes().any(|route| route.via.is_none() && route.to.contains(address))
    })
}

/// Connects a container to the router by its `interface`, in place of any earlier connection.
pub(super) fn plug(
    wire: &mut Wire,
    config: &Config,
    (task, number, interface): (&str, u32, &str),
    (fixed, excluded): (&[FixedRange], &[Subnet]),
    netns: BorrowedFd<'_>,
) -> Result<(), StepError> {
    if executor::is_ours(netns).map_err(StepError::Enter)? {
        return Err(StepError::Host);
    }
    let mut inside = executor::enter(netns)?;
    let (address, near, index) =
        (config.block.nth(number), format!("task{number}"), FIRST_INDEX + number);
    let cable = Cable {
        near: &near,
        far: interface,
        far_mac: Mac::of(address),
        mtu: MTU.into(),
        bridge: None,
        index,
        netns,
    };
    let mut connect = || {
        if route::make_cable(wire, &cable).is_err() {
            // The kernel removes the interfaces of an earlier start, or an earlier router, lazily.
            route::remove_link(wire, &near)?;
            route::remove_link(&mut inside, interface)?;
            route::make_cable(wire, &cable)?;
        }
        route::raise(wire, &near, &[])?;
        Route { source: Some(config.node_address()), ..Route::new(single(address), index) }
            .put(wire)?;
        let own = route::index(&mut inside, interface)?.unwrap_or_default();
        route::raise(&mut inside, interface, &[])?;
        route::add_address(&mut inside, own, address, single(address))?;
        Route::new(single(GATEWAY), own).put(&mut inside)?;
        for part in config.range.without(excluded) {
            Route { gateway: Some(GATEWAY), ..Route::new(part, own) }.put(&mut inside)?;
        }
        route::allow_loopback_routes(&mut inside, own)?;
        let routed = |to, source| Route {
            gateway: Some(GATEWAY),
            source: Some(source),
            metric: 1,
            ..Route::new(to, own)
        };
        routed(single(DOCKER_RESOLVER), address).put(&mut inside)?;
        for range in fixed {
            if let Some(address) = range.address {
                route::add_address(&mut inside, own, address, single(address))?;
                Route::new(single(address), index).put(wire)?;
            }
            routed(range.subnet, range.address.unwrap_or(address)).put(&mut inside)?;
        }
        // Last, so that an interrupted connection is made again.
        route::raise(wire, &near, &[Trait::Alias(&alias(task))])
    };
    connect().map_err(failed("connect the container to the cluster network"))
}
