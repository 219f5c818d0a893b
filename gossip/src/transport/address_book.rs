//! The address book: where members listen, and when to dial whom again.
//!
//! Every member that is wanted and not connected is dialed for as long as that is
//! so, over QUIC, then over TCP, then through members that relay to it, with
//! a jittered pause that doubles up to a bound. Addresses come from cards, and
//! before there are any from the token that this node joined with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use libp2p::Multiaddr;
use rand::{Rng, RngExt as _};

use crate::api::Transport;
use crate::transport::address;

/// The pause after the first failure, and the longest one.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Whoever is gone for good costs each member a kilobyte with each dial, so the pause grows with
/// the silence, up to this after an hour. Who comes back dials the others itself.
const PAUSE_GONE: Duration = Duration::from_secs(60);

/// Between dials of a host that was removed, and does not answer: somebody ought to tell it.
const PAUSE_REMOVED: Duration = Duration::from_secs(300);

/// Of two members that learn of each other at once, one waits this long for the other's dial.
const COURTESY: Duration = Duration::from_millis(400);

/// Whoever is alive and cannot be reached is heard of through others within this.
const GONE_AFTER: Duration = Duration::from_secs(60);

/// Whoever is not connected this long may lack what this node says of itself; most who come back
/// do so sooner.
const APART: Duration = Duration::from_secs(2);

/// A dial that never came back is forgotten.
const DIAL_LOST: Duration = Duration::from_secs(20);

/// How long word of one that is dead may go round.
const RUMOUR: Duration = Duration::from_secs(1);

/// The most addresses of one member.
const ADDRESSES_MAX: usize = 32;

/// One attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Dial {
    /// Whom; `None` for whoever answers at an address from a token.
    pub(crate) node: Option<NodeId>,
    pub(crate) addresses: Vec<Multiaddr>,
}

#[derive(Debug)]
struct Entry {
    quic: Vec<Multiaddr>,
    tcp: Vec<Multiaddr>,
    relayed: Vec<Multiaddr>,
    over: Transport,
    /// Rounds in which nothing led there.
    failures: u32,
    /// Whether it was reached through others last: so it will be from another private address.
    was_far: bool,
    next: Instant,
    /// When a connection to it came or went last.
    changed: Instant,
    /// Since when nothing leads there.
    lost: Option<Instant>,
    /// When others brought word of it last since then.
    heard: Option<Instant>,
}

impl Entry {
    /// Whether it lives although nothing leads there.
    fn is_alive(&self, now: Instant) -> bool {
        self.heard.is_some_and(|heard| now <= heard + GONE_AFTER)
    }

    fn addresses(&self, over: Transport) -> &Vec<Multiaddr> {
        match over {
            Transport::Quic => &self.quic,
            Transport::Tcp => &self.tcp,
            Transport::Relayed => &self.relayed,
        }
    }

    /// What is tried in a round after that failed, or first; none if the round is over. What led
    /// nowhere comes after those who relay.
    fn next_over(&self, failed: Option<Transport>) -> Option<Transport> {
        let mut order = [Transport::Quic, Transport::Tcp, Transport::Relayed];
        if self.failures > 0 {
            order.rotate_right(1);
        }
        let tried = failed.and_then(|failed| order.iter().position(|over| *over == failed));
        let mut left = order.into_iter().skip(tried.map_or(0, |at| at + 1));
        left.find(|over| !self.addresses(*over).is_empty())
    }

    /// Begins a round.
    fn begin(&mut self) {
        self.over = self.next_over(None).unwrap_or(Transport::Quic);
    }
}

/// All known members but this one.
#[derive(Debug)]
pub(crate) struct Book {
    me: NodeId,
    entries: BTreeMap<NodeId, Entry>,
    /// Who is no member any more.
    out: BTreeSet<NodeId>,
    bootstrap: Vec<Multiaddr>,
    bootstrap_failures: u32,
    bootstrap_next: Instant,
}

/// A pause between half of and all of the doubled minimum, for one that is gone that long.
fn pause(failures: u32, gone: Duration, rng: &mut impl Rng) -> Duration {
    let doubled = PAUSE_MIN.saturating_mul(1 << failures.min(10));
    doubled.min((gone / 60).clamp(PAUSE_MAX, PAUSE_GONE)).mul_f64(rng.random_range(0.5..1.0))
}

