//! What only this node has, for other members: its opinion and its logs.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use gossip_core::id::JobId;
use starling_api::query::LogQuery;
use starling_core::view::Opinion;

use super::Service;
use super::logs::filter::Filter;
use super::logs::{Source, starts};
use crate::agent::stream::Lines;
use crate::error::ServiceError;
use crate::jobs::spot::Which;
use crate::peer::http::{Path, Query};

/// `GET /v1/local/opinion/{job}`.
pub(crate) async fn opinion(
    State(service): State<Service>,
    Path(job): Path<String>,
) -> Result<Json<Opinion>, ServiceError> {
    let id: JobId = job.parse().map_err(|_not_an_id| ServiceError::no_such_job(&job))?;
    let opinion =
        service.parts.agent.store.look(move |core, now| core.opinion_on(now.moment, &id)).await?;
    opinion.map(Json).ok_or_else(|| ServiceError::no_such_job(&job))
}

/// `GET /v1/local/logs/{tender}/{index}`: newline-delimited `LogItem`s.
pub(crate) async fn logs(
    State(service): State<Service>,
    Path((tender, index)): Path<(String, u32)>,
    Query(query): Query<LogQuery>,
) -> Result<Response, ServiceError> {
    let which = Which::read(&tender, index)?;
    let filter = Filter::of(&query)?;
    let (lines, body) = Lines::new();
    let owner = service.parts.agent.tasks.clone();
    owner.spawn(async move {
        let source = Source {
            which,
            label: query.label,
            tail: query.tail,
            attached: query.attached,
            filter,
        };
        starts::send(&service, &source, query.follow, &lines).await;
    });
    Ok(Body::from_stream(body).into_response())
}
