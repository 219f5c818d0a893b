//! The HTTP front end. It identifies callers and translates requests into `Service` calls.

pub mod auth;
pub mod dashboard;
pub mod listen;
mod marathon;
mod mesos;
mod v1;
mod zookeeper;
