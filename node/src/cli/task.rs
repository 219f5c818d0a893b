//! Commands that act on running tasks.

pub(crate) mod cp;
pub(crate) mod exec;
pub(crate) mod follow;
mod inside;
pub(crate) mod logs;
pub(crate) mod port_forward;
pub(crate) mod tasks;
pub(crate) mod terminal;
pub(crate) mod typing;
