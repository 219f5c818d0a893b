//! Routes for namespaces and their policies.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::ServiceError;
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::member_types::NamespaceDetail;
use starling_api::query::{AckQuery, Page, PageQuery};
use starling_api::types::Accepted;

use super::route::Route;
use super::strict_body;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/namespaces", list_namespaces)
            .query::<PageQuery>()
            .returns::<Page<NamespaceDetail>>(),
        Route::get("/v1/namespaces/{name}", inspect_namespace).returns::<NamespaceDetail>(),
        Route::post("/v1/namespaces/{name}", set_policy)
            .query::<AckQuery>()
            .body::<Value>(Role::Admin)
            .returns::<Accepted>()
            .uninterruptible(),
    ]
}

async fn list_namespaces(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<NamespaceDetail>>, ServiceError> {
    Ok(Json(page.select(service.list_namespaces(&principal).await?)))
}

async fn inspect_namespace(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<Json<NamespaceDetail>, ServiceError> {
    service.inspect_namespace(&principal, name).await.map(Json)
}

async fn set_policy(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<AckQuery>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    service.set_policy(&principal, name, query.ack, strict_body(body)?).await.map(Json)
}
