//! The changes of an image that its log does not have yet. Like a disk's cache, a crash loses them.

use std::collections::BTreeMap;
use std::ops::Range;

use super::blocks::{BLOCK_BYTES, Checksum, runs};
use super::buffer::{BUFFER_BYTES, Buffer};

const SLOTS: usize = BUFFER_BYTES / BLOCK_BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// Only the checksum changes.
    Kept,
    Discarded,
    Slot(usize),
}

/// Blocks fill the buffers in the order of their arrival, so a large write stays in one piece.
#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<u64, (Checksum, Content)>,
    buffers: Vec<Buffer>,
    slots: usize,
}

impl Cache {
    pub(super) fn len(&self) -> usize {
        self.entries.len().max(self.slots)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Empty bytes discard the block. Without any, only its checksum changes.
    pub(super) fn put(&mut self, number: u64, checksum: Checksum, bytes: Option<&[u8]>) {
        let entry = self.entries.entry(number).or_insert((checksum, Content::Kept));
        let content = match (bytes, entry.1) {
            (None, old) => old,
            (Some([]), _) => Content::Discarded,
            (Some(bytes), old) => {
                let slot = if let Content::Slot(slot) = old { slot } else { self.slots };
                self.slots = self.slots.max(slot + 1);
                self.buffers.resize_with(self.slots.div_ceil(SLOTS), Buffer::new);
                self.buffers[slot / SLOTS][slot % SLOTS * BLOCK_BYTES..][..BLOCK_BYTES]
                    .copy_from_slice(bytes);
                Content::Slot(slot)
            }
        };
        *entry = (checksum, content);
    }

    /// The slots must be in one buffer.
    fn bytes(&self, slot: usize, count: usize) -> &[u8] {
        &self.buffers[slot / SLOTS][slot % SLOTS * BLOCK_BYTES..][..count * BLOCK_BYTES]
    }

    /// The block's new content, which is empty after a discard.
    pub(super) fn get(&self, number: u64) -> Option<&[u8]> {
        match self.entries.get(&number)?.1 {
            Content::Kept => None,
            Content::Discarded => Some(&[]),
            Content::Slot(slot) => Some(self.bytes(slot, 1)),
        }
    }

    pub(super) fn next_written(&self, start: u64) -> Option<u64> {
        let mut entries = self.entries.range(start..);
        entries.find(|(_, entry)| matches!(entry.1, Content::Slot(_))).map(|(number, _)| *number)
    }

    pub(super) fn checksums(&self) -> Vec<(u64, Checksum)> {
        self.entries.iter().map(|(number, (checksum, _))| (*number, *checksum)).collect()
    }

    pub(super) fn discards(&self) -> Vec<Range<u64>> {
        let discarded = self.entries.iter().filter(|(_, entry)| entry.1 == Content::Discarded);
        runs(discarded.map(|(number, _)| *number), u64::MAX)
    }

    /// Adjacent blocks that are also adjacent in memory, with their content.
    pub(super) fn writes(&self) -> Vec<(Range<u64>, &[u8])> {
        let mut runs = Vec::<(Range<u64>, Range<usize>)>::new();
        for (&number, &(_, content)) in &self.entries {
            let Content::Slot(slot) = content else { continue };
            match runs.last_mut() {
                Some((blocks, slots))
                    if (blocks.end, slots.end) == (number, slot) && slot % SLOTS != 0 =>
                {
                    (blocks.end, slots.end) = (number + 1, slot + 1);
                }
                _ => runs.push((number..number + 1, slot..slot + 1)),
            }
        }
        runs.into_iter().map(|(run, slots)| (run, self.bytes(slots.start, slots.len()))).collect()
    }
}
