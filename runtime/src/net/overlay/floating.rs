//! Floating addresses: one node of a LAN holds each, and the others watch it with ARP.
//!
//! A thread of the daemon does this in the host's network namespace. It needs neither the agent nor
//! the tunnel, and no quorum.

mod election;
mod lan;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Instant;

use libc::NETLINK_ROUTE;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::election::{Election, Send, TICK};
use self::lan::Interface;
use super::plan::{Floating, FloatingStatus};
use crate::net::arp::Arp;
use crate::net::route::{self, Address};
use crate::net::wire::{Wire, WireError};
use crate::order::chain;

/// The interface is looked up, and the address renewed, once in so many ticks.
const CHECK_EVERY: u32 = 4;
/// How often a new address is probed.
const PROBES: u32 = 4;

type Failure = Box<dyn std::error::Error + std::marker::Send + Sync>;

/// The state of the addresses on this host's LANs, and warnings.
pub(super) type Report = (Vec<FloatingStatus>, Vec<String>);

/// The daemon's handle of the thread.
#[derive(Debug)]
pub(super) struct FloatingAddresses {
    wishes: Sender<Vec<Floating>>,
    sent: Vec<Floating>,
    report: watch::Receiver<Report>,
}

impl FloatingAddresses {
    /// Starts the thread in the caller's network namespace.
    pub(super) fn start() -> Result<Self, Box<dyn std::error::Error>> {
        let ((wishes, received), (reports, report)) =
            (mpsc::channel(), watch::channel(Report::default()));
        let wire = Wire::open(NETLINK_ROUTE)?;
        let builder = thread::Builder::new().name("floating".to_owned());
        builder.spawn(move || run(wire, &received, &reports))?;
        Ok(Self { wishes, sent: Vec::new(), report })
    }

    pub(super) fn set(&mut self, wishes: &[Floating]) {
        if self.sent != wishes {
            self.sent = wishes.to_vec();
            let _ = self.wishes.send(self.sent.clone());
        }
    }

    /// Releases the addresses, and takes them again only if no other node does.
    pub(super) fn step_down(&mut self) {
        if self.sent.iter().any(|wish| wish.is_preferred) {
            let demoted = |wish: &Floating| Floating { is_preferred: false, ..wish.clone() };
            let wishes: Vec<_> = self.sent.iter().map(demoted).collect();
            self.set(&[]);
            self.set(&wishes);
        }
    }

    pub(super) fn report(&self) -> Report {
        self.report.borrow().clone()
    }
}

