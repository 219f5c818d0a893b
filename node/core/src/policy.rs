//! Scheduling rules as functions of borrowed state.
//!
//! *Invariant:* nothing here changes an owner or emits an effect.

pub(crate) mod admission;
pub(crate) mod affinity;
pub(crate) mod budgets;
pub(crate) mod dependencies;
pub(crate) mod eligibility;
pub(crate) mod feasibility;
pub(crate) mod job_status;
pub(crate) mod network;
pub mod once;
pub(crate) mod placer;
pub mod preemption;
pub(crate) mod priority;
pub mod promise;
pub(crate) mod quota;
pub(crate) mod replacement;
pub mod rollout;
pub(crate) mod sizing;
pub(crate) mod standby;
pub(crate) mod surge;
pub(crate) mod volumes;
