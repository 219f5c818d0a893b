//! The public API: request, response and error types, job building and job files.
//!
//! The CLI and the agent share this crate, so both build the same spec from the same request.

pub mod access;
pub mod actions;
pub mod decode;
pub mod deploy;
pub mod file;
pub mod forecast;
pub mod frameworks;

pub mod image_types;
pub mod job;
pub mod member_types;
pub mod network;
pub mod objects;
pub mod query;
pub mod remote;
pub mod session;
pub mod submit;
pub mod text;
pub mod times;
pub mod types;

pub mod volumes;

pub use starling_core::effect::{Ack, Description};
pub use starling_core::event;
