//! Finds the path and the MTU to each node, from probes sent inside the tunnel.
//!
//! A probe lists the nodes that its sender hears. A node that is not heard directly is reached
//! through the lowest node that hears both ends, so both ends choose the same relay. A padded probe
//! is acknowledged with its size, which measures the path's MTU.
//!
//! Liveness comes from the agent where possible. A node that it hears is probed rarely, to check the
//! path. Any other is probed four times a second, so the daemon also works without an agent.
//!
//! Pure: time is an argument, and what is to be sent is a return value.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::mtu::{MTU, PathMtu};
use super::plan::Link;
use crate::net::Subnet;

/// The interval between probes, for up to [`PEERS_AT_FULL_RATE`] peers.
pub(super) const PROBE_EVERY: Duration = Duration::from_millis(250);
const PEERS_AT_FULL_RATE: usize = 64;

/// A node is unreachable after this many intervals without an answer.
const PROBES_MISSED: u32 = 6;

/// Handshakes with a silent node back off to WireGuard's own retry interval.
const DIAL_FIRST: Duration = Duration::from_secs(1);
const DIAL_MAX: Duration = Duration::from_secs(5);
/// Once the pause is this long, each dial starts from a clean state.
const RESET_FROM: Duration = Duration::from_secs(3);

/// The agent's word counts for this long after its last request.
const VOUCHING_LASTS: Duration = Duration::from_millis(2500);
/// The agent withdraws its word after most of a second of silence, which counts as missed probes.
const CONFIRM_WITHIN: Duration = Duration::from_millis(600);
/// The tunnel counts as busy for this long after it carried data.
const BUSY_FOR: Duration = Duration::from_secs(15);

/// How often the path to a node that the agent hears is probed, and its MTU checked.
#[derive(Clone, Copy, Debug)]
struct Pace {
    probe: Duration,
    mtu: Duration,
}

impl Pace {
    fn of(is_metered: bool, is_busy: bool) -> Self {
        let (probe, mtu) = match (is_metered, is_busy) {
            (false, true) => (1, 4),
            (false, false) => (5, 300),
            (true, true) => (5, 60),
            // NAT routers forget a flow after 30 s.
            (true, false) => (25, 3600),
        };
        Self { probe: Duration::from_secs(probe), mtu: Duration::from_secs(mtu) }
    }
}

/// IPv4 and UDP headers.
const HEADERS: usize = 28;
/// So many fit into the smallest MTU.
const NEIGHBOURS_MAX: usize = 128;

/// A message between two daemons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// The first addresses of the blocks that the sender hears.
    Hears(BTreeSet<u32>),
    /// The same, with a request for an answer. An older daemon ignores the byte that marks it.
    Asks(BTreeSet<u32>),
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
            Self::Asks(all) => [Self::Hears(all.clone()).encode(), vec![0]].concat(),
            Self::Sized(size) => vec![2; usize::from(*size).saturating_sub(HEADERS)],
            Self::Received(size) => [&[3][..], &size.to_be_bytes()].concat(),
        }
    }
}

