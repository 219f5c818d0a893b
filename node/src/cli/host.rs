//! Commands that manage the agent on this host.

pub(crate) mod backup;
pub(crate) mod confirmed;
mod daemon;
pub(crate) mod doctor;
pub(crate) mod down;
pub(crate) mod guard;
mod listeners;
pub(crate) mod paths;
pub(crate) mod plan;
pub(crate) mod service;
pub(crate) mod settings;
mod subnet;
pub(crate) mod up;
