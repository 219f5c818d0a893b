//! Returns freed heap memory to the kernel every few minutes, at a quiet moment if there is one.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::agent::Agent;

/// Nothing changed for so long: it has caught up.
const QUIET: Duration = Duration::from_secs(8);

/// The longest wait for a quiet moment. A busy cluster has none.
const SETTLED_BY: Duration = Duration::from_secs(30);

/// Between two times.
const AGAIN_AFTER: Duration = Duration::from_secs(120);

pub(crate) async fn settle(agent: Agent) {
    let settle = async {
        loop {
            let _never_quiet = timeout(SETTLED_BY, quiet(&agent)).await;
            runtime::trim_heaps();
            sleep(AGAIN_AFTER).await;
        }
    };
    agent.stop.run_until_cancelled(settle).await;
}

async fn quiet(agent: &Agent) {
    let mut changes = agent.store.changes();
    while let Ok(Ok(())) = timeout(QUIET, changes.changed()).await {}
}
