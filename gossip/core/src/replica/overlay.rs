//! The address plan of the cluster network, which every node computes without a leader.
//!
//! The range is cut into blocks of 1,024 addresses. The first three quarters are node blocks: a
//! node states its block on its card, and a claim states its number in that block. The last quarter
//! holds service addresses, which derive from names.
//!
//! Invariant: nodes with the same state agree on who owns each block and service address.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

pub use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::id::{ContentHash, NodeId};
use crate::labels::Labels;
use crate::moment::WallTime;
use crate::object::{Blob, Kind, ObjectName};
use crate::state::State;

/// The prefix length of a node's block.
pub const BLOCK_PREFIX: u8 = 22;
const BLOCK_SIZE: u16 = 1 << (32 - BLOCK_PREFIX);

/// Numbers 1 and 2 of a block belong to the node.
const FIRST_TASK: u16 = 3;

/// The most networks that a card lists, and that are excluded from the range.
pub const NETWORKS_MAX: usize = 32;

/// From 12,288 nodes down to 3.
const PREFIXES: std::ops::RangeInclusive<u8> = 8..=20;

/// The label of a node that opens every ingress port on all its addresses.
const ENTRY_LABEL: &str = "starling.entry";

pub fn is_entry_node(labels: &Labels) -> bool {
    labels.get(ENTRY_LABEL).is_some_and(|value| value.is_empty() || value == "true")
}

/// What a node publishes about its end of the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayCard {
    /// Its WireGuard public key.
    pub key: Blob,
    /// Its WireGuard UDP port; 0 while unknown.
    pub port: u16,
    /// `None` if all blocks are taken.
    pub block: Option<u32>,
    /// When it chose the block. Of two nodes with one block, the earlier keeps it.
    pub since: WallTime,
    /// Its host's routes that overlap the cluster's range.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<Ipv4Net>,
    /// The floating addresses on its LANs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floating: Vec<FloatingState>,
}

/// The fields of an [`OverlayCard`] that the agent learns from its host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OverlayReport {
    pub port: u16,
    pub networks: Vec<Ipv4Net>,
    pub floating: Vec<FloatingState>,
}

impl OverlayCard {
    pub fn report(&self) -> OverlayReport {
        OverlayReport {
            port: self.port,
            networks: self.networks.clone(),
            floating: self.floating.clone(),
        }
    }
}

/// One node's part in a floating address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingState {
    pub address: Ipv4Addr,
    /// The node's MAC address on that LAN.
    pub mac: [u8; 6],
    pub holds: bool,
}

/// The value of a floating address's object. Each has its own, so that additions never conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingAddress {
    pub address: Ipv4Addr,
}

impl FloatingAddress {
    pub fn object(address: Ipv4Addr) -> ObjectName {
        ObjectName::new(Kind::Overlay, "", &address.to_string())
    }
}

/// Cluster-wide settings, stored as one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OverlaySettings {
    pub subnet: Range,
    pub http_port: u16,
    pub https_port: u16,
    pub acme_directory: String,
    pub acme_email: Option<String>,
    /// PEM certificates that are trusted for the ACME directory, beside the host's.
    pub acme_ca: Option<String>,
    /// Trades the time to detect a failure for less idle traffic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub metered: bool,
}

impl Default for OverlaySettings {
    fn default() -> Self {
        Self {
            // Outside the defaults of Docker, Podman, Tailscale, Kubernetes and the local bridge.
            subnet: Range { base: u32::from_be_bytes([10, 64, 0, 0]), prefix: 12 },
            http_port: 80,
            https_port: 443,
            acme_directory: "https://acme-v02.api.letsencrypt.org/directory".to_owned(),
            acme_email: None,
            acme_ca: None,
            metered: false,
        }
    }
}

impl OverlaySettings {
    pub fn object() -> ObjectName {
        ObjectName::new(Kind::Overlay, "", "")
    }
}

/// The value of a network object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSettings {
    /// A container that has only internal networks cannot leave the cluster network.
    pub internal: bool,
    pub labels: BTreeMap<String, String>,
    /// The ranges of its fixed addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<Ipv4Net>,
    /// Set for a macvlan network, which has no `subnets`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lan: Option<crate::container::Lan>,
}

/// The IPv4 range of the cluster network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Range {
    base: u32,
    prefix: u8,
}

impl Range {
    pub fn base(self) -> Ipv4Addr {
        self.base.into()
    }

    pub fn prefix(self) -> u8 {
        self.prefix
    }

    /// How many nodes it has a block for.
    pub fn blocks(self) -> u32 {
        (1 << (BLOCK_PREFIX - self.prefix)) / 4 * 3
    }

