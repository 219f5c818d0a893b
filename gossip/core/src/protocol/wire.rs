//! Frames on the persistent stream between two members.
//!
//!     kind u8 │ version u8 │ length u32, big-endian │ payload, bincode or CBOR
//!
//! A kind or version that is not known is skipped, so that newer members can
//! say more; a length above the limit ends the stream.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError, FRAME_BYTES_MAX};
use crate::id::ContentHash;
use crate::membership::watch::Need;
use crate::membership::watch::statement::STATEMENT_BYTES_MAX;
use crate::protocol::advert::{ADVERT_BYTES_MAX, Advert};
use crate::protocol::bulletin::Sealed;
use crate::protocol::indices::Indices;
use crate::protocol::lease::Word;
use crate::protocol::market::{self, CALL_SLOTS_MAX, Call};
use crate::replica::log::{Batch, LogId};

/// Bytes before the payload.
pub const HEADER_BYTES: usize = 6;

/// The version of every kind below.
const VERSION: u8 = 1;

/// The most logs that one vector or pull names.
pub const VECTOR_LOGS_MAX: usize = 16_384;

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// What the sender holds: the next number wanted of each log.
    Vector(Vec<(LogId, u64)>),
    /// Send me these logs from these numbers on.
    Pull(Vec<(LogId, u64)>),
    /// Records.
    Batches(Vec<Batch>),
    /// Everything of this log below this number is on my disk.
    Persisted(LogId, u64),
    /// The sender may be watched.
    Pass(Pass),
    /// A statement about somebody's life, as [`crate::membership::watch::statement::Signed::read`] takes it.
    Said(Vec<u8>),
    /// Somebody came with the receiver's key: is the receiver there still?
    Doubted(u64),
    /// It is; with the number of the question.
    Here(u64),
    /// The receiver comes from this address, as the sender sees it.
    SeenAt(IpAddr),
    /// Where the sender may be reached from outside, for a receiver that it reaches only through
    /// others; answered in the same way.
    Meet(Vec<SocketAddr>),
    /// Both know where: each dials the other now.
    MeetNow,
    /// What the sender has free. It needs no signature: nobody else speaks on its connection.
    Advert(Advert),
    /// What members said of themselves.
    Bulletins(Age, Vec<Sealed>),
    /// Which bulletins the sender has: send me those that are newer.
    Numbers(Vec<(LogId, u64)>),
    /// What the sender keeps this connection for.
    Need(Need),
    /// Say something.
    Ping,
    /// Say this number back at once: the sender times the way.
    Echo(u64),
    /// That number.
    Echoed(u64),
    /// About placing work.
    Market(market::Message),
}

/// When the bulletins of one frame were signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Age {
    /// Just now, and handed on at once: each is a sign of life.
    Fresh,
    /// At some time: their members may be long dead.
    Kept,
}

/// "You may watch me": lets the one it is told to open a watch, in this start of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pass {
    /// Which start.
    pub log: LogId,
    /// To be shown there; it is for one member alone.
    pub token: ContentHash,
}

/// A frame's first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    kind: u8,
    version: u8,
    /// Bytes of payload that follow.
    pub length: usize,
}

/// A frame longer than [`FRAME_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame of {0} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
pub struct TooLong(pub usize);

impl Header {
    /// Reads the first bytes of a frame.
    pub fn read(bytes: [u8; HEADER_BYTES]) -> Result<Self, TooLong> {
        let [kind, version, a, b, c, d] = bytes;
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(TooLong(length));
        }
        Ok(Self { kind, version, length })
    }
}

