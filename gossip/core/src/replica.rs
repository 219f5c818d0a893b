//! Signed logs and the replicated state that each node builds from them.

pub mod bid_round;
pub mod checkpoint;
pub(crate) mod conflict;
pub mod disk_space;
pub mod fact;
pub(crate) mod index;
pub mod intent;
pub mod log;
pub mod mirror;
pub mod object;
pub mod origin;
pub mod outcomes;
pub mod overlay;
pub mod reboot;
pub mod settings;
pub mod state;
pub mod upgrade;
pub mod volume;
