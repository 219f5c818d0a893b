//! An unwritten file that holds disk space for the writes that sparse copies have yet to receive.
//!
//! A file system accepts data long before it writes it, and other programs may fill the disk meanwhile.
//! The file covers what the file systems have allocated, and a cushion for the time until they learn
//! that the disk is full. A write that finds no space takes it from here.

use std::io;
use std::path::Path;
use std::sync::Mutex;

use mirror_core::Millis;

use super::disk::RESERVE_BYTES;
use crate::host::{File, Host};
use crate::locked;

const NAME: &str = "spare";
const STEP_BYTES: u64 = 8 << 20;
/// The write that would take this last part fails, and its volume closes. The part is then released, so
/// that the volume can be mounted again, and a task can start and delete files.
const LAST_BYTES: u64 = 5 * STEP_BYTES;
const LAST_AFTER: Millis = 5_000;

#[derive(Default)]
pub(crate) struct Spare(Mutex<Option<Held>>);

struct Held {
    file: Box<dyn File>,
    bytes: u64,
    /// When a write was first refused the last part.
    exhausted: Option<Millis>,
}

impl Held {
    fn open(host: &dyn Host, path: &Path) -> io::Result<Self> {
        let file = host.open(path)?;
        let found = file.metadata()?;
        let bytes = found.length.min(found.allocated) / STEP_BYTES * STEP_BYTES;
        file.set_length(bytes).map(|()| Self { file, bytes, exhausted: None })
    }

    fn is_last_due(&self, now: Millis) -> bool {
        self.exhausted.is_some_and(|at| now >= at + LAST_AFTER)
    }

    fn resize(&mut self, bytes: u64) -> io::Result<()> {
        // Another program may have been faster. Truncation then frees what was reserved of it.
        if bytes < self.bytes || self.file.reserve(self.bytes..bytes).is_ok() {
            self.bytes = bytes;
        }
        self.exhausted.take_if(|_| !(1..=LAST_BYTES).contains(&self.bytes));
        self.file.set_length(self.bytes)
    }
}

impl Spare {
    /// `owed` is what the sparse copies lack of their data, or `None` if there is no such copy.
    /// Returns how much more they may take in all. That is negative if they have taken too much.
    pub(crate) fn balance(
        &self,
        host: &dyn Host,
        root: &Path,
        owed: Option<u64>,
    ) -> io::Result<i64> {
        let (mut slot, path) = (locked(&self.0), root.join(NAME));
        if slot.as_ref().is_some_and(|held| held.file.metadata().is_ok_and(|own| own.is_deleted)) {
            *slot = None;
        }
        let held = match (&mut *slot, owed) {
            (Some(held), Some(_)) => Some(held),
            // A full disk may have no space for the file's name.
            (slot @ None, Some(_)) => Held::open(host, &path).ok().map(|held| slot.insert(held)),
            (slot, None) => {
                *slot = None;
                host.remove(&path)?;
                None
            }
        };
        let (space, bytes) = (host.space()?, held.as_ref().map_or(0, |held| held.bytes));
        let wanted = gossip_core::mirror::cushion_bytes(space.total) + owed.unwrap_or(0);
        let possible = bytes + space.free.saturating_sub(RESERVE_BYTES);
        let is_due = held.as_ref().is_some_and(|held| held.is_last_due(host.now()));
        let next = Some(wanted.min(possible) / STEP_BYTES * STEP_BYTES);
        let next = next.filter(|next| !is_due || *next > bytes).unwrap_or(0);
        if let Some(held) = held.filter(|_| next != bytes) {
            held.resize(next)?;
        }
        Ok((bytes + space.free).cast_signed() - (wanted + RESERVE_BYTES).cast_signed())
    }

    /// Gives some space back to the disk. Returns false if there is none to give.
    pub(crate) fn release(&self, now: Millis) -> bool {
        let mut slot = locked(&self.0);
        let Some(held) = slot.as_mut().filter(|held| held.bytes > 0) else { return false };
        if held.bytes > LAST_BYTES {
            return held.resize(held.bytes - STEP_BYTES).is_ok();
        }
        held.exhausted.get_or_insert(now);
        held.is_last_due(now) && held.resize(0).is_ok()
    }
}
