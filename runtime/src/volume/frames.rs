//! The frames of a volume transfer, and of the manifests that it compares.
//!
//! ```text
//! receiver ── manifest of what it has ──▶ sender       once; lets an interrupted transfer resume
//! receiver ◀── differences, End ───────── sender       each pass
//! receiver ── End or Failed ────────────▶ sender       after its disk has everything
//! ```
//!
//! A frame is a big-endian length and CBOR. Frames name entries relative to the last `Enter`.

use std::io::{self, Read, Write};
use std::ops::Range;

use digest_io::IoWrapper;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::tree::{Entry, Metadata, Name};
use crate::image::chunks::Chunk;

/// Leaves room for large extended attributes.
const FRAME_BYTES_MAX: usize = 4 << 20;

pub(super) type Hash = [u8; 32];

/// Equal stamps mean that a file has not changed: its inode and its change time.
pub(super) type Stamp = (u64, i64, u32);

/// A chunk and its position in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    pub(super) offset: u64,
    pub(super) length: u32,
    hash: Hash,
}

impl Extent {
    pub(super) fn of(offset: u64, bytes: &[u8]) -> Self {
        let chunk = Chunk::of(bytes);
        Self { offset, length: chunk.bytes, hash: *chunk.digest.as_bytes() }
    }

    pub(super) fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.length.into())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Frame {
    Enter(Name),
    Leave(Metadata),
    /// Its chunks follow. The receiver keeps the existing content only if `patch` is set.
    File {
        name: Name,
        metadata: Metadata,
        stamp: Option<Stamp>,
        patch: bool,
    },
    /// A chunk in a manifest.
    Chunk(Extent),
    /// A chunk in a transfer. `compressed` bytes follow the frame.
    Data {
        extent: Extent,
        level: i32,
        compressed: u32,
    },
    /// A part of an old chunk that is now all zeros.
    Hole(Range<u64>),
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

/// A hash of all names and metadata. Contents are verified chunk by chunk.
pub(super) struct TreeDigest(IoWrapper<Sha256>);

impl Default for TreeDigest {
    fn default() -> Self {
        Self(IoWrapper(Sha256::new()))
    }
}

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
        self.0.0.finalize().into()
    }
}

/// Decodes the first frame of a transfer and encodes it again, for fuzzing.
pub fn reencode_frame(mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    Frame::read(&mut bytes)?.write(&mut encoded).map(|()| encoded)
}
