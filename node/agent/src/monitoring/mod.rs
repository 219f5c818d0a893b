//! Tells the operator of trouble: the list of problems, alerts, forwarded logs and host usage.
//!
//! Nothing here changes what runs, and no task ever waits for it.

mod alerts;
pub(crate) mod host_usage;
mod problems;
pub(crate) mod requirements;
mod syslog;

use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::routing::{get, post};

pub(crate) use self::alerts::Alerts;
pub(crate) use self::problems::Problems;
pub(crate) use self::syslog::Syslog;
use crate::agent::Agent;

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

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
