//! Two agents with one key: a data directory that was copied, or restored elsewhere while its
//! host lives.
//!
//! Every member that hears who came first turns the other one away. Neither takes new work, for
//! only people know which is the copy; what they run goes on.

use crate::id::NodeId;

/// What a node knows of another agent that has its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// This member turned the other one away.
    Outside(NodeId),
    /// This member is connected to the other one, and turned this node away.
    Inside(NodeId),
}
