//! What daemons send each other.
//!
//! A connection starts with a [`Hello`]. Values are a big-endian length and CBOR. A stream of blocks
//! then consists of frames: a kind, a number, a length and bytes.

use std::io::{self, Read, Write};

use futures::FutureExt as _;
use gossip_core::codec;
use gossip_core::id::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Term;
use crate::host::{Input, Output};

/// The largest write, frame or value.
pub(crate) const BYTES_MAX: usize = 1 << 20;
pub(crate) const HEAD_BYTES: usize = 13;

pub(crate) type Greeting = Option<Box<mirror_core::Message<NodeId>>>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Hello {
    /// Protocol messages follow, with pings in batches. The reply is an empty value.
    Packets,
    /// The reply is a `Result` with a [`Welcome`].
    Blocks {
        volume: u64,
        term: Term,
        size: u64,
        greeting: Greeting,
        #[serde(default)]
        protocol: Protocol,
        /// Set if the copy is sparse, to the space that the volume's data takes.
        #[serde(default)]
        needed: Option<u64>,
    },
}

/// The version of a block stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Protocol(u32);

impl Default for Protocol {
    fn default() -> Self {
        Self(1)
    }
}

impl Protocol {
    pub(crate) const CURRENT: Self = Self(3);
    /// It knows neither sparse copies nor checkpoints.
    const PREVIOUS: Self = Self(2);

    pub(crate) fn has_checkpoints(self) -> bool {
        self.0 > Self::PREVIOUS.0
    }

    /// Refuses a daemon that cannot keep the copy.
    pub(crate) fn check(self, is_sparse: bool) -> io::Result<()> {
        if self.0 < if is_sparse { Self::CURRENT.0 } else { Self::PREVIOUS.0 } {
            return Err(invalid("a mirror daemon is too old; run `starling upgrade --daemons`"));
        }
        Ok(())
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) incarnation: u64,
    /// Nothing reads this or `mount_mark`, but a daemon of 6799d1ba cannot decode a reply without them.
    #[serde(default)]
    pub(crate) image: u64,
    #[serde(default)]
    pub(crate) mount_mark: Vec<u8>,
    pub(crate) greeting: Greeting,
    #[serde(default)]
    pub(crate) protocol: Protocol,
    /// The count of the copy's position.
    #[serde(default)]
    pub(crate) count: u64,
}

/// Replies have the kind of their request, and come in order. Lists are of little-endian words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A replica sets the number to 1 to be compared again.
    Alive,
    /// The number is the offset.
    Write,
    /// With the position to store. The reply confirms the number, with the milliseconds that it took.
    Flush,
    /// Unused. Kinds are numbered by position, also in the files that `migration` reads.
    Compare,
    /// Ends a resync. It is repeated until the reply's number is 0.
    Commit,
    /// Unused, like `Compare`.
    Seal,
    Grow,
    /// The digests from this region on. Without any, 512 regions are free. The reply lists those that differ.
    Digests,
    /// A region's checksums. The reply lists the blocks that the replica needs.
    Checksums,
    /// The reply has this block, if it is intact.
    Fetch,
    /// A block that the primary could not repair: its checksum, and what is left of it.
    Damaged,
    /// The first block, and one word with the end.
    Discard,
    /// With the number 1, it starts a scrub. The reply's number is 1 while one runs.
    Scrub,
    /// For a sparse copy. The primary sends the space that the data takes, and a replica the most that it
    /// can give. Neither is a reply.
    Space,
    /// With a `NewCheckpoint`. The reply comes once the replica has it, or cannot.
    Checkpoint,
}

const KINDS: [Kind; 15] = [
    Kind::Alive,
    Kind::Write,
    Kind::Flush,
    Kind::Compare,
    Kind::Commit,
    Kind::Seal,
    Kind::Grow,
    Kind::Digests,
    Kind::Checksums,
    Kind::Fetch,
    Kind::Damaged,
    Kind::Discard,
    Kind::Scrub,
    Kind::Space,
    Kind::Checkpoint,
];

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

    /// Writes wait for the next frame of another kind.
    pub(crate) async fn send(self, to: &mut dyn Output) -> io::Result<()> {
        let length = u32::try_from(self.bytes.len()).map_err(invalid)?.to_be_bytes();
        let head = [&[self.kind as u8][..], &self.number.to_be_bytes(), &length].concat();
        to.send([&head, self.bytes], self.kind != Kind::Write).await
    }

    /// The kind, the number and the length.
    pub(crate) fn parse_head(head: &[u8]) -> io::Result<(Kind, u64, usize)> {
        let [kind, number @ .., a, b, c, d] =
            <[u8; HEAD_BYTES]>::try_from(head).map_err(invalid)?;
        let kind = *KINDS.get(usize::from(kind)).ok_or_else(|| invalid("unknown frame"))?;
        Ok((kind, u64::from_be_bytes(number), checked_length([a, b, c, d])?))
    }

    pub(crate) async fn receive(from: &mut dyn Input, buffer: &'a mut Vec<u8>) -> io::Result<Self> {
        let mut head = [0; HEAD_BYTES];
        from.receive(&mut head).await?;
        let (kind, number, length) = Self::parse_head(&head)?;
        buffer.resize(buffer.len().max(length), 0);
        from.receive(&mut buffer[..length]).await?;
        Ok(Self { kind, number, bytes: &buffer[..length] })
    }
}

pub(crate) fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

fn checked_length(bytes: [u8; 4]) -> io::Result<usize> {
    let length = Some(u32::from_be_bytes(bytes) as usize).filter(|length| *length <= BYTES_MAX);
    length.ok_or_else(|| invalid("a frame is too large"))
}

/// A value with its length.
pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let bytes = codec::to_cbor(value).map_err(invalid)?;
    Ok([&u32::try_from(bytes.len()).map_err(invalid)?.to_be_bytes()[..], &bytes].concat())
}

pub(crate) async fn send_value(
    to: &mut dyn Output,
    value: &(impl Serialize + Sync),
) -> io::Result<()> {
    to.send([&encode(value)?, &[]], true).await
}

pub(crate) async fn receive_value<T: DeserializeOwned>(from: &mut dyn Input) -> io::Result<T> {
    let mut length = [0; 4];
    from.receive(&mut length).await?;
    let mut bytes = vec![0; checked_length(length)?];
    from.receive(&mut bytes).await?;
    codec::from_cbor(&bytes).map_err(invalid)
}

/// Takes the result of a transfer with a reader or writer that blocks.
fn blocking<T>(transfer: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    transfer.now_or_never().ok_or(io::ErrorKind::WouldBlock)?
}

pub(crate) fn write_value(to: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    to.write_all(&encode(value)?)?;
    to.flush()
}

pub(crate) fn read_value<T: DeserializeOwned>(from: &mut (impl Read + Send)) -> io::Result<T> {
    blocking(receive_value(from))
}

/// Decodes the first frame and encodes it again, for fuzzing.
pub fn reencode_frame(mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let (mut buffer, mut encoded) = (Vec::new(), Vec::new());
    let frame = blocking(Frame::receive(&mut bytes, &mut buffer))?;
    blocking(frame.send(&mut encoded)).map(|()| encoded)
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
            blocking(frame.send(&mut encoded))?;
            assert_eq!(encoded.len(), HEAD_BYTES + bytes.len());
            assert_eq!(blocking(Frame::receive(&mut &encoded[..], &mut Vec::new()))?, frame);
            assert!(reencode_frame(&encoded[..rng.random_range(0..encoded.len())]).is_err());
        }
        Ok(())
    }
}
