//! When an agent has started and caught up, it lets go of the memory that took.
//!
//! Must never do so twice: whatever needs that code next waits a few milliseconds for it.

use std::time::Duration;

use tokio::time::timeout;

use super::Doors;

/// Nothing changed for so long: it has caught up.
const QUIET: Duration = Duration::from_secs(8);

/// In a cluster that is never quiet it has by then.
const SETTLED_BY: Duration = Duration::from_secs(300);

pub(super) async fn settle(doors: Doors) {
    let mut changes = doors.agent.changes();
    let quiet = async { while let Ok(Ok(())) = timeout(QUIET, changes.changed()).await {} };
    if doors.stop.run_until_cancelled(timeout(SETTLED_BY, quiet)).await.is_some() {
        runtime::give_start_back();
    }
}
