//! Routes for upgrades.

use axum::body::Body;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::ServiceError;
use starling_agent::peer::http::Path;
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::types::upgrade::{UpgradeHealth, UpgradePreview, UpgradeRequest, UpgradeView};

use super::images::archive;
use super::route::Route;
use super::strict_body;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/upgrade", upgrade_status).returns::<UpgradeView>(),
        Route::post("/v1/upgrade", start_upgrade)
            .body::<UpgradeRequest>(Role::Admin)
            .returns::<UpgradePreview>()
            .uninterruptible(),
        Route::get("/v1/upgrade/health", upgrade_health).returns::<UpgradeHealth>(),
        Route::post("/v1/upgrade/archives/{sha256}", upload_release)
            .consumes("application/octet-stream"),
        Route::post("/v1/upgrade/finalize", finalize_upgrade)
            .returns::<Accepted>()
            .uninterruptible(),
    ]
}

async fn upgrade_status(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<UpgradeView>, ServiceError> {
    service.upgrade_status(&principal).await.map(Json)
}

async fn upgrade_health(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<UpgradeHealth>, ServiceError> {
    service.upgrade_health(&principal).await.map(Json)
}

async fn start_upgrade(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<UpgradePreview>, ServiceError> {
    service.start_upgrade(&principal, strict_body(body)?).await.map(Json)
}

async fn upload_release(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(sha256): Path<String>,
    body: Body,
) -> Result<(), ServiceError> {
    service.upload_release(&principal, &sha256, archive(body)).await
}

async fn finalize_upgrade(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Accepted>, ServiceError> {
    service.finalize_upgrade(&principal).await.map(Json)
}
