//! The commands for Kubernetes clients and control planes.

pub(super) mod config;
mod kubelet;
mod mirror;
pub(super) mod node;
