//! The HTTP front end. It identifies callers and translates requests into `Service` calls.

pub mod auth;
pub mod listen;
mod v1;