    /// The address with this number in a node's block.
    pub fn address(self, block: u32, number: u16) -> Ipv4Addr {
        let offset = block % self.blocks() * u32::from(BLOCK_SIZE) + u32::from(number % BLOCK_SIZE);
        (self.base + offset).into()
    }

    /// Whether the cluster can do without this part of the range, which is at most an eighth.
    pub fn can_exclude(self, network: &Ipv4Net) -> bool {
        network.prefix_len() >= self.prefix + 3
            && network.addr().to_bits() >> (32 - self.prefix) == self.base >> (32 - self.prefix)
    }

    fn is_excluded(self, block: u32, excluded: &[Ipv4Net]) -> bool {
        let (first, last) = (self.address(block, 0), self.address(block, BLOCK_SIZE - 1));
        excluded.iter().any(|network| network.network() <= last && first <= network.broadcast())
    }

    /// A service's address: the first free one from the hash of its name on.
    pub fn service_address(
        self,
        name: &str,
        taken: &BTreeSet<Ipv4Addr>,
        excluded: &[Ipv4Net],
    ) -> Option<Ipv4Addr> {
        let first = self.base + self.blocks() * u32::from(BLOCK_SIZE);
        let count = self.blocks() / 3 * u32::from(BLOCK_SIZE);
        let free = || {
            let all = from_hash(name.as_bytes(), count).map(|offset| first + offset);
            all.filter(|it| is_usable(*it)).map(Ipv4Addr::from).filter(|it| !taken.contains(it))
        };
        let is_outside =
            |address: &Ipv4Addr| !excluded.iter().any(|network| network.contains(address));
        free().find(is_outside).or_else(|| free().next())
    }
}

/// Some programs take an address that ends in 0 or 255 for a network or a broadcast.
fn is_usable(address: u32) -> bool {
    !matches!(address % 256, 0 | 255)
}

/// All numbers below `count`, starting at one that the seed selects.
fn from_hash(seed: &[u8], count: u32) -> impl Iterator<Item = u32> + use<> {
    let [a, b, c, d, ..] = *ContentHash::of(seed).as_bytes();
    let start = u32::from_be_bytes([a, b, c, d]) % count;
    (start..count).chain(0..start)
}

/// The next free task number after `last`, so that a number just released is reused last.
pub fn next_task_number(last: u16, taken: &BTreeSet<u16>) -> Option<u16> {
    let start = last.saturating_add(1).clamp(FIRST_TASK, BLOCK_SIZE);
    let mut all = (start..BLOCK_SIZE).chain(FIRST_TASK..start);
    all.find(|it| is_usable(u32::from(*it)) && !taken.contains(it))
}

/// The number of a service's replica. It derives from the name, so it is the same after each start.
pub fn stable_task_number(name: &str, taken: &BTreeSet<u16>) -> Option<u16> {
    let start = from_hash(name.as_bytes(), BLOCK_SIZE.into()).next()?;
    next_task_number(u16::try_from(start).ok()?, taken)
}

impl FromStr for Range {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('/').and_then(|(base, prefix)| {
            let (base, prefix) = (base.parse::<Ipv4Addr>().ok()?, prefix.parse().ok()?);
            let is_unicast = (1..224).contains(&base.octets()[0])
                && !base.is_loopback()
                && !base.is_link_local();
            (is_unicast && PREFIXES.contains(&prefix) && u32::from(base) << prefix == 0)
                .then(|| Self { base: base.into(), prefix })
        });
        parsed.ok_or_else(|| {
            format!(
                "{text:?} is not a range such as 10.64.0.0/12: the prefix length is {} to {}, and \
                 no host bit is set",
                PREFIXES.start(),
                PREFIXES.end()
            )
        })
    }
}

impl TryFrom<String> for Range {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Range> for String {
    fn from(range: Range) -> Self {
        range.to_string()
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base(), self.prefix)
    }
}

/// The owner of each block that some card names.
pub fn block_owners<'a>(
    range: Range,
    cards: impl Iterator<Item = (NodeId, &'a OverlayCard)>,
) -> BTreeMap<u32, NodeId> {
    let wishes = cards.filter_map(|(node, card)| Some((card.since, node, card.block?)));
    let wishes: BTreeSet<_> = wishes.filter(|it| it.2 < range.blocks()).collect();
    wishes.into_iter().rev().map(|(_, node, block)| (block, node)).collect()
}

/// The block that `node` should state: its present one, unless another node owns that or it overlaps
/// a member's network.
pub fn choose_block(
    range: Range,
    node: NodeId,
    owners: &BTreeMap<u32, NodeId>,
    excluded: &[Ipv4Net],
) -> Option<u32> {
    let own = owners.iter().find(|(_, owner)| **owner == node).map(|(block, _)| *block);
    let free = from_hash(node.as_bytes(), range.blocks()).filter(|it| !owners.contains_key(it));
    own.into_iter().chain(free).find(|block| !range.is_excluded(*block, excluded))
}

