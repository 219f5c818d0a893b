//! The clock that goes on while the host sleeps, beside the core's, which stops.
//!
//! Whoever waits for another host's word has to count the night, too. Must never count a sleep
//! of which the core was not told.

use std::time::Duration;

use gossip_core::moment::Moment;
use rustix::time::{ClockId, clock_gettime};
use starling_core::effect::Now;

/// Less than this is the time between two looks at two clocks.
const SLEPT_MIN: Duration = Duration::from_millis(20);

fn read(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// How long the host has slept since it was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asleep(Duration);

impl Asleep {
    /// Until now.
    pub(crate) fn now() -> Self {
        // In this order a pause between them counts as less.
        let since_boot = read(ClockId::Boottime);
        Self(since_boot.saturating_sub(read(ClockId::Monotonic)))
    }

    /// How long it slept since this was asked last.
    pub(crate) fn since(&mut self) -> Option<Duration> {
        let Self(now) = Self::now();
        let slept = now.checked_sub(self.0).filter(|slept| *slept >= SLEPT_MIN)?;
        self.0 = now;
        Some(slept)
    }

    /// A moment of the core's as nanoseconds of `CLOCK_BOOTTIME`, by which supervisors go. A
    /// sleep that the core has yet to hear of is not added: its time was over by then.
    pub(crate) fn boot_ns(&self, now: Now, until: Moment) -> u64 {
        let at = read(ClockId::Monotonic) + until.since(now.moment) + self.0;
        u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)
    }
}
