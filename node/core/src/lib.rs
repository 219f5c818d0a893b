//! What a Starling node decides, as pure machines.
//!
//!     submit ─▶ driver ─call─▶ bidder (hold) ─bid─▶ tender ─award─▶ claim ─▶ launch ─▶ outcome
//!
//! `Core` composes the parts and is all that the agent (or the simulator)
//! steps: `handle(now, dice, input, out)`. Effects are plain values; whoever
//! performs them reports back with another input.
//!
//! *Invariant:* no clock, no randomness of its own, no I/O, no async.

pub mod changes;
pub mod cluster;
pub mod core;
pub mod effect;
pub mod event;
pub mod fetch;
mod jobs;
pub mod leases;
mod outbox;
pub mod policy;
pub mod problems;
pub mod project_order;
pub mod scheduler;
pub mod upgrade;
pub mod view;
pub mod worker;

pub use crate::cluster::{liveness, verdicts};
pub use crate::core::Core;
pub use crate::policy::once::Sides;
pub use crate::policy::promise;
pub use crate::scheduler::tender;
pub use crate::worker::{allocation, bidder, gpus, health, ledger, stock};
