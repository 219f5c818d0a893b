//! A checkpoint that lasts only while it is open, with the blocks that were written to it since.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::blocks::{BLOCK, BitSet, Block};
use super::checkpoint::Checkpoint;
use super::disk::{Directory, File};
use super::layers::Layers;
use crate::{CheckpointLabel, locked};

const NAME: &str = "snapshot";

pub(crate) struct Snapshot {
    pub(crate) checkpoint: Checkpoint,
    /// Sparse. A block has the same offset as in the image.
    changes: File,
    changed: Mutex<BitSet>,
    /// Whether the copy has changed since.
    is_outdated: AtomicBool,
}

async fn unnamed_file(directory: &Directory) -> io::Result<File> {
    let file = directory.open(NAME).await?;
    directory.remove(&[NAME]).await.map(|()| file)
}

impl Snapshot {
    pub(super) async fn new(directory: &Directory, copy: (&Layers, u64)) -> io::Result<Self> {
        let label = CheckpointLabel { name: NAME.to_owned(), ..CheckpointLabel::default() };
        let place = (directory.clone(), unnamed_file(directory).await?);
        let checkpoint = Checkpoint::new(place, copy, label).await?;
        let changes = unnamed_file(directory).await?;
        changes.run(|file| file.set_length(checkpoint.size())).await?;
        Ok(Self { checkpoint, changes, changed: Mutex::default(), is_outdated: false.into() })
    }

    /// Must precede every write to the copy, under its lock.
    pub(super) fn note_write(&self) {
        self.is_outdated.store(true, Ordering::SeqCst);
    }

    /// How many bytes were written to it. Fails if the copy was written too.
    pub(crate) fn changed_bytes(&self) -> io::Result<u64> {
        self.checkpoint.check()?;
        match self.is_outdated.load(Ordering::SeqCst) {
            true => Err(io::Error::other("the volume was written meanwhile")),
            false => Ok(locked(&self.changed).count() * BLOCK),
        }
    }

    /// The first written block from this one on.
    pub(super) async fn next_changed(&self, start: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        let Some(number) = locked(&self.changed).first_from(start) else { return Ok(None) };
        Ok(Some((number, self.changes.read(number * BLOCK..(number + 1) * BLOCK).await?)))
    }

    pub(crate) async fn write(&self, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.changes.write(number * BLOCK, bytes).await?;
        locked(&self.changed).set(number, true);
        self.checkpoint.check()
    }

    /// Returns the snapshot's content of blocks that were just read from the copy.
    pub(crate) async fn content(&self, mut blocks: Vec<Block>) -> io::Result<Vec<u8>> {
        let is_changed = |block: &mut Block| locked(&self.changed).contains(block.number);
        let changed = Vec::from_iter(blocks.extract_if(.., is_changed).map(|block| block.number));
        let original = self.checkpoint.content(&blocks).await?;
        let mut all = BTreeMap::from_iter(blocks.iter().map(|block| block.number).zip(original));
        for number in changed {
            all.insert(number, self.changes.read(number * BLOCK..(number + 1) * BLOCK).await?);
        }
        Ok(Vec::from_iter(all.into_values()).concat())
    }

    /// Fails unless every read so far has returned the right data.
    pub(crate) async fn check(&self) -> io::Result<()> {
        self.changes.sync().await?;
        self.checkpoint.check()
    }
}
