//! Routes for the tie-breaker, rolling reboots and the stop of the whole cluster.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::ServiceError;
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::types::maintenance::{
    ClusterStopped, RebootRequest, RebootView, SetTiebreaker, TiebreakerView,
};

use super::route::Route;
use super::strict_body;

pub(super) fn routes() -> Vec<Route> {
    let write = |route: Route| route.returns::<Accepted>().uninterruptible();
    vec![
        Route::get("/v1/tiebreaker", tiebreaker_status).returns::<TiebreakerView>(),
        write(Route::post("/v1/tiebreaker", set_tiebreaker).body::<SetTiebreaker>(Role::Admin)),
        write(Route::delete("/v1/tiebreaker", remove_tiebreaker)),
        Route::get("/v1/reboot", reboot_status).returns::<RebootView>(),
        Route::post("/v1/reboot", start_reboot)
            .body::<RebootRequest>(Role::Admin)
            .returns::<RebootView>()
            .uninterruptible(),
        write(Route::delete("/v1/reboot", cancel_reboot)),
        Route::post("/v1/cluster/stop", stop_cluster).returns::<ClusterStopped>().uninterruptible(),
    ]
}

async fn tiebreaker_status(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<TiebreakerView>, ServiceError> {
    service.tiebreaker_status(&principal).await.map(Json)
}

async fn set_tiebreaker(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    service.set_tiebreaker(&principal, strict_body(body)?).await.map(Json)
}

async fn remove_tiebreaker(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Accepted>, ServiceError> {
    service.remove_tiebreaker(&principal).await.map(Json)
}

async fn reboot_status(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<RebootView>, ServiceError> {
    service.reboot_status(&principal).await.map(Json)
}

async fn start_reboot(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<RebootView>, ServiceError> {
    service.start_reboot(&principal, strict_body(body)?).await.map(Json)
}

async fn cancel_reboot(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Accepted>, ServiceError> {
    service.cancel_reboot(&principal).await.map(Json)
}

async fn stop_cluster(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<ClusterStopped>, ServiceError> {
    service.stop_cluster(&principal).await.map(Json)
}