impl Book {
    pub(crate) fn new(me: NodeId, bootstrap: Vec<Multiaddr>, now: Instant) -> Self {
        let (entries, out) = (BTreeMap::new(), BTreeSet::new());
        Self { me, entries, out, bootstrap, bootstrap_failures: 0, bootstrap_next: now }
    }

    /// A member's card says where it listens.
    pub(crate) fn learn(&mut self, node: NodeId, addresses: &[String], now: Instant) {
        if node == self.me {
            return;
        }
        let (mut quic, mut tcp, mut relayed) = (Vec::new(), Vec::new(), Vec::new());
        for address in addresses.iter().take(ADDRESSES_MAX) {
            let Ok(address) = address.parse::<Multiaddr>() else { continue };
            match address::transport_of(&address) {
                Some(Transport::Quic) => quic.push(address),
                Some(Transport::Tcp) => tcp.push(address),
                Some(Transport::Relayed) => relayed.push(address),
                None => {}
            }
        }
        let next = if self.me < node { now } else { now + COURTESY };
        let old = self.entries.get(&node);
        if old.is_some_and(|old| old.quic == quic && old.tcp == tcp && old.relayed == relayed) {
            return;
        }
        // Where only who relays is new, all else still leads nowhere.
        let is_moved = old.is_none_or(|old| old.quic != quic || old.tcp != tcp);
        let was_far = old.is_some_and(|old| old.was_far);
        let failures = old.filter(|_| !is_moved).map_or(u32::from(was_far), |old| old.failures);
        let (lost, heard) = old.map_or((None, None), |old| (old.lost, old.heard));
        let over = Transport::Quic;
        let changed = old.map_or(now, |old| old.changed);
        let mut entry =
            Entry { quic, tcp, relayed, over, failures, was_far, next, changed, lost, heard };
        entry.begin();
        self.entries.insert(node, entry);
    }

    /// Members may be there, too: tried from `then` on while this node is alone, as those of the
    /// token that it joined with.
    pub(crate) fn also_try(&mut self, addresses: impl Iterator<Item = Multiaddr>, then: Instant) {
        let new: Vec<_> = addresses.collect();
        self.bootstrap.retain(|old| !new.contains(old));
        self.bootstrap.truncate(ADDRESSES_MAX);
        if !new.is_empty() {
            (self.bootstrap_failures, self.bootstrap_next) = (0, then);
        }
        self.bootstrap.splice(..0, new);
    }

    /// Others brought word of a member.
    pub(crate) fn heard_of(&mut self, node: &NodeId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(node)
            && entry.lost.is_some_and(|lost| now > lost + RUMOUR)
        {
            entry.heard = Some(now);
        }
    }

    /// A member may be somewhere else than is known.
    pub(crate) fn found(&mut self, node: &NodeId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(node).filter(|entry| entry.lost.is_some()) {
            entry.begin();
            entry.next = now;
        }
    }

    /// Members to whom no connection leads.
    fn unconnected(&self, is_connected: impl Fn(&NodeId) -> bool) -> impl Iterator<Item = &Entry> {
        let all = self.entries.iter();
        all.filter(move |(node, _)| !is_connected(node) && !self.out.contains(node))
            .map(|(_, entry)| entry)
    }

    /// Whether a member is alive that cannot be dialed.
    pub(crate) fn is_cut_off(&self, now: Instant, is_connected: impl Fn(&NodeId) -> bool) -> bool {
        self.unconnected(is_connected).any(|entry| entry.is_alive(now))
    }

    /// Whether a member that may be alive cannot hear this node itself.
    pub(crate) fn is_apart(&self, now: Instant, is_connected: impl Fn(&NodeId) -> bool) -> bool {
        let may_live = |entry: &Entry| {
            entry.is_alive(now) || entry.lost.is_none_or(|lost| now <= lost + GONE_AFTER)
        };
        self.unconnected(is_connected).any(|entry| now >= entry.changed + APART && may_live(entry))
    }

