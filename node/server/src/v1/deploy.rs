//! Routes for submitting and changing jobs.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::ServiceError;
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::actions::{DispatchRequest, ScaleRequest};
use starling_api::decode::{lenient, unknown_in_spec};
use starling_api::deploy::{ApplyReport, ApplyRequest};
use starling_api::query::{AckQuery, ApplyQuery, Page, PageQuery, RollbackQuery};
use starling_api::submit::SubmitRequest;
use starling_api::types::{Accepted, Change, Complaint, JobVersion, Submission, Submitted};

use super::route::Route;
use super::{completed, strict_body};
use crate::body::{Decoding, Limit};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::post("/v1/jobs", submit_job)
            .query::<AckQuery>()
            .body::<SubmitRequest>(Role::Deployer)
            .returns::<Submitted>(),
        Route::post("/v1/jobs/{job}/update", update_job)
            .query::<AckQuery>()
            .body::<Change>(Role::Deployer)
            .returns::<Submitted>(),
        Route::post("/v1/apply", apply)
            .query::<AckQuery>()
            .query::<ApplyQuery>()
            .body_with::<ApplyRequest>(Limit::FILE, role_for_apply)
            .returns::<ApplyReport>(),
        Route::post("/v1/diff", diff)
            .body_with::<ApplyRequest>(Limit::FILE, |_| Role::Viewer)
            .returns::<ApplyReport>(),
        Route::post("/v1/jobs/{job}/scale", scale)
            .query::<AckQuery>()
            .body::<ScaleRequest>(Role::Deployer)
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/jobs/{job}/dispatch", dispatch)
            .query::<AckQuery>()
            .body::<DispatchRequest>(Role::Deployer)
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/jobs/{job}/restart", restart)
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/jobs/{job}/pause", pause_rollout)
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/jobs/{job}/resume", resume_rollout)
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/jobs/{job}/rollback", rollback)
            .query::<AckQuery>()
            .query::<RollbackQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::get("/v1/jobs/{job}/history", job_history)
            .query::<PageQuery>()
            .returns::<Page<JobVersion>>(),
    ]
}

async fn submit_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(AckQuery { ack }): Query<AckQuery>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let Json(body) = body.map_err(|error| bad_job(error.body_text()))?;
    let ((completion, accepted), warnings) = if body.get("spec").is_some() {
        let (submission, mut warnings) = lenient::<Submission>(body).map_err(bad_job)?;
        warnings.extend(unknown_in_spec(&submission.spec));
        (service.submit_spec(&principal, ack, submission).await?, warnings)
    } else {
        let request = SubmitRequest::from_json(body).map_err(ServiceError::invalid)?;
        (service.submit(&principal, ack, request).await?, Vec::new())
    };
    Ok(completed((completion, Submitted { accepted, warnings })))
}

async fn update_job(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let Json(body) = body.map_err(|error| bad_job(error.body_text()))?;
    let (change, mut warnings) = lenient::<Change>(body).map_err(bad_job)?;
    warnings.extend(unknown_in_spec(&change.spec));
    let (completion, accepted) = service.update_job(&principal, job, ack, change).await?;
    Ok(completed((completion, Submitted { accepted, warnings })))
}

fn role_for_apply(uri: &axum::http::Uri) -> Role {
    let query = axum::extract::Query::<ApplyQuery>::try_from_uri(uri);
    if query.is_ok_and(|query| query.check) { Role::Viewer } else { Role::Deployer }
}

async fn apply(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(AckQuery { ack }): Query<AckQuery>,
    Query(query): Query<ApplyQuery>,
    Extension(memory): Extension<Decoding>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let request = strict_body(body)?;
    let report = if query.check {
        service.check_apply(&principal, request).await?
    } else {
        service.apply(&principal, ack, request, || memory.release()).await?
    };
    Ok(Json(report).into_response())
}

async fn diff(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Extension(memory): Extension<Decoding>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let report = service.diff(&principal, strict_body(body)?, || memory.release()).await?;
    Ok(Json(report).into_response())
}

async fn scale(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.scale(&principal, job, ack, strict_body(body)?).await?))
}

async fn dispatch(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.dispatch(&principal, job, ack, strict_body(body)?).await?))
}

async fn restart(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.restart(&principal, job, ack).await?))
}

async fn pause_rollout(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.pause_rollout(&principal, job, ack).await?))
}

async fn resume_rollout(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.resume_rollout(&principal, job, ack).await?))
}

async fn rollback(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    Query(RollbackQuery { to }): Query<RollbackQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.rollback(&principal, job, ack, to).await?))
}

async fn job_history(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(job): Path<String>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<JobVersion>>, ServiceError> {
    Ok(Json(page.select(service.job_history(&principal, job).await?)))
}

fn bad_job(why: String) -> ServiceError {
    ServiceError::invalid(Complaint::new("bad_job", "invalid job").because(why))
}
