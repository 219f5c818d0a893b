//! The loop's half that is about being found: where this node listens, as that changes, and the
//! members through which others come where they cannot dial it.
//!
//! ```text
//! interface comes, goes ─▶ a moment of quiet ─▶ card; and all are dialed from where it is now
//! alive, but not dialable ─▶ reserve at a member or two ─▶ card ─▶ the other one dials through it
//! ```
//!
//! A relay carries sealed bytes, and who comes that way passes the same gate. A way through one
//! is left as soon as there is another.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use libp2p::Multiaddr;
use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{Swarm, SwarmEvent};

use crate::api::{Event, Transport};
use crate::transport::address;
use crate::transport::lazy_stream::Lazy;
use crate::transport::peer_ids;
use crate::transport::swarm::{Behaviour, BehaviourEvent};

use super::Feed;

/// After the first change of an address, others most often follow.
const QUIET: Duration = Duration::from_millis(250);

/// Members that relay to this node, at most: one may fail.
const RELAYS_MAX: usize = 2;

/// Addresses of one relay that are told: whoever is connected to it needs none.
const RELAY_ADDRESSES_MAX: usize = 2;

/// Before another member is asked to relay when one did not.
const SEEK_AGAIN: Duration = Duration::from_secs(5);

/// How long all that relay may be of no use before another takes the place of one. It doubles
/// while that goes on, for each time is written down by all.
const IN_VAIN: Duration = Duration::from_secs(20);

/// How often it doubles: to some three hours.
const DOUBLED_MAX: u32 = 9;

/// How often a member that is connected through others is dialed itself.
const STRAIGHT_EVERY: Duration = Duration::from_secs(60);

/// A member that takes connections for this one.
#[derive(Debug)]
struct Relay {
    node: NodeId,
    listener: ListenerId,
    addresses: Vec<Multiaddr>,
}

/// Where this node is found.
#[derive(Debug)]
pub(crate) struct Reach {
    /// What sockets were asked to listen on.
    asked: Vec<SocketAddr>,
    /// What is told whatever happens.
    announced: Vec<Multiaddr>,
    /// Where sockets listen.
    listening: Vec<Multiaddr>,
    relays: Vec<Relay>,
    told: Vec<Multiaddr>,
    /// Since when what is told may be wrong.
    changed: Option<Instant>,
    /// When an address that others knew was found to be gone.
    moved: Option<Instant>,
    seek_next: Instant,
    /// Whether one that relayed to this node ended that: who came through it is cut off now, and
    /// word of that takes seconds.
    is_left: bool,
    /// Who was asked to relay last, and how many were given up since somebody was cut off.
    sought: Option<NodeId>,
    given_up: u32,
    straight_next: Instant,
}

impl Reach {
    pub(crate) fn new(
        asked: Vec<SocketAddr>,
        announced: Vec<Multiaddr>,
        listening: Vec<Multiaddr>,
        now: Instant,
    ) -> Self {
        let told = address::announceable(&listening, &asked);
        let (relays, changed, moved) = (Vec::new(), None, None);
        Self {
            asked,
            announced,
            listening,
            relays,
            told,
            changed,
            moved,
            seek_next: now,
            is_left: false,
            sought: None,
            given_up: 0,
            straight_next: now + STRAIGHT_EVERY,
        }
    }

    /// Where this node itself is reached.
    pub(crate) fn own(&self) -> impl Iterator<Item = &Multiaddr> {
        // Tokens and relays keep only the first addresses.
        self.announced.iter().chain(self.told.iter().filter(|own| !self.announced.contains(own)))
    }

    /// Where sockets of this node listen.
    pub(super) fn listening(&self) -> &[Multiaddr] {
        &self.listening
    }

    /// Whether a socket of this node listens there.
    pub(super) fn is_own(&self, address: &Multiaddr) -> bool {
        self.listening.contains(address)
    }

    /// Whether that member takes connections for this one.
    pub(super) fn is_relay(&self, node: &NodeId) -> bool {
        self.relays.iter().any(|relay| relay.node == *node)
    }

