//! Routes for listing, watching, stopping and removing jobs.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::forecast::{Forecast, Proposal};
use starling_api::query::{
    AckQuery, FollowQuery, ListQuery, LogQuery, Page, PageQuery, RemoveQuery, StopQuery, WaitQuery,
};
use starling_api::types::{Accepted, JobDetail, Launched, Side, Why};

use super::route::Route;
use super::{NDJSON, completed, decode, streamed};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/jobs", list_jobs)
            .query::<ListQuery>()
            .query::<PageQuery>()
            .returns::<Page<Value>>(),
        Route::get("/v1/jobs/{job}", inspect_job).returns::<JobDetail>(),
        Route::get("/v1/jobs/{job}/wait", wait_for_job).query::<WaitQuery>().returns::<Value>(),
        Route::post("/v1/jobs/{job}/stop", stop_job)
            .query::<StopQuery>()
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/jobs/{job}/start", start_job)
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::get("/v1/jobs/{job}/launch", wait_for_launch).returns::<Launched>(),
        Route::delete("/v1/jobs/{job}", remove_job)
            .query::<RemoveQuery>()
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::get("/v1/jobs/{job}/why", explain_job).returns::<Why>(),
        Route::get("/v1/jobs/{job}/logs", read_logs).query::<LogQuery>().produces(NDJSON),
        Route::get("/v1/jobs/{job}/follow", follow_job).query::<FollowQuery>().produces(NDJSON),
        Route::post("/v1/plan", plan_job)
            .body::<Proposal>(Role::Viewer)
            .returns::<Forecast>()
            .uninterruptible(),
        Route::get("/v1/conflicts", list_conflicts).query::<PageQuery>().returns::<Page<Side>>(),
    ]
}

async fn list_jobs(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<ListQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(page.select(service.list_jobs(&principal, query).await?)).into_response())
}

async fn inspect_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.inspect_job(&principal, target).await?).into_response())
}

async fn wait_for_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    Query(query): Query<WaitQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.wait_for_job(&principal, target, query).await?).into_response())
}

async fn stop_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<StopQuery>,
    Path(target): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.stop_job(&principal, query, target, ack).await?))
}

async fn start_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.start_job(&principal, target, ack).await?))
}

async fn wait_for_launch(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.wait_for_launch(&principal, target).await?).into_response())
}

async fn remove_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    Query(query): Query<RemoveQuery>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.remove_job(&principal, target, query, ack).await?))
}

async fn explain_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.explain_job(&principal, target).await?).into_response())
}

async fn read_logs(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    Query(query): Query<LogQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.read_logs(&principal, target, query).await?))
}

async fn follow_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    Query(query): Query<FollowQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.follow_job(&principal, target, query).await?))
}

async fn plan_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Proposal>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_job", "invalid job")?;
    Ok(Json(service.plan_job(&principal, request).await?).into_response())
}

async fn list_conflicts(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(page.select(service.list_conflicts(&principal).await?)).into_response())
}
