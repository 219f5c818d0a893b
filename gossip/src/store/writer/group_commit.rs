//! How long a commit waits for others to come along.
//!
//! Those whose orders were confirmed together ask again nearly together, and the first of them
//! would have a commit of its own, while all others wait for a slow disk twice. So where many came
//! last time, as many are waited for, and never for longer than a fraction of what they gain.

use std::thread;
use std::time::{Duration, Instant};

/// The part of a commit's time that is worth waiting for others.
const PART: u32 = 8;

/// How often it is looked whether they are there.
const LOOK_EVERY: Duration = Duration::from_micros(50);

/// The last commit.
#[derive(Debug, Default)]
pub(super) struct Crowd {
    orders: usize,
    took: Duration,
}

impl Crowd {
    /// A commit of so many orders took so long.
    pub(super) fn note(&mut self, orders: usize, took: Duration) {
        (self.orders, self.took) = (orders, took);
    }

    /// Whether a round of so many orders that `begun` then may get more, after a moment.
    pub(super) fn waits(&self, orders: usize, begun: Instant) -> bool {
        let waits = orders < self.orders && begun.elapsed() < self.took / PART;
        if waits {
            thread::sleep(LOOK_EVERY);
        }
        waits
    }
}
