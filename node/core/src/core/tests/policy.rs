//! Tests of `crate::policy`, driven through whole cores.

mod affinity;
mod constraints;
mod dependencies;
mod host_paths;
mod once;
mod quota;
mod volumes;
