//! Tests of `crate::leases`, driven through whole cores.

mod panels;
mod witness;
