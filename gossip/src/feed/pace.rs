//! How often news is handed on: at once after a quiet time, and ever more rarely while it keeps
//! coming, so that more of it shares a packet.
//!
//! Must never hold anything back for longer than a tick.

use std::time::{Duration, Instant};

use super::TICK;

/// After the first news. Most come in pairs: a job, and who took it.
const GAP_MIN: Duration = Duration::from_millis(5);

/// When news may be handed on next.
#[derive(Debug)]
pub(super) struct Pace {
    next: Instant,
    gap: Duration,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { next: now, gap: GAP_MIN }
    }

    /// Takes the turn to hand on news, or answers when it comes.
    pub(super) fn step(&mut self, now: Instant) -> Result<(), Instant> {
        let quiet = now.checked_duration_since(self.next).ok_or(self.next)?;
        self.gap = if quiet < TICK { (self.gap * 2).min(TICK) } else { GAP_MIN };
        self.next = now + self.gap;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_that_keeps_coming_waits_longer_up_to_a_tick_and_not_at_all_after_a_pause() {
        let start = Instant::now();
        let (mut pace, mut now, mut gaps) = (Pace::new(start), start + TICK, Vec::new());
        for _ in 0..8 {
            assert_eq!(pace.step(now), Ok(()));
            let then = pace.step(now).expect_err("too soon");
            gaps.push((then - std::mem::replace(&mut now, then)).as_millis());
        }
        assert_eq!(gaps, [5, 10, 20, 40, 80, 160, 200, 200]);
        now += TICK;
        assert_eq!((pace.step(now), pace.step(now)), (Ok(()), Err(now + GAP_MIN)));
    }
}
