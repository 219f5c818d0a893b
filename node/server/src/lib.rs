//! The HTTP front end. It identifies callers and translates requests into `Service` calls.

pub mod auth;
mod body;
pub mod dashboard;
mod docker;
mod kubernetes;
pub mod listen;
mod marathon;
mod mesos;
pub mod streams;
mod v1;
mod zookeeper;
