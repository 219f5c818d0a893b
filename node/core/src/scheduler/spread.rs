//! Which node is next where a group's copies are to be spread over what nodes say of themselves.
//!
//! Of the places that the first label names the one with the fewest copies, within it the same by
//! the second label, and so on; among equals the price decides, as everywhere. Only whoever calls
//! for bids needs to know where the copies are: a bidder sees its own.

use std::collections::BTreeMap;

use gossip_core::id::NodeId;
use gossip_core::labels::Labels;
use gossip_core::spread::Spread;

/// The places of a node, from the largest to the smallest.
type Path = Vec<Option<String>>;

/// How many copies there are in each place; empty where nobody asked to spread them.
#[derive(Clone, Debug, Default)]
pub struct Sharing {
    paths: BTreeMap<NodeId, Path>,
    copies: BTreeMap<Path, u32>,
}

impl Sharing {
    /// Over these labels, among these nodes.
    pub fn over<'a>(
        spreads: &[Spread],
        nodes: impl Iterator<Item = (&'a NodeId, &'a Labels)>,
    ) -> Self {
        let path = |labels: &Labels| -> Path {
            spreads.iter().map(|spread| spread.of(labels).map(str::to_owned)).collect()
        };
        let nodes = nodes.filter(|_| !spreads.is_empty());
        let paths = nodes.map(|(node, labels)| (*node, path(labels))).collect();
        Self { paths, copies: BTreeMap::new() }
    }

    /// Whether it matters where copies are.
    pub fn is_asked_for(&self) -> bool {
        !self.paths.is_empty()
    }

    /// One more copy there.
    pub fn take(&mut self, node: &NodeId) {
        for length in 1..=self.paths.get(node).map_or(0, Vec::len) {
            let place = self.paths[node][..length].to_vec();
            *self.copies.entry(place).or_default() += 1;
        }
    }

    /// How many copies there are around a node, in the largest place first.
    pub fn around(&self, node: &NodeId) -> Vec<u32> {
        let path = self.paths.get(node).map_or(&[][..], Vec::as_slice);
        let places = (1..=path.len()).map(|length| &path[..length]);
        places.map(|place| self.copies.get(place).copied().unwrap_or(0)).collect()
    }
}
