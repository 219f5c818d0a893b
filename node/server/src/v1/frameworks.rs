//! Routes for Mesos frameworks, their reservations and weights, and Kubernetes objects.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::kubernetes::Target;
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::frameworks::kubernetes::Resource;
use starling_api::frameworks::{FrameworkView, RemoveReservationQuery, ReservationView, Weight};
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
        Route::get("/v1/reservations", list_reservations)
            .query::<PageQuery>()
            .returns::<Page<ReservationView>>(),
        Route::delete("/v1/reservations/{id}", remove_reservation)
            .query::<RemoveReservationQuery>()
            .returns::<ReservationView>()
            .uninterruptible(),
        Route::get("/v1/certificate", certificate).returns::<Option<String>>(),
        Route::get("/v1/kubernetes/{resource}", list_kubernetes).returns::<Vec<Value>>(),
        Route::delete("/v1/kubernetes/{resource}/{namespace}/{name}", delete_kubernetes)
            .returns::<Value>()
            .uninterruptible(),
        Route::get("/v1/weights", list_weights).query::<PageQuery>().returns::<Page<Weight>>(),
        Route::post("/v1/weights", set_weight)
            .query::<AckQuery>()
            .body::<Weight>(Role::Admin)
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

async fn list_reservations(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<ReservationView>>, ServiceError> {
    Ok(Json(page.select(service.list_reservations(&principal).await?)))
}

async fn remove_reservation(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(id): Path<String>,
    Query(query): Query<RemoveReservationQuery>,
) -> Result<Json<ReservationView>, ServiceError> {
    service.remove_reservation(&principal, &id, query.force).await.map(Json)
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

async fn certificate(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Option<String>>, ServiceError> {
    Ok(Json(service.certificate(&principal).await?))
}

/// The caller's role is checked before the resource is looked up.
fn resource(principal: &Principal, role: Role, plural: &str) -> Result<Resource, ServiceError> {
    principal.authorize(role, "kubernetes")?;
    let unknown = || {
        starling_api::types::Complaint::new(
            "no_such_resource",
            format!("there is no resource {plural:?}"),
        )
        .hint("use a plural such as pods")
    };
    Resource::of_plural(plural).ok_or_else(|| ServiceError::new(ErrorKind::NotFound, unknown()))
}

async fn list_kubernetes(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(plural): Path<String>,
) -> Result<Json<Vec<Value>>, ServiceError> {
    let resource = resource(&principal, Role::Viewer, &plural)?;
    service.list_kubernetes(&principal, resource, None).await.map(Json)
}

async fn delete_kubernetes(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path((plural, namespace, name)): Path<(String, String, String)>,
) -> Result<Json<Value>, ServiceError> {
    let target = Target::new(resource(&principal, Role::Deployer, &plural)?, &namespace, &name);
    service.delete_kubernetes(&principal, target, Default::default()).await.map(|it| Json(it.0))
}
