//! This host's clocks.

use std::time::{Instant, SystemTime};

use gossip_core::moment::WallTime;

/// Milliseconds of this process's monotonic clock.
pub(crate) fn moment(origin: Instant) -> gossip_core::moment::Moment {
    gossip_core::moment::Moment(u64::try_from(origin.elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// What the wall clock says, as milliseconds since 1970.
fn wall(now: std::time::SystemTime) -> WallTime {
    let since = now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// This host's wall clock, for people.
pub fn wall_now() -> WallTime {
    wall(SystemTime::now())
}
