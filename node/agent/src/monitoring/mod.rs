//! Tells the operator of trouble: the list of problems, alerts, forwarded logs and host usage.
//!
//! Nothing here changes what runs, and no task ever waits for it.

mod alerts;
pub(crate) mod host_usage;
mod problems;
mod syslog;

use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::routing::{get, post};
use gossip_core::fact::{NodeCard, RETENTION};
use gossip_core::id::NodeId;
use starling_api::text::few;
use starling_core::Core;

pub(crate) use self::alerts::Alerts;
pub(crate) use self::problems::Problems;
pub(crate) use self::syslog::Syslog;
use crate::agent::Agent;
use crate::error::Gone;

/// The largest reply of a member.
const REPLY_BYTES_MAX: usize = 1 << 20;

pub(crate) fn routes<S>(agent: &Agent, problems: &Problems, alerts: &Alerts) -> Router<S>
where
    S: Clone + Send + Sync + 'static,
{
    Router::new()
        .route(problems::PATH, get(problems::local).with_state(problems.clone()))
        .route(alerts::PATH, get(alerts::local).with_state(alerts.clone()))
        .route(
            alerts::test_message::PATH,
            post(alerts::test_message::local).with_state(alerts.clone()),
        )
        .route(host_usage::PATH, get(host_usage::local).with_state(agent.clone()))
}

/// The notice that released agents do not take part. `effect` says what they omit.
async fn older_nodes(agent: &Agent, effect: &str) -> Result<Vec<String>, Gone> {
    upgrade_notice(agent, effect, |_, _, card| card.level < RETENTION).await
}

/// The same for the agents from before the cluster's settings.
pub(crate) async fn nodes_without_settings(
    agent: &Agent,
    effect: &str,
) -> Result<Vec<String>, Gone> {
    upgrade_notice(agent, effect, |core, node, _| core.predates_settings(node)).await
}

async fn upgrade_notice(
    agent: &Agent,
    effect: &str,
    is_older: fn(&Core, &NodeId, &NodeCard) -> bool,
) -> Result<Vec<String>, Gone> {
    let older = move |core: &Core, _| {
        let older = core.state().nodes().filter(|(node, card)| is_older(core, node, card));
        older.map(|(_, card)| card.name.clone()).collect()
    };
    let names = few(agent.store.look(older).await?).join(", ");
    Ok(Vec::from_iter(
        (!names.is_empty())
            .then(|| format!("until they are upgraded, these nodes {effect}: {names}")),
    ))
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
