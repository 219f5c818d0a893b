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
mod client;
mod control;
mod daemon;
mod export;
mod frames;
pub mod host;
mod link;
pub mod mounts;
mod node;
mod offline;
mod peers;
mod replica;
mod source;
mod storage;
mod store;
pub mod tiebreaker;
mod volume;

use std::sync::{Mutex, MutexGuard, PoisonError};

use gossip_core::id::NodeId;

pub use self::backup::{Snapshot, discard_snapshots};
pub use self::client::{Client, INHERITED};
pub use self::control::{
    CheckpointLabel, CheckpointStatus, Config, LinkStatus, NewCheckpoint, Plan, Rollback, Status,
    Usage, VolumePlan, VolumeStatus,
};
pub use self::daemon::daemon_main;
pub use self::daemon::fuse::check_fuse_request;
pub use self::export::{Blocks, Export, SnapshotExport};
pub use self::frames::reencode_frame;
pub use self::node::Node;
pub use self::offline::{Change, check_space_to_keep, kept_image};
pub use self::storage::checkpoint::reencode_checkpoint;
pub use self::storage::intent::reencode_intent;
pub use self::store::{Draft, Store};
pub use self::volume::{Volume, create_first_state};

pub use mirror_core::{LEASE, PROMOTE_AFTER, Presence, TiebreakerUse};

pub type Goal = mirror_core::Goal<NodeId>;
pub type Record = mirror_core::Record<NodeId>;
pub type Term = mirror_core::Term<NodeId>;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The error of a writer that was replaced. Any other error of a copy closes its volume.
fn fenced() -> std::io::Error {
    let cause = "the volume has another primary or connection";
    std::io::Error::new(std::io::ErrorKind::ConnectionAborted, cause)
}

/// The format of the state files that this build writes.
pub const STATE_FORMAT: u32 = storage::state_file::FORMAT;
