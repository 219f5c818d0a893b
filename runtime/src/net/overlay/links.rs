//! Finds the path and the MTU to each node, from probes sent inside the tunnel.
//!
//! A probe lists the nodes that its sender hears. A node that is not heard directly is reached
//! through the lowest node that hears both ends, so both ends choose the same relay. A padded probe
//! is acknowledged with its size, which measures the path's MTU.
//!
//! Pure: time is an argument, and what is to be sent is a return value.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::plan::Link;
use crate::net::Subnet;

/// The interval between probes, for up to [`PEERS_AT_FULL_RATE`] peers.
pub(super) const PROBE_EVERY: Duration = Duration::from_millis(250);
const PEERS_AT_FULL_RATE: usize = 64;

/// A node is unreachable after this many intervals without a probe.
const PROBES_MISSED: u32 = 6;

/// Handshakes with a silent node back off to WireGuard's own retry interval.
const DIAL_FIRST: Duration = Duration::from_secs(1);
const DIAL_MAX: Duration = Duration::from_secs(5);
/// Once the pause is this long, each dial starts from a clean state.
const RESET_FROM: Duration = Duration::from_secs(3);

/// The tunnel's MTU on a path of 1,500 bytes, with room for an IPv6 header.
pub(super) const MTU: u16 = 1420;
/// The MTUs that are tried.
const SIZES: [u16; 11] = [MTU, 1400, 1380, 1340, 1300, 1280, 1220, 1200, 1100, 900, 560];
const MTU_CHECK_EVERY: Duration = Duration::from_secs(4);
/// A size counts as working for this long after its acknowledgement.
const MTU_VALID_FOR: Duration = Duration::from_secs(10);
const MTU_SEARCH_EVERY: Duration = Duration::from_secs(60);

/// IPv4 and UDP headers.
const HEADERS: usize = 28;
/// So many fit into the smallest MTU.
const NEIGHBOURS_MAX: usize = 128;

/// A message between two daemons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// The first addresses of the blocks that the sender hears.
    Hears(BTreeSet<u32>),
    /// A packet of this size.
    Sized(u16),
    /// A packet of this size arrived.
    Received(u16),
}

impl Probe {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Hears(all) => {
                [1].into_iter().chain(all.iter().flat_map(|it| it.to_be_bytes())).collect()
            }
            Self::Sized(size) => vec![2; usize::from(*size).saturating_sub(HEADERS)],
            Self::Received(size) => [&[3][..], &size.to_be_bytes()].concat(),
        }
    }
}

