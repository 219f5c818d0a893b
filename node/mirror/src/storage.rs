//! A copy on its disk: the image, a checksum for each block, and the log that keeps the two in step.

pub(crate) mod blocks;
pub(crate) mod buffer;
mod cache;
pub(crate) mod checkpoint;
pub(crate) mod conflicts;
pub(crate) mod copy;
pub(crate) mod disk;
mod image;
pub(crate) mod intent;
pub(crate) mod layers;
mod migration;
pub(crate) mod rollback;
pub(crate) mod snapshot;
mod spare;
pub(crate) mod state_file;
pub(crate) mod superblock;
mod table;

pub(crate) const IMAGE: &str = "image";
pub(crate) const CHECKSUMS: &str = "checksums";
/// An empty file beside an image that reserves no space for its free blocks.
pub(crate) const SPARSE: &str = "sparse";