    /// All that its card says.
    pub(crate) fn card(&self) -> Vec<String> {
        let relayed = self.relays.iter().flat_map(|relay| &relay.addresses);
        self.own().chain(relayed).map(Multiaddr::to_string).collect()
    }

    /// Whether a connection made then may lead from an address that is gone.
    pub(super) fn has_moved_since(&self, then: Instant) -> bool {
        self.moved.is_some_and(|moved| then < moved)
    }

    /// Takes what a listener says.
    pub(super) fn on_swarm(&mut self, event: SwarmEvent<BehaviourEvent>, now: Instant) {
        match event {
            // Every container of another engine adds one, and none is ever announced.
            SwarmEvent::NewListenAddr { address, .. } if address::is_ipv6_link_local(&address) => {
                return;
            }
            SwarmEvent::NewListenAddr { listener_id, address } => {
                match self.relays.iter_mut().find(|relay| relay.listener == listener_id) {
                    Some(relay) => relay.take(address),
                    None => self.listening.push(address),
                }
            }
            SwarmEvent::ExpiredListenAddr { listener_id, address } => {
                self.lose(listener_id, &[address]);
            }
            SwarmEvent::ListenerClosed { listener_id, addresses, reason } => {
                tracing::debug!(?addresses, ?reason, "not listening there any more");
                let relays = self.relays.len();
                self.relays.retain(|relay| relay.listener != listener_id);
                // One that never took a connection leaves nobody behind.
                if self.relays.len() < relays && !addresses.is_empty() {
                    self.is_left = true;
                    self.seek_next = self.seek_next.min(now + SEEK_AGAIN);
                }
                self.lose(listener_id, &addresses);
            }
            _ => return,
        }
        self.changed.get_or_insert(now);
    }

    fn lose(&mut self, listener: ListenerId, addresses: &[Multiaddr]) {
        let relay = self.relays.iter_mut().find(|relay| relay.listener == listener);
        let known = relay.map_or(&mut self.listening, |relay| &mut relay.addresses);
        known.retain(|known| !addresses.contains(known));
    }
}

impl Relay {
    /// One more address at which it takes connections; not one through a third.
    fn take(&mut self, address: Multiaddr) {
        let circuits = address.iter().filter(|part| *part == Protocol::P2pCircuit).count();
        if circuits == 1 && self.addresses.len() < RELAY_ADDRESSES_MAX {
            self.addresses.push(address);
        }
    }
}

impl Feed {
    /// Tells where this node listens when that has changed, and connects from there.
    pub(super) fn look_where(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>) {
        if self.reach.changed.is_none_or(|since| now.duration_since(since) < QUIET) {
            return;
        }
        self.reach.changed = None;
        let told = address::announceable(&self.reach.listening, &self.reach.asked);
        let leads_out =
            |all: &[Multiaddr]| all.iter().filter_map(address::ip_of).any(|ip| !ip.is_loopback());
        if leads_out(&self.reach.told) && !leads_out(&told) {
            // There is no network now, and nobody to tell.
            return;
        }
        let before = std::mem::replace(&mut self.reach.told, told);
        let told = &self.reach.told;
        let gone: Vec<_> = before.iter().filter(|old| !told.contains(old)).collect();
        let new: Vec<_> = told.iter().filter(|new| !before.contains(new)).collect();
        gone.iter().for_each(|address| swarm.remove_external_address(address));
        new.iter().for_each(|address| swarm.add_external_address((*address).clone()));
        if !gone.is_empty() {
            tracing::info!(addresses = ?self.reach.told, "this node listens elsewhere now");
            self.reach.moved = Some(now);
            self.gatekeeper.begin_anew();
            self.reach.seek_next = now;
            for (node, connection) in &self.connections {
                // As before: of several the fastest would win, and stay.
                let way = connection.ways.values().find(|way| !way.is_far());
                way.into_iter().for_each(|way| self.dial_straight(node, &[way.transport], swarm));
            }
        }
        self.book.hurry(now);
        self.outbox.push_back(Event::Listening(self.reach.card()));
    }

