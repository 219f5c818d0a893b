//! The blocks of an image at one instant. Each is copied to a temporary file before its first change.
//!
//! Invariant: a snapshot never fails a write to its image. It fails itself instead, and for good.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::image::{BLOCK_BYTES, Image};
use crate::locked;

const BLOCK: u64 = BLOCK_BYTES as u64;

#[derive(Debug)]
pub(crate) struct Snapshot {
    image: Arc<Image>,
    size: u64,
    /// Sparse and without a name. A block has the same offset as in the image.
    copies: File,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// A bit for each block that is in the file of copies.
    copied: BTreeMap<u64, u64>,
    failure: Option<String>,
}

impl State {
    fn is_copied(&self, block: u64) -> bool {
        self.copied.get(&(block / 64)).is_some_and(|word| (word >> (block % 64)) & 1 == 1)
    }

    /// The runs of whole blocks in a range that are copied, or that are not.
    fn runs(&self, bytes: Range<u64>, is_copied: bool) -> Vec<Range<u64>> {
        let mut runs = Vec::<Range<u64>>::new();
        let blocks = bytes.start / BLOCK..bytes.end.div_ceil(BLOCK);
        for block in blocks.filter(|block| self.is_copied(*block) == is_copied) {
            match runs.last_mut() {
                Some(run) if run.end == block * BLOCK => run.end += BLOCK,
                _ => runs.push(block * BLOCK..(block + 1) * BLOCK),
            }
        }
        runs
    }
}

impl Snapshot {
    pub(crate) fn new(image: Arc<Image>, copies: File) -> Self {
        Self { size: image.size(), image, copies, state: Mutex::default() }
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = locked(&self.state);
        state.failure.clone().map_or(Ok(state), |why| Err(io::Error::other(why)))
    }

    /// Frees its space. The first reason is kept.
    pub(crate) fn fail(&self, why: impl ToString) {
        locked(&self.state).failure.get_or_insert_with(|| why.to_string());
        let _freed_when_closed = self.copies.set_len(0);
    }

    /// Must precede every write to the image.
    pub(crate) fn preserve(&self, offset: u64, length: usize) {
        let bytes = offset..self.size.min(offset + length as u64);
        let result = self.state().and_then(|mut state| self.copy(&mut state, bytes));
        if let Err(error) = result {
            self.fail(error);
        }
    }

    fn copy(&self, state: &mut State, bytes: Range<u64>) -> io::Result<()> {
        for run in state.runs(bytes, false) {
            if self.image.free_bytes()? < run.end - run.start {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "there is no space for the blocks that changed during the backup",
                ));
            }
            let mut old = vec![0; (run.end - run.start) as usize];
            self.image.read(run.start, &mut old)?;
            self.copies.write_all_at(&old, run.start)?;
            for block in run.start / BLOCK..run.end / BLOCK {
                *state.copied.entry(block / 64).or_default() |= 1 << (block % 64);
            }
        }
        Ok(())
    }

    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        // Writers do not wait for this read. A block that they change meanwhile is copied first.
        self.image.read(offset, buffer)?;
        let (state, end) = (self.state()?, offset + buffer.len() as u64);
        for run in state.runs(offset..end, true) {
            let (from, to) = (run.start.max(offset), run.end.min(end));
            let part = &mut buffer[(from - offset) as usize..(to - offset) as usize];
            self.copies.read_exact_at(part, from)?;
        }
        Ok(())
    }

    /// Changes only the snapshot. Mounting it replays its journal.
    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset.saturating_add(bytes.len() as u64);
        if end > self.size {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut state = self.state()?;
        self.copy(&mut state, offset..end)?;
        self.copies.write_all_at(bytes, offset)
    }

    /// Fails unless every read so far has returned the right data.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.copies.sync_data()?;
        self.state().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::image::REGION_BYTES;

    const SIZE: usize = 2 * REGION_BYTES as usize;

    #[test]
    fn the_image_and_its_snapshot_do_not_see_each_others_writes() -> io::Result<()> {
        for seed in 0..8 {
            let (directory, mut random) = (tempfile::tempdir()?, StdRng::seed_from_u64(seed));
            let image = Image::create(directory.path(), SIZE as u64)?;
            let writer = image.acquire()?;
            let mut live: Vec<u8> = (0..SIZE).map(|_| random.random()).collect();
            writer.write(0, &live)?;
            let (snapshot, mut kept) = (image.snapshot()?, live.clone());
            for _ in 0..200 {
                let start = random.random_range(0..SIZE);
                let range = start..SIZE.min(start + random.random_range(1..5 * BLOCK_BYTES));
                let mut bytes = vec![random.random(); range.len()];
                match random.random_range(0..3) {
                    0 => {
                        writer.write(start as u64, &bytes)?;
                        live[range].copy_from_slice(&bytes);
                    }
                    1 => {
                        snapshot.write(start as u64, &bytes)?;
                        kept[range].copy_from_slice(&bytes);
                    }
                    _ => {
                        snapshot.read(start as u64, &mut bytes)?;
                        assert!(bytes == kept[range], "seed {seed}");
                    }
                }
            }
            let mut all = vec![0; SIZE];
            image.read(0, &mut all)?;
            assert!(all == live, "seed {seed}");
            snapshot.read(0, &mut all)?;
            assert!(all == kept, "seed {seed}");
            snapshot.check()?;
        }
        Ok(())
    }

    #[test]
    fn a_replaced_snapshot_fails_and_the_image_stays_writable() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let image = Image::create(directory.path(), SIZE as u64)?;
        let (writer, old, new) = (image.acquire()?, image.snapshot()?, image.snapshot()?);
        assert!(old.read(0, &mut [0; 3]).is_err() && old.check().is_err());
        new.fail("a test");
        writer.write(0, b"new")?;
        assert!(new.read(0, &mut [0; 3]).is_err());
        Ok(())
    }
}
