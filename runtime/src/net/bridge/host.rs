//! Prepares the host for a bridge: removes the networks of deleted agents, and enables IPv6.

use super::BridgeError;
use crate::net::addresses::Prefix6;
use crate::net::executor::Hands;
use crate::net::forwarding::Guard;
use crate::net::plan::{self, Family, Names, Step};
use crate::net::route::Host;
use crate::net::{firewall, home};

/// What tells this machine from all others.
const MACHINE_ID: &str = "/etc/machine-id";

/// What the host has, once the networks of agents that are no more are removed.
pub(super) fn without_deserted(hands: &mut Hands) -> Result<Host, BridgeError> {
    let host = Host::look(&mut hands.links)?;
    let deserted = plan::deserted(&host, home::is_gone);
    if deserted.is_empty() {
        return Ok(host);
    }
    deserted.iter().for_each(firewall::revoke);
    for step in deserted.iter().flat_map(plan::close) {
        tracing::info!("the network of an agent whose directory is gone: {step}");
        if let Err(error) = hands.perform(&step, None) {
            let error = crate::order::chain(&error);
            tracing::warn!(error, "a deserted network stays");
        }
    }
    Ok(Host::look(&mut hands.links)?)
}

/// Gives the bridge IPv6, by the range it has or one that is this machine's; none if that
/// fails, since IPv4 goes on without.
pub(super) fn six(
    hands: &mut Hands,
    guard: &mut Guard,
    names: &Names,
    host: &Host,
    forwards: bool,
) -> Option<Prefix6> {
    if let Err(error) = guard.claim(&mut hands.rules, Family::V6, &host.links) {
        tracing::warn!(error = crate::order::chain(&error), "containers have IPv4 only");
        return None;
    }
    let bridge = host.link(&names.bridge).map(|link| link.index);
    let present = host.addresses6.iter().filter(|(index, _)| Some(*index) == bridge);
    let machine = std::fs::read_to_string(MACHINE_ID).unwrap_or_default();
    let prefix = present
        .filter_map(|(_, address)| Prefix6::around(*address))
        .next()
        .unwrap_or_else(|| Prefix6::of(&format!("{} {}", machine.trim(), names.bridge)));
    for step in plan::base6(names, prefix, forwards) {
        if step == Step::Forward6 {
            tracing::info!("containers need IP forwarding on the host: {step}");
        }
        if let Err(error) = hands.perform(&step, None) {
            let error = crate::order::chain(&error);
            tracing::warn!(error, "containers have IPv4 only");
            return None;
        }
    }
    Some(prefix)
}
