//! Tests of `crate::policy`, driven through whole cores.

mod affinity;
mod constraints;
mod dependencies;
mod quota;
mod volumes;
