//! Tests of `crate::policy`, driven through whole cores.

mod affinity;
mod constraints;
mod dependencies;
mod host_paths;
mod quota;
mod volumes;
