//! Moves what a Starling cluster knows: admission, swarm, journal, documents, feed.
//!
//!     agent ──entries──▶ scribe ──fsync──▶ loop ──frames──▶ peers
//!     agent ◀──events─── loop ◀──reports── scribe ◀──records── peers
//!
//! `gate` and `gatekeeper` decide who becomes a connection at all, by what
//! `members` and `invitations` know of grants and removals; `link` and
//! `sync` carry logs and market messages; `scribe`, `journal`, `knowledge` and
//! `quarantine` turn records into state that survives; `feed` is the one loop
//! between them. This crate knows what peers say and what of it holds; it
//! knows nothing of placing work or of running it. `watch` keeps the connections
//! of the watch ring, whose rules are `gossip_core::watch`; they also say who is
//! connected with whom, where not all are.
//!
//! *Invariants:* nothing but admission is spoken with a peer whose grant was
//! not verified. Nothing is sent, told or acknowledged before it is on the
//! disk. No byte of a peer reaches a live document but through the quarantine.

mod address;
mod alarm;
mod api;
mod backlog;
mod book;
mod budget;
mod copy;
mod curt;
mod disk;
mod document;
mod documents;
mod doors;
mod feed;
mod former;
mod gate;
mod gatekeeper;
mod handle;
mod identity;
mod invitations;
mod join;
mod journal;
mod journal_error;
mod knowledge;
mod lan;
mod lazy;
mod leads;
mod link;
mod listen;
mod members;
mod names;
mod nuisance;
mod one_socket;
mod overlay;
mod quarantine;
pub mod raw;
mod receipts;
mod rescue;
mod scribe;
mod start;
mod stored;
mod stream;
mod suspects;
mod swarm;
mod sync;
mod threshold;
pub mod trial;
mod unsigned;
mod verified;
mod watch;

pub use alarm::Alarm;
pub use api::{
    Busy, CopyError, Entry, Event, Failure, Flawed, InviteError, Invited, OpenStreamError, Peer,
    Say, Transport,
};
pub use former::{SetAsideError, set_aside};
pub use gossip_core::room::Room;
pub use handle::Gossip;
pub use identity::{IdentityError, load_identity};
pub use join::JoinError;
pub use journal_error::JournalError;
pub use rescue::damaged_journal;
pub use start::{Config, Purpose, StartError, Started, start};
pub use stream::PeerStream;
