//! Commands for membership, quotas and cluster status.

pub(crate) mod access;
mod addresses;
pub(crate) mod backups;
pub(crate) mod events;
pub(crate) mod framework;
pub(crate) mod invite;
pub(crate) mod login;
pub(crate) mod monitoring;
pub(crate) mod namespace;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod objects;
pub(crate) mod operator;
pub(crate) mod quota;
pub(crate) mod reservation;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod ui;
pub(crate) mod volume;
