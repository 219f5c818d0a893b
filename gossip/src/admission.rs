//! Decides which peers may connect: node identity, invitations and membership checks.

pub(crate) mod gate;
pub(crate) mod gatekeeper;
pub(crate) mod identity;
pub(crate) mod invitations;
pub(crate) mod join;
pub(crate) mod members;
pub(crate) mod pending_limit;
pub(crate) mod refusal_log;
pub(crate) mod seed_addresses;
