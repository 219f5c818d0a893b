//! What people say of a node, and how it gets there when the node is away.
//!
//! Only a node itself writes its card, so nobody can be of another mind about it. Whoever cannot
//! reach it keeps a note on its own card, until the node's card says that it was heeded.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::job::labels::NODE_LABEL_BYTES_MAX;
use crate::job::pool::{Pool, PoolName};

/// What is said of a node from now on; the rest stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Labels by name; without a value it is said no more.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Option<String>>,
    /// The same of its pools.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<PoolName, Option<Pool>>,
    /// Whether it takes no new work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cordoned: Option<bool>,
    /// That, and what runs goes elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
}

/// How a node is emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// How long batches may go on, in milliseconds.
    pub deadline_ms: u64,
    /// Whether copies go that keep files there, which the next ones lack.
    #[serde(default)]
    pub leaves_files: bool,
    /// Whether the node's volumes are moved to other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_volumes: bool,
}

/// What a node was not there to hear.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Which node.
    pub to: NodeId,
    /// Greater than that of every word to that node of which its writer knew.
    pub number: u64,
    /// What.
    pub said: Description,
}

/// A card's part in that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
    /// For others, in their order.
    pub left: Vec<Note>,
    /// The number of each writer's last one for this node.
    pub heeded: BTreeMap<NodeId, u64>,
    /// That of the last word on whether this node takes work: no note before it undoes that.
    pub last_word: u64,
    /// The same of the labels and pools that were spoken of last, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<String, u64>,
}

/// So many names are remembered; each travels with the card.
const NAMED_MAX: usize = 32;

/// How a pool is called among them; no label has that sign.
fn of_pool(name: &PoolName) -> String {
    format!("={name}")
}

impl Notes {
    /// Whether there never were any.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Up to which number the notes of `writer` were heeded.
    pub fn heeded(&self, writer: &NodeId) -> u64 {
        self.heeded.get(writer).copied().unwrap_or(0)
    }

    /// The number of the last word on anything.
    pub fn latest(&self) -> u64 {
        self.named.values().copied().fold(self.last_word, u64::max)
    }

    /// Notes what the word of that number spoke of.
    pub fn hear(&mut self, said: &Description, number: u64) {
        if said.cordoned.is_some() || said.drain.is_some() {
            self.last_word = number;
        }
        let names = said.labels.keys().cloned().chain(said.pools.keys().map(of_pool));
        // Of a label that is taken away anything may be said.
        let names = names.filter(|name| name.len() <= NODE_LABEL_BYTES_MAX);
        self.named.extend(names.map(|name| (name, number)));
        let mut by_age = Vec::from_iter(std::mem::take(&mut self.named));
        by_age.sort_by_key(|(_, number)| Reverse(*number));
        self.named = by_age.into_iter().take(NAMED_MAX).collect();
    }

    /// Takes the labels and pools out of a note of that number of which a later word spoke.
    pub fn outrank(&self, said: &mut Description, number: u64) {
        let holds = |name: &str| self.named.get(name).is_none_or(|last| *last <= number);
        said.labels.retain(|name, _| holds(name));
        said.pools.retain(|name, _| holds(&of_pool(name)));
    }
}
