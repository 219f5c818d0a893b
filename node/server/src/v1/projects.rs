//! Routes for Compose projects.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::response::Response;
use axum::{Extension, Json};
use futures::StreamExt as _;
use serde_json::{Value, json};
use starling_agent::error::ServiceError;
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::file::project::{
    ActionReport, ActionRequest, ProjectList, ProjectView, UpRequest,
};
use starling_api::query::AckQuery;

use super::route::Route;
use super::{NDJSON, streamed, strict_body};
use crate::body::Limit;
use crate::docker::container_job;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/projects", list_projects).returns::<ProjectList>(),
        Route::get("/v1/projects/{project}", inspect_project).returns::<ProjectView>(),
        Route::post("/v1/projects/{project}/up", project_up)
            .query::<AckQuery>()
            .body_with::<UpRequest>(Limit::FILE, |_| Role::Deployer)
            .produces(NDJSON),
        Route::post("/v1/projects/{project}/actions", project_action)
            .body::<ActionRequest>(Role::Deployer)
            .returns::<ActionReport>()
            .uninterruptible(),
    ]
}

async fn list_projects(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<ProjectList>, ServiceError> {
    service.list_projects(&principal).await.map(Json)
}

async fn inspect_project(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
) -> Result<Json<ProjectView>, ServiceError> {
    service.inspect_project(&principal, &project).await.map(Json)
}

async fn project_up(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let mut events =
        service.project_up(&principal, &project, ack, strict_body(body)?, container_job).await?;
    let lines = futures::stream::poll_fn(move |context| events.poll_recv(context));
    Ok(streamed(NDJSON, lines.map(|event| Ok(format!("{}\n", json!(event)).into())).boxed()))
}

async fn project_action(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<ActionReport>, ServiceError> {
    service.project_action(&principal, &project, strict_body(body)?, container_job).await.map(Json)
}
