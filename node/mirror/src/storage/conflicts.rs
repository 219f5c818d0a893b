//! Keeps the blocks that a resync overwrites although no checksum says which copy is right.
//!
//! Each entry of the file is the block's number, in eight little-endian bytes, and its content.

use std::io;

use super::blocks::{BLOCK, Block};
use super::disk::Directory;

const CONFLICTS: &str = "conflicts";
const ENTRY_BYTES: u64 = 8 + BLOCK;

pub(crate) async fn count(directory: &Directory) -> io::Result<u64> {
    if !directory.exists(CONFLICTS).await? {
        return Ok(0);
    }
    Ok(directory.open(CONFLICTS).await?.metadata().await?.length / ENTRY_BYTES)
}

/// Fails if the disk lacks the space. The blocks must then not be overwritten.
pub(super) async fn keep(directory: &Directory, blocks: &[Block]) -> io::Result<()> {
    let mut bytes = Vec::new();
    for block in blocks {
        bytes.extend(block.number.to_le_bytes());
        bytes.extend(block.content());
    }
    directory.check_space(bytes.len() as u64).await?;
    let (end, file) = (count(directory).await? * ENTRY_BYTES, directory.open(CONFLICTS).await?);
    file.write(end, &bytes).await?;
    file.sync().await?;
    directory.sync().await
}