impl Frame {
    /// The frame with its header.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        match self {
            Frame::Vector(logs) => framed(1, logs),
            Frame::Pull(logs) => framed(2, logs),
            Frame::Batches(batches) => framed(3, batches),
            Frame::Persisted(log, next) => framed(4, &(log, next)),
            Frame::Pass(pass) => with_header(5, &codec::to_cbor(pass)?),
            Frame::Said(statement) => with_header(6, statement),
            Frame::Doubted(number) => framed(7, number),
            Frame::Here(number) => framed(8, number),
            Frame::SeenAt(address) => framed(9, address),
            Frame::Meet(places) => framed(10, places),
            Frame::MeetNow => with_header(11, &[]),
            Frame::Advert(advert) => with_header(12, &codec::to_cbor(advert)?),
            Frame::Bulletins(age, sealed) => framed(13, &(age, sealed)),
            Frame::Numbers(numbers) => framed(14, numbers),
            Frame::Need(need) => framed(15, need),
            Frame::Ping => with_header(19, &[]),
            Frame::Echo(number) => framed(20, number),
            Frame::Echoed(number) => framed(21, number),
            // Kinds of their own: whoever does not know them skips them, and reads on.
            Frame::Market(message @ market::Message::Lease(Word::AskAs { .. })) => {
                framed(22, message)
            }
            Frame::Market(message @ market::Message::Lease(_)) => framed(17, message),
            Frame::Market(message @ market::Message::MakeWay(_)) => framed(18, message),
            Frame::Market(message @ market::Message::Draw(_)) => framed(23, message),
            Frame::Market(message @ market::Message::ReadyFor { .. }) => framed(25, message),
            Frame::Market(market::Message::Call(call)) if call.indices.len() > CALL_SLOTS_MAX => {
                let rest = Call { indices: Indices::default(), ..call.clone() };
                framed(24, &(rest, call.indices.runs()))
            }
            Frame::Market(message) => framed(16, message),
        }
    }

    /// Reads a payload; `None` for what only newer versions know.
    pub fn decode(header: Header, payload: &[u8]) -> Result<Option<Self>, CodecError> {
        if header.version != VERSION {
            return Ok(None);
        }
        Ok(Some(match header.kind {
            1 => Frame::Vector(bounded(codec::from_bincode(payload)?)?),
            2 => Frame::Pull(bounded(codec::from_bincode(payload)?)?),
            3 => Frame::Batches(codec::from_bincode(payload)?),
            4 => {
                let (log, next) = codec::from_bincode(payload)?;
                Frame::Persisted(log, next)
            }
            5 => Frame::Pass(codec::from_cbor(payload)?),
            6 if payload.len() <= STATEMENT_BYTES_MAX => Frame::Said(payload.to_vec()),
            7 => Frame::Doubted(codec::from_bincode(payload)?),
            8 => Frame::Here(codec::from_bincode(payload)?),
            9 => Frame::SeenAt(codec::from_bincode(payload)?),
            10 => Frame::Meet(codec::from_bincode(payload)?),
            11 => Frame::MeetNow,
            12 if payload.len() <= ADVERT_BYTES_MAX => Frame::Advert(codec::from_cbor(payload)?),
            13 => {
                let (age, sealed) = codec::from_bincode(payload)?;
                Frame::Bulletins(age, sealed)
            }
            14 => Frame::Numbers(bounded(codec::from_bincode(payload)?)?),
            15 => Frame::Need(codec::from_bincode(payload)?),
            19 => Frame::Ping,
            20 => Frame::Echo(codec::from_bincode(payload)?),
            21 => Frame::Echoed(codec::from_bincode(payload)?),
            16..=18 | 22 | 23 | 25 => Frame::Market(codec::from_bincode(payload)?),
            24 => {
                let (rest, runs): (Call, _) = codec::from_bincode(payload)?;
                let absurd = || CodecError::Decode("a call for too many slots".to_owned());
                let indices = Indices::from_runs(runs).ok_or_else(absurd)?;
                Frame::Market(market::Message::Call(Call { indices, ..rest }))
            }
            _ => return Ok(None),
        }))
    }
}

fn bounded(logs: Vec<(LogId, u64)>) -> Result<Vec<(LogId, u64)>, CodecError> {
    if logs.len() > VECTOR_LOGS_MAX {
        return Err(CodecError::Decode(format!("{} logs", logs.len())));
    }
    Ok(logs)
}

fn framed<T: Serialize>(kind: u8, payload: &T) -> Result<Vec<u8>, CodecError> {
    with_header(kind, &codec::to_bincode(payload)?)
}

fn with_header(kind: u8, body: &[u8]) -> Result<Vec<u8>, CodecError> {
    let length = u32::try_from(body.len())
        .ok()
        .filter(|&length| length as usize <= FRAME_BYTES_MAX)
        .ok_or_else(|| CodecError::Encode(TooLong(body.len()).to_string()))?;
    let mut frame = Vec::with_capacity(HEADER_BYTES + body.len());
    frame.extend_from_slice(&[kind, VERSION]);
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(body);
    Ok(frame)
}

/// What is said once on a fresh connection, before anything else: admission.
pub mod gate {
    use super::{Deserialize, Serialize};
    use crate::id::{ClusterId, Signature};
    use crate::membership::grant::Chain;
    use crate::membership::invite::{Invitation, Refused};
    use crate::membership::removal::Removal;

    /// The most removals that one hello shows, and their bytes together unless it is one.
    pub const SHOWN_MAX: usize = 4;
    /// See [`SHOWN_MAX`].
    pub const SHOWN_BYTES_MAX: usize = 20 * 1024;

    /// The largest message of admission.
    pub const MESSAGE_BYTES_MAX: usize = 32 * 1024;

    /// The protocol's version; another is refused by name.
    pub const VERSION: u32 = 1;

