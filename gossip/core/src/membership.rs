//! Cluster membership: grants, invitations, removals and failure detection.

pub mod description;
pub mod duplicate_key;
pub mod grant;
pub mod invite;
pub mod removal;
pub mod watch;
