//! When somebody who waits for the state to change looks at it again.
//!
//! Not more often than the agent can bear, however much changes; and now and
//! then although nothing did, because who is thought lost moves with the clock.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Watch;
use crate::error::Gone;

/// In the long run there are twenty looks a second.
const LOOK_GAP: Duration = Duration::from_millis(50);

/// The first twenty come at once, so that whoever waits for a short job is told at once.
const LOOKS_AHEAD: Duration = LOOK_GAP.saturating_mul(20);

/// And one when nothing changed for so long.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// One waiter's pulse.
#[derive(Debug)]
pub(crate) struct Pulse {
    watch: Watch,
    pace: Pace,
}

impl Pulse {
    pub(crate) fn new(watch: Watch) -> Self {
        Self { watch, pace: Pace::new() }
    }

    /// Waits for the next look's turn. What changes from now on is a reason for another.
    pub(crate) async fn turn(&mut self) {
        self.pace.turn().await;
        self.watch.take();
    }

    /// Waits for a reason to look again.
    pub(crate) async fn changed(&mut self) -> Result<(), Gone> {
        timeout(LOOK_EVERY, self.watch.next()).await.map_or(Ok(()), |next| next.map(drop))
    }
}

/// Limits how often one watcher reads.
#[derive(Debug)]
pub(crate) struct Pace {
    due: Instant,
}

impl Pace {
    pub(crate) fn new() -> Self {
        Self { due: Instant::now() }
    }

    pub(crate) async fn turn(&mut self) {
        let wait = self.wait(Instant::now());
        // A sleep of no time lasts until the timer's next millisecond.
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    fn wait(&mut self, now: Instant) -> Duration {
        let wait = self.due.saturating_duration_since(now + LOOKS_AHEAD);
        self.due = self.due.max(now) + LOOK_GAP;
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_looks_come_at_once_and_then_twenty_a_second() {
        let start = Instant::now();
        let mut pulse = Pace { due: start };
        let mut now = start;
        let mut at_once = 0;
        for _ in 0..100 {
            let wait = pulse.wait(now);
            at_once += u32::from(wait.is_zero());
            now += wait;
        }
        assert_eq!(at_once, 21);
        assert_eq!(now - start, LOOK_GAP * 79);
    }
}
