//! The frames of a volume transfer, and of the manifests that it compares.
//!
//! ```text
//! receiver ── manifest of what it has ──▶ sender       once; lets an interrupted transfer resume
//! receiver ◀── differences, End ───────── sender       each pass
//! receiver ── End or Failed ────────────▶ sender       after its disk has everything
//! ```
//!
//! A frame is a big-endian length and CBOR. Frames name entries relative to the last `Enter`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;

use rustix::fs::SeekFrom;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::tree::{Entry, Metadata, Name};

/// The unit in which files are compared and sent.
pub(super) const BLOCK_BYTES: u64 = 128 << 10;

/// Leaves room for large extended attributes.
const FRAME_BYTES_MAX: usize = 4 << 20;

pub(super) type Hash = [u8; 32];

/// Equal stamps mean that a file has not changed: its inode and its change time.
pub(super) type Stamp = (u64, i64, u32);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Frame {
    Enter(Name),
    Leave(Metadata),
    /// Its blocks follow. The receiver keeps the existing content only if `patch` is set.
    File {
        name: Name,
        metadata: Metadata,
        stamp: Option<Stamp>,
        patch: bool,
    },
    /// In a transfer, the block's bytes follow the frame.
    Block {
        index: u64,
        hash: Hash,
    },
    /// A block that is now all zeros.
    Hole {
        index: u64,
    },
    HardLink(Name, Vec<Name>),
    Special(Name, Metadata),
    Remove(Name),
    /// With a [`TreeDigest`], the receiver must verify its copy.
    End(Option<Hash>),
    Failed(String),
}

pub(super) fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid volume transfer: {why}"))
}

impl Frame {
    pub(super) fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).map_err(io::Error::other)?;
        to.write_all(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes())?;
        to.write_all(&bytes)
    }

    pub(super) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let mut length = [0; 4];
        from.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(invalid("a frame is too large"));
        }
        let mut bytes = vec![0; length];
        from.read_exact(&mut bytes)?;
        ciborium::from_reader(bytes.as_slice()).map_err(|error| invalid(&error.to_string()))
    }

    /// The manifest's frame for an entry.
    pub(super) fn of(entry: &Entry, stamp: Option<Stamp>, patch: bool) -> Self {
        match entry {
            Entry::Enter(name, _) => Self::Enter(name.clone()),
            Entry::Leave(metadata) => Self::Leave(metadata.clone()),
            Entry::File(name, metadata, ..) => {
                Self::File { name: name.clone(), metadata: metadata.clone(), stamp, patch }
            }
            Entry::HardLink(name, first) => Self::HardLink(name.clone(), first.clone()),
            Entry::Special(name, metadata) => Self::Special(name.clone(), metadata.clone()),
        }
    }

    /// The name of the entry that this frame starts.
    pub(super) fn name(&self) -> Option<&Name> {
        match self {
            Self::Enter(name) | Self::File { name, .. } => Some(name),
            Self::HardLink(name, _) | Self::Special(name, _) | Self::Remove(name) => Some(name),
            _ => None,
        }
    }
}

/// A hash of all names and metadata. Contents are verified block by block.
#[derive(Default)]
pub(super) struct TreeDigest(Sha256);

impl TreeDigest {
    pub(super) fn add(&mut self, entry: &Entry) -> io::Result<()> {
        let mut frame = Frame::of(entry, None, false);
        if let Frame::Leave(metadata) | Frame::File { metadata, .. } | Frame::Special(_, metadata) =
            &mut frame
        {
            // File systems round times differently.
            metadata.modified.1 = 0;
        }
        frame.write(&mut self.0)
    }

    pub(super) fn finish(self) -> Hash {
        self.0.finalize().into()
    }
}

pub(super) fn hash(bytes: &[u8]) -> Hash {
    Sha256::digest(bytes).into()
}

/// The length of a block in a file of `size` bytes. Zero beyond its end.
pub(super) fn block_length(index: u64, size: u64) -> usize {
    size.saturating_sub(index.saturating_mul(BLOCK_BYTES)).min(BLOCK_BYTES) as usize
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Calls `visit` for each block that is not all zeros. A file that shrinks reads as zeros.
pub(super) fn each_block(
    file: &File,
    size: u64,
    visit: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (mut buffer, mut index) = (vec![0; block_length(0, size)], 0);
    while index * BLOCK_BYTES < size {
        index = match rustix::fs::seek(file, SeekFrom::Data(index * BLOCK_BYTES)) {
            Err(Errno::NXIO) => break,
            offset => offset? / BLOCK_BYTES,
        };
        let (block, mut filled) = (&mut buffer[..block_length(index, size)], 0);
        while filled < block.len() {
            match file.read_at(&mut block[filled..], index * BLOCK_BYTES + filled as u64)? {
                0 => break,
                length => filled += length,
            }
        }
        block[filled..].fill(0);
        if !is_zero(block) {
            visit(index, block)?;
        }
        index += 1;
    }
    Ok(())
}

/// Decodes the first frame of a transfer and encodes it again, for fuzzing.
pub fn reencode_frame(mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    Frame::read(&mut bytes)?.write(&mut encoded).map(|()| encoded)
}
