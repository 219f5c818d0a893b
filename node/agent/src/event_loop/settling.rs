//! Returns freed heap memory to the kernel after start-up, and then whenever the agent is quiet.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::agent::Agent;

/// Nothing changed for so long: it has caught up.
const QUIET: Duration = Duration::from_secs(8);

/// In a cluster that is never quiet it has by then.
const SETTLED_BY: Duration = Duration::from_secs(300);

/// Between two times.
const AGAIN_AFTER: Duration = Duration::from_secs(300);

pub(crate) async fn settle(agent: Agent) {
    let settle = async {
        let _never_quiet = timeout(SETTLED_BY, quiet(&agent)).await;
        loop {
            runtime::trim_heaps();
            sleep(AGAIN_AFTER).await;
            quiet(&agent).await;
        }
    };
    agent.stop.run_until_cancelled(settle).await;
}

async fn quiet(agent: &Agent) {
    let mut changes = agent.store.changes();
    while let Ok(Ok(())) = timeout(QUIET, changes.changed()).await {}
}
