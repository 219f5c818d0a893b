//! How long the way to each peer and back is: for the watch's patience, and for people.
//!
//! A connection is most often made when both ends are busy, so a new one is timed a few times, ever
//! more rarely. Later one exchange serves both ends for everything that is said now and then:
//!
//!     the lesser ── advert, echo ─▶ the greater ── advert, echoed, echo ─▶ the lesser ── echoed ─▶
//!
//! Must never believe an answer that was not asked for, nor a single slow one: every verdict would
//! wait for it.

use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::watch::Input;
use gossip_core::wire::Frame;

use super::Feed;

/// After so many seconds a new connection is timed.
const FIRST: [u64; 3] = [1, 3, 7];

/// Seconds between two exchanges. QUIC keeps the connection alive once in between, which wakes no
/// loop and takes a third of the packets.
const REFRESH: u64 = 55;

/// The greater end begins one so many seconds later, if the lesser did not.
const COURTESY: u64 = 2;

/// A way that seems longer by this than twice what it was is timed once more.
const SURPRISE: Duration = Duration::from_millis(10);

/// The timing of one connection.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    seconds: u64,
    /// In which of these it was asked last.
    last: u64,
    /// The number that is to come back, and since when.
    asked: Option<(u64, Instant)>,
    /// What it took that is not believed yet.
    doubted: Option<Duration>,
    /// As it was timed last.
    pub(super) round_trip: Option<Duration>,
}

impl Echoes {
    /// Once a second: whether it is to be timed.
    fn is_due(&mut self, is_lesser: bool) -> bool {
        self.seconds += 1;
        let is_doubted = self.doubted.is_some() && self.asked.is_none();
        let refresh = if is_lesser { REFRESH } else { REFRESH + COURTESY };
        is_doubted || FIRST.contains(&self.seconds) || self.age() >= refresh
    }

    /// Whether it is to be timed along with the other end.
    fn joins_in(&self) -> bool {
        self.age() > REFRESH / 2
    }

    fn age(&self) -> u64 {
        self.seconds - self.last
    }

    /// The number to ask for.
    fn ask(&mut self, now: Instant) -> u64 {
        self.last = self.seconds;
        self.asked.insert((self.seconds, now)).0
    }

    /// A number came back: how long the way is, if that says it.
    fn take(&mut self, number: u64, now: Instant) -> Option<Duration> {
        let took = now.duration_since(self.asked.take_if(|(asked, _)| *asked == number)?.1);
        let way = match self.doubted.take() {
            Some(before) => before.min(took),
            None if took <= self.round_trip.unwrap_or_default() * 2 + SURPRISE => took,
            None => {
                self.doubted = Some(took);
                return None;
            }
        };
        Some(*self.round_trip.insert(way))
    }
}

impl Feed {
    /// Once a second: times those that are due.
    pub(super) fn ask_for_echoes(&mut self, now: Instant) {
        let (me, peers) = (self.key.id(), self.connections.iter_mut());
        let due = peers.filter_map(|(node, peer)| peer.echoes.is_due(me < *node).then_some(*node));
        due.collect::<Vec<_>>().iter().for_each(|node| self.ask_for_echo(node, now));
    }

    fn ask_for_echo(&mut self, of: &NodeId, now: Instant) {
        let Some(peer) = self.connections.get_mut(of) else { return };
        let (is_refresh, number) = (peer.echoes.joins_in(), peer.echoes.ask(now));
        if is_refresh {
            self.say_again_to(of);
        }
        self.send(of, &Frame::Echo(number));
    }

    pub(super) fn on_echo(&mut self, from: NodeId, number: u64, now: Instant) {
        self.send(&from, &Frame::Echoed(number));
        if self.connections.get(&from).is_some_and(|peer| peer.echoes.joins_in()) {
            self.ask_for_echo(&from, now);
        }
    }

    pub(super) fn on_echoed(&mut self, from: NodeId, number: u64, now: Instant) {
        let peer = self.connections.get_mut(&from);
        if let Some(way) = peer.and_then(|peer| peer.echoes.take(number, now)) {
            self.watch(Input::Timed(from, way));
            self.note(&from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_answer_is_not_believed_and_two_are() {
        let (mut echoes, now, ms) = (Echoes::default(), Instant::now(), Duration::from_millis);
        // In which second it is asked, how long the answer takes, and what follows.
        for (second, took, way) in [
            (1, 1, Some(1)),
            (3, 4000, None),
            (4, 2, Some(2)),
            (7, 620, None),
            (8, 600, Some(600)),
            (8 + REFRESH, 700, Some(700)),
        ] {
            while !echoes.is_due(true) {}
            let number = echoes.ask(now);
            assert_eq!(number, second);
            assert_eq!(echoes.take(number + 1, now), None, "nobody asked for that");
            assert_eq!(echoes.take(number, now + ms(took)), way.map(ms));
        }
    }

    #[test]
    fn the_greater_end_joins_in_once_and_begins_by_itself_if_the_lesser_does_not() {
        let mut echoes = Echoes { seconds: 7, last: 7, ..Echoes::default() };
        assert!((0..REFRESH).all(|_| !echoes.is_due(false)) && echoes.joins_in());
        echoes.ask(Instant::now());
        assert!(!echoes.joins_in(), "they would answer each other for ever");
        assert_eq!((1..).find(|_| echoes.is_due(false)), Some(REFRESH + COURTESY));
    }
}
