//! A timer that wakes the process once.
//!
//! Tokio's timers wake it at each level of their wheel: twice for half a second, and once even
//! for one that another thread has put off. That is half of what an idle agent does, so its steady
//! timers are the kernel's. Must never ring early.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Has a descriptor wake whoever waits for it to be readable.
#[expect(
    deprecated,
    reason = "its successor is unsafe for descriptors that are not owned; this is"
)]
pub(crate) fn bell(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, Interest::READABLE)
}

/// On the clock of [`Instant`].
#[derive(Debug)]
pub struct Alarm {
    timer: AsyncFd<OwnedFd>,
    set_for: Option<Instant>,
}

impl Alarm {
    /// Fails where the process may have no more descriptors.
    pub fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Ok(Self { timer: bell(timer)?, set_for: None })
    }

    /// Waits until then. To give that up and ask for the same again costs nothing.
    pub async fn at(&mut self, then: Instant) {
        if self.ring(then).await.is_err() {
            tokio::time::sleep_until(then.into()).await;
        }
    }

    async fn ring(&mut self, then: Instant) -> io::Result<()> {
        loop {
            let left = then.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            if self.set_for != Some(then) {
                self.set(left)?;
                self.set_for = Some(then);
            }
            self.timer.readable().await?.clear_ready();
        }
    }

    /// Setting it takes back that it rang, so it is never read.
    fn set(&self, left: Duration) -> io::Result<()> {
        let it_value = left.try_into().map_err(io::Error::other)?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        Ok(timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once).map(drop)?)
    }
}

/// Waits until then by the runtime's own timer, or for ever where there is nothing to wait for.
pub(crate) async fn until(then: Option<Instant>) {
    match then {
        Some(then) => tokio::time::sleep_until(then.into()).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_rings_each_time_and_never_for_a_time_that_was_given_up() {
        let (mut alarm, ms) = (Alarm::new().expect("a timer"), Duration::from_millis);
        for _ in 0..3 {
            let (sooner, later) = (Instant::now() + ms(5), Instant::now() + ms(30));
            futures::FutureExt::now_or_never(alarm.ring(sooner));
            alarm.ring(later).await.expect("it rings");
            assert!(Instant::now() >= later);
        }
    }
}
