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
use starling_api::file::project::follow::{Follow, FollowRequest};
use starling_api::file::project::status::ProjectsQuery;
use starling_api::file::project::{
    ActionReport, ActionRequest, ProjectList, ProjectSummary, ProjectView, UpEvent, UpRequest,
};
use starling_api::file::revision::{
    DeployedConfig, ProjectFile, RevisionList, RevisionQuery, RollbackRequest,
};
use starling_api::file::storage::{FileQuery, Reservation};
use starling_api::query::{AckQuery, CheckQuery, LogQuery};
use starling_api::types::impact::{Impact, ImpactQuery};
use starling_api::volumes::VolumeReport;
use tokio::sync::mpsc;

use super::route::Route;
use super::{NDJSON, TAR, images, streamed, strict_body};
use crate::body::{Decoding, Limit};

const BYTES: &str = "application/octet-stream";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/projects", list_projects).query::<ProjectsQuery>().returns::<ProjectList>(),
        Route::get("/v1/projects/{project}/status", project_status).returns::<ProjectSummary>(),
        Route::get("/v1/projects/{project}/file", project_file)
            .query::<RevisionQuery>()
            .returns::<ProjectFile>(),
        Route::get("/v1/projects/{project}/logs", read_project_logs)
            .query::<LogQuery>()
            .produces(NDJSON),
        Route::get("/v1/projects/{project}", inspect_project).returns::<ProjectView>(),
        Route::get("/v1/impact", impact).query::<ImpactQuery>().returns::<Impact>(),
        Route::post("/v1/projects/{project}/volume", reserve_project_volume)
            .body::<Reservation>(Role::Deployer)
            .returns::<VolumeReport>()
            .uninterruptible(),
        Route::get("/v1/volumes/{name}/edits", list_edits).returns::<Value>(),
        Route::post("/v1/volumes/{name}/edits", deliver_edits)
            .query::<CheckQuery>()
            .consumes(TAR)
            .returns::<Value>(),
        Route::get("/v1/volumes/{name}/file", read_volume_file)
            .query::<FileQuery>()
            .produces(BYTES),
        Route::post("/v1/projects/{project}/up", project_up)
            .query::<AckQuery>()
            .query::<CheckQuery>()
            .body_with::<UpRequest>(Limit::FILE, |_| Role::Deployer)
            .produces(NDJSON),
        Route::get("/v1/projects/{project}/revisions", project_history).returns::<RevisionList>(),
        Route::get("/v1/projects/{project}/config", deployed_config).returns::<DeployedConfig>(),
        Route::post("/v1/projects/{project}/rollback", roll_back_project)
            .query::<AckQuery>()
            .query::<CheckQuery>()
            .body::<RollbackRequest>(Role::Deployer)
            .produces(NDJSON),
        Route::post("/v1/projects/{project}/deliveries/{rollout}", confirm_delivery)
            .returns::<Value>(),
        Route::post("/v1/projects/{project}/follow", follow_sources)
            .body_with::<FollowRequest>(Limit::FILE, |_| Role::Deployer)
            .returns::<Follow>()
            .uninterruptible(),
        Route::delete("/v1/projects/{project}/follow", stop_following)
            .returns::<Follow>()
            .uninterruptible(),
        Route::post("/v1/projects/{project}/actions", project_action)
            .body::<ActionRequest>(Role::Deployer)
            .returns::<ActionReport>()
            .uninterruptible(),
    ]
}

async fn list_projects(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<ProjectsQuery>,
) -> Result<Json<ProjectList>, ServiceError> {
    service.list_projects(&principal, query).await.map(Json)
}

async fn project_status(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
) -> Result<Json<ProjectSummary>, ServiceError> {
    service.project_status(&principal, &project).await.map(Json)
}

async fn project_file(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    Query(query): Query<RevisionQuery>,
) -> Result<Json<ProjectFile>, ServiceError> {
    service.project_file(&principal, &project, query).await.map(Json)
}

async fn read_project_logs(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    Query(query): Query<LogQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.read_project_logs(&principal, &project, query).await?))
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
    Query(CheckQuery { check }): Query<CheckQuery>,
    Extension(memory): Extension<Decoding>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let request = strict_body(body)?;
    memory.release();
    service.project_up(&principal, &project, (ack, check), request).await.map(event_lines)
}

fn event_lines(mut events: mpsc::Receiver<UpEvent>) -> Response {
    let lines = futures::stream::poll_fn(move |context| events.poll_recv(context));
    streamed(NDJSON, lines.map(|event| Ok(format!("{}\n", json!(event)).into())).boxed())
}

async fn project_history(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
) -> Result<Json<RevisionList>, ServiceError> {
    service.project_history(&principal, &project).await.map(Json)
}

async fn deployed_config(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
) -> Result<Json<DeployedConfig>, ServiceError> {
    service.deployed_config(&principal, &project).await.map(Json)
}

async fn roll_back_project(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    Query(CheckQuery { check }): Query<CheckQuery>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Response, ServiceError> {
    service
        .roll_back_project(&principal, &project, (ack, check), strict_body(body)?)
        .await
        .map(event_lines)
}

async fn confirm_delivery(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path((project, id)): Path<(String, u32)>,
) -> Result<Json<Value>, ServiceError> {
    service.confirm_delivery(&principal, &project, id).await.map(|()| Json(json!({})))
}

async fn follow_sources(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<Follow>, ServiceError> {
    service.follow_sources(&principal, &project, strict_body(body)?).await.map(Json)
}

async fn stop_following(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
) -> Result<Json<Follow>, ServiceError> {
    service.stop_following(&principal, &project).await.map(Json)
}

async fn project_action(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<ActionReport>, ServiceError> {
    service.project_action(&principal, &project, strict_body(body)?).await.map(Json)
}

async fn impact(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<ImpactQuery>,
) -> Result<Json<Impact>, ServiceError> {
    service.impact(&principal, query).await.map(Json)
}

async fn reserve_project_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(project): Path<String>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<VolumeReport>, ServiceError> {
    service.reserve_project_volume(&principal, &project, strict_body(body)?).await.map(Json)
}

async fn list_edits(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<Response, ServiceError> {
    Ok(streamed("application/json", service.list_edits(&principal, &name).await?))
}

async fn read_volume_file(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(FileQuery { path }): Query<FileQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(BYTES, service.read_volume_file(&principal, &name, path).await?))
}

async fn deliver_edits(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(CheckQuery { check }): Query<CheckQuery>,
    body: axum::body::Body,
) -> Result<Response, ServiceError> {
    Ok(streamed(
        "application/json",
        service.deliver_edits(&principal, &name, check, images::archive(body)).await?,
    ))
}
