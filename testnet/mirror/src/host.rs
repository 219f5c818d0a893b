//! A simulated host: a disk with a write cache, and the process that loses its state in a crash.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mirror_core::{Input, Machine, Millis, Position, Stored, Term};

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
    /// The term in which it is the primary.
    pub(crate) term: Option<Term<Id>>,
    /// What each unfinished flush promises.
    pub(crate) flushes: BTreeMap<u64, Writes>,
    pub(crate) synced: u64,
    /// The replicas that it has connected to in this term.
    pub(crate) known: BTreeSet<Id>,
}

impl Host {
    pub(crate) fn boot(me: Id, now: Millis, nonce: u64, saved: Stored<Id>, disk: Writes) -> Self {
        let mut machine = Machine::start(me, now, nonce, saved.clone());
        // These disks lose no synced write, so no copy needs to be ahead of another.
        let position = Position { origin: 1, ..Position::default() };
        machine.handle(now, Input::Position(position), &mut Vec::new());
        Self {
            now,
            machine,
            saved,
            cache: disk,
            disk,
            term: None,
            flushes: BTreeMap::new(),
            synced: 0,
            known: BTreeSet::new(),
        }
    }
}

/// An ordered connection from a primary to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Stream {
    pub(crate) term: Term<Id>,
    pub(crate) frames: VecDeque<Frame>,
    pub(crate) confirmations: VecDeque<u64>,
    pub(crate) is_compared: bool,
    /// The primary has yet to notice. Confirmations that were sent may still arrive.
    pub(crate) is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Frame {
    Write(Writes),
    Resync(Writes),
    Flush(u64),
}
