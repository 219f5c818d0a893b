//! The agent: the event loop, and the `Service` that every front end calls.

pub mod access;
pub mod containers;
pub mod event_loop;
pub mod frameworks;
pub mod images;
pub mod kubernetes;
mod network;
mod objects;
pub mod peer;
pub mod service;
pub mod store;
pub mod systemd;
pub mod tasks;
pub mod usage;
mod volumes;
