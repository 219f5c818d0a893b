//! Returns freed heap memory to the kernel soon after the work that used it.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::agent::Agent;

/// From a change of the state until the trim, so that a busy agent trims at most this often.
const AFTER_CHANGE: Duration = Duration::from_secs(5);

/// Reads and image transfers use memory without changing the state.
const WITHOUT_CHANGE: Duration = Duration::from_secs(120);

pub(crate) async fn settle(agent: Agent) {
    let settle = async {
        let mut changes = agent.store.changes();
        loop {
            sleep(AFTER_CHANGE).await;
            runtime::trim_heaps();
            let _unchanged = timeout(WITHOUT_CHANGE, changes.changed()).await;
        }
    };
    agent.stop.run_until_cancelled(settle).await;
}
