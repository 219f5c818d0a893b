//! Network policies, resolved to addresses. Pure.
//!
//! The router enforces them inside the cluster network, and the host enforces them on the bridge.
//! No rule is in a pod's own network namespace, where `NET_ADMIN` could remove it.

pub(in crate::net) mod chains;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::plan::{Replica, Service};

/// The exceptions to the rule that containers connect if they share a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub ingress: AllowList,
    /// Covers only this node's pods.
    pub egress: AllowList,
    /// The networks that other namespaces may reach.
    pub open_networks: BTreeSet<String>,
    /// The isolated pods of this node, each with the prefix of its tasks' ids.
    #[serde(skip)]
    pub local_tasks: BTreeMap<Ipv4Addr, String>,
    /// No container may open a connection to its host or beyond. The bridge enforces this.
    #[serde(skip)]
    pub is_confined: bool,
}

/// The policies of one direction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowList {
    /// These pods have only the connections that a grant allows.
    pub isolated: BTreeSet<Ipv4Addr>,
    pub grants: Vec<Grant>,
}

/// Allows connections between isolated pods and their peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub pods: BTreeSet<Ipv4Addr>,
    pub peers: BTreeSet<Ipv4Addr>,
    /// More peers, inside or outside the cluster.
    pub ranges: Vec<RangeInclusive<IpAddr>>,
    /// Whether the HTTP proxy is a peer.
    pub admits_proxy: bool,
    /// Destination ports. `None` allows every port and protocol.
    pub ports: Option<Vec<PortRange>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortRange {
    /// The IP protocol number of TCP, UDP or SCTP.
    pub protocol: u8,
    pub first: u16,
    pub last: u16,
}

impl Grant {
    pub fn has_peer(&self, address: Ipv4Addr) -> bool {
        self.peers.contains(&address)
            || self.ranges.iter().any(|range| range.contains(&IpAddr::V4(address)))
    }
}

impl Filter {
    /// Whether a client may reach the service without sharing a network with it.
    pub(super) fn opens(&self, service: &Service, client: &Replica) -> bool {
        let admits = |grant: &Grant| {
            grant.has_peer(client.address)
                && service.replicas.iter().any(|replica| grant.pods.contains(&replica.address))
        };
        client.is_on_default_network()
            && (!self.open_networks.is_disjoint(&service.networks)
                || self.ingress.grants.iter().any(admits))
    }
}
