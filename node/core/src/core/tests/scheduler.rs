//! Tests of `crate::scheduler`, driven through whole cores.

mod array_pull;
mod arrays;
mod fast_path;
mod forecast;
pub(super) mod global;
mod lost_tasks;
pub(super) mod pinned;