    /// This node is somewhere else: what failed before may not now.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.entries.values_mut().for_each(|entry| entry.next = now);
        self.bootstrap_next = now;
    }

    /// All members that opened a log.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.entries.keys().copied()
    }

    /// Whether `node` is a member that opened a log.
    pub(crate) fn knows(&self, node: &NodeId) -> bool {
        self.entries.contains_key(node)
    }

    /// Where `node` itself listens, as far as known.
    pub(crate) fn addresses(&self, node: &NodeId) -> impl Iterator<Item = &Multiaddr> {
        self.entries.get(node).into_iter().flat_map(|entry| entry.quic.iter().chain(&entry.tcp))
    }

    /// Whom to dial now; remembers that it was tried.
    pub(crate) fn due(
        &mut self,
        now: Instant,
        is_connected: impl Fn(&NodeId) -> bool,
        is_wanted: impl Fn(&NodeId) -> bool,
        rng: &mut impl Rng,
    ) -> Vec<Dial> {
        let mut dials = Vec::new();
        let mut is_alone = true;
        for (node, entry) in &mut self.entries {
            if is_connected(node) {
                is_alone &= self.out.contains(node);
                continue;
            }
            if !is_wanted(node) && !self.out.contains(node) {
                // Whom the token names is the last to be tried.
                is_alone = false;
                continue;
            }
            if entry.next <= now && !entry.addresses(entry.over).is_empty() {
                entry.next = now + DIAL_LOST;
                let addresses = entry.addresses(entry.over).clone();
                dials.push(Dial { node: Some(*node), addresses });
            }
        }
        if is_alone && self.bootstrap_next <= now {
            self.bootstrap_next =
                now + PAUSE_MIN + pause(self.bootstrap_failures, Duration::ZERO, rng);
            self.bootstrap_failures += 1;
            let each = self.bootstrap.iter();
            dials.extend(each.map(|at| Dial { node: None, addresses: vec![at.clone()] }));
        }
        dials
    }

    /// A dial failed: the next transport at once, the next round after a pause.
    pub(crate) fn failed(&mut self, node: &NodeId, now: Instant, rng: &mut impl Rng) {
        let Some(entry) = self.entries.get_mut(node) else { return };
        if let Some(over) = entry.next_over(Some(entry.over)) {
            entry.over = over;
            entry.next = now;
            return;
        }
        let is_out = self.out.contains(node);
        // Who is heard of through others is there, and not to be found.
        let lost = entry.lost.filter(|_| !entry.is_alive(now));
        let gone = lost.map_or(Duration::ZERO, |lost| now.saturating_duration_since(lost));
        entry.next = now + if is_out { PAUSE_REMOVED } else { pause(entry.failures, gone, rng) };
        entry.failures = entry.failures.saturating_add(1);
        entry.lost.get_or_insert(now);
        entry.begin();
    }

    /// Who is no member any more is dialed rarely, and nobody is told where it listens.
    pub(crate) fn keep_out(&mut self, out: &BTreeSet<NodeId>) {
        self.out.clone_from(out);
    }

    /// The connection is gone, or was made: start over gently, and the way it went.
    pub(crate) fn reset(
        &mut self,
        node: &NodeId,
        over: Transport,
        now: Instant,
        rng: &mut impl Rng,
    ) {
        let Some(entry) = self.entries.get_mut(node) else { return };
        entry.was_far = over == Transport::Relayed;
        entry.failures = u32::from(entry.was_far);
        (entry.changed, entry.lost, entry.heard) = (now, None, None);
        entry.begin();
        entry.next = now + pause(0, Duration::ZERO, rng);
        self.bootstrap_failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;

    #[test]
    fn quic_is_tried_first_then_tcp_then_after_a_growing_pause() {
        let mut rng = rand::rngs::SmallRng::seed_from_u64(1);
        let (me, other) = (NodeId::new([1; 32]), NodeId::new([2; 32]));
        let now = Instant::now();
        let mut book = Book::new(me, vec![], now);
        let addresses = ["/ip4/1.2.3.4/tcp/1", "/ip4/1.2.3.4/udp/1/quic-v1", "/dns4/x/tcp/1", "x"];
        book.learn(other, &addresses.map(String::from), now);
        let mut due = |book: &mut Book, at| book.due(at, |_| false, |_| true, &mut rng);
        let dial = |address: &str| {
            let addresses = vec![address.parse().expect("multiaddr")];
            vec![Dial { node: Some(other), addresses }]
        };
        assert_eq!(due(&mut book, now), dial("/ip4/1.2.3.4/udp/1/quic-v1"));
        assert_eq!(due(&mut book, now), [], "under way");
        let mut rng = rand::rngs::SmallRng::seed_from_u64(2);
        book.failed(&other, now, &mut rng);
        assert_eq!(due(&mut book, now), dial("/ip4/1.2.3.4/tcp/1"));
        book.failed(&other, now, &mut rng);
        assert_eq!(due(&mut book, now), []);
        assert_eq!(due(&mut book, now + PAUSE_MIN), dial("/ip4/1.2.3.4/udp/1/quic-v1"));
        // What leads nowhere is tried after those who relay.
        let relayed = "/ip4/9.9.9.9/tcp/1/p2p-circuit";
        book.learn(other, &[addresses[0], relayed].map(String::from), now);
        assert_eq!(due(&mut book, now + COURTESY), dial("/ip4/1.2.3.4/tcp/1"));
        book.failed(&other, now, &mut rng);
        assert_eq!(due(&mut book, now), dial(relayed));
        book.failed(&other, now, &mut rng);
        assert_eq!(due(&mut book, now + PAUSE_MIN), dial(relayed));
        book.failed(&other, now, &mut rng);
        assert_eq!(due(&mut book, now), dial("/ip4/1.2.3.4/tcp/1"));
        book.heard_of(&other, now + RUMOUR);
        assert!(!book.is_cut_off(now, |_| false), "that may be from before it died");
        book.heard_of(&other, now + RUMOUR * 2);
        assert!(book.is_cut_off(now, |_| false) && !book.is_cut_off(now, |_| true));
        assert!(!book.is_cut_off(now + GONE_AFTER * 2, |_| false), "it died meanwhile");
        book.reset(&other, Transport::Quic, now, &mut rng);
        assert!(!book.is_cut_off(now, |_| false));
        assert!(!book.is_apart(now, |_| false), "it may be on its way");
        let later = now + APART;
        assert!(book.is_apart(later, |_| false) && !book.is_apart(later, |_| true));
        for failures in 0..40 {
            let pause = pause(failures, Duration::from_secs(60), &mut rng);
            assert!((PAUSE_MIN / 2..=PAUSE_MAX).contains(&pause), "{failures}: {pause:?}");
        }
        let hour = Duration::from_secs(3600);
        for gone in [hour, hour * 1000] {
            let pause = pause(40, gone, &mut rng);
            assert!((PAUSE_GONE / 2..=PAUSE_GONE).contains(&pause), "{gone:?}: {pause:?}");
        }
    }

    #[test]
    fn who_is_not_wanted_is_not_dialed_and_the_token_waits_for_all_others() {
        let (mut rng, node) = (rand::rngs::SmallRng::seed_from_u64(1), |n| NodeId::new([n; 32]));
        let (now, at) = (Instant::now(), "/ip4/1.2.3.4/tcp/1");
        let mut book = Book::new(node(0), vec![at.parse().expect("multiaddr")], now);
        (1..3).for_each(|n| book.learn(node(n), &[at.to_owned()], now));
        for (last, dialed) in [(1, vec![Some(node(1))]), (2, vec![Some(node(2)), None])] {
            let dials = book.due(now, |_| false, |it| *it <= node(last), &mut rng);
            assert_eq!(Vec::from_iter(dials.iter().map(|it| it.node)), dialed);
        }
    }

    #[test]
    fn whoever_was_reached_through_others_is_sought_there_first_after_a_move() {
        let mut rng = rand::rngs::SmallRng::seed_from_u64(1);
        let (me, other) = (NodeId::new([2; 32]), NodeId::new([1; 32]));
        let now = Instant::now();
        let (home, moved) = ("/ip4/192.168.1.2/udp/1/quic-v1", "/ip4/192.168.1.7/udp/1/quic-v1");
        let relayed = "/ip4/9.9.9.9/tcp/1/p2p-circuit";
        for (over, first) in [(Transport::Relayed, relayed), (Transport::Quic, moved)] {
            let mut book = Book::new(me, vec![], now);
            book.learn(other, &[home, relayed].map(String::from), now);
            book.reset(&other, over, now, &mut rng);
            book.learn(other, &[moved, relayed].map(String::from), now);
            let dials = book.due(now + COURTESY, |_| false, |_| true, &mut rng);
            let addresses = vec![first.parse().expect("multiaddr")];
            assert_eq!(dials, [Dial { node: Some(other), addresses }], "{over:?}");
        }
    }
}
