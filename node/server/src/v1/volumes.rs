//! Routes for volumes.

use axum::body::Body;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::query::{Page, PageQuery};
use starling_api::volumes::checkpoints::{CheckpointList, CreateCheckpoint};
use starling_api::volumes::replication::{PromoteQuery, RepairQuery, ReplicationRequest};
use starling_api::volumes::{
    CopyQuery, CreateVolume, ExportVolumeQuery, ImportVolumeQuery, MoveVolume, PruneVolumesQuery,
    RemoveVolumeQuery, VolumeReport, VolumeView, VolumesQuery,
};

use super::route::Route;
use super::{TAR, decode, images, streamed};

pub(super) fn routes() -> Vec<Route> {
    let change = |route: Route| route.returns::<VolumeReport>().uninterruptible();
    vec![
        Route::get("/v1/volumes", list_volumes)
            .query::<VolumesQuery>()
            .query::<PageQuery>()
            .returns::<Page<Value>>(),
        change(Route::post("/v1/volumes", create_volume).body::<CreateVolume>(Role::Deployer)),
        change(Route::delete("/v1/volumes", prune_volumes).query::<PruneVolumesQuery>()),
        Route::get("/v1/volumes/{name}", inspect_volume).returns::<Value>(),
        change(Route::delete("/v1/volumes/{name}", remove_volume).query::<RemoveVolumeQuery>()),
        Route::post("/v1/volumes/{name}/move", move_volume)
            .body::<MoveVolume>(Role::Deployer)
            .returns::<Value>()
            .uninterruptible(),
        change(Route::post("/v1/volumes/{name}/abandon", abandon_volume).query::<CopyQuery>()),
        change(
            Route::post("/v1/volumes/{name}/update", update_volume)
                .body::<ReplicationRequest>(Role::Deployer),
        ),
        change(Route::post("/v1/volumes/{name}/promote", promote_volume).query::<PromoteQuery>()),
        change(Route::post("/v1/volumes/{name}/verify", verify_volume)),
        change(Route::post("/v1/volumes/{name}/repair", repair_volume)).query::<RepairQuery>(),
        Route::get("/v1/volumes/{name}/checkpoints", list_checkpoints).returns::<CheckpointList>(),
        Route::post("/v1/volumes/{name}/checkpoints", create_checkpoint)
            .body::<CreateCheckpoint>(Role::Deployer)
            .returns::<CheckpointList>()
            .uninterruptible(),
        Route::delete("/v1/volumes/{name}/checkpoints/{checkpoint}", remove_checkpoint)
            .returns::<CheckpointList>()
            .uninterruptible(),
        Route::post("/v1/volumes/{name}/checkpoints/{checkpoint}/restore", restore_checkpoint)
            .returns::<CheckpointList>()
            .uninterruptible(),
        Route::get("/v1/volumes/{name}/export", export_volume)
            .query::<ExportVolumeQuery>()
            .produces(TAR),
        change(
            Route::post("/v1/volumes/{name}/import", import_volume)
                .query::<ImportVolumeQuery>()
                .consumes(TAR),
        ),
    ]
}

async fn list_volumes(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<VolumesQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<VolumeView>>, ServiceError> {
    Ok(Json(page.select(service.list_volumes(&principal, query).await?)))
}

async fn create_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<CreateVolume>, JsonRejection>,
) -> Result<Json<VolumeReport>, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_request", "invalid volume")?;
    service.create_volume(&principal, request).await.map(Json)
}

async fn prune_volumes(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<PruneVolumesQuery>,
) -> Result<Json<VolumeReport>, ServiceError> {
    service.prune_volumes(&principal, query).await.map(Json)
}

async fn inspect_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<Json<VolumeView>, ServiceError> {
    service.inspect_volume(&principal, &name).await.map(Json)
}

async fn remove_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<RemoveVolumeQuery>,
) -> Result<Json<VolumeReport>, ServiceError> {
    service.remove_volume(&principal, &name, query).await.map(Json)
}

async fn move_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    body: Result<Json<MoveVolume>, JsonRejection>,
) -> Result<Json<VolumeView>, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_request", "invalid move")?;
    service.move_volume(&principal, &name, request).await.map(Json)
}

async fn abandon_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<CopyQuery>,
) -> Result<Json<VolumeReport>, ServiceError> {
    service.abandon_volume(&principal, &name, query).await.map(Json)
}

async fn export_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<ExportVolumeQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(TAR, service.export_volume(&principal, &name, query).await?))
}

async fn import_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<ImportVolumeQuery>,
    body: Body,
) -> Result<Response, ServiceError> {
    let report = service.import_volume(&principal, &name, query, images::archive(body)).await?;
    Ok(Json(report).into_response())
}

async fn update_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    body: Result<Json<ReplicationRequest>, JsonRejection>,
) -> Result<Json<VolumeReport>, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_request", "invalid replication settings")?;
    service.update_volume(&principal, &name, request).await.map(Json)
}

async fn promote_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<PromoteQuery>,
) -> Result<Json<VolumeReport>, ServiceError> {
    service.promote_volume(&principal, &name, query).await.map(Json)
}

async fn repair_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<RepairQuery>,
) -> Result<Json<VolumeReport>, ServiceError> {
    service.repair_volume(&principal, &name, query).await.map(Json)
}

async fn verify_volume(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<Json<VolumeReport>, ServiceError> {
    service.verify_volume(&principal, &name).await.map(Json)
}

async fn list_checkpoints(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<Json<CheckpointList>, ServiceError> {
    service.list_checkpoints(&principal, &name).await.map(Json)
}

async fn create_checkpoint(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    body: Result<Json<CreateCheckpoint>, JsonRejection>,
) -> Result<Json<CheckpointList>, ServiceError> {
    let wanted = decode(body, ErrorKind::Invalid, "bad_request", "invalid checkpoint")?;
    service.create_checkpoint(&principal, &name, wanted).await.map(Json)
}

async fn remove_checkpoint(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path((name, checkpoint)): Path<(String, String)>,
) -> Result<Json<CheckpointList>, ServiceError> {
    service.remove_checkpoint(&principal, &name, &checkpoint).await.map(Json)
}

async fn restore_checkpoint(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path((name, checkpoint)): Path<(String, String)>,
) -> Result<Json<CheckpointList>, ServiceError> {
    service.restore_checkpoint(&principal, &name, &checkpoint).await.map(Json)
}
