//! How much one member may say: so much a second, and some of it at once.
//!
//! Who says more is not cut off, for it may be a member that has much to do: what must
//! not be lost is read more slowly, so that the queue grows on its side, and the rest is
//! lost. All others are heard as before.

use std::time::{Duration, Instant};

/// So many a second in the long run, and no more than a few seconds' worth at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    each: Duration,
    ahead: Duration,
}

impl Rate {
    pub(crate) const fn new(a_second: u32, ahead: Duration) -> Self {
        Self { each: Duration::from_nanos(1_000_000_000 / a_second as u64), ahead }
    }
}

/// Between two lines about one member that says too much.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// What one member used of its rate.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// What it said is paid for then.
    paid: Option<Instant>,
    told: Option<Instant>,
}

impl Budget {
    /// Takes so many; how long to wait before they are looked at.
    pub(crate) fn take(&mut self, count: u32, rate: &Rate, now: Instant) -> Duration {
        let from = self.paid.map_or(now, |paid| paid.max(now));
        let paid = from + rate.each * count;
        self.paid = Some(paid);
        paid.duration_since(now).saturating_sub(rate.ahead)
    }

    /// Takes one if there is one left.
    pub(crate) fn allows(&mut self, rate: &Rate, now: Instant) -> bool {
        let is_left = self.paid.is_none_or(|paid| paid + rate.each <= now + rate.ahead);
        if is_left {
            self.take(1, rate, now);
        }
        is_left
    }

    /// Whether the log should hear of it: it did not for a while.
    pub(crate) fn is_worth_a_line(&mut self, now: Instant) -> bool {
        let is_due = self.told.is_none_or(|told| now.duration_since(told) >= TOLD_EVERY);
        if is_due {
            self.told = Some(now);
        }
        is_due
    }

    /// Whether it said something lately that is not paid for yet.
    pub(crate) fn owes(&self, now: Instant) -> bool {
        self.paid.is_some_and(|paid| paid > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_free_and_a_flood_waits_as_long_as_it_is_too_fast() {
        let rate = Rate::new(100, Duration::from_secs(2));
        let start = Instant::now();
        let mut budget = Budget::default();
        let mut take = |count, at_ms| {
            budget.take(count, &rate, start + Duration::from_millis(at_ms)).as_millis()
        };
        assert_eq!(take(200, 0), 0);
        assert_eq!(take(1, 0), 10);
        assert_eq!(take(99, 0), 1000);
        assert_eq!(take(1, 1000), 10, "a second pays for a hundred");
        assert_eq!(take(200, 60_000), 0, "and silence for no more than a burst");
        assert_eq!(take(1, 60_000), 10);
    }

    #[test]
    fn what_is_not_allowed_costs_nothing() {
        let rate = Rate::new(100, Duration::from_secs(2));
        let start = Instant::now();
        let mut budget = Budget::default();
        let mut allowed = |at_ms| {
            let now = start + Duration::from_millis(at_ms);
            (0..1000).filter(|_| budget.allows(&rate, now)).count()
        };
        assert_eq!([allowed(0), allowed(0), allowed(500), allowed(9000)], [200, 0, 50, 200]);
    }
}
