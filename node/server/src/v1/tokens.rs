//! Routes for access tokens, operators and the caller's identity.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::{Extension, Json};
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::access::{
    CreateToken, CreatedToken, Identity, OperatorView, RemovedOperator, TokenView,
};
use starling_api::query::{AckQuery, NodesQuery, Page, PageQuery};
use starling_api::types::Accepted;

use super::decode;
use super::route::Route;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/whoami", whoami).returns::<Identity>(),
        Route::get("/v1/operators", list_operators)
            .query::<NodesQuery>()
            .query::<PageQuery>()
            .returns::<Page<OperatorView>>(),
        Route::delete("/v1/operators/{id}", remove_operator)
            .query::<AckQuery>()
            .returns::<RemovedOperator>()
            .uninterruptible(),
        Route::get("/v1/tokens", list_tokens).query::<PageQuery>().returns::<Page<TokenView>>(),
        Route::post("/v1/tokens", create_token)
            .body::<CreateToken>(Role::Admin)
            .returns::<CreatedToken>()
            .uninterruptible(),
        Route::delete("/v1/tokens/{id}", revoke_token)
            .query::<AckQuery>()
            .returns::<Accepted>()
            .uninterruptible(),
    ]
}

async fn whoami(Extension(principal): Extension<Principal>) -> Json<Identity> {
    Json(principal.identity())
}

async fn list_tokens(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<TokenView>>, ServiceError> {
    Ok(Json(page.select(service.list_tokens(&principal).await?)))
}

async fn create_token(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<CreateToken>, JsonRejection>,
) -> Result<Json<CreatedToken>, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_token", "invalid token")?;
    service.create_token(&principal, request).await.map(Json)
}

async fn revoke_token(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(id): Path<String>,
    Query(query): Query<AckQuery>,
) -> Result<Json<Accepted>, ServiceError> {
    service.revoke_token(&principal, &id, query.ack).await.map(Json)
}

async fn list_operators(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<NodesQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<OperatorView>>, ServiceError> {
    Ok(Json(page.select(service.list_operators(&principal, query).await?)))
}

async fn remove_operator(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(id): Path<String>,
    Query(query): Query<AckQuery>,
) -> Result<Json<RemovedOperator>, ServiceError> {
    service.remove_operator(&principal, &id, query.ack).await.map(Json)
}
