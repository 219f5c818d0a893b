//! Keeps the host from becoming a router when Starling enables IP forwarding.
//!
//! The forwarding sysctl covers all interfaces. Before enabling it, Starling installs a guard
//! table that drops forwarded packets unless they belong to containers. Other engines' traffic
//! passes too, because they may start later and share the sysctl.
//!
//! All agents on a host share the table, and it records that Starling enabled forwarding.
//! A host that forwarded already gets no guard and keeps its setting.

use std::fs;

use libc::{NETLINK_NETFILTER, NETLINK_ROUTE};

use super::bridge::BridgeError;
use super::executor::StepError;
use super::expression::{Must, Rule};
use super::nft::{self, Expressions};
use super::plan::Family;
use super::route::{self, Link};
use super::wire::{Wire, WireError};

/// The name of the guard table. The underscore keeps it apart from the agents' own tables.
pub const GUARD_TABLE: &str = "starling_guard";

/// Name prefixes of the interfaces that container and VM engines create.
const ENGINE_PREFIXES: [&str; 11] = [
    "star-", "docker", "podman", "cni", "virbr", "lxc", "lxdbr", "incusbr", "flannel", "cali",
    "cilium",
];

/// Docker names a user-defined network `br-` and its hexadecimal id, unlike a host's `br-lan`.
fn prefixes() -> impl Iterator<Item = String> {
    let docker = (0..16_u8).map(|digit| format!("br-{digit:x}"));
    ENGINE_PREFIXES.into_iter().map(str::to_owned).chain(docker)
}

pub(super) fn is_container_interface(name: &str) -> bool {
    prefixes().any(|prefix| name.starts_with(&prefix))
}

fn sysctl(family: Family) -> &'static str {
    match family {
        Family::V4 => "/proc/sys/net/ipv4/ip_forward",
        Family::V6 => "/proc/sys/net/ipv6/conf/all/forwarding",
    }
}

pub(super) fn is_disabled(family: Family) -> bool {
    fs::read_to_string(sysctl(family)).is_ok_and(|text| text.trim() == "0")
}

fn switch_of(interface: &str) -> String {
    format!("/proc/sys/net/ipv4/conf/{interface}/forwarding")
}

/// Whether the host forwards IPv4, but not what arrives on this interface.
fn is_disabled_on(interface: &str) -> bool {
    !is_disabled(Family::V4)
        && fs::read_to_string(switch_of(interface)).is_ok_and(|text| text.trim() == "0")
}

/// Turns forwarding on again for a bridge of ours. Where that fails, [`blocked_interfaces`] names it.
pub(super) fn restore_on(bridge: &str) {
    if is_disabled_on(bridge) {
        let _ = fs::write(switch_of(bridge), "1");
    }
}

/// The bridge and the interfaces of the default routes, where they do not forward.
pub(super) fn blocked_interfaces(bridge: &str) -> Result<Vec<String>, WireError> {
    let (mut wire, mut names) = (Wire::open(NETLINK_ROUTE)?, vec![bridge.to_owned()]);
    let defaults = route::routes(&mut wire)?.into_iter().filter(|route| route.to.is_default());
    for index in defaults.filter_map(|route| route.by) {
        names.extend(route::link_at(&mut wire, index)?.map(|link| link.name));
    }
    names.retain(|name| is_disabled_on(name));
    Ok(names)
}

pub(super) fn is_guarded(wire: &mut Wire, family: Family) -> Result<bool, WireError> {
    Ok(!nft::comments(wire, GUARD_TABLE, family)?.is_empty())
}

/// The IP versions for which Starling is responsible for forwarding.
#[derive(Debug, Default)]
pub(super) struct Guard(Vec<Family>);

impl Guard {
    /// Installs the guard if forwarding is off, or adopts an existing one. Call it before
    /// enabling forwarding.
    pub(super) fn claim(
        &mut self,
        wire: &mut Wire,
        family: Family,
        links: &[Link],
    ) -> Result<(), StepError> {
        let step = || format!("make table {GUARD_TABLE}");
        let failed = |source| StepError::Kernel { step: step(), source };
        if is_disabled(family) || is_guarded(wire, family).map_err(failed)? {
            install(wire, family, links).map_err(failed)?;
            self.0.push(family);
        }
        Ok(())
    }

    /// Restores the guard after a flush, and exempts bridges created since.
    pub(super) fn restore(&self) -> Result<(), WireError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let links = route::bridges(&mut Wire::open(NETLINK_ROUTE)?)?;
        let mut wire = Wire::open(NETLINK_NETFILTER)?;
        self.0.iter().try_for_each(|family| install(&mut wire, *family, &links))
    }

    /// Disables forwarding and removes the guard. Both stay if another agent or engine has an
    /// interface, since its containers depend on forwarding.
    pub(super) fn release(&self) -> Result<(), BridgeError> {
        let links = route::links(&mut Wire::open(NETLINK_ROUTE)?)?;
        if links.iter().any(|link| is_container_interface(&link.name)) {
            return Ok(self.restore()?);
        }
        let mut wire = Wire::open(NETLINK_NETFILTER)?;
        for &family in &self.0 {
            let (path, value) = (sysctl(family).to_owned(), "0");
            fs::write(&path, value).map_err(|source| StepError::Switch { path, value, source })?;
            nft::remove_table_of(&mut wire, GUARD_TABLE, family)?;
        }
        Ok(())
    }
}

/// Releases the guard of an agent that died just before it created its bridge, or just after it
/// removed it.
pub fn release_unused_guard() -> Result<(), BridgeError> {
    let guarded = || {
        let (mut wire, mut families) = (Wire::open(NETLINK_NETFILTER)?, Vec::new());
        for family in [Family::V4, Family::V6] {
            families.extend(is_guarded(&mut wire, family)?.then_some(family));
        }
        Ok::<_, WireError>(families)
    };
    if guarded()?.is_empty() {
        return Ok(());
    }
    // Another agent may be between the same two steps.
    let _turn = super::home::turn();
    Guard(guarded()?).release()
}

fn install(wire: &mut Wire, family: Family, links: &[Link]) -> Result<(), WireError> {
    let (wanted, present) = (rules(links), nft::comments(wire, GUARD_TABLE, family)?);
    if wanted.iter().all(|(comment, _)| present.contains(comment)) {
        return Ok(());
    }
    nft::replace_forward_chain(wire, GUARD_TABLE, family, wanted)
}

/// The guard's rules, each with the comment that identifies it.
fn rules(links: &[Link]) -> Vec<(String, Expressions)> {
    let mut rules = vec![
        ("replies".to_owned(), Rule::default().known().accept()),
        ("published ports".to_owned(), Rule::default().redirected().accept()),
    ];
    for prefix in prefixes() {
        let rule = Rule::default().input_prefix(&prefix).accept();
        rules.push((format!("containers on {prefix}"), rule));
    }
    // With br_netfilter, frames switched within one bridge pass the forward hook too.
    for Link { name, is_bridge, .. } in links {
        if *is_bridge && !is_container_interface(name) {
            let rule = Rule::default().came_by(Must::Be, name).leaves_by(Must::Be, name).accept();
            rules.push((format!("switched within {name}"), rule));
        }
    }
    rules.push(("forwarding was enabled for containers only".to_owned(), Rule::default().drop()));
    rules
}
