//! Decides when the agent compares interfaces, addresses and routes with what they should be.
//!
//! A comparison waits until the kernel reports a change, and reads only the interfaces that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use netlink_packet_route::link::LinkHeader;

use super::router::AUDIT_EVERY;
use crate::net::route::{self, Host, Link};
use crate::net::wire::{Wire, WireError};

/// In case the kernel does not report a change.
const READ_ALL_EVERY: Duration = Duration::from_secs(300);

/// Beyond this many changed interfaces, it lists all.
const CHANGED_MAX: usize = 1024;

/// The groups of links, addresses, routes and forwarding settings in `linux/rtnetlink.h`.
const GROUPS: [u32; 5] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_NETCONF,
];

#[derive(Debug)]
pub(super) struct Audit {
    started: Instant,
    read_all: Instant,
    has_new_plan: bool,
    pub(super) host: Namespace,
    pub(super) router: Namespace,
}

impl Audit {
    /// Each socket is in the namespace of its name.
    pub(super) fn new(host: Wire, router: Wire) -> Result<Self, WireError> {
        let (host, router, now) = (Namespace::new(host)?, Namespace::new(router)?, Instant::now());
        Ok(Self { started: now, read_all: now, has_new_plan: false, host, router })
    }

    pub(super) fn is_due(&mut self) -> bool {
        let has_changed = self.host.receive() | self.router.receive() | self.has_new_plan;
        self.read_all.elapsed() >= READ_ALL_EVERY
            || (has_changed && self.started.elapsed() >= AUDIT_EVERY)
    }

    pub(super) fn note_new_plan(&mut self) {
        self.has_new_plan = true;
    }

    /// `reads_all` distrusts what earlier audits have read.
    pub(super) fn begin(&mut self, reads_all: bool) {
        (self.started, self.has_new_plan) = (Instant::now(), false);
        if reads_all || self.read_all.elapsed() >= READ_ALL_EVERY {
            (self.host.links, self.router.links, self.read_all) = (None, None, self.started);
        }
    }
}

/// A network namespace, with its interfaces as they were last read.
#[derive(Debug)]
pub(super) struct Namespace {
    notifications: Wire,
    has_changed: bool,
    /// By index. `None` if any of them may have changed.
    links: Option<BTreeMap<u32, Link>>,
    changed_links: BTreeSet<u32>,
}

impl Namespace {
    fn new(notifications: Wire) -> Result<Self, WireError> {
        notifications.subscribe(&GROUPS)?;
        Ok(Self { notifications, has_changed: false, links: None, changed_links: BTreeSet::new() })
    }

    /// Returns whether anything has changed since the last [`Self::look`].
    fn receive(&mut self) -> bool {
        let is_complete = self.notifications.take_notifications(|kind, body| {
            self.has_changed = true;
            if matches!(kind, libc::RTM_NEWLINK | libc::RTM_DELLINK) {
                self.changed_links.extend(LinkHeader::parse(body).map(|header| header.index));
            }
        });
        if !is_complete || self.changed_links.len() > CHANGED_MAX {
            (self.links, self.has_changed) = (None, true);
            self.changed_links.clear();
        }
        self.has_changed
    }

    /// As [`Host::look`]. A change during the call causes another audit.
    pub(super) fn look(&mut self, wire: &mut Wire) -> Result<Host, WireError> {
        self.receive();
        let changed = std::mem::take(&mut self.changed_links);
        let links = match self.links.take() {
            Some(mut links) => {
                for index in changed {
                    links.remove(&index);
                    links.extend(route::link_at(wire, index)?.map(|link| (index, link)));
                }
                links
            }
            None => route::links(wire)?.into_iter().map(|link| (link.index, link)).collect(),
        };
        self.has_changed = false;
        Host::with_links(wire, self.links.insert(links).values().cloned().collect())
    }
}
