//! The cause of a decline as a value, so that no client has to search its text.
//!
//! The cause travels only in an opinion, which is JSON. An auction carries the bare [`Decline`].

use gossip_core::market::Decline;
use serde::{Deserialize, Serialize};

/// A cause of a decline that a user can remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeclineCause {
    /// A constraint excludes the node.
    Constraint,
    /// The node is cordoned.
    Cordoned,
    /// The job needs `--trust-jobs`.
    NeedsTrust,
    /// The node cannot enforce one of the job's limits.
    UnenforcedLimit,
    /// The job would not fit on the empty node.
    TooLarge,
    /// The job does not fit beside the node's tasks.
    Full,
    /// The node lacks a named resource.
    MissingResource,
    /// Another task publishes the same port.
    PortTaken,
    /// The namespace has used up its quota.
    Quota,
    /// `--near` or `--avoid` excludes the node.
    NearOrAvoid,
    /// The node has reached `--replicas-max-per-node`.
    MaxPerNode,
    /// A cause that a later release added.
    #[serde(other)]
    Unknown,
}

/// A decline with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declined {
    /// What an auction is told.
    pub decline: Decline,
    /// None if only the text describes it.
    pub cause: Option<DeclineCause>,
}

impl Declined {
    pub(crate) fn new(cause: DeclineCause, decline: Decline) -> Self {
        Self { decline, cause: Some(cause) }
    }

    pub(crate) fn unfit(cause: DeclineCause, reason: String) -> Self {
        Self::new(cause, Decline::Unfit { reason })
    }
}

/// Sets the cause only if the variant implies it.
impl From<Decline> for Declined {
    fn from(decline: Decline) -> Self {
        let cause = match decline {
            Decline::TooLarge { .. } => Some(DeclineCause::TooLarge),
            Decline::Full { .. } => Some(DeclineCause::Full),
            Decline::NotBidding { .. } | Decline::Outdated { .. } | Decline::Unfit { .. } => None,
        };
        Self { decline, cause }
    }
}
