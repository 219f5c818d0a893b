//! Spreading: over what labels say the copies of a group are shared out, in Docker Swarm's words.
//!
//!     spread=node.labels.zone
//!
//! A wish, never a reason not to run: where one place has no room, another one gets more.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::job::labels::{Labels, label_of_nodes, shown};

/// The most of one group: a building, a floor, a rack, and room to spare.
pub const SPREADS_MAX: usize = 8;

/// One label whose values are to have equally many copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Spread {
    label: String,
}

/// Why a text says nothing of how to spread.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("spread: {0:?} is not a node label; write it like spread=node.labels.zone")]
pub struct BadSpread(String);

impl Spread {
    /// What a node says there; nodes that say nothing are a place of their own.
    pub fn of<'a>(&self, labels: &'a Labels) -> Option<&'a str> {
        labels.get(&self.label).map(String::as_str)
    }
}

impl FromStr for Spread {
    type Err = BadSpread;

    fn from_str(text: &str) -> Result<Self, BadSpread> {
        let about = text.strip_prefix("spread=").unwrap_or(text).trim();
        let label = label_of_nodes(about).ok_or_else(|| BadSpread(shown(text)))?;
        Ok(Self { label: label.to_owned() })
    }
}

impl TryFrom<String> for Spread {
    type Error = BadSpread;

    fn try_from(text: String) -> Result<Self, BadSpread> {
        text.parse()
    }
}

impl From<Spread> for String {
    fn from(spread: Spread) -> Self {
        spread.to_string()
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node.labels.{}", self.label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_named_as_swarm_does_and_nothing_else_is_one() {
        for text in ["spread=node.labels.zone", "node.labels.zone", "spread=engine.labels.zone"] {
            let spread: Spread = text.parse().expect("a label");
            assert_eq!(spread.to_string(), "node.labels.zone");
        }
        for text in ["", "zone", "spread=node.hostname", "binpack=node.labels.zone"] {
            assert!(text.parse::<Spread>().is_err(), "{text}");
        }
    }
}