    /// Dials a member itself though it is connected.
    fn dial_straight(&self, node: &NodeId, over: &[Transport], swarm: &mut Swarm<Behaviour>) {
        let leads = |address: &&Multiaddr| {
            address::transport_of(address).is_some_and(|transport| over.contains(&transport))
        };
        let addresses: Vec<_> = self.book.addresses(node).filter(leads).cloned().collect();
        let Some(peer) = peer_ids::peer_of(node).filter(|_| !addresses.is_empty()) else { return };
        let options = DialOpts::peer_id(peer).condition(PeerCondition::Always);
        if let Err(error) = swarm.dial(options.addresses(addresses).allocate_new_port().build()) {
            tracing::debug!(node = %node.short(), %error, "cannot dial");
        }
    }

    /// Has members relay to this one while somebody alive cannot be dialed; and looks now and
    /// then whether those who are connected through others can be.
    pub(super) fn seek_relays(&mut self, now: Instant, swarm: &mut Lazy<Swarm<Behaviour>>) {
        if self.reach.straight_next <= now {
            self.reach.straight_next = now + STRAIGHT_EVERY;
            let far = self.connections.iter().filter(|(_, it)| it.is_far());
            let over = [Transport::Quic, Transport::Tcp];
            let far: Vec<_> =
                far.map(|(node, it)| (*node, it.ways.values().any(|it| it.dialed))).collect();
            for (node, was_dialed) in far {
                self.dial_straight(&node, &over, swarm);
                if was_dialed {
                    self.seek_to_meet(node, now);
                }
            }
        }
        let is_fine = |node: &_| self.connections.contains_key(node) || !self.wants(node);
        let is_cut_off = self.book.is_cut_off(now, is_fine);
        if !is_cut_off && !self.reach.is_left {
            self.reach.given_up = 0;
            return;
        }
        if self.reach.seek_next > now {
            return;
        }
        let Some((node, at)) = self.next_relay() else { return };
        self.reach.is_left = false;
        self.reach.seek_next = now + SEEK_AGAIN;
        if self.reach.relays.len() >= RELAYS_MAX {
            let useless = self.reach.relays.remove(0);
            swarm.remove_listener(useless.listener);
            self.reach.given_up += 1;
        }
        if self.reach.relays.len() + 1 >= RELAYS_MAX {
            self.reach.seek_next = now + IN_VAIN * 2_u32.pow(self.reach.given_up.min(DOUBLED_MAX));
        }
        self.reach.sought = Some(node);
        match swarm.listen_on(at) {
            Ok(listener) => {
                tracing::info!(through = %node.short(), "a member relays to this node");
                self.reach.relays.push(Relay { node, listener, addresses: Vec::new() });
            }
            Err(error) => tracing::debug!(through = %node.short(), %error, "cannot be relayed to"),
        }
    }

    /// The next member that may relay to this one, each in its turn, and how it is asked.
    fn next_relay(&self) -> Option<(NodeId, Multiaddr)> {
        let others = self.connections.iter().filter(|(node, _)| !self.reach.is_relay(node));
        let near = others.filter_map(|(node, connection)| {
            let mut ways = connection.ways.values().filter(|way| !way.is_far());
            // Who was dialed can be by others. Whoever came by itself may be connected to them.
            let dialed = ways.clone().find(|way| way.dialed).map(|way| &way.address);
            let at = dialed.or(ways.next().and_then(|_| self.book.addresses(node).next()))?;
            let at = at.clone().with_p2p(peer_ids::peer_of(node)?).ok()?;
            let was_asked = Some(*node) <= self.reach.sought;
            Some(((dialed.is_none(), was_asked, *node), at.with(Protocol::P2pCircuit)))
        });
        near.min_by_key(|(turn, _)| *turn).map(|((_, _, node), at)| (node, at))
    }
}
