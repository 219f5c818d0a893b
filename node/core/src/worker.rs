//! Runs work on this node: `bidding` owns its capacity, `allocations` its tasks.

pub mod allocation;
pub(crate) mod allocations;
pub mod bidder;
pub(crate) mod bidding;
pub mod footprint;
pub mod gpus;
pub mod health;
pub mod ledger;
pub mod sidecar;
pub mod stock;
