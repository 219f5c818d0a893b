//! Tells the operator of trouble: the list of problems, alerts, forwarded logs and host usage.
//!
//! Nothing here changes what runs, and no task ever waits for it.

mod alerts;
pub(crate) mod host_usage;
mod problems;
mod syslog;

use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::routing::get;
use gossip_core::fact::RETENTION;
use starling_api::text::few;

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
        .route(host_usage::PATH, get(host_usage::local).with_state(agent.clone()))
}

/// The notice that released agents do not take part. `effect` says what they omit.
async fn older_nodes(agent: &Agent, effect: &str) -> Result<Vec<String>, Gone> {
    let older = |core: &starling_core::Core, _| {
        let older = core.state().nodes().filter(|(_, card)| card.level < RETENTION);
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
