//! The words between this crate and the agent: what it may ask, what it hears.

use gossip_core::advert::{Advert, Details};
use gossip_core::fact::Update;
use gossip_core::id::NodeId;
use gossip_core::invite::Invitation;
use gossip_core::log::LogId;
use gossip_core::market;
use gossip_core::resources::Resources;
use gossip_core::room::Room;
use gossip_core::twin::Twin;
use gossip_core::watch::Verdict;

use crate::transport::stream::PeerStream;

pub use gossip_core::fact::Entry;

/// What a node has free right now; the rest of its advert is filled in here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Say {
    /// What nobody holds or claims.
    pub free: Resources,
    /// Everything it offers.
    pub capacity: Resources,
    /// How many tasks run.
    pub running: u32,
    /// Whether it answers calls with bids at all.
    pub bidding: bool,
    /// What else it has, but for the round trip.
    pub details: Box<Details>,
}

/// A record that is in its writer's log, and that nobody heeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flawed {
    /// Who wrote it.
    pub author: NodeId,
    /// Which it is, and what is wrong with it.
    pub reason: String,
}

impl Flawed {
    pub(crate) fn new(log: &LogId, number: u64, reason: &str) -> Self {
        let reason = format!("record {number} of its start {}: {reason}", log.start);
        Self { author: log.node, reason }
    }
}

/// What the agent is told.
#[derive(Debug)]
pub enum Event {
    /// What one commit put on this disk.
    Committed {
        /// Verified; each log's in its own order.
        updates: Vec<(LogId, Update)>,
        /// The appends that are on the disk with it, in their order.
        tickets: Vec<u64>,
    },
    /// An entry of the append with this ticket did not hold: nothing of it was written.
    Refused {
        /// Which.
        ticket: u64,
        /// Which entry, and why.
        reason: String,
    },
    /// The append with this ticket is on another member's disk too.
    Persisted {
        /// Which.
        ticket: u64,
        /// On whose.
        by: NodeId,
    },
    /// The newest of its node, signed by it.
    Advert(Advert),
    /// A peer, or this node itself, said something about placing work.
    Market {
        /// Who.
        from: NodeId,
        /// What.
        message: market::Message,
    },
    /// Frames came from these members, or the ring vouches for them; a few times a second at most.
    Heard(Vec<NodeId>),
    /// The watch ring thinks something else of a member now. An opinion: nothing stops for it.
    Judged(Verdict),
    /// Where this node listens now, for its card.
    Listening(Vec<String>),
    /// Connected now.
    PeerUp(NodeId),
    /// Not connected any more.
    PeerDown(NodeId),
    /// A member opened a stream to this node's HTTP API.
    Stream {
        /// Who.
        from: NodeId,
        /// The stream.
        stream: PeerStream,
    },
    /// Something of a peer did not hold and was dropped; all else works on.
    Rejected {
        /// Who wrote it, or handed it on where nobody can be proven to have written it.
        author: NodeId,
        /// Why.
        reason: String,
    },
    /// A member wrote something that does not hold; all else that it writes counts.
    Flawed(Flawed),
    /// The disk has so much room for this node's log now, until it is told otherwise; at first
    /// there is enough. Where there is nothing appends wait, and are not lost.
    Room(Room),
    /// Another agent has this node's key, or there is none any more.
    Twin(Option<Twin>),
    /// This disk is an older copy: what was written to the other one since counts, and nothing
    /// that this start says does. The agent should start again.
    Outrun,
    /// Nothing is acknowledged or stored any more; the agent must end, its tasks need not.
    Failed(Failure),
}

/// Why nothing can be stored any more.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The journal could not be written: what the disk holds now is not known.
    #[error(
        "the journal cannot be written ({reason}); free some space or replace the disk, then \
         start the agent again"
    )]
    Journal {
        /// As the system said it.
        reason: String,
    },
    /// The journal's writer ended by itself.
    #[error("the journal's writer ended unexpectedly; start the agent again")]
    Writer,
}

/// How a peer is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// QUIC over UDP.
    Quic,
    /// Noise and yamux over TCP.
    Tcp,
    /// Through another member, which sees sealed bytes only.
    Relayed,
}

/// A member that is connected now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Who.
    pub node: NodeId,
    /// The other end, as a multiaddr.
    pub address: String,
    /// Over what.
    pub transport: Transport,
    /// From this agent to that one and back, as it was timed last: within a minute.
    pub round_trip: Option<std::time::Duration>,
}

/// The queue is full, or gossip has ended: nothing was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("gossip is busy; try again")]
pub struct Busy;

/// Why no stream to a peer could be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenStreamError {
    /// There is no connection to it.
    #[error("node {} is not connected", .0.short())]
    NotConnected(NodeId),
    /// It did not take the stream.
    #[error("node {} refused the stream", node.short())]
    Refused {
        /// Who.
        node: NodeId,
        /// Why.
        source: std::io::Error,
    },
}

/// An invitation, as far as known here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invited {
    /// Its name: the public half of its secret.
    pub id: NodeId,
    /// What its issuer signed; `None` where only its use or its end is known here.
    pub invitation: Option<Invitation>,
    /// Who came in by it, the least first.
    pub redeemed: Vec<NodeId>,
    /// Which member took it back.
    pub revoked: Option<NodeId>,
    /// Whether its issuer is no member any more, and so admits nobody.
    pub is_void: bool,
}

/// Why there is no copy of the journal.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The agent is going down, or its disk is full.
    #[error("the journal cannot be read now")]
    NoSnapshot,
    /// The copy cannot be written.
    #[error(transparent)]
    Journal(#[from] crate::store::journal_error::JournalError),
}

/// Why no invitation was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InviteError {
    /// It would admit nobody.
    #[error("an invitation must allow at least one use")]
    NoUses,
    /// The chain of grants cannot grow.
    #[error(
        "this node's chain of invitations is too long to admit others; invite from another node"
    )]
    TooDeep,
    /// This node was removed, so nobody would let its guests in.
    #[error("this node was removed from its cluster")]
    Removed,
    /// It cannot be written down, and so cannot be taken back.
    #[error("the invitation cannot be written to this node's log")]
    NotWritten,
    /// Gossip has ended.
    #[error("gossip has shut down")]
    Ended,
}
