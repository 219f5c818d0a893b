//! Lets nodes shut down in any order without stalling a primary that still has writes to flush.
//!
//! A node that shuts down stays until the primary releases it. A primary that is shutting down too
//! releases nobody until it has unmounted. One that stays takes the only vote if the remaining voters
//! are no majority. It returns the votes when it leaves too, so that any majority can start again.
//! Both are ordinary changes of the record, so safety does not depend on this file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Node, Peer, Record};

/// How far a node's shutdown has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Presence {
    #[default]
    Staying,
    /// It is stopping its tasks and unmounting its volumes.
    Closing,
    /// It exits as soon as no primary needs it.
    Leaving,
}

/// Whether the exit of the leaving voters would leave no majority. `peers` have replied lately.
pub(crate) fn loses_majority<N: Node>(record: &Record<N>, peers: &BTreeMap<N, Peer>) -> bool {
    let voters = record.voters.keys().filter_map(|node| peers.get(node));
    let remaining = voters.clone().filter(|peer| peer.presence != Presence::Leaving).count();
    remaining < record.majority() && remaining < voters.count()
}
