//! While many join at once, who will be whose neighbour changes with each of them: most
//! connections made then would be closed a moment later, and most bulletins outdated. So a newcomer
//! keeps to whoever let it in until no more come, and hears of all others through that one.
//!
//! Must never wait for so long that it is missed.

use std::time::{Duration, Instant};

use gossip_core::log::LogId;

use super::Feed;

/// Up to so many others, to dial them all costs little.
const FEW: usize = 6;

/// Nobody came for so long: that was the last.
const QUIET: Duration = Duration::from_millis(600);

/// For so long after it has met somebody an agent that was alone is a newcomer: half of what
/// others wait for a word of it.
const NEW_FOR: Duration = Duration::from_millis(2500);

/// When this node came, and the last of whom it knew nothing.
#[derive(Debug)]
pub(super) struct Throng {
    began: Instant,
    last: Option<Instant>,
}

impl Throng {
    pub(super) fn new(began: Instant) -> Self {
        Self { began, last: None }
    }

    /// This node is not alone any more.
    pub(super) fn has_met(&mut self, now: Instant) {
        self.began = now;
    }

    /// One more came.
    pub(super) fn note(&mut self, now: Instant) {
        self.last = Some(now);
    }

    fn goes_on(&self, now: Instant) -> bool {
        now < self.began + NEW_FOR && self.last.is_some_and(|last| now < last + QUIET)
    }
}

impl Feed {
    /// Whether dials wait.
    pub(super) fn waits_in_throng(&self, now: Instant) -> bool {
        let is_busy = self.throng.goes_on(now) || now < self.watching.hushed_until();
        is_busy && !self.connections.is_empty() && self.book.nodes().count() > FEW
    }

    /// Whether bulletins do. Among few they are rarely needed, and one that has just come may be
    /// about to learn that there are many.
    pub(super) fn holds_bulletins(&self, now: Instant) -> bool {
        let is_new = now < self.throng.began + QUIET && !self.watching.watch.is_sparse();
        is_new || self.connections.is_empty() || self.waits_in_throng(now)
    }

    /// A peer holds these logs: the cards of those who are not known here are about to come.
    pub(super) fn hear_of_throng(&mut self, logs: &[(LogId, u64)], now: Instant) {
        if logs.iter().any(|(log, _)| log.node != self.key.id() && !self.book.knows(&log.node)) {
            self.throng.note(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_waits_while_others_come_and_not_for_ever() {
        let start = Instant::now();
        let mut throng = Throng::new(start);
        assert!(!throng.goes_on(start), "one that starts again knows everybody");
        throng.note(start);
        assert!(throng.goes_on(start + QUIET / 2) && !throng.goes_on(start + QUIET));
        throng.note(start + NEW_FOR - QUIET / 2);
        assert!(throng.goes_on(start + NEW_FOR - QUIET / 4) && !throng.goes_on(start + NEW_FOR));
        let later = start + NEW_FOR * 9;
        throng.has_met(later);
        throng.note(later);
        assert!(throng.goes_on(later), "it ran for long, and alone");
    }
}
