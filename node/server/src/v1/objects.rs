//! Routes for secrets, configs and registry credentials. The three kinds share one shape.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use axum::{Extension, Json};
use gossip_core::object::Kind;
use starling_agent::error::ServiceError;
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_agent::usage::Ignoring;
use starling_api::access::Role;
use starling_api::objects::{CreateObject, ObjectView, RemoveObjectQuery, UpdateObject, too_large};
use starling_api::query::{AckQuery, Page, PageQuery};
use starling_api::types::{Accepted, Complaint};

use super::route::Route;

/// The five routes of one kind. Each handler needs its own name, which is its operation id.
macro_rules! object_routes {
    ($kind:expr, $path:literal, $list:ident $create:ident $get:ident $set:ident $rm:ident) => {{
        async fn $list(
            State(service): State<Service>,
            Extension(principal): Extension<Principal>,
            Query(page): Query<PageQuery>,
        ) -> Result<Json<Page<ObjectView>>, ServiceError> {
            Ok(Json(page.select(service.list_objects(&principal, $kind).await?)))
        }

        async fn $create(
            State(service): State<Service>,
            Extension(principal): Extension<Principal>,
            Query(query): Query<AckQuery>,
            body: Result<Json<CreateObject>, JsonRejection>,
        ) -> Result<Json<Accepted>, ServiceError> {
            let request = decode(body, r#"{"name": NAME, "data": BASE64}"#)?;
            service.create_object(&principal, $kind, query.ack, request).await.map(Json)
        }

        async fn $get(
            State(service): State<Service>,
            Extension(principal): Extension<Principal>,
            Path(name): Path<String>,
        ) -> Result<Json<ObjectView>, ServiceError> {
            service.inspect_object(&principal, $kind, &name).await.map(Json)
        }

        async fn $set(
            State(service): State<Service>,
            Extension(principal): Extension<Principal>,
            Path(name): Path<String>,
            Query(query): Query<AckQuery>,
            body: Result<Json<UpdateObject>, JsonRejection>,
        ) -> Result<Json<Accepted>, ServiceError> {
            let request = decode(body, r#"{"data": BASE64}"#)?;
            service.update_object(&principal, $kind, &name, query.ack, request).await.map(Json)
        }

        async fn $rm(
            State(service): State<Service>,
            Extension(principal): Extension<Principal>,
            Path(name): Path<String>,
            Query(query): Query<AckQuery>,
            Query(removal): Query<RemoveObjectQuery>,
        ) -> Result<Json<Accepted>, ServiceError> {
            let ignoring = Ignoring::forced(removal.force);
            service.remove_object(&principal, $kind, &name, ignoring, query.ack).await.map(Json)
        }

        let one = concat!($path, "/{name}");
        [
            Route::get($path, $list).query::<PageQuery>().returns::<Page<ObjectView>>(),
            write_route(Route::post($path, $create).body::<CreateObject>(Role::Deployer)),
            Route::get(one, $get).returns::<ObjectView>(),
            write_route(Route::post(one, $set).body::<UpdateObject>(Role::Deployer)),
            write_route(Route::delete(one, $rm).query::<RemoveObjectQuery>()),
        ]
    }};
}

pub(super) fn routes() -> Vec<Route> {
    let secrets = object_routes!(Kind::Secret, "/v1/secrets",
        list_secrets create_secret inspect_secret update_secret remove_secret);
    let configs = object_routes!(Kind::Config, "/v1/configs",
        list_configs create_config inspect_config update_config remove_config);
    let registries = object_routes!(Kind::Registry, "/v1/registries",
        list_registries create_registry inspect_registry update_registry remove_registry);
    [secrets, configs, registries].into_iter().flatten().collect()
}

fn write_route(route: Route) -> Route {
    route.query::<AckQuery>().returns::<Accepted>().uninterruptible()
}

/// Leaves out the parser's message, which can quote the value.
fn decode<T>(body: Result<Json<T>, JsonRejection>, shape: &str) -> Result<T, ServiceError> {
    body.map(|Json(request)| request).map_err(|error| {
        ServiceError::invalid(if error.status() == StatusCode::PAYLOAD_TOO_LARGE {
            too_large()
        } else {
            Complaint::new("bad_request", "the request body is invalid")
                .hint(format!("send {shape} as application/json, with no other fields"))
        })
    })
}
