//! Puts containers on a LAN of the host, with macvlan interfaces. All calls block.
//!
//! Invariant: an interface is created only after nobody has answered a probe for its address.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use libc::NETLINK_ROUTE;

use super::arp::Arp;
use super::executor::{self, StepError};
use super::overlay::router::{Route, failed};
use super::route::{self, Link};
use super::wire::Wire;
use super::{Mac, Subnet};
use crate::container::LanPort;

const REMOVE: &str = "remove the container's macvlan interface";

const PROBES: u32 = 3;
const PROBE_EVERY: Duration = Duration::from_millis(100);

/// Older kernels look for a new interface's name in the host's namespace, which may have an `eth0`.
const UNFINISHED: &str = "star-lan";

/// Why a container cannot be on a LAN.
#[derive(Debug, thiserror::Error)]
pub enum LanError {
    /// The host is not connected to it.
    #[error(
        "no interface of this host is on the LAN {0}; connect one, or correct the network's parent"
    )]
    NoParent(Subnet),
    /// Another machine answers for the address.
    #[error("the machine {1} has the address {0}; choose an address outside the DHCP range")]
    Taken(Ipv4Addr, Mac),
    /// Its predecessor has not given the address up yet.
    #[error(
        "another container still has the address {0}; see `starling network services` and `starling status`"
    )]
    Lingers(Ipv4Addr),
    /// ARP cannot be sent.
    #[error("cannot probe the LAN")]
    Probe(#[from] io::Error),
    /// The kernel refused.
    #[error(transparent)]
    Step(#[from] StepError),
}

/// The first LAN is on `eth0`, as programs expect. The bridge keeps `eth1`.
fn interface(position: usize) -> String {
    format!("eth{}", if position == 0 { 0 } else { position + 1 })
}

/// The host's interface on a LAN.
struct Parent {
    index: u32,
    mac: Mac,
    /// Otherwise only its name says that it is on that LAN.
    has_address: bool,
}

impl Parent {
    /// Interfaces have other names on other hosts, so an address in the subnet counts first.
    fn find(wire: &mut Wire, port: &LanPort) -> Result<Self, LanError> {
        let unreadable = failed("read the host's interfaces");
        let mut addresses = route::addresses(wire).map_err(&unreadable)?;
        addresses.retain(|own| port.subnet.contains(own.address));
        let rank = |link: &Link| {
            (
                addresses.iter().any(|own| own.index == link.index),
                port.parent.as_ref() == Some(&link.name),
            )
        };
        let links = route::links(wire).map_err(&unreadable)?;
        let usable =
            links.iter().filter(|link| link.has_carrier && !link.name.starts_with("star-"));
        let best = usable
            .filter_map(|link| Some((rank(link), link.index, link.mac?)))
            .max_by_key(|own| own.0);
        match best {
            None | Some(((false, false), ..)) => Err(LanError::NoParent(port.subnet)),
            Some(((has_address, _), index, mac)) => Ok(Self { index, mac, has_address }),
        }
    }

    /// The machine that answers for one of these addresses.
    fn probe(&self, addresses: &[Ipv4Addr]) -> io::Result<Option<Mac>> {
        let arp = Arp::open(self.index, self.mac)?;
        Ok((0..PROBES).find_map(|_| {
            addresses.iter().for_each(|own| arp.request(None, Ipv4Addr::UNSPECIFIED, *own));
            std::thread::sleep(PROBE_EVERY);
            arp.senders().find_map(|(sender, mac)| addresses.contains(&sender).then_some(mac))
        }))
    }
}

fn host_wire() -> Result<Wire, StepError> {
    Wire::open(NETLINK_ROUTE).map_err(failed("read the host's interfaces"))
}

/// Checks that this host is on the LAN of a container that may run elsewhere.
///
/// # Errors
/// If it is not.
pub fn check_lan(port: &LanPort) -> Result<(), LanError> {
    let parent = Parent::find(&mut host_wire()?, port)?;
    let is_on_it = parent.has_address || parent.probe(&[port.gateway, port.address])?.is_some();
    is_on_it.then_some(()).ok_or(LanError::NoParent(port.subnet))
}

/// Creates the interfaces that the container lacks, and announces them.
pub(crate) fn attach(ports: &[LanPort], netns: BorrowedFd<'_>) -> Result<(), LanError> {
    if executor::is_ours(netns).map_err(StepError::Enter)? {
        return Err(StepError::Host.into());
    }
    let mut inside = executor::enter(netns)?;
    let present = route::links(&mut inside).map_err(failed("read the container's interfaces"))?;
    for (position, port) in ports.iter().enumerate() {
        let name = interface(position);
        match present.iter().find(|link| link.name == name) {
            Some(link) if link.has_carrier => continue,
            // Another host may have the address by the time that the link is back.
            Some(_) => route::remove_link(&mut inside, &name).map_err(failed(REMOVE))?,
            None => {}
        }
        let (mut host, mac) = (host_wire()?, Mac(port.mac));
        let parent = Parent::find(&mut host, port)?;
        match parent.probe(&[port.address])? {
            Some(other) if other == mac => return Err(LanError::Lingers(port.address)),
            Some(other) => return Err(LanError::Taken(port.address, other)),
            None => {}
        }
        let mut create = || {
            route::remove_link(&mut inside, UNFINISHED)?;
            route::make_macvlan(&mut host, (UNFINISHED, mac), parent.index, netns)?;
            let index = route::index(&mut inside, UNFINISHED)?.unwrap_or_default();
            route::rename(&mut inside, index, &name)?;
            route::set_up(&mut inside, &name, true)?;
            route::add_address(&mut inside, index, port.address, port.subnet)?;
            // A default route through the bridge has the metric 0.
            let (gateway, metric) = (Some(port.gateway), 1 + position as u32);
            let anywhere = Subnet::around(Ipv4Addr::UNSPECIFIED, 0);
            Route { gateway, metric, ..Route::new(anywhere, index) }
                .put(&mut inside)
                .map(|()| index)
        };
        let index = create().map_err(|error| {
            let _ = route::remove_link(&mut inside, &name);
            // The kernel removes the interfaces of a container that has ended lazily.
            match error.is(&[libc::EADDRINUSE]) {
                true => LanError::Lingers(port.address),
                false => failed("create the container's macvlan interface")(error).into(),
            }
        })?;
        let arp = executor::within(netns, || Arp::open(index, mac))??;
        route_by_source(netns)?;
        (0..PROBES).for_each(|_| arp.request(None, port.address, port.address));
    }
    Ok(())
}

/// Makes each answer leave by the interface that has its source address. A client on the LAN may come
/// through a published port, and one on another subnet through the LAN's gateway.
pub(crate) fn route_by_source(netns: BorrowedFd<'_>) -> Result<(), LanError> {
    let mut inside = executor::enter(netns)?;
    let mut add = || {
        let (routes, addresses) = (route::routes(&mut inside)?, route::addresses(&mut inside)?);
        for own in addresses {
            let default =
                routes.iter().find(|way| way.to.prefix() == 0 && way.by == Some(own.index));
            let Some(default) = default else { continue };
            let table = own.address.to_bits();
            Route::new(Subnet::around(own.address, own.prefix), own.index)
                .put_in(&mut inside, table)?;
            Route { gateway: default.via, ..Route::new(default.to, own.index) }
                .put_in(&mut inside, table)?;
            route::add_source_rule(&mut inside, own.address, table)?;
        }
        Ok(())
    };
    Ok(add().map_err(failed("route the container's answers"))?)
}

/// Removes the container's interfaces, so that another host can take their addresses.
pub(crate) fn detach(ports: &[LanPort], netns: BorrowedFd<'_>) -> Result<(), LanError> {
    if executor::is_ours(netns).map_err(StepError::Enter)? {
        return Err(StepError::Host.into());
    }
    let mut inside = executor::enter(netns)?;
    let removed =
        (0..ports.len()).try_for_each(|at| route::remove_link(&mut inside, &interface(at)));
    Ok(removed.map_err(failed(REMOVE))?)
}
