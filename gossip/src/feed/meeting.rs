//! The loop's half that is about members which reach each other only through a third, since
//! both are behind translators of addresses: they meet outside.
//!
//! ```text
//! one ── Meet: where others see me ──▶ the other     through the third
//!     ◀── Meet: where others see me ──
//!     ── MeetNow ──▶                                 a way later both dial
//! ```
//!
//! Each dials from the socket that it listens on, and what leaves there lets the other one's
//! packets in, as libp2p's DCUtR does it. Where a translator gives every connection a port of
//! its own they stay apart, and the third goes on relaying.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::wire::Frame;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, Swarm};

use super::{Connection, Feed};
use crate::transport::address;
use crate::transport::peer_ids;
use crate::transport::swarm::Behaviour;

/// Places that are tried of one member.
const PLACES_MAX: usize = 8;

/// Between two attempts to meet one member, whoever asks: less than a failed one takes.
const AGAIN: Duration = Duration::from_secs(3);

/// So often in a row it is tried; the next time is much later.
const TRIES: u32 = 3;

/// How far the meeting with one member is.
#[derive(Debug)]
enum Meeting {
    /// It was asked where it is.
    Asked(Instant),
    /// It asked, and was told.
    Agreed(Vec<SocketAddr>),
    /// It is to be dialed there then.
    Due(Instant, Vec<SocketAddr>),
    /// It was dialed.
    Tried(Instant, ConnectionId),
}

/// Where this node is seen, and whom it meets.
#[derive(Debug, Default)]
pub(crate) struct Meetings {
    /// From which address this node comes, by who says so.
    seen: BTreeMap<NodeId, IpAddr>,
    with: BTreeMap<NodeId, Meeting>,
    /// How often each was asked in a row.
    asked: BTreeMap<NodeId, u32>,
}

impl Meetings {
    pub(super) fn seen_at(&mut self, by: NodeId, address: IpAddr) {
        self.seen.insert(by, address);
    }

    /// That member has no connection any more.
    pub(super) fn left(&mut self, node: &NodeId) {
        self.seen.remove(node);
        self.asked.remove(node);
        if !matches!(self.with.get(node), Some(Meeting::Tried(..))) {
            self.with.remove(node);
        }
    }

    /// Whom a connection that was not made was to meet.
    pub(super) fn was_for(&self, dialed: ConnectionId) -> Option<NodeId> {
        let is_it = |it: &Meeting| matches!(it, Meeting::Tried(_, id) if *id == dialed);
        self.with.iter().find(|(_, it)| is_it(it)).map(|(node, _)| *node)
    }

    /// When the next one is to be dialed.
    pub(super) fn next(&self) -> Option<Instant> {
        let due = |meeting: &Meeting| match meeting {
            Meeting::Due(at, _) => Some(*at),
            _ => None,
        };
        self.with.values().filter_map(due).min()
    }
}

impl Feed {
    /// Where this node may be reached from outside: most translators keep a socket's port.
    fn outside(&self) -> Vec<SocketAddr> {
        let port = |address: &libp2p::Multiaddr| {
            address.iter().find_map(|part| match part {
                Protocol::Udp(port) => Some((address::ip_of(address)?.is_ipv4(), port)),
                _ => None,
            })
        };
        let ports: BTreeSet<_> = self.reach.listening().iter().filter_map(port).collect();
        let seen: BTreeSet<_> = self.meetings.seen.values().copied().collect();
        let places = seen.iter().flat_map(|ip| {
            let ports = ports.iter().filter(|(is_v4, _)| *is_v4 == ip.is_ipv4());
            ports.map(|(_, port)| SocketAddr::new(*ip, *port))
        });
        places.take(PLACES_MAX).collect()
    }

    fn is_far(&self, node: &NodeId) -> bool {
        self.connections.get(node).is_some_and(Connection::is_far)
    }

    /// Begins to try to meet a member that is connected through another.
    pub(super) fn seek_to_meet(&mut self, node: NodeId, now: Instant) {
        self.meetings.asked.insert(node, 0);
        self.ask_to_meet(node, now);
    }

    /// Nothing came of it: whoever asked asks again.
    pub(super) fn was_not_met(&mut self, node: NodeId, now: Instant) {
        if self.meetings.asked.get(&node).is_some_and(|asked| *asked < TRIES) {
            self.ask_to_meet(node, now);
        }
    }

    fn ask_to_meet(&mut self, node: NodeId, now: Instant) {
        if self.is_far(&node) {
            *self.meetings.asked.entry(node).or_default() += 1;
            self.meetings.with.insert(node, Meeting::Asked(now));
            self.send(&node, &Frame::Meet(self.outside()));
        }
    }

    /// A member says where it may be.
    pub(super) fn on_meet(&mut self, from: NodeId, mut places: Vec<SocketAddr>, now: Instant) {
        if !self.is_far(&from) {
            return;
        }
        places.truncate(PLACES_MAX);
        let next = match self.meetings.with.get(&from) {
            Some(Meeting::Asked(asked)) => {
                self.send(&from, &Frame::MeetNow);
                // It hears that half of the way there and back later.
                Meeting::Due(now + now.duration_since(*asked) / 2, places)
            }
            Some(Meeting::Tried(at, _)) if now.duration_since(*at) < AGAIN => return,
            Some(Meeting::Due(..)) => return,
            Some(Meeting::Agreed(_) | Meeting::Tried(..)) | None => {
                self.send(&from, &Frame::Meet(self.outside()));
                Meeting::Agreed(places)
            }
        };
        self.meetings.with.insert(from, next);
    }

    /// A member dials this node now.
    pub(super) fn on_meet_now(&mut self, from: NodeId, now: Instant) {
        if let Some(meeting) = self.meetings.with.get_mut(&from)
            && let Meeting::Agreed(places) = meeting
        {
            *meeting = Meeting::Due(now, std::mem::take(places));
        }
    }

    /// Dials those whose time has come.
    pub(super) fn meet(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>) {
        let is_due = |meeting: &Meeting| matches!(meeting, Meeting::Due(at, _) if *at <= now);
        let due = self.meetings.with.iter().filter(|(_, meeting)| is_due(meeting));
        for node in due.map(|(node, _)| *node).collect::<Vec<_>>() {
            let Some(Meeting::Due(_, places)) = self.meetings.with.remove(&node) else { continue };
            let quic = |place: &SocketAddr| address::listen_addresses(*place)[0].clone();
            let addresses: Vec<_> = places.iter().map(quic).collect();
            let Some(peer) = peer_ids::peer_of(&node).filter(|_| !addresses.is_empty()) else {
                continue;
            };
            let options = DialOpts::peer_id(peer).condition(PeerCondition::Always);
            let options = options.addresses(addresses).build();
            self.meetings.with.insert(node, Meeting::Tried(now, options.connection_id()));
            if let Err(error) = swarm.dial(options) {
                tracing::debug!(node = %node.short(), %error, "cannot be met");
            }
        }
    }
}