/// `None` for anything that this version does not know.
pub fn parse_probe(bytes: &[u8]) -> Option<Probe> {
    match bytes.split_first()? {
        (1, rest) if rest.len() <= 4 * NEIGHBOURS_MAX => {
            let (blocks, mark) = rest.as_chunks();
            let blocks = blocks.iter().map(|it| u32::from_be_bytes(*it)).collect();
            Some(if mark.is_empty() { Probe::Hears(blocks) } else { Probe::Asks(blocks) })
        }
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
    /// The nodes that the agent hears, and until when that counts.
    vouched: (BTreeSet<Subnet>, Option<Instant>),
    is_metered: bool,
    busy_until: Option<Instant>,
    /// The nodes that were heard when the peers were last told.
    told: BTreeSet<Subnet>,
}

#[derive(Debug, Default)]
struct Peer {
    heard: Option<Instant>,
    /// Set while it owes an answer: when it becomes unreachable.
    expires: Option<Instant>,
    sent: Option<Instant>,
    hears: BTreeSet<u32>,
    /// When it is dialed next, and the pause after that.
    dial: Option<(Instant, Duration)>,
    mtu: PathMtu,
    lacks_session: bool,
}

impl Peer {
    fn is_heard(&self, now: Instant) -> bool {
        self.heard.is_some() && self.expires.is_none_or(|at| now < at)
    }

    fn is_direct(&self, now: Instant, me: Subnet) -> bool {
        self.is_heard(now) && self.hears.contains(&me.base().into())
    }

    fn was_probed_within(&self, now: Instant, time: Duration) -> bool {
        self.sent.is_some_and(|at| now - at < time)
    }
}

/// The nodes that are heard, for a probe.
fn listed(heard: &BTreeSet<Subnet>, recipient: Subnet) -> BTreeSet<u32> {
    let first = heard.iter().take(NEIGHBOURS_MAX - 2).chain(heard.get(&recipient));
    first.map(|block| block.base().into()).collect()
}

impl Links {
    pub(super) fn new(me: Subnet) -> Self {
        let (peers, vouched, told) = Default::default();
        Self { me, peers, vouched, is_metered: false, busy_until: None, told }
    }

    pub(super) fn set_peers(&mut self, blocks: BTreeSet<Subnet>) {
        self.peers.retain(|block, _| blocks.contains(block));
        for block in blocks {
            self.peers.entry(block).or_default();
        }
    }

    /// Assumes that a predecessor's paths work, until probes show otherwise.
    pub(super) fn inherit(&mut self, now: Instant, paths: &[Link]) {
        for (via, block) in paths.iter().filter_map(|path| Some((path.via?, path.block))) {
            let peer = self.peers.entry(via).or_default();
            (peer.heard, peer.lacks_session) = (Some(now), true);
            peer.hears.extend([self.me, block].map(|heard| u32::from(heard.base())));
        }
    }

    pub(super) fn set_metered(&mut self, is_metered: bool) {
        self.is_metered = is_metered;
    }

    pub(super) fn note_traffic(&mut self, now: Instant) {
        self.busy_until = Some(now + BUSY_FOR);
    }

    pub(super) fn renew_vouching(&mut self, now: Instant) {
        self.vouched.1 = Some(now + VOUCHING_LASTS);
    }

    pub(super) fn vouch(&mut self, now: Instant, blocks: BTreeSet<Subnet>) {
        let patience = self.interval() * PROBES_MISSED;
        for block in self.vouched.0.difference(&blocks).filter(|_| !self.is_metered) {
            if let Some(peer @ &mut Peer { heard: Some(heard), .. }) = self.peers.get_mut(block) {
                peer.expires.get_or_insert((heard + patience).max(now + CONFIRM_WITHIN));
            }
        }
        self.vouched.0 = blocks;
    }

    fn interval(&self) -> Duration {
        PROBE_EVERY
            * u32::try_from(self.peers.len().div_ceil(PEERS_AT_FULL_RATE).max(1)).unwrap_or(1)
    }

    fn heard(&self, now: Instant) -> BTreeSet<Subnet> {
        self.peers.iter().filter(|(_, peer)| peer.is_heard(now)).map(|(block, _)| *block).collect()
    }

    /// Makes the next tick dial the silent peers, whatever the time.
    pub(super) fn probe_now(&mut self) {
        for peer in self.peers.values_mut() {
            (peer.dial, peer.sent) = (None, None);
        }
    }

    /// Call it every [`PROBE_EVERY`].
    pub(super) fn tick(&mut self, now: Instant) -> Vec<Action> {
        let (mut actions, interval, heard) = (Vec::new(), self.interval(), self.heard(now));
        let pace = Pace::of(self.is_metered, self.busy_until.is_some_and(|until| now < until));
        let has_agent = self.vouched.1.is_some_and(|until| now < until);
        let has_news = heard != self.told;
        for (&block, peer) in &mut self.peers {
            let rests = has_agent
                && self.vouched.0.contains(&block)
                && peer.is_direct(now, self.me)
                && peer.expires.is_none()
                && peer.heard.is_some_and(|at| now - at < pace.probe);
            if std::mem::take(&mut peer.lacks_session) {
                actions.push(Action::Dial(block));
            } else if peer.is_heard(now) {
                let sizes = peer.mtu.due(now, pace.mtu).into_iter();
                actions.extend(sizes.map(|size| Action::Send(block, Probe::Sized(size))));
            } else if peer.dial.is_none_or(|(due, _)| now >= due) {
                let pause = peer.dial.map_or(DIAL_FIRST, |(_, pause)| pause);
                peer.dial = Some((now + pause, (pause * 3 / 2).min(DIAL_MAX)));
                actions.extend((pause >= RESET_FROM).then_some(Action::Reset(block)));
                actions.push(Action::Dial(block));
            }
            if has_news || !(rests || peer.was_probed_within(now, interval - PROBE_EVERY / 2)) {
                peer.sent = Some(now);
                peer.expires.get_or_insert(now + interval * PROBES_MISSED);
                actions.push(Action::Send(block, Probe::Asks(listed(&heard, block))));
            }
        }
        self.told = heard;
        actions
    }

    /// Returns the reply, if one is due at once.
    pub(super) fn receive(&mut self, now: Instant, from: Subnet, probe: Probe) -> Option<Probe> {
        let (peer, asks) = (self.peers.get_mut(&from)?, matches!(probe, Probe::Asks(_)));
        match probe {
            Probe::Hears(hears) | Probe::Asks(hears) => {
                let was_heard = peer.is_heard(now);
                (peer.heard, peer.expires, peer.hears, peer.dial) = (Some(now), None, hears, None);
                if !was_heard {
                    peer.mtu.check_now();
                }
                // A probe that has just left is answer enough.
                let replies = !was_heard || (asks && !peer.was_probed_within(now, PROBE_EVERY / 2));
                replies.then(|| Probe::Hears(listed(&self.heard(now), from)))
            }
            Probe::Sized(size) => Some(Probe::Received(size)),
            Probe::Received(size) => {
                peer.mtu.acknowledged(size);
                None
            }
        }
    }

    pub(super) fn paths(&self, now: Instant) -> Vec<Link> {
        let is_direct = |peer: &Peer| peer.is_direct(now, self.me);
        let path = |(block, peer): (&Subnet, &Peer)| {
            let is_relay =
                |(_, it): &(_, &Peer)| is_direct(it) && it.hears.contains(&block.base().into());
            let hop = is_direct(peer)
                .then_some((block, peer))
                .or_else(|| self.peers.iter().find(is_relay));
            let mtu = hop.map_or(MTU, |(_, it)| it.mtu.get());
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

    /// Runs three nodes for some seconds, and returns how many probes they sent. `carries` gives the
    /// MTU between two of them, or 0.
    fn run(
        nodes: &mut [Links],
        now: &mut Instant,
        seconds: u32,
        carries: impl Fn(usize, usize) -> usize,
    ) -> usize {
        let mut sent = 0;
        for _ in 0..seconds * 4 {
            *now += PROBE_EVERY;
            let mut queue = Vec::new();
            for (from, node) in nodes.iter_mut().enumerate() {
                node.renew_vouching(*now);
                for action in node.tick(*now) {
                    if let Action::Send(to, probe) = action {
                        queue.push((from, usize::from(to.base().octets()[2] / 4), probe));
                    }
                }
            }
            while let Some((from, to, probe)) = queue.pop() {
                let bytes = probe.encode();
                sent += 1;
                if bytes.len() + HEADERS <= carries(from.min(to), from.max(to)) {
                    let (sender, probe) = (nodes[from].me, parse_probe(&bytes).expect("valid"));
                    queue.extend(nodes[to].receive(*now, sender, probe).map(|it| (to, from, it)));
                }
            }
        }
        sent
    }

    fn node(me: u8) -> Links {
        let mut links = Links::new(block(me));
        links.set_peers((0..3).filter(|it| *it != me).map(block).collect());
        links
    }

    #[test]
    fn nodes_that_the_agent_hears_are_probed_rarely_and_failures_are_still_found() {
        let (mut nodes, mut now) = ([0, 1, 2].map(node), Instant::now());
        nodes.iter_mut().for_each(|links| links.vouch(now, (0..3).map(block).collect()));
        let to_last = |nodes: &[Links], now| nodes[0].paths(now)[1].via;
        run(&mut nodes, &mut now, 2, |_, _| 1420);
        assert!(run(&mut nodes, &mut now, 60, |_, _| 1420) <= 3 * 2 * 12);

        // Only the tunnel fails.
        run(&mut nodes, &mut now, 7, |a, b| if (a, b) == (0, 2) { 0 } else { 1420 });
        assert_eq!(to_last(&nodes, now), Some(block(1)));
        run(&mut nodes, &mut now, 3, |_, _| 1420);
        assert_eq!(to_last(&nodes, now), Some(block(2)));

        // The node dies, and the agents notice.
        nodes.iter_mut().for_each(|links| links.vouch(now, (0..2).map(block).collect()));
        run(&mut nodes, &mut now, 1, |_, b| if b == 2 { 0 } else { 1420 });
        assert_eq!(to_last(&nodes, now), None);
    }

    #[test]
    fn paths_follow_links_that_shrink_fail_and_return() {
        let (mut nodes, mut now) = ([0, 1, 2].map(node), Instant::now());
        let to_last =
            |nodes: &[Links], now| (nodes[0].paths(now)[1].via, nodes[0].paths(now)[1].mtu);

        run(&mut nodes, &mut now, 1, |_, _| 1420);
        assert_eq!(to_last(&nodes, now), (Some(block(2)), 1420));
        nodes.iter_mut().for_each(|links| links.note_traffic(now));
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
