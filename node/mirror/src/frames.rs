//! What daemons send each other.
//!
//! A connection starts with a [`Hello`]. Values are a big-endian length and CBOR. A stream of blocks
//! then consists of frames: a kind, a number, a length and bytes.

use std::io::{self, Read, Write};

use gossip_core::codec;
use gossip_core::id::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Term;

/// The largest write, frame or value.
pub(crate) const BYTES_MAX: usize = 1 << 20;

/// Daemons of 0.2.0 (1ab78a3a) send none.
pub(crate) type Greeting = Option<Box<mirror_core::Message<NodeId>>>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Hello {
    /// Protocol messages follow, each with its volume.
    Messages,
    /// The reply is a `Result` with a [`Welcome`].
    Blocks { volume: u64, term: Term, size: u64, greeting: Greeting },
}

/// What tells the primary how much to compare.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) incarnation: u64,
    pub(crate) image: u64,
    pub(crate) seal: Option<u64>,
    pub(crate) mount_mark: Vec<u8>,
    pub(crate) checkpoint: Option<u64>,
    pub(crate) greeting: Greeting,
}

/// The replica answers `Flush`, `Compare` and `Commit` with a frame of the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Alive,
    /// The number is the offset.
    Write,
    Flush,
    /// A region and its hashes. The reply has a bit for each block that differs.
    Compare,
    /// The replica syncs all earlier writes, and stores the number as its checkpoint. The first one
    /// completes the resync.
    Commit,
    Seal,
    Grow,
}

const KINDS: [Kind; 7] =
    [Kind::Alive, Kind::Write, Kind::Flush, Kind::Compare, Kind::Commit, Kind::Seal, Kind::Grow];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub(crate) kind: Kind,
    pub(crate) number: u64,
    pub(crate) bytes: &'a [u8],
}

impl<'a> Frame<'a> {
    pub(crate) fn new(kind: Kind, number: u64) -> Self {
        Self { kind, number, bytes: &[] }
    }

    pub(crate) fn length(&self) -> u64 {
        13 + self.bytes.len() as u64
    }

    pub(crate) fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&[&[self.kind as u8][..], &self.number.to_be_bytes()].concat())?;
        write_bytes(to, self.bytes)
    }

    pub(crate) fn read(from: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<Self> {
        let mut head = [0; 9];
        from.read_exact(&mut head)?;
        let [kind, number @ ..] = head;
        let kind = *KINDS.get(usize::from(kind)).ok_or_else(|| invalid("unknown frame"))?;
        Ok(Self { kind, number: u64::from_be_bytes(number), bytes: read_bytes(from, buffer)? })
    }
}

pub(crate) fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

fn write_bytes(to: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    to.write_all(&u32::try_from(bytes.len()).map_err(invalid)?.to_be_bytes())?;
    to.write_all(bytes)
}

fn read_bytes<'a>(from: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > BYTES_MAX {
        return Err(invalid("a frame is too large"));
    }
    if buffer.len() < length {
        *buffer = vec![0; length];
    }
    from.read_exact(&mut buffer[..length]).map(|()| &buffer[..length])
}

/// A value with its length.
pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    write_bytes(&mut bytes, &codec::to_cbor(value).map_err(invalid)?).map(|()| bytes)
}

pub(crate) fn write_value(to: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    to.write_all(&encode(value)?)?;
    to.flush()
}

pub(crate) fn read_value<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    codec::from_cbor(read_bytes(from, &mut Vec::new())?).map_err(invalid)
}

/// Decodes the first frame and encodes it again, for fuzzing.
pub fn reencode_frame(mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    Frame::read(&mut bytes, &mut Vec::new())?.write(&mut encoded).map(|()| encoded)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn frames_survive_encoding_and_truncated_ones_are_refused() -> io::Result<()> {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for kind in KINDS.into_iter().cycle().take(700) {
            let (bytes, mut encoded) = (vec![rng.random(); rng.random_range(0..9000)], Vec::new());
            let frame = Frame { kind, number: rng.random(), bytes: &bytes };
            frame.write(&mut encoded)?;
            assert_eq!(encoded.len() as u64, frame.length());
            assert_eq!(Frame::read(&mut &encoded[..], &mut Vec::new())?, frame);
            assert!(reencode_frame(&encoded[..rng.random_range(0..encoded.len())]).is_err());
        }
        Ok(())
    }
}