/// `None` for anything that this version does not know.
pub fn parse_probe(bytes: &[u8]) -> Option<Probe> {
    match bytes.split_first()? {
        (1, rest) if rest.len() <= 4 * NEIGHBOURS_MAX => Some(Probe::Hears(
            rest.as_chunks().0.iter().map(|it| u32::from_be_bytes(*it)).collect(),
        )),
        (2, _) => u16::try_from(bytes.len() + HEADERS).ok().map(Probe::Sized),
        (3, rest) => Some(Probe::Received(u16::from_be_bytes(rest.try_into().ok()?))),
        _ => None,
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Send(Subnet, Probe),
    /// Start a handshake.
    Dial(Subnet),
    /// Forget the peer's handshakes. WireGuard ignores one with an older timestamp than the last, as
    /// from a host whose clock went back.
    Reset(Subnet),
}

#[derive(Debug)]
pub(super) struct Links {
    me: Subnet,
    peers: BTreeMap<Subnet, Peer>,
    probed: Option<Instant>,
}

#[derive(Debug, Default)]
struct Peer {
    heard: Option<Instant>,
    hears: BTreeSet<u32>,
    /// When it is dialed next, and the pause after that.
    dial: Option<(Instant, Duration)>,
    sizes: BTreeMap<u16, Instant>,
    mtu_checked: Option<Instant>,
    mtu_searched: Option<Instant>,
}

impl Peer {
    fn largest_size(&self, now: Instant, within: Duration) -> Option<u16> {
        self.sizes.iter().rev().find(|(_, at)| now - **at < within).map(|(size, _)| *size)
    }

    /// The sizes to try now: the one in use, or all of them if that one got no answer.
    fn sizes_due(&mut self, now: Instant) -> Vec<u16> {
        let is_due = |last: Option<Instant>, every| last.is_none_or(|at| now - at >= every);
        if !is_due(self.mtu_checked, MTU_CHECK_EVERY) {
            return Vec::new();
        }
        self.mtu_checked = Some(now);
        match self.largest_size(now, MTU_CHECK_EVERY + DIAL_FIRST) {
            Some(size) if size == MTU || !is_due(self.mtu_searched, MTU_SEARCH_EVERY) => vec![size],
            _ => {
                self.mtu_searched = Some(now);
                SIZES.into()
            }
        }
    }
}

impl Links {
    pub(super) fn new(me: Subnet) -> Self {
        Self { me, peers: BTreeMap::new(), probed: None }
    }

    pub(super) fn set_peers(&mut self, blocks: BTreeSet<Subnet>) {
        self.peers.retain(|block, _| blocks.contains(block));
        for block in blocks {
            self.peers.entry(block).or_default();
        }
    }

    fn interval(&self) -> Duration {
        PROBE_EVERY
            * u32::try_from(self.peers.len().div_ceil(PEERS_AT_FULL_RATE).max(1)).unwrap_or(1)
    }

    fn is_heard(&self, now: Instant, peer: &Peer) -> bool {
        peer.heard.is_some_and(|at| now - at < self.interval() * PROBES_MISSED)
    }

    fn hears(&self, now: Instant, recipient: Subnet) -> Probe {
        let heard = self.peers.iter().filter(|(_, peer)| self.is_heard(now, peer));
        let listed =
            heard.enumerate().filter(|(at, (it, _))| at + 1 < NEIGHBOURS_MAX || **it == recipient);
        Probe::Hears(listed.map(|(_, (block, _))| block.base().into()).collect())
    }

    /// Makes the next tick probe all peers and dial the silent ones, whatever the time.
    pub(super) fn probe_now(&mut self) {
        self.probed = None;
        self.peers.values_mut().for_each(|peer| peer.dial = None);
    }

    /// Call it every [`PROBE_EVERY`].
    pub(super) fn tick(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.probed.is_some_and(|at| now - at + PROBE_EVERY / 2 < self.interval()) {
            return actions;
        }
        self.probed = Some(now);
        for block in self.peers.keys().copied().collect::<Vec<_>>() {
            let (is_heard, probe) =
                (self.is_heard(now, &self.peers[&block]), self.hears(now, block));
            let Some(peer) = self.peers.get_mut(&block) else { continue };
            if is_heard {
                let sizes = peer.sizes_due(now).into_iter();
                actions.extend(sizes.map(|size| Action::Send(block, Probe::Sized(size))));
            } else if peer.dial.is_none_or(|(due, _)| now >= due) {
                let pause = peer.dial.map_or(DIAL_FIRST, |(_, pause)| pause);
                peer.dial = Some((now + pause, (pause * 3 / 2).min(DIAL_MAX)));
                actions.extend((pause >= RESET_FROM).then_some(Action::Reset(block)));
                actions.push(Action::Dial(block));
            }
            actions.push(Action::Send(block, probe));
        }
        actions
    }

    /// Returns the reply, if one is due at once.
    pub(super) fn receive(&mut self, now: Instant, from: Subnet, probe: Probe) -> Option<Probe> {
        let was_heard = self.is_heard(now, self.peers.get(&from)?);
        let peer = self.peers.get_mut(&from)?;
        match probe {
            Probe::Hears(hears) => {
                (peer.heard, peer.hears, peer.dial) = (Some(now), hears, None);
                peer.mtu_checked = peer.mtu_checked.filter(|_| was_heard);
                (!was_heard).then(|| self.hears(now, from))
            }
            Probe::Sized(size) => Some(Probe::Received(size)),
            Probe::Received(size) => {
                peer.sizes.extend(SIZES.contains(&size).then_some((size, now)));
                None
            }
        }
    }

    pub(super) fn paths(&self, now: Instant) -> Vec<Link> {
        let is_direct =
            |peer: &Peer| self.is_heard(now, peer) && peer.hears.contains(&self.me.base().into());
        let path = |(block, peer): (&Subnet, &Peer)| {
            let is_relay =
                |(_, it): &(_, &Peer)| is_direct(it) && it.hears.contains(&block.base().into());
            let hop = is_direct(peer)
                .then_some((block, peer))
                .or_else(|| self.peers.iter().find(is_relay));
            let mtu = hop.and_then(|(_, it)| it.largest_size(now, MTU_VALID_FOR)).unwrap_or(MTU);
            Link { block: *block, via: hop.map(|(it, _)| *it), mtu }
        };
        self.peers.iter().map(path).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn block(number: u8) -> Subnet {
        Subnet::around(Ipv4Addr::new(10, 64, 4 * number, 0), 22)
    }

    /// Runs three nodes for some seconds. `carries` gives the MTU between two of them, or 0.
    fn run(
        nodes: &mut [Links],
        now: &mut Instant,
        seconds: u32,
        carries: impl Fn(usize, usize) -> usize,
    ) {
        for _ in 0..seconds * 4 {
            *now += PROBE_EVERY;
            let mut queue = Vec::new();
            for (from, node) in nodes.iter_mut().enumerate() {
                for action in node.tick(*now) {
                    if let Action::Send(to, probe) = action {
                        queue.push((from, usize::from(to.base().octets()[2] / 4), probe));
                    }
                }
            }
            while let Some((from, to, probe)) = queue.pop() {
                let bytes = probe.encode();
                if bytes.len() + HEADERS <= carries(from.min(to), from.max(to)) {
                    let (sender, probe) = (nodes[from].me, parse_probe(&bytes).expect("valid"));
                    queue.extend(nodes[to].receive(*now, sender, probe).map(|it| (to, from, it)));
                }
            }
        }
    }

    #[test]
    fn paths_follow_links_that_shrink_fail_and_return() {
        let node = |me| {
            let mut links = Links::new(block(me));
            links.set_peers((0..3).filter(|it| *it != me).map(block).collect());
            links
        };
        let (mut nodes, mut now) = ([0, 1, 2].map(node), Instant::now());
        let to_last =
            |nodes: &[Links], now| (nodes[0].paths(now)[1].via, nodes[0].paths(now)[1].mtu);

        run(&mut nodes, &mut now, 1, |_, _| 1420);
        assert_eq!(to_last(&nodes, now), (Some(block(2)), 1420));
        run(&mut nodes, &mut now, 11, |a, b| if (a, b) == (0, 2) { 1250 } else { 1420 });
        assert_eq!(to_last(&nodes, now), (Some(block(2)), 1220));
        run(&mut nodes, &mut now, 2, |a, b| if (a, b) == (0, 2) { 0 } else { 1420 });
        assert_eq!(to_last(&nodes, now), (Some(block(1)), 1420));
        assert_eq!(nodes[2].paths(now)[0].via, Some(block(1)));
        run(&mut nodes, &mut now, 2, |_, b| if b == 2 { 0 } else { 1420 });
        assert_eq!(to_last(&nodes, now).0, None);
        run(&mut nodes, &mut now, 2, |_, _| 1420);
        assert_eq!(to_last(&nodes, now), (Some(block(2)), 1420));
    }
}
