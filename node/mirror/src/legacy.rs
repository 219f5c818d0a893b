//! How daemons of 0.2.0 compare copies: by SHA-256 hashes of the content, 64 blocks at a time.

use std::ops::Range;

use aws_lc_rs::digest::{SHA256, digest};

use crate::storage::blocks::Block;

pub(crate) const GROUP_BLOCKS: u64 = 64;
const HASH_BYTES: usize = 16;

pub(crate) fn blocks_of(group: u64) -> Range<u64> {
    group.saturating_mul(GROUP_BLOCKS)..group.saturating_add(1).saturating_mul(GROUP_BLOCKS)
}

/// The hash of a block of zeros is zeros, or absent.
pub(crate) fn hashes(blocks: &[Block]) -> Vec<u8> {
    let mut all = Vec::new();
    for (index, block) in blocks.iter().enumerate().filter(|(_, block)| !block.bytes.is_empty()) {
        all.resize(index * HASH_BYTES, 0);
        all.extend_from_slice(&digest(&SHA256, &block.bytes).as_ref()[..HASH_BYTES]);
    }
    all
}

/// The blocks that are wrong, or differ from the other copy's hashes.
pub(crate) fn differing<'a>(blocks: &'a [Block], other: &[u8]) -> Vec<&'a Block> {
    let own = hashes(blocks);
    let hash = |all: &[u8], block: &Block| {
        let index = (block.number % GROUP_BLOCKS) as usize;
        all.as_chunks::<HASH_BYTES>().0.get(index).copied().unwrap_or_default()
    };
    blocks
        .iter()
        .filter(|block| !block.is_intact() || hash(&own, block) != hash(other, block))
        .collect()
}

pub(crate) fn bit(block: u64) -> u64 {
    1 << (block % GROUP_BLOCKS)
}
