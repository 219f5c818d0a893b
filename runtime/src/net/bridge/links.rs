//! Restores the bridge's interface, its addresses and its ports after somebody changed them.

use std::collections::BTreeMap;

use super::BridgeError;
use super::state::State;
use crate::net::addresses::{Mac, Prefix6, Subnet};
use crate::net::forwarding;
use crate::net::plan::{Names, Step};
use crate::net::route::{self, Host, Trait};

/// `steps` create the interface. Returns the tasks whose veth is gone.
pub(super) fn restore(
    state: &mut State,
    host: &Host,
    names: &Names,
    (subnet, prefix): (Subnet, Option<Prefix6>),
    steps: &[Step],
) -> Result<Vec<String>, BridgeError> {
    let (hands, name) = (&mut state.hands, &names.bridge);
    let present = host.link(name);
    let is_whole = present.is_some_and(|link| {
        link.is_up
            && link.mac == Some(Mac::of(subnet.gateway()))
            && host.addresses.contains(&(link.index, subnet.gateway(), subnet.prefix()))
            && host.routes.iter().any(|route| route.by == Some(link.index) && route.to == subnet)
    });
    if !is_whole {
        tracing::warn!(bridge = name, "the bridge was changed or removed; restoring it");
        if present.is_some() {
            // The kernel adds the subnet's route when the interface comes up.
            route::set_up(&mut hands.links, name, false)?;
        }
        hands.forget_bridge_index();
        steps.iter().try_for_each(|step| hands.perform(step, None))?;
    }
    let bridge = hands.bridge_index()?;
    forwarding::restore_on(name);
    if let Some(prefix) = prefix
        && !(is_whole && host.addresses6.contains(&(bridge, prefix.gateway())))
        && let Err(error) = hands.perform(&Step::Address6 { link: name.clone(), prefix }, None)
    {
        tracing::debug!(%error, "the bridge has no IPv6 address");
    }
    let links: BTreeMap<_, _> = host.links.iter().map(|link| (&link.name, link)).collect();
    let mut lost = Vec::new();
    for (task, held) in state.held.iter().filter(|(_, held)| !held.leaving) {
        let Some(link) = links.get(&names.cable(subnet, held.address)) else {
            lost.push(task.clone());
            continue;
        };
        if link.on == Some(bridge) && (link.is_up || held.is_disconnected) {
            continue;
        }
        let wire = &mut hands.links;
        let restored = route::plug(wire, &link.name, bridge)
            .and_then(|()| route::raise(wire, &link.name, &[Trait::Hairpin]))
            .and_then(|()| route::set_up(wire, &link.name, !held.is_disconnected));
        match restored {
            // Its container has ended meanwhile.
            Err(error) if error.is(&[libc::ENODEV, libc::EOPNOTSUPP]) => {}
            restored => restored?,
        }
    }
    Ok(lost)
}
