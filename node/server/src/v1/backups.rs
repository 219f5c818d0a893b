//! Routes for the backups of a cluster. Reads use POST, because their bodies may hold a password.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::response::Response;
use axum::{Extension, Json};
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::Path;
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::volumes::backups::{
    BackupList, BackupQuery, BackupReport, BackupSettingsView, BackupStatus, ConfigureBackups,
    PromoteRequest, PruneRequest, ReplaceRequest, RestoreRequest,
};

use super::route::Route;
use super::{NDJSON, decode, streamed};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::post("/v1/backups/settings", configure_backups)
            .body::<ConfigureBackups>(Role::Admin)
            .returns::<Accepted>()
            .uninterruptible(),
        Route::delete("/v1/backups/settings", disable_backups)
            .returns::<Accepted>()
            .uninterruptible(),
        Route::get("/v1/backups/settings", backup_settings).returns::<BackupSettingsView>(),
        Route::get("/v1/backups/status", backup_status).returns::<BackupStatus>(),
        Route::post("/v1/backups", run_backup).produces(NDJSON),
        Route::post("/v1/backups/list", list_backups)
            .body::<BackupQuery>(Role::Admin)
            .returns::<BackupList>(),
        Route::post("/v1/backups/inspect", inspect_backup)
            .body::<BackupQuery>(Role::Admin)
            .returns::<BackupReport>(),
        Route::post("/v1/backups/verify", verify_backup)
            .body::<BackupQuery>(Role::Admin)
            .produces(NDJSON),
        Route::post("/v1/backups/restore", restore_backup)
            .body::<RestoreRequest>(Role::Admin)
            .produces(NDJSON),
        Route::post("/v1/backups/prune", prune_backups)
            .body::<PruneRequest>(Role::Admin)
            .produces(NDJSON),
        Route::post("/v1/backups/promote", promote_drill)
            .body::<PromoteRequest>(Role::Admin)
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/nodes/{node}/replace", replace_node)
            .body::<ReplaceRequest>(Role::Admin)
            .produces(NDJSON),
    ]
}

type Body<T> = Result<Json<T>, JsonRejection>;

fn request<T>(body: Body<T>) -> Result<T, ServiceError> {
    decode(body, ErrorKind::Invalid, "bad_request", "invalid request")
}

async fn configure_backups(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body<ConfigureBackups>,
) -> Result<Json<Accepted>, ServiceError> {
    service.configure_backups(&principal, request(body)?).await.map(Json)
}

async fn backup_status(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<BackupStatus>, ServiceError> {
    service.backup_status(&principal).await.map(Json)
}

async fn disable_backups(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Accepted>, ServiceError> {
    service.disable_backups(&principal).await.map(Json)
}

async fn run_backup(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, ServiceError> {
    service.run_backup(&principal).await.map(|events| streamed(NDJSON, events))
}

async fn list_backups(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body<BackupQuery>,
) -> Result<Json<BackupList>, ServiceError> {
    service.list_backups(&principal, request(body)?).await.map(Json)
}

async fn inspect_backup(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body<BackupQuery>,
) -> Result<Json<BackupReport>, ServiceError> {
    service.inspect_backup(&principal, request(body)?).await.map(Json)
}

async fn verify_backup(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body<BackupQuery>,
) -> Result<Response, ServiceError> {
    service.verify_backup(&principal, request(body)?).await.map(|events| streamed(NDJSON, events))
}

async fn backup_settings(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<BackupSettingsView>, ServiceError> {
    service.backup_settings(&principal).await.map(Json)
}

async fn prune_backups(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body<PruneRequest>,
) -> Result<Response, ServiceError> {
    service.prune_backups(&principal, request(body)?).await.map(|events| streamed(NDJSON, events))
}

async fn promote_drill(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body<PromoteRequest>,
) -> Result<Json<Accepted>, ServiceError> {
    service.promote_drill(&principal, request(body)?).await.map(Json)
}

async fn replace_node(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(old): Path<String>,
    body: Body<ReplaceRequest>,
) -> Result<Response, ServiceError> {
    service.replace_node(&principal, old, request(body)?).map(|events| streamed(NDJSON, events))
}

async fn restore_backup(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body<RestoreRequest>,
) -> Result<Response, ServiceError> {
    service.restore_backup(&principal, request(body)?).await.map(|events| streamed(NDJSON, events))
}
