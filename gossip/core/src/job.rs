//! The job spec and its parts.

pub mod constraint;
pub mod container;
pub mod dns;
pub mod gpus;
pub mod health;
pub mod labels;
pub mod limits;
pub mod namespace;
pub mod object_ref;
pub mod pod;
pub mod pool;
pub mod quota;
pub mod resource_set;
pub mod resources;
pub mod restart;
pub mod schedule;
pub(crate) mod signal;
pub mod slot;
pub mod spec;
pub mod spread;
