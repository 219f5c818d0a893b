//! What kube-apiserver does to an object between a request and storage. Pure.
//!
//! A write is decoded or patched, normalized, defaulted, attributed to its field manager and
//! validated. Nothing here knows which fields Starling supports. The test `kubernetes/differential`
//! compares the results with kube-apiserver's.

pub mod defaults;
mod field_set;
pub mod managed;
mod merge;
pub mod patch;
pub mod protobuf;
pub mod quantity;
pub mod schema;
mod strategic;
mod types;
pub mod validation;

#[cfg(test)]
mod tests;
