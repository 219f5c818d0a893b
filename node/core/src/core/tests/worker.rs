//! Tests of `crate::worker`, driven through whole cores.

mod gang;
mod lifecycle;
mod partition_heal;
mod preemption;
mod rebalance;
mod reschedule;
pub(super) mod rolling_update;
mod shared_network;
mod sidecars;
mod successors;
