//! Routes for Mesos frameworks and the weights of their roles.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::{Extension, Json};
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::error::{ErrorKind, ServiceError};
use starling_agent::service::{Principal, Service};
use starling_api::frameworks::{FrameworkView, Weight};
use starling_api::query::{AckQuery, Page, PageQuery};
use starling_api::types::Accepted;

use super::decode;
use super::route::Route;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/frameworks", list_frameworks)
            .query::<PageQuery>()
            .returns::<Page<FrameworkView>>(),
        Route::delete("/v1/frameworks/{id}", remove_framework)
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
        Route::get("/v1/weights", list_weights).query::<PageQuery>().returns::<Page<Weight>>(),
        Route::post("/v1/weights", set_weight)
            .query::<AckQuery>()
            .body::<Weight>()
            .returns::<Accepted>()
            .uninterruptible(),
    ]
}

async fn list_frameworks(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<FrameworkView>>, ServiceError> {
    Ok(Json(page.select(service.list_frameworks(&principal).await?)))
}

async fn remove_framework(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(id): Path<String>,
    Query(query): Query<AckQuery>,
) -> Result<Json<Accepted>, ServiceError> {
    service.remove_framework(&principal, &id, query.ack).await.map(Json)
}

async fn list_weights(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<Weight>>, ServiceError> {
    Ok(Json(page.select(service.list_weights(&principal).await?)))
}

async fn set_weight(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<AckQuery>,
    body: Result<Json<Weight>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    let weight = decode(body, ErrorKind::Invalid, "bad_weight", "invalid weight")?;
    service.set_weight(&principal, weight, query.ack).await.map(Json)
}
