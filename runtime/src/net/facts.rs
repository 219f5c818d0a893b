//! What this host lets us do with its network, in sentences.
//!
//! Looked at before a bridge is promised to anybody, and by whoever explains a host
//! to its owner. Looking changes nothing.

use std::fs;

use libc::{NETLINK_NETFILTER, NETLINK_ROUTE};
use rustix::thread::{CapabilitySet, capabilities};

use super::plan::{Family, Names};
use super::wire::Wire;
use super::{forwarding, host_rules, nft, route};

/// Whether the host passes packets on.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// What a host offers for containers on a bridge.
#[derive(Clone, Debug)]
pub struct NetworkFacts {
    net_admin: bool,
    sys_admin: bool,
    /// Why the kernel's packet rules cannot be used, if so.
    no_rules: Option<String>,
    forwards: Option<bool>,
    /// The same of IPv6; none where the host has it not, or has it switched off.
    forwards6: Option<bool>,
    guarded: bool,
}

/// Why containers cannot be put on a bridge here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bridge network is not available: {reason}; use --network host or none")]
pub struct NoBridge {
    /// What is missing.
    pub reason: String,
}

impl NetworkFacts {
    /// Looks at the calling thread's network namespace.
    pub fn look() -> Self {
        let effective = capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective);
        let mut facts = Self {
            net_admin: effective.contains(CapabilitySet::NET_ADMIN),
            sys_admin: effective.contains(CapabilitySet::SYS_ADMIN),
            no_rules: None,
            forwards: fs::read_to_string(FORWARDING).ok().map(|text| text.trim() != "0"),
            forwards6: forwards6(),
            guarded: false,
        };
        if facts.net_admin {
            let guarded = Wire::open(NETLINK_NETFILTER).and_then(|mut wire| {
                // Fails on a kernel without nf_tables.
                nft::tables(&mut wire)?;
                forwarding::is_guarded(&mut wire, Family::V4)
            });
            match guarded {
                Ok(guarded) => facts.guarded = guarded,
                Err(error) => facts.no_rules = Some(error.to_string()),
            }
        }
        facts
    }

    /// Whether containers can be put on a bridge.
    pub fn bridge(&self) -> Result<(), NoBridge> {
        let no = |reason: &str| Err(NoBridge { reason: reason.to_owned() });
        match &self.no_rules {
            _ if !self.net_admin => no("the agent has no CAP_NET_ADMIN (it does not run as root)"),
            _ if !self.sys_admin => {
                no("the agent has no CAP_SYS_ADMIN, so it cannot enter a container's network")
            }
            Some(said) => no(&format!("the kernel's packet rules (nf_tables) do not work: {said}")),
            None if self.forwards.is_none() => {
                no("/proc/sys/net/ipv4/ip_forward is missing; is /proc mounted?")
            }
            None => Ok(()),
        }
    }

    /// Whether the host passes packets on already, so that nothing has to be switched
    /// on for containers.
    pub fn forwards(&self) -> bool {
        self.forwards == Some(true)
    }

    /// Whether the host passes packets of IPv6 on; none if it has no IPv6.
    pub fn forwards6(&self) -> Option<bool> {
        self.forwards6
    }

    /// Whether Starling enabled forwarding and limits it to container traffic.
    pub fn is_guarded(&self) -> bool {
        self.guarded
    }

    /// What blocks the traffic of the Starling bridges on this host right now, each with its fix.
    pub fn warnings(&self) -> Vec<String> {
        if self.bridge().is_err() {
            return Vec::new();
        }
        match Wire::open(NETLINK_ROUTE).and_then(|mut wire| route::links(&mut wire)) {
            Ok(links) => {
                let bridges = links.iter().filter_map(|link| Names::of_bridge(&link.name));
                bridges.flat_map(|names| host_rules::obstacles(&names)).collect()
            }
            Err(error) => vec![format!("cannot list the network interfaces: {error}")],
        }
    }
}

fn forwards6() -> Option<bool> {
    let switch = |name: &str| fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{name}")).ok();
    let is_on = ["all", "default"]
        .into_iter()
        .all(|of| switch(&format!("{of}/disable_ipv6")).is_some_and(|text| text.trim() == "0"));
    is_on.then(|| switch("all/forwarding").is_some_and(|text| text.trim() != "0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn able() -> NetworkFacts {
        NetworkFacts {
            net_admin: true,
            sys_admin: true,
            no_rules: None,
            forwards: Some(false),
            forwards6: None,
            guarded: false,
        }
    }

    #[test]
    fn a_host_says_why_it_has_no_bridge_and_what_to_use_instead() {
        assert_eq!(able().bridge(), Ok(()));
        let user = NetworkFacts { net_admin: false, sys_admin: false, ..able() };
        assert_eq!(
            user.bridge().expect_err("refused").to_string(),
            "bridge network is not available: the agent has no CAP_NET_ADMIN (it does not run as \
             root); use --network host or none"
        );
        let bare = NetworkFacts { no_rules: Some("not built in".to_owned()), ..able() };
        assert!(bare.bridge().expect_err("refused").reason.ends_with("do not work: not built in"));
        assert!(NetworkFacts { forwards: None, ..able() }.bridge().is_err());
    }
}