    /// The dialer's only word.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub struct Hello {
        /// [`VERSION`].
        pub version: u32,
        /// Where the dialer belongs, or wants to.
        pub cluster: ClusterId,
        /// Why it should be let in.
        pub claim: Claim,
        /// What the listener should know before it judges: that it was removed itself, or why
        /// a removal of the dialer that it may believe in is void. At most [`SHOWN_MAX`] count.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub removals: Vec<Removal>,
        /// Which life of the dialer's agent this is.
        #[serde(default, skip_serializing_if = "Life::is_untold")]
        pub life: Life,
    }

    /// A number that an agent has from its start to its end, or until its node moves to another
    /// address: connections of an earlier one are dead, though nobody closed them. The upper half
    /// is random and the agent's, the lower one counts its moves. 0 where it is not told.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    pub struct Life(pub u64);

    impl Life {
        /// The first life of the agent that drew this number.
        pub fn begin(agent: std::num::NonZeroU32) -> Self {
            Self(u64::from(agent.get()) << 32)
        }

        /// The next life of the same agent.
        pub fn next(self) -> Self {
            Self((self.0 & !u64::from(u32::MAX)) | u64::from((self.0 as u32).wrapping_add(1)))
        }

        /// Whether the two are known to be lives of different agents.
        pub fn is_anothers(self, other: Self) -> bool {
            self.is_over(other) && self.0 >> 32 != other.0 >> 32
        }

        /// Whether the other side does not say.
        pub fn is_untold(&self) -> bool {
            *self == Self::default()
        }

        /// Whether `now` is known to be another: then this one is over.
        pub fn is_over(self, now: Self) -> bool {
            self != now && !self.is_untold() && !now.is_untold()
        }
    }

    /// Why a dialer should be let in.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Claim {
        /// It is a member.
        Member {
            /// Proof.
            chain: Chain,
        },
        /// It was invited.
        Invited {
            /// The delegation.
            invitation: Box<Invitation>,
            /// Proof that it holds the secret.
            proof: Signature,
        },
    }

    /// The listener's only word.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Reply {
        /// Welcome back.
        Welcome {
            /// The listener's own proof.
            chain: Chain,
            /// Which life of its agent this is.
            #[serde(default, skip_serializing_if = "Life::is_untold")]
            life: Life,
        },
        /// Welcome; this is yours from now on.
        Granted {
            /// The listener's own proof.
            chain: Chain,
            /// The dialer's.
            yours: Chain,
            /// Which life of the listener's agent this is.
            #[serde(default, skip_serializing_if = "Life::is_untold")]
            life: Life,
        },
        /// No.
        Refused(Refusal),
        /// No: one of the two was removed, or its grant was, and this is the proof.
        Removed {
            /// By whom, and of whom.
            proof: Box<Removal>,
        },
    }

    /// Why not; no more than a stranger may know.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
    pub enum Refusal {
        /// No valid grant for this cluster.
        #[error("not a member of this cluster")]
        NotAMember,
        /// The listener belongs to no cluster yet.
        #[error("the remote host has not joined a cluster")]
        NotReady,
        /// The ring vouches for another agent with the dialer's key, which may have just ended.
        #[error("another agent with this key appears to be running")]
        Elsewhere,
        /// The invitation does not hold.
        #[error(transparent)]
        Invitation(Refused),
        /// Another version of admission.
        #[error("the remote host supports only admission version {0}")]
        Version(u32),
        /// Another agent with the dialer's key is there, and alive.
        #[error(
            "another agent with this host's key is connected already; \
             was its data directory copied?"
        )]
        Taken,
        /// The member could not record the admission.
        #[error("the remote host could not write the admission to its disk")]
        Disk,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    fn read(bytes: &[u8]) -> Result<Option<Frame>, CodecError> {
        let head = bytes[..HEADER_BYTES].try_into().expect("header");
        Frame::decode(Header::read(head).expect("length"), &bytes[HEADER_BYTES..])
    }

    #[test]
    fn frames_survive_and_unknown_kinds_are_skipped() {
        let log = LogId { node: NodeId::new([1; 32]), start: 2, nonce: 3 };
        let pass = Frame::Pass(Pass { log, token: ContentHash::of(b"token") });
        let said = Frame::Said(vec![1, 2, 3]);
        let place = SocketAddr::from(([192, 0, 2, 1], 7827));
        let meeting = [Frame::SeenAt(place.ip()), Frame::Meet(vec![place]), Frame::MeetNow];
        let doubt = [Frame::Doubted(7), Frame::Here(7)];
        let others = [Frame::Vector(vec![(log, 9)]), Frame::Persisted(log, 4), pass, said];
        let board = [Frame::Bulletins(Age::Kept, Vec::new()), Frame::Numbers(vec![(log, 2)])];
        let mesh = [Frame::Need(Need::Work), Frame::Ping, Frame::Echo(1), Frame::Echoed(2)];
        for frame in others.into_iter().chain(doubt).chain(meeting).chain(board).chain(mesh) {
            let mut bytes = frame.encode().expect("encodes");
            assert_eq!(read(&bytes).expect("decodes"), Some(frame));
            bytes[0] = 99;
            assert_eq!(read(&bytes).expect("skips"), None);
        }
        let mut bytes = Frame::Vector(vec![]).encode().expect("encodes");
        bytes[1] = 2;
        assert_eq!(read(&bytes).expect("skips"), None);
    }

    #[test]
    fn a_replicas_ready_time_has_a_kind_that_the_first_release_skips() {
        use crate::id::JobId;
        use crate::slot::{ClaimRank, Epoch, Generation, GroupName, SlotId};

        let slot = SlotId { job: JobId::new([1; 16]), group: GroupName::main(), index: 1 };
        let generation = Generation { counter: 1, spec: ContentHash::of(b"spec") };
        let epoch = Epoch { counter: 1, tender: 1 };
        let rank = ClaimRank { generation, epoch, node: NodeId::new([1; 32]) };
        let frame = Frame::Market(market::Message::ReadyFor { slot, rank, ms: 7 });
        let bytes = frame.encode().expect("encodes");
        assert!(bytes[0] > 24);
        assert_eq!(read(&bytes).expect("decodes"), Some(frame));
    }

    #[test]
    fn a_hello_is_read_across_versions_that_show_removals_and_that_do_not() {
        use crate::membership::grant::Chain;
        use crate::membership::removal::Removal;
        use crate::sign::Key;

        #[derive(Serialize, Deserialize)]
        struct Older {
            version: u32,
            cluster: crate::id::ClusterId,
            claim: gate::Claim,
        }
        let key = Key::from_seed([1; 32]);
        let (cluster, chain) = Chain::found(&key, 1);
        let claim = gate::Claim::Member { chain: chain.clone() };
        let older = Older { version: gate::VERSION, cluster, claim: claim.clone() };
        let bytes = codec::to_cbor(&older).expect("cbor");
        let read: gate::Hello = codec::from_cbor(&bytes).expect("reads");
        assert!(read.removals.is_empty());
        assert_eq!(codec::to_cbor(&read).expect("cbor"), bytes, "nothing to show, nothing new");
        let about = (NodeId::new([2; 32]), chain);
        let removal = Removal::sign(&key, &cluster, about, vec![], crate::moment::WallTime(1));
        let newer = gate::Hello { removals: vec![removal], ..read };
        let bytes = codec::to_cbor(&newer).expect("cbor");
        let read: Older = codec::from_cbor(&bytes).expect("an older one reads it");
        assert_eq!((read.version, read.cluster), (gate::VERSION, cluster));
    }

    #[test]
    fn an_agent_that_moves_is_no_other_one() {
        use std::num::NonZeroU32;

        use gate::Life;

        let [first, other] =
            [1, 2].map(|agent| Life::begin(NonZeroU32::new(agent).expect("not 0")));
        let moved = first.next();
        assert!(first.is_over(moved) && !moved.is_anothers(first), "{first:?} {moved:?}");
        assert!(other.is_anothers(first) && first.is_anothers(other));
        assert!(!other.is_anothers(Life::default()) && !Life::default().is_anothers(other));
        assert_eq!(Life(first.0 | u64::from(u32::MAX)).next(), first, "it counts in its half");
    }

    #[test]
    fn a_frame_that_lies_about_its_length_is_refused() {
        assert!(Header::read([1, 1, 0xff, 0xff, 0xff, 0xff]).is_err());
        let garbage = [1, 1, 0, 0, 0, 3, 0xff, 0xff, 0xff];
        assert!(read(&garbage).is_err());
    }

    #[test]
    fn a_call_for_a_whole_array_is_short_and_a_small_one_is_as_every_version_reads_it() {
        for (slots, kind, bytes_max) in [(4096, 16, 13_000), (20_000, 24, 100)] {
            let frame = Frame::Market(market::Message::Call(Call {
                epoch: crate::job::slot::Epoch { counter: 1, tender: 1 },
                job: crate::id::JobId::new([1; 16]),
                generation: crate::job::slot::Generation { counter: 1, spec: ContentHash::of(b"") },
                spec: Vec::new(),
                group: crate::job::slot::GroupName::main(),
                indices: (1..=slots).collect(),
                hold_ms: 1,
            }));
            let bytes = frame.encode().expect("encoded");
            let (head, payload) = bytes.split_first_chunk().expect("a header");
            let header = Header::read(*head).expect("short");
            assert!(header.kind == kind && header.length < bytes_max, "{header:?}");
            assert_eq!(Frame::decode(header, payload).expect("read"), Some(frame));
        }
    }
}
