//! A simulated host: a disk with a write cache, and the process that loses its state in a crash.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use mirror_core::{DirtyRegions, Machine, Millis, Stored, Term};

pub(crate) type Id = usize;

/// The content of a copy: one bit for each write.
pub(crate) type Writes = u128;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Host {
    pub(crate) now: Millis,
    pub(crate) machine: Machine<Id>,
    pub(crate) saved: Stored<Id>,
    pub(crate) cache: Writes,
    pub(crate) disk: Writes,
    pub(crate) marks: Marks,
    /// Its disk was reverted to a snapshot, and has not been resynced since.
    pub(crate) is_restored: bool,
    /// The term in which it is the primary.
    pub(crate) term: Option<Term<Id>>,
    /// What each unfinished flush promises.
    pub(crate) flushes: BTreeMap<u64, Writes>,
    pub(crate) synced: u64,
    /// The replicas that it has connected to in this term.
    pub(crate) known: BTreeSet<Id>,
    /// Each write has a region of its own.
    pub(crate) dirty: DirtyRegions<Id>,
}

/// What a disk stores about the content of its copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Marks {
    pub(crate) checkpoint: Option<u64>,
    pub(crate) seal: Option<u64>,
}

impl Host {
    pub(crate) fn boot(me: Id, now: Millis, nonce: u64, saved: Stored<Id>, disk: Writes) -> Self {
        let machine = Machine::start(me, now, nonce, saved.clone());
        Self {
            now,
            machine,
            saved,
            cache: disk,
            disk,
            marks: Marks::default(),
            is_restored: false,
            term: None,
            flushes: BTreeMap::new(),
            synced: 0,
            known: BTreeSet::new(),
            dirty: DirtyRegions::new(None),
        }
    }

    /// Stands for a random checkpoint or seal, which would multiply the states to explore.
    pub(crate) fn digest(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self.cache)
    }
}

/// An ordered connection from a primary to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Stream {
    pub(crate) term: Term<Id>,
    pub(crate) frames: VecDeque<Frame>,
    pub(crate) confirmations: VecDeque<u64>,
    /// The regions that the resync must compare.
    pub(crate) regions: Writes,
    /// The replica's last checkpoint, which arrives with its next confirmation.
    pub(crate) checkpoint: Option<u64>,
    pub(crate) is_compared: bool,
    /// The primary has yet to notice. Confirmations that were sent may still arrive.
    pub(crate) is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Frame {
    Write(Writes),
    /// The primary's content of these regions, and then a checkpoint.
    Commit {
        regions: Writes,
        content: Writes,
        checkpoint: u64,
    },
    Seal(u64),
    Flush(u64),
}
