//! The subnets of networks, and the fixed addresses in them.
//!
//! Invariant: subnets do not overlap, so that a node's router needs only one routing table.

pub(super) mod lans;

use std::net::Ipv4Addr;

use gossip_core::container::Networking;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::overlay::{Ipv4Net, NetworkSettings};
use gossip_core::spec::JobSpec;
use runtime::net::Subnet;
use runtime::net::overlay::FixedRange;
use starling_api::types::Complaint;
use starling_core::Core;

use super::directory::key;
use crate::error::ServiceError;

pub(super) fn ranges(core: &Core, own: &Networking, namespace: &str) -> Vec<FixedRange> {
    let mut all = Vec::new();
    for name in &own.networks {
        let network = Networking::network(name, namespace);
        let settings = core.state().value::<NetworkSettings>(&network).unwrap_or_default();
        all.extend(settings.subnets.iter().map(|subnet| FixedRange {
            network: key(&network),
            subnet: Subnet::around(subnet.network(), subnet.prefix_len()),
            address: own.addresses.get(name).copied().filter(|address| subnet.contains(address)),
        }));
    }
    all
}

pub(super) fn check_subnets(
    core: &Core,
    network: &ObjectName,
    subnets: &[Ipv4Net],
) -> Result<(), ServiceError> {
    let others =
        core.state().values::<NetworkSettings>(Kind::Network).filter(|(name, _)| *name != network);
    let mut taken = others.flat_map(|(_, settings)| settings.subnets);
    let overlaps =
        |other: &Ipv4Net| subnets.iter().any(|own| own.contains(other) || other.contains(own));
    let Some(other) = taken.find(overlaps) else { return Ok(()) };
    let complaint = Complaint::new(
        "subnet_taken",
        format!("the subnet of {network} overlaps {other} of another network"),
    );
    Err(ServiceError::conflict(complaint.hint("choose another subnet, or remove that network")))
}

/// Checks the addresses that this job would have with `own`.
pub(crate) fn check_addresses(
    core: &Core,
    spec: &JobSpec,
    own: &Networking,
) -> Result<(), ServiceError> {
    let state = core.state();
    let range = state.overlay_settings().subnet;
    let overlay = Subnet::around(range.base(), range.prefix());

    let usable = ranges(core, own, &spec.namespace);
    for (name, address) in &own.addresses {
        if lans::lan_of(core, name, &spec.namespace).is_some() {
            continue;
        }
        let has_it = |other: &JobSpec| {
            other
                .groups
                .iter()
                .filter_map(|group| group.networking())
                .any(|theirs| theirs.addresses.values().any(|taken| taken == address))
        };
        let mut others =
            state.all_claims().filter_map(|(_, claim)| Some(state.spec_of(&claim.slot.job)?.1));
        let holder = others.find(|other| {
            has_it(other)
                && other.reference() != spec.reference()
                && !spec.duplicates_service(other)
        });
        let why = match (usable.iter().find(|range| range.address == Some(*address)), holder) {
            (None, _) => "it is in no subnet of its network".to_owned(),
            (Some(own), _) if own.subnet.overlaps(overlay) => {
                format!("its subnet overlaps the cluster network {range}")
            }
            (_, Some(other)) => format!("{} has it", other.reference()),
            _ if spec.groups.iter().any(|group| group.count > 1) => {
                "several replicas cannot share it".to_owned()
            }
            _ => continue,
        };
        let hint = "change the address or the subnet, or use the service's name";
        return Err(bad_address(spec, *address, &why).hint(hint));
    }
    Ok(())
}

fn bad_address(spec: &JobSpec, address: Ipv4Addr, why: &str) -> ServiceError {
    let message = format!("{} cannot have the address {address}", spec.reference());
    ServiceError::conflict(Complaint::new("bad_address", message).because(why))
}
