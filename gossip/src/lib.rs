//! Moves what a Starling cluster knows: admission, swarm, journal, documents, feed.
//!
//!     agent ──entries──▶ writer ──fsync──▶ loop ──frames──▶ peers
//!     agent ◀──events─── loop ◀──reports── writer ◀──records── peers
//!
//! `gate` and `gatekeeper` decide who becomes a connection at all, by what
//! `members` and `invitations` know of grants and removals; `link` and
//! `sync` carry logs and market messages; `writer`, `journal`, `log_state` and
//! `quarantine` turn records into state that survives; `feed` is the one loop
//! between them. This crate knows what peers say and what of it holds; it
//! knows nothing of placing work or of running it. `watch` keeps the connections
//! of the watch ring, whose rules are `gossip_core::watch`; they also say who is
//! connected with whom, where not all are.
//!
//! *Invariants:* nothing but admission is spoken with a peer whose grant was
//! not verified. Nothing is sent, told or acknowledged before it is on the
//! disk. No byte of a peer reaches a live document but through the quarantine.

mod admission;
mod alarm;
mod api;
mod feed;
mod handle;
pub mod raw;
mod replication;
pub mod sealing;
mod start;
mod store;
mod transport;
pub mod trial;
mod watch;

pub use admission::identity::{FILE as IDENTITY_FILE, IdentityError, load_identity};
pub use admission::join::JoinError;
pub use alarm::Alarm;
pub use api::{
    Busy, CopyError, Entry, Event, Failure, Flawed, InviteError, Invited, OpenStreamError, Peer,
    Say, Transport,
};
pub use gossip_core::room::Room;
pub use handle::Gossip;
pub use start::{Config, Purpose, StartError, Started, start};
pub use store::archive::{SetAsideError, set_aside};
pub use store::journal_error::JournalError;
pub use store::recovery::damaged_journal;
pub use transport::probe::is_running;
pub use transport::stream::PeerStream;

/// The format of the journal that this build writes.
pub const JOURNAL_FORMAT: u32 = store::journal::FORMAT;