impl State {
    pub fn overlay_settings(&self) -> OverlaySettings {
        self.value(&OverlaySettings::object()).unwrap_or_default()
    }

    pub fn floating_addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.values(Kind::Overlay).map(|(_, FloatingAddress { address })| address)
    }

    /// The parts of the range that members reach without Starling: their hosts' routes, and the /24
    /// around each of their addresses.
    pub fn excluded_networks(&self, range: Range) -> Vec<Ipv4Net> {
        let addresses = self.nodes().flat_map(|(_, card)| &card.addresses);
        let around = addresses.filter_map(|address| {
            Ipv4Net::new(address.strip_prefix("/ip4/")?.split('/').next()?.parse().ok()?, 24).ok()
        });
        let routes = self.overlay_cards().flat_map(|(_, card)| card.networks.iter().copied());
        let all = around.chain(routes).filter(|network| range.can_exclude(network));
        let all: BTreeSet<_> = all.map(|network| network.trunc()).collect();
        all.into_iter().take(NETWORKS_MAX).collect()
    }

    /// The members that take part in the overlay.
    pub fn overlay_cards(&self) -> impl Iterator<Item = (NodeId, &OverlayCard)> {
        self.nodes().filter_map(|(node, card)| Some((*node, card.overlay.as_deref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> Range {
        text.parse().expect("a range")
    }

    #[test]
    fn the_earlier_of_two_nodes_keeps_a_block_and_the_other_moves() {
        let range = range("10.0.0.0/20");
        let card = |since| OverlayCard {
            key: Blob(Vec::new()),
            port: 0,
            block: Some(1),
            since: WallTime(since),
            networks: Vec::new(),
            floating: Vec::new(),
        };
        let (early, late) = ((NodeId::new([9; 32]), card(1)), (NodeId::new([1; 32]), card(2)));
        for order in [[&early, &late], [&late, &early]] {
            let owners = block_owners(range, order.into_iter().map(|(node, it)| (*node, it)));
            assert_eq!(choose_block(range, early.0, &owners, &[]), Some(1));
            assert!(matches!(choose_block(range, late.0, &owners, &[]), Some(0 | 2)));
        }
        let full = (0..3).map(|block| (block, early.0)).collect();
        assert_eq!(choose_block(range, late.0, &full, &[]), None);
    }

    #[test]
    fn service_addresses_are_distinct_and_lie_above_the_node_blocks() {
        let (range, mut taken) = (range("10.0.0.0/20"), BTreeSet::new());
        while let Some(address) = range.service_address("default/db", &taken, &[]) {
            assert!(address > range.address(2, 1023) && address < Ipv4Addr::new(10, 0, 16, 0));
            assert!(taken.insert(address));
        }
        assert_eq!(taken.len(), 4 * 254);
    }

    #[test]
    fn blocks_and_service_addresses_avoid_the_networks_of_members() {
        let (range, node) = (range("10.0.0.0/20"), NodeId::new([1; 32]));
        let excluded =
            ["10.0.1.0/24", "10.0.11.128/25", "10.0.12.0/23"].map(|it| it.parse().expect("valid"));
        for own in 0..3 {
            assert_eq!(choose_block(range, node, &[(own, node)].into(), &excluded), Some(1));
        }
        for name in 0..100 {
            let address = range.service_address(&name.to_string(), &BTreeSet::new(), &excluded);
            assert!(address > Some(Ipv4Addr::new(10, 0, 14, 0)));
        }
    }

    #[test]
    fn task_numbers_go_round_until_the_block_is_full() {
        let (mut taken, mut last) = (BTreeSet::new(), 700);
        while let Some(number) = next_task_number(last, &taken) {
            assert!(taken.insert(number) && (FIRST_TASK..BLOCK_SIZE).contains(&number));
            last = number;
        }
        assert_eq!((taken.len(), last), (4 * 254 - 2, 700));
    }

    #[test]
    fn only_an_empty_or_true_label_makes_an_entry_node() {
        let is_entry = |value: &str| is_entry_node(&[(ENTRY_LABEL.into(), value.into())].into());
        assert_eq!(["", "true", "false", "no"].map(is_entry), [true, true, false, false]);
        assert!(!is_entry_node(&Labels::new()));
    }

    #[test]
    fn only_aligned_unicast_ranges_parse() {
        for text in ["10.0.0.1/16", "10.0.0.0/21", "8.0.0.0/7", "127.0.0.0/8", "240.0.0.0/8", "x"] {
            assert!(text.parse::<Range>().is_err(), "{text}");
        }
        assert_eq!(range("10.64.0.0/12").blocks(), 768);
    }
}
