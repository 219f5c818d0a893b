//! Namespaces: what their jobs have, and how much of it they may.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use gossip_core::id::JobId;
use gossip_core::quota::{Quota, Usage};
use gossip_core::spec::JobSpec;
use serde::{Deserialize, Serialize};
use starling_core::Core;
use starling_core::effect::Ask;
use starling_core::view::Listing;

use super::answer::{Path, Query, Refused};
use super::jobs::{AckQuery, accepted};
use super::types::{Accepted, Complaint};
use crate::agent::{Doors, wall_now};

/// One namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NamespaceView {
    pub(crate) namespace: String,
    /// What its jobs may have; nothing is bounded where none is given.
    pub(crate) quota: Quota,
    /// What they have, as far as it is known to whoever answers.
    pub(crate) used: Usage,
}

/// `GET /v1/quotas`: those with a quota, and those with tasks.
pub(super) async fn list(
    State(doors): State<Doors>,
) -> Result<Json<Listing<NamespaceView>>, Refused> {
    let look = |core: &Core, now: starling_core::effect::Now| {
        let (usage, state) = (core.usage(), core.state());
        let names = state.quotas().map(|(name, _)| name).chain(usage.keys().map(String::as_str));
        let names: BTreeSet<_> = names.collect();
        let items = names.into_iter().map(|name| NamespaceView {
            namespace: name.to_owned(),
            quota: state.quota(name).copied().unwrap_or_default(),
            used: usage.get(name).copied().unwrap_or_default(),
        });
        Listing { items: items.collect(), as_of: wall_now(), view: core.freshness(now.moment) }
    };
    Ok(Json(doors.agent.look(look).await?))
}

/// `POST /v1/quotas/{namespace}`: what is not named has no bound from then on.
pub(super) async fn set(
    State(doors): State<Doors>,
    Path(namespace): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    body: Result<Json<Quota>, JsonRejection>,
) -> Result<Json<Accepted>, Refused> {
    let bad = |status, why: String| {
        Refused::new(status, Complaint::new("bad_quota", "this cannot be a quota").because(why))
    };
    let Json(quota) = body.map_err(|e| bad(StatusCode::BAD_REQUEST, e.body_text()))?;
    let spec = JobSpec::of_quota(namespace.clone(), quota);
    spec.check().map_err(|e| bad(StatusCode::UNPROCESSABLE_ENTITY, e.to_string()))?;
    let ask = Ask::Submit { job: JobId::of_quota(&namespace), spec: Box::new(spec) };
    let reply = doors.agent.ask(ask, ack).await?;
    Ok(Json(accepted(&doors, reply, format!("the quota of {namespace}")).await?))
}
