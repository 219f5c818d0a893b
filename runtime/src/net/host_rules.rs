//! Maintains a bridge's rules outside its own table: the forwarding guard and the accept rules
//! in other firewalls.
//!
//! This can run external commands, so it has its own lock. Attaching a container never takes it.

use std::sync::{Mutex, PoisonError};

use super::bridge::BridgeError;
use super::firewall;
use super::forwarding::{self, Guard};
use super::home;
use super::plan::{Family, Names};
use crate::order::chain;

#[derive(Debug)]
pub(super) struct HostRules {
    names: Names,
    /// `None` once the rules are removed.
    guard: Mutex<Option<Guard>>,
    warnings: Mutex<Vec<String>>,
}

impl HostRules {
    pub(super) fn install(names: Names, guard: Guard) -> Self {
        let rules = Self { names, guard: Mutex::new(Some(guard)), warnings: Mutex::default() };
        rules.restore();
        rules
    }

    /// Adds missing rules, and records what still blocks the containers.
    pub(super) fn restore(&self) {
        let locked = self.guard.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(guard) = locked.as_ref() else { return };
        let mut current = Vec::new();
        if let Err(error) = guard.restore() {
            current.push(format!("cannot limit forwarding to containers: {}", chain(&error)));
        }
        current.extend(firewall::allow(&self.names));
        current.extend(obstacles(&self.names));
        current.sort();
        current.dedup();
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        for warning in current.iter().filter(|warning| !warnings.contains(warning)) {
            tracing::warn!("{warning}");
        }
        *warnings = current;
    }

    /// The result of the last [`Self::restore`].
    pub(super) fn warnings(&self) -> Vec<String> {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Removes the rules. Call it after removing the bridge.
    pub(super) fn remove(&self) -> Result<(), BridgeError> {
        let guard = self.guard.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(guard) = guard else { return Ok(()) };
        firewall::revoke(&self.names);
        // Another agent must not open its bridge between the check and the sysctl write.
        let _turn = home::turn();
        guard.release()
    }
}

/// What blocks the traffic of an existing bridge, each with its fix. Changes nothing.
pub(super) fn obstacles(names: &Names) -> Vec<String> {
    let mut warnings = firewall::warnings(names);
    if forwarding::is_disabled(Family::V4) {
        warnings.push(format!(
            "net.ipv4.ip_forward was turned off, so containers on {} cannot reach other hosts; \
             fix: starling down && starling up",
            names.bridge
        ));
    }
    for interface in forwarding::blocked_interfaces(&names.bridge).unwrap_or_default() {
        warnings.push(format!(
            "forwarding is off on {interface}, so containers and published ports are cut off there; \
             fix: sysctl -w net/ipv4/conf/{interface}/forwarding=1"
        ));
    }
    warnings
}
