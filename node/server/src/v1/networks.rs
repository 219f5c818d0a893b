//! Routes for networks, services, the overlay's settings and port forwarding.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::{Extension, Json};
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{Path, Query, switching, upgrade};
use starling_agent::service::sessions::upgraded;
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::network::{
    AddAddress, AddressView, ConfigureOverlay, CreateNetwork, ForwardQuery, IssuedCertificates,
    NetworkView, OverlayView, RetryCertificates, ServiceView,
};
use starling_api::query::{AckQuery, Page, PageQuery};
use starling_api::types::Accepted;

use super::decode;
use super::route::Route;

pub(super) fn routes() -> Vec<Route> {
    let change = |route: Route| route.query::<AckQuery>().returns::<Accepted>().uninterruptible();
    vec![
        Route::get("/v1/networks", list_networks)
            .query::<PageQuery>()
            .returns::<Page<NetworkView>>(),
        change(Route::post("/v1/networks", create_network).body::<CreateNetwork>(Role::Deployer)),
        Route::get("/v1/networks/{name}", inspect_network).returns::<NetworkView>(),
        change(Route::delete("/v1/networks/{name}", remove_network)),
        Route::get("/v1/services", list_services)
            .query::<PageQuery>()
            .returns::<Page<ServiceView>>(),
        Route::get("/v1/addresses", list_addresses)
            .query::<PageQuery>()
            .returns::<Page<AddressView>>(),
        change(Route::post("/v1/addresses", add_address).body::<AddAddress>(Role::Admin)),
        change(Route::delete("/v1/addresses/{address}", remove_address)),
        Route::get("/v1/overlay", inspect_overlay).returns::<OverlayView>(),
        change(Route::post("/v1/overlay", configure_overlay).body::<ConfigureOverlay>(Role::Admin)),
        Route::get("/v1/authority", authority).returns::<Option<String>>(),
        Route::post("/v1/certificates/retry", retry_certificates)
            .body::<RetryCertificates>(Role::Deployer)
            .returns::<IssuedCertificates>()
            .uninterruptible(),
        Route::get("/v1/tasks/{task}/forward", forward_port).query::<ForwardQuery>(),
    ]
}

async fn list_networks(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<NetworkView>>, ServiceError> {
    Ok(Json(page.select(service.list_networks(&principal).await?)))
}

async fn create_network(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<AckQuery>,
    body: Result<Json<CreateNetwork>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_network", "invalid network")?;
    service.create_network(&principal, query.ack, request).await.map(Json)
}

async fn inspect_network(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<Json<NetworkView>, ServiceError> {
    service.inspect_network(&principal, &name).await.map(Json)
}

async fn remove_network(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(query): Query<AckQuery>,
) -> Result<Json<Accepted>, ServiceError> {
    service.remove_network(&principal, &name, query.ack).await.map(Json)
}

async fn list_services(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<ServiceView>>, ServiceError> {
    Ok(Json(page.select(service.list_services(&principal).await?)))
}

async fn list_addresses(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<AddressView>>, ServiceError> {
    Ok(Json(page.select(service.list_addresses(&principal).await?)))
}

async fn add_address(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<AckQuery>,
    body: Result<Json<AddAddress>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_address", "invalid address")?;
    service.add_address(&principal, query.ack, request).await.map(Json)
}

async fn remove_address(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(address): Path<String>,
    Query(query): Query<AckQuery>,
) -> Result<Json<Accepted>, ServiceError> {
    service.remove_address(&principal, &address, query.ack).await.map(Json)
}

async fn inspect_overlay(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<OverlayView>, ServiceError> {
    service.inspect_overlay(&principal).await.map(Json)
}

async fn configure_overlay(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<AckQuery>,
    body: Result<Json<ConfigureOverlay>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_settings", "invalid network settings")?;
    service.configure_overlay(&principal, query.ack, request).await.map(Json)
}

async fn authority(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Option<String>>, ServiceError> {
    service.authority(&principal).await.map(Json)
}

async fn retry_certificates(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<serde_json::Value>, JsonRejection>,
) -> Result<Json<IssuedCertificates>, ServiceError> {
    service.retry_certificates(&principal, super::strict_body(body)?).await.map(Json)
}

async fn forward_port(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(task): Path<String>,
    Query(query): Query<ForwardQuery>,
    request: Request,
) -> Result<Response, ServiceError> {
    service.forward_port(&principal, &task, query, upgraded(upgrade(request)?)).await?;
    Ok(switching())
}