fn run(mut wire: Wire, received: &Receiver<Vec<Floating>>, reports: &watch::Sender<Report>) {
    let mut all = BTreeMap::<Ipv4Addr, Candidate>::new();
    let mut due = Instant::now();
    loop {
        let next = match all.is_empty() {
            true => received.recv().map_err(RecvTimeoutError::from),
            false => received.recv_timeout(due.saturating_duration_since(Instant::now())),
        };
        match next {
            Ok(wishes) => {
                let mut before = std::mem::take(&mut all);
                if before.is_empty() {
                    // All nodes learn of an address together, and must not take it together.
                    let random = RandomState::new().hash_one(due) % 1000;
                    due = Instant::now() + TICK * random as u32 / 1000;
                }
                for wish in wishes {
                    let address = wish.address;
                    let candidate = match before.remove(&address) {
                        Some(known) => Candidate { wish, ..known },
                        None => Candidate { wish, seat: None, ticks: 0, failure: None },
                    };
                    all.insert(address, candidate);
                }
                before.values_mut().for_each(|removed| removed.leave(&mut wire));
            }
            Err(RecvTimeoutError::Timeout) => {
                all.values_mut().for_each(|candidate| candidate.tick(&mut wire));
                due = Instant::now() + TICK;
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let failures = all.values().filter_map(|candidate| candidate.failure.clone());
        reports.send_replace((
            all.values().filter_map(Candidate::status).collect(),
            failures.collect(),
        ));
    }
}

/// This node's part in one address.
struct Candidate {
    wish: Floating,
    /// `None` while the host has no link to the address's LAN.
    seat: Option<Seat>,
    ticks: u32,
    failure: Option<String>,
}

struct Seat {
    interface: Interface,
    gateway: Option<Ipv4Addr>,
    arp: Arp,
    election: Election,
}

impl Candidate {
    fn status(&self) -> Option<FloatingStatus> {
        let seat = self.seat.as_ref()?;
        let holder = seat.election.holder().map(|mac| mac.0);
        Some(FloatingStatus { address: self.wish.address, mac: seat.interface.mac.0, holder })
    }

    fn leave(&mut self, wire: &mut Wire) {
        if let Some(seat) = self.seat.take() {
            // If this fails, the address expires.
            let _ = lan::remove(wire, seat.interface.index, self.wish.address);
        }
    }

    fn tick(&mut self, wire: &mut Wire) {
        let checks = self.ticks.is_multiple_of(CHECK_EVERY);
        self.ticks = self.ticks.wrapping_add(1);
        let checked = if checks { self.find_seat(wire) } else { Ok(()) };
        let done = checked.and_then(|()| match &mut self.seat {
            Some(seat) => Ok(seat.tick(wire, &self.wish, checks)?),
            None => Ok(()),
        });
        match done {
            Ok(()) if checks => self.failure = None,
            Ok(()) => {}
            Err(error) => {
                let (address, why) = (self.wish.address, chain(&*error));
                self.failure = Some(format!("this node cannot hold the address {address}: {why}"));
                self.leave(wire);
            }
        }
    }

    fn find_seat(&mut self, wire: &mut Wire) -> Result<(), Failure> {
        let (address, all) = match route::addresses(wire) {
            // Others are changing addresses. The next check reads them.
            Err(WireError::Restless) => return Ok(()),
            all => (self.wish.address, all?),
        };
        let present: Vec<&Address> = all.iter().filter(|own| own.address == address).collect();
        if present.iter().any(|own| !lan::is_floating(own)) {
            return Err("the host has it as an address of its own; fix: remove it there".into());
        }
        let found = Interface::find(wire, &all, address)?;
        let identity = |interface: &Interface| (interface.index, interface.mac, interface.own);
        if self.seat.as_ref().map(|seat| identity(&seat.interface)) == found.as_ref().map(identity)
        {
            return Ok(());
        }
        // An earlier daemon may have left it.
        let holds = present.iter().any(|own| found.is_some_and(|new| new.index == own.index));
        if !holds {
            self.leave(wire);
        }
        if let Some(interface) = found {
            let gateway = interface.gateway(wire)?;
            let election = Election::new(interface.mac, gateway.is_some(), holds);
            self.seat = Some(Seat {
                interface,
                gateway,
                arp: Arp::open(interface.index, interface.mac)?,
                election,
            });
        }
        Ok(())
    }
}

impl Seat {
    fn tick(&mut self, wire: &mut Wire, wish: &Floating, renews: bool) -> Result<(), WireError> {
        let (address, held) = (wish.address, self.election.holds());
        for (sender, mac) in self.arp.senders() {
            if sender == address {
                self.election.heard(mac);
            } else if Some(sender) == self.gateway {
                self.election.heard_gateway();
            }
        }
        let sends = self.election.tick(wish);
        match (held, self.election.holds()) {
            (true, false) => lan::remove(wire, self.interface.index, address)?,
            (_, true) if renews || !held => lan::add(wire, self.interface.index, address)?,
            _ => {}
        }
        for send in sends {
            match (send, self.gateway) {
                (Send::Probe(to), _) => self.arp.request(to, Ipv4Addr::UNSPECIFIED, address),
                (Send::Announce, _) => self.arp.request(None, address, address),
                (Send::AskGateway, Some(to)) => self.arp.request(None, self.interface.own, to),
                (Send::AskGateway, None) => {}
            }
        }
        Ok(())
    }
}

/// Removes these addresses from the host, after their daemon was killed.
pub(super) fn release(wishes: &[Floating]) -> Result<(), WireError> {
    let mut wire = Wire::open(NETLINK_ROUTE)?;
    let mut held = route::addresses(&mut wire)?;
    held.retain(|own| wishes.iter().any(|wish| wish.address == own.address));
    held.iter().try_for_each(|own| lan::remove(&mut wire, own.index, own.address))
}

/// What one host finds out about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AddressProbe {
    NotOnLan,
    /// It is the network's own address, or its broadcast address.
    Reserved,
    UsedBy([u8; 6]),
    Free,
}

/// Asks the LAN whether a machine has this address. Blocks for up to a second.
pub fn probe_address(address: Ipv4Addr) -> io::Result<AddressProbe> {
    let mut wire = Wire::open(NETLINK_ROUTE).map_err(io::Error::other)?;
    let all = route::addresses(&mut wire).map_err(io::Error::other)?;
    let found = Interface::find(&mut wire, &all, address).map_err(io::Error::other)?;
    let Some(interface) = found else { return Ok(AddressProbe::NotOnLan) };
    if all.iter().any(|own| own.address == address) {
        return Ok(AddressProbe::UsedBy(interface.mac.0));
    }
    if [interface.subnet.base(), interface.subnet.last()].contains(&address) {
        return Ok(AddressProbe::Reserved);
    }
    let arp = Arp::open(interface.index, interface.mac)?;
    for _ in 0..PROBES {
        arp.request(None, Ipv4Addr::UNSPECIFIED, address);
        thread::sleep(TICK);
        if let Some((_, mac)) = arp.senders().find(|(sender, _)| *sender == address) {
            return Ok(AddressProbe::UsedBy(mac.0));
        }
    }
    Ok(AddressProbe::Free)
}
