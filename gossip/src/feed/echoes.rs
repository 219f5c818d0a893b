//! How long the way to each peer and back is: for the watch's patience, and for people.
//!
//! A connection is most often made when both ends are busy, so a new one is timed a few times, ever
//! more rarely, and later whenever adverts are said again. Must never believe an answer that was
//! not asked for, nor a single slow one: every verdict would wait for it.

use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::watch::Input;
use gossip_core::wire::Frame;

use super::Feed;

/// After so many seconds a new connection is timed.
const FIRST: [u64; 3] = [1, 3, 7];

/// A way that seems longer by this than twice what it was is timed once more.
const SURPRISE: Duration = Duration::from_millis(10);

/// The timing of one connection.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    seconds: u64,
    /// The number that is to come back, and since when.
    asked: Option<(u64, Instant)>,
    /// What it took that is not believed yet.
    doubted: Option<Duration>,
    /// As it was timed last.
    pub(super) round_trip: Option<Duration>,
}

impl Echoes {
    /// Once a second: the number to ask for, if it is due anyway or `all` are timed.
    fn ask(&mut self, all: bool, now: Instant) -> Option<u64> {
        self.seconds += 1;
        let is_doubted = self.doubted.is_some() && self.asked.is_none();
        let is_due = all || is_doubted || FIRST.contains(&self.seconds);
        is_due.then(|| self.asked.insert((self.seconds, now)).0)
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
    /// Once a second: times the new ones, or `all`.
    pub(super) fn ask_for_echoes(&mut self, all: bool, now: Instant) {
        let peers = self.connections.iter_mut();
        let due = peers.filter_map(|(node, peer)| Some((*node, peer.echoes.ask(all, now)?)));
        for (node, number) in due.collect::<Vec<_>>() {
            self.send(&node, &Frame::Echo(number));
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
        // Whether all are timed, how long the answer takes, and what follows.
        for (all, took, way) in [
            (false, 1, Some(1)),
            (true, 4000, None),
            (false, 2, Some(2)),
            (true, 620, None),
            (false, 600, Some(600)),
            (true, 700, Some(700)),
        ] {
            let number = echoes.ask(all, now).expect("due");
            assert_eq!(echoes.take(number + 1, now), None, "nobody asked for that");
            assert_eq!(echoes.take(number, now + ms(took)), way.map(ms));
        }
    }
}
