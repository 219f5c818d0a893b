//! Decides when the agent compares interfaces, addresses and routes with what they should be.
//!
//! A comparison lists every container's interfaces, so it waits until the kernel reports a change.

use std::time::{Duration, Instant};

use super::router::AUDIT_EVERY;
use crate::net::wire::{Wire, WireError};

/// In case the kernel does not report a change.
const AUDIT_AT_LEAST_EVERY: Duration = Duration::from_secs(300);

/// The groups of links, addresses, routes and forwarding settings in `linux/rtnetlink.h`.
const GROUPS: [u32; 5] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_NETCONF,
];

#[derive(Debug)]
pub(super) struct AuditTimer {
    started: Instant,
    has_changed: bool,
    /// One for the host's namespace, and one for the router's.
    sockets: [Wire; 2],
}

impl AuditTimer {
    pub(super) fn new(sockets: [Wire; 2]) -> Result<Self, WireError> {
        sockets.iter().try_for_each(|socket| socket.subscribe(&GROUPS))?;
        Ok(Self { started: Instant::now(), has_changed: false, sockets })
    }

    pub(super) fn is_due(&self) -> bool {
        let elapsed = self.started.elapsed();
        let has_changed = || self.has_changed || self.sockets.iter().any(Wire::has_notification);
        elapsed >= AUDIT_AT_LEAST_EVERY || (elapsed >= AUDIT_EVERY && has_changed())
    }

    /// For a change of what should be.
    pub(super) fn note_change(&mut self) {
        self.has_changed = true;
    }

    /// Call it before an audit, so that a change during the audit causes another.
    pub(super) fn restart(&mut self) {
        (self.started, self.has_changed) = (Instant::now(), false);
        self.sockets.iter().for_each(Wire::discard_notifications);
    }
}
