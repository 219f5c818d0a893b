//! Mirrors the blocks of replicated volumes between nodes.
//!
//! ```text
//! task ─▶ ext4 ─▶ loop ─▶ FUSE file ─▶ daemon ─▶ image
//!                                        └─ encrypted stream ─▶ replica's daemon ─▶ image
//! ```
//!
//! Each node has one daemon, which outlives the agent. `mirror-core` makes its decisions. The agent
//! sends it a [`Plan`] and mounts what it exports.
//!
//! Invariant: the daemon never touches a file system that it serves. Killed there, it could not exit.

mod backup;
mod channel;
mod client;
mod control;
mod daemon;
mod device;
mod frames;
mod image;
mod link;
pub mod mounts;
mod peers;
mod replica;
mod snapshot;
mod source;
mod state_file;
mod store;
mod volume;

use std::sync::{Mutex, MutexGuard, PoisonError};

use gossip_core::id::NodeId;

pub use self::backup::{Snapshot, discard_snapshots};
pub use self::client::Client;
pub use self::control::{Config, LinkStatus, Plan, Status, VolumePlan, VolumeStatus};
pub use self::daemon::daemon_main;
pub use self::frames::reencode_frame;
pub use self::store::{Draft, Store};

pub type Goal = mirror_core::Goal<NodeId>;
pub type Record = mirror_core::Record<NodeId>;
pub type Term = mirror_core::Term<NodeId>;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn now() -> mirror_core::Millis {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    (time.tv_sec * 1000 + time.tv_nsec / 1_000_000).cast_unsigned()
}

fn unix_seconds() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
