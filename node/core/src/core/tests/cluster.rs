//! Tests of `crate::cluster`, driven through whole cores.

mod adverts;
pub(super) mod card;
mod caution;
mod disk_full;
mod duplicate_key;
mod fitness;
mod membership;
