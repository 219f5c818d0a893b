//! The loop's half that is about peers: who is connected, who is alive.
//!
//! Connections come and go by themselves; a peer is up while one of them is.
//! Silence ends a connection, and nothing else follows from it here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Instant;

use gossip_core::id::NodeId;
use gossip_core::watch::{Input, Need};
use gossip_core::wire::Frame;
use libp2p::core::ConnectedPoint;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, Swarm, SwarmEvent};
use libp2p::{Multiaddr, PeerId};

use crate::admission::refusal_log::Line;
use crate::api::{Event, Peer, Transport};
use crate::transport::address;
use crate::transport::link::{self, Link};
use crate::transport::peer_ids;
use crate::transport::rate_limit::Budget;
use crate::transport::swarm::{Behaviour, BehaviourEvent};

use super::doubting::Doubting;
use super::echoes::Echoes;
use super::serving::Serving;
use super::{Connection, Feed, Inlets, SIMULTANEOUS, Way};

/// Closes all connections with a member.
pub(super) fn disconnect(node: &NodeId, swarm: &mut Swarm<Behaviour>) {
    if let Some(peer) = peer_ids::peer_of(node) {
        let _is_gone_already = swarm.disconnect_peer_id(peer);
    }
}

/// What an error is about in the end: what wraps it says only that something failed.
fn deepest(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl Feed {
    pub(super) fn on_swarm(&mut self, event: SwarmEvent<BehaviourEvent>, inlets: &mut Inlets) {
        self.stirred = Instant::now();
        self.changed = self.stirred;
        match event {
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.seeking.has_led(connection_id);
                self.seed_dials.remove(&connection_id);
                self.on_connected(peer_id, connection_id, &endpoint, inlets);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, num_established, .. } => {
                let was_dead = self.on_closed(&peer_id, connection_id, num_established);
                if let Some(node) = peer_ids::node_of(&peer_id).filter(|_| was_dead) {
                    self.greet(node);
                    // A pull may have been written to the dead connection.
                    self.sync.forget_pulls(&node);
                    self.pull(node, Instant::now());
                }
            }
            SwarmEvent::OutgoingConnectionError { peer_id: Some(peer), connection_id, error } => {
                self.seed_dials.remove(&connection_id);
                tracing::debug!(%peer, %error, "cannot connect");
                let now = Instant::now();
                if let Some(node) = self.meetings.was_for(connection_id) {
                    self.was_not_met(node, now);
                } else if let Some(node) = peer_ids::node_of(&peer) {
                    self.book.failed(&node, now, &mut rand::rng());
                }
            }
            SwarmEvent::OutgoingConnectionError { connection_id, .. } => {
                self.seed_dials.remove(&connection_id);
                self.seeking.has_failed(connection_id, Instant::now());
            }
            SwarmEvent::IncomingConnectionError { send_back_addr, error, .. } => {
                if self.watching.door.has_taken(&send_back_addr) {
                    return;
                }
                let Some(from) = address::ip_of(&send_back_addr) else { return };
                if let Some(line) = self.nuisance.note(from, || deepest(&error), Instant::now()) {
                    let Line { from, times, reason } = line;
                    tracing::warn!(%from, times, reason, "a connection was turned away");
                }
            }
            SwarmEvent::Behaviour(BehaviourEvent::Lan(peers)) => {
                let nodes = peers.iter().filter_map(peer_ids::node_of);
                nodes.for_each(|node| self.book.found(&node, Instant::now()));
            }
            other => self.reach.on_swarm(other, Instant::now()),
        }
    }

    fn on_connected(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        endpoint: &ConnectedPoint,
        inlets: &mut Inlets,
    ) {
        let Some(node) = peer_ids::node_of(&peer) else { return };
        if !self.gatekeeper.still_admits(&node) {
            // Removed while it was at the gate.
            inlets.swarm.close_connection(id);
            return;
        }
        let now = Instant::now();
        let remote = endpoint.get_remote_address().clone();
        let transport = match endpoint.is_relayed() {
            true => Transport::Relayed,
            false => address::transport_of(&remote).unwrap_or(Transport::Tcp),
        };
        if self.connections.is_empty() {
            self.throng.has_met(now);
        }
        let is_new = !self.connections.contains_key(&node);
        let connection = self.connections.entry(node).or_insert_with(|| {
            let (link, outbound) = Link::new();
            let writer = link::drain(inlets.control.clone(), peer, outbound);
            let writer = inlets.writers.spawn(writer);
            let (ways, serving) = (BTreeMap::new(), Serving::default());
            let (awaited, need) = (None, Need::All);
            Connection {
                link,
                writer,
                ways,
                heard: now,
                quiet: now,
                awaited,
                doubting: Doubting::default(),
                need,
                adverts: 0,
                serving,
                echoes: Echoes::default(),
                blamed: Budget::default(),
            }
        });
        // What leads to an earlier life of it, or what it closed, would swallow frames until it
        // times out. A member dials only when it has no connection.
        let life = self.gatekeeper.life_of(&node);
        for (&old, way) in &mut connection.ways {
            let was_closed = now.duration_since(way.since) > SIMULTANEOUS;
            way.is_dead |= way.life.is_over(life)
                || (endpoint.is_listener() && was_closed)
                || self.reach.has_moved_since(way.since);
            let is_detour = way.is_far() && transport != Transport::Relayed;
            if way.is_dead || is_detour {
                inlets.swarm.close_connection(old);
            }
        }
        let (dialed, seen_at) = (endpoint.is_dialer(), address::ip_of(&remote));
        let way = Way { life, dialed, address: remote, transport, since: now, is_dead: false };
        connection.ways.insert(id, way);
        connection.doubting = Doubting::default();
        self.note(&node);
        if is_new {
            self.book.reset(&node, transport, now, &mut rand::rng());
            self.sync.peer_up(node);
            self.outbox.push_back(Event::PeerUp(node));
            self.greet(node);
            self.run_errands(&node);
        }
        if transport == Transport::Relayed {
            self.errands.need_all(now);
        }
        match (dialed, seen_at) {
            (false, Some(ip)) => self.send(&node, &Frame::SeenAt(ip)),
            (true, _) if transport == Transport::Relayed => self.seek_to_meet(node, now),
            _ => {}
        }
    }

    /// Tells a peer all that it has to know when it comes, or may have missed.
    fn greet(&mut self, node: NodeId) {
        self.say_to(&node);
        self.sync.vector(&node).iter().for_each(|frame| self.send(&node, frame));
        self.let_watch(node);
        self.ask_for_bulletins(&node);
        // It takes this for granted, and is told better with the next tick.
        self.connections.entry(node).and_modify(|peer| peer.need = Need::All);
    }

    /// Answers whether its peer goes on without it, and may not know what was said to it then.
    fn on_closed(&mut self, peer: &PeerId, id: ConnectionId, left: u32) -> bool {
        let Some(node) = peer_ids::node_of(peer) else { return false };
        let Some(connection) = self.connections.get_mut(&node) else { return false };
        let way = connection.ways.remove(&id);
        let over = way.as_ref().map_or(Transport::Quic, |way| way.transport);
        let is_over = |way: Way| way.is_dead || way.life.is_over(self.gatekeeper.life_of(&node));
        let was_dead = left > 0 && way.is_some_and(is_over);
        if left == 0 {
            connection.writer.abort();
            self.connections.remove(&node);
            self.heard.remove(&node);
            self.gatekeeper.left(&node);
            self.meetings.left(&node);
            self.sync.peer_down(&node);
            self.watch(Input::Disconnected(node));
            self.book.reset(&node, over, Instant::now(), &mut rand::rng());
            self.outbox.push_back(Event::PeerDown(node));
        }
        self.note(&node);
        was_dead
    }

    /// Disconnects whoever is kept out since the last look, and dials those again who are back.
    pub(super) fn part(&mut self, swarm: &mut Swarm<Behaviour>) {
        if !std::mem::take(&mut self.ruled) {
            return;
        }
        let ruling = self.notice.read();
        self.book.keep_out(&ruling.out);
        self.bulletins.keep_out(&ruling.out);
        self.watch(Input::Out(ruling.out.clone()));
        for node in self.connections.keys().filter(|node| !self.gatekeeper.still_admits(node)) {
            tracing::info!(node = %node.short(), "removed from the cluster, disconnected");
            disconnect(node, swarm);
        }
        let gatekeeper = &self.gatekeeper;
        let is_outdated = |node: &&NodeId| gatekeeper.is_outdated(node, gatekeeper.life_of(node));
        for node in self.connections.keys().filter(is_outdated) {
            tracing::warn!(node = %node.short(), "disconnected an agent older than the previous release");
            disconnect(node, swarm);
        }
    }

    /// Keeps the roster true.
    pub(super) fn note(&self, node: &NodeId) {
        let mut roster = self.roster.lock().unwrap_or_else(PoisonError::into_inner);
        let peer = self.connections.get(node);
        match peer.and_then(|peer| Some((peer.ways.values().next()?, peer.echoes.round_trip))) {
            Some((way, round_trip)) => {
                let (address, transport) = (way.address.to_string(), way.transport);
                let hold = roster.remove(node).map(|(_, hold)| hold).unwrap_or_default();
                roster.insert(*node, (Peer { node: *node, address, transport, round_trip }, hold));
            }
            None => {
                roster.remove(node);
            }
        }
    }

    /// Dials an address of the token, unless a dial to it is pending. Dials that wait for admission
    /// together all succeed at once, and would exceed the limit of connections per peer.
    fn dial_seed(&mut self, address: Multiaddr, swarm: &mut Swarm<Behaviour>) {
        if self.seed_dials.values().any(|pending| *pending == address) {
            return;
        }
        let options =
            DialOpts::unknown_peer_id().address(address.clone()).allocate_new_port().build();
        let id = options.connection_id();
        if swarm.dial(options).is_ok() {
            self.seed_dials.insert(id, address);
        }
    }

    /// Dials whoever is due; or `only` that one, if it is.
    pub(super) fn dial(
        &mut self,
        now: Instant,
        only: Option<&NodeId>,
        swarm: &mut Swarm<Behaviour>,
    ) {
        let wanted: BTreeSet<_> = match only {
            Some(node) => BTreeSet::from([*node]),
            None if self.waits_in_throng(now) => return,
            None => self.book.nodes().filter(|node| self.wants(node)).collect(),
        };
        self.is_short_of_peers = wanted.iter().any(|node| !self.connections.contains_key(node));
        let (connections, gatekeeper) = (&self.connections, &self.gatekeeper);
        // Who was removed is dialed until it knows it: nobody else would tell it.
        let is_done = |node: &_| connections.contains_key(node) || gatekeeper.is_told(node);
        let dials = self.book.due(now, is_done, |node| wanted.contains(node), &mut rand::rng());
        for dial in dials {
            let options = match dial.node.and_then(|node| peer_ids::peer_of(&node)) {
                // It may be on its way to a meeting that comes to nothing.
                Some(peer) => DialOpts::peer_id(peer)
                    .condition(PeerCondition::Disconnected)
                    .addresses(dial.addresses)
                    .extend_addresses_through_behaviour()
                    .allocate_new_port()
                    .build(),
                // Whom the token names may be connected before its card is here.
                None if !self.connections.is_empty() => continue,
                None => {
                    dial.addresses.into_iter().for_each(|at| self.dial_seed(at, swarm));
                    continue;
                }
            };
            // One that is being dialed already is heard of when that is over.
            let dialed = match swarm.dial(options) {
                Err(DialError::DialPeerConditionFalse(_)) => Ok(()),
                dialed => dialed,
            };
            if let (Err(error), Some(node)) = (dialed, dial.node) {
                tracing::debug!(node = %node.short(), %error, "cannot dial");
                self.book.failed(&node, now, &mut rand::rng());
            }
        }
    }
}
