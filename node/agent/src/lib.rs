//! The agent: the event loop, and the `Service` that every front end calls.
//!
//! A module imports only from lower layers. `node/docs/architecture.md` shows them.

pub mod access;
mod agent;
mod backups;
pub mod containers;
pub mod error;
pub mod event_loop;
mod fitness;
pub mod frameworks;
pub mod host;
pub mod images;
mod jobs;
pub mod kubernetes;
mod maintenance;
mod monitoring;
mod network;
mod objects;
pub mod peer;
mod projects;
pub mod service;
pub mod store;
mod tasks;
pub mod upgrades;
pub mod usage;
mod volumes;

pub use gossip::IDENTITY_FILE;

pub use self::projects::outdated::set_aside;
pub use self::projects::storage::deployed_volume;
