//! The blocks of a copy at one instant. Each is saved to a temporary file before its first change.
//!
//! Invariant: a snapshot never fails a write to its copy. It fails itself instead, and for good.

use std::io;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

use super::blocks::{BLOCK, BitSet, Block};
use super::disk::{Directory, File};
use crate::locked;

const NAME: &str = "snapshot";

pub(crate) struct Snapshot {
    directory: Directory,
    pub(crate) size: u64,
    /// Sparse and without a name. A block has the same offset as in the image.
    file: File,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    saved: BitSet,
    /// The saved blocks that were damaged.
    damaged: BitSet,
    failure: Option<String>,
}

pub(crate) fn damaged_block(number: u64) -> io::Error {
    let cause = format!("block {number} is damaged, and no other copy has repaired it");
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

impl Snapshot {
    pub(crate) async fn new(directory: Directory, size: u64) -> io::Result<Self> {
        let file = directory.open(NAME).await?;
        directory.remove(&[NAME]).await?;
        file.run(|file| file.set_length(size)).await?;
        Ok(Self { directory, size, file, state: Mutex::default() })
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = locked(&self.state);
        state.failure.clone().map_or(Ok(state), |why| Err(io::Error::other(why)))
    }

    /// Frees its space. The first reason is kept.
    pub(crate) async fn fail(&self, why: &str) {
        locked(&self.state).failure.get_or_insert_with(|| why.to_owned());
        let _freed_when_closed = self.file.run(|file| file.set_length(0)).await;
    }

    pub(crate) fn needs(&self, mut numbers: Range<u64>) -> bool {
        self.state().is_ok_and(|state| {
            numbers.any(|number| number < self.size / BLOCK && !state.saved.contains(number))
        })
    }

    /// Must precede every write to the copy, under its lock.
    pub(super) async fn preserve(&self, blocks: &[Block]) {
        let save = async {
            if self.directory.free_bytes().await? < blocks.len() as u64 * BLOCK {
                let cause = "there is no space for the blocks that changed during the backup";
                return Err(io::Error::other(cause));
            }
            for block in blocks {
                if self.needs(block.number..block.number + 1) {
                    self.save(block.number, &block.bytes, block.is_intact()).await?;
                }
            }
            Ok(())
        };
        if let Err(error) = save.await {
            self.fail(&error.to_string()).await;
        }
    }

    /// Call it under the copy's lock.
    pub(crate) async fn save(&self, number: u64, bytes: &[u8], is_intact: bool) -> io::Result<()> {
        self.file.write(number * BLOCK, bytes).await?;
        let mut state = self.state()?;
        state.saved.set(number, true);
        state.damaged.set(number, !is_intact);
        Ok(())
    }

    /// Returns the snapshot's content of blocks that were just read from the copy. A block that a
    /// writer has changed meanwhile was saved first.
    pub(crate) async fn restore(&self, blocks: &[Block]) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for block @ &Block { number, .. } in blocks {
            let is_saved = self.state()?.saved.contains(number);
            if self.state()?.damaged.contains(number) || !(is_saved || block.is_intact()) {
                return Err(damaged_block(number));
            }
            match is_saved {
                true => bytes.extend(self.file.read(number * BLOCK..(number + 1) * BLOCK).await?),
                false => bytes.extend_from_slice(block.content()),
            }
        }
        Ok(bytes)
    }

    /// Fails unless every read so far has returned the right data.
    pub(crate) async fn check(&self) -> io::Result<()> {
        self.file.sync().await?;
        self.state().map(drop)
    }
}
