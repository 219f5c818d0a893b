//! Routes for the cluster, its nodes, invitations and quotas.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::Description;
use starling_api::access::Role;
use starling_api::member_types::{
    Described, InvitationView, NamespaceView, NodeDetail, RemovalQuery, RemovedNode,
    RevokedInvitation, Seek, Sought,
};
use starling_api::query::{AckQuery, EventQuery, NodesQuery, Page, PageQuery};
use starling_api::types::settings::QuotaChange;
use starling_api::types::{
    Accepted, Complaint, Copied, DownRequest, InvitationReply, InvitationRequest, Replica, Status,
};

use super::route::Route;
use super::{OPENMETRICS, completed, decode};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/status", status).returns::<Status>(),
        Route::get("/v1/state", replica_state).returns::<Replica>(),
        Route::post("/v1/backup", back_up).returns::<Copied>().uninterruptible(),
        Route::get("/v1/metrics", metrics).produces(OPENMETRICS),
        Route::get("/v1/discovery", scrape_targets)
            .returns::<Vec<starling_api::types::ScrapeTarget>>(),
        Route::get("/v1/nodes", list_nodes)
            .query::<NodesQuery>()
            .query::<PageQuery>()
            .returns::<Page<Value>>(),
        Route::get("/v1/nodes/{node}", inspect_node).returns::<NodeDetail>(),
        Route::post("/v1/nodes/{node}", update_node)
            .body::<Value>(Role::Admin)
            .returns::<Described>()
            .uninterruptible(),
        Route::delete("/v1/nodes/{node}", remove_node)
            .query::<RemovalQuery>()
            .returns::<RemovedNode>()
            .uninterruptible(),
        Route::get("/v1/invitations", list_invitations)
            .query::<PageQuery>()
            .returns::<Page<InvitationView>>(),
        Route::post("/v1/invitations", create_invitation)
            .body::<InvitationRequest>(Role::Admin)
            .returns::<InvitationReply>()
            .uninterruptible(),
        Route::delete("/v1/invitations/{id}", revoke_invitation)
            .returns::<RevokedInvitation>()
            .uninterruptible(),
        Route::post("/v1/seek", seek_members)
            .body::<Seek>(Role::Admin)
            .returns::<Sought>()
            .uninterruptible(),
        Route::get("/v1/quotas", list_quotas).query::<PageQuery>().returns::<Page<NamespaceView>>(),
        Route::post("/v1/quotas/{namespace}", set_quota)
            .query::<AckQuery>()
            .body::<QuotaChange>(Role::Admin)
            .returns::<Accepted>()
            .uninterruptible(),
        Route::post("/v1/down", shut_down).body::<DownRequest>(Role::Admin).uninterruptible(),
        Route::get("/v1/events", super::events::events)
            .query::<EventQuery>()
            .produces("text/event-stream"),
    ]
}

async fn status(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.status(&principal).await?).into_response())
}

async fn replica_state(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.replica_state(&principal).await?).into_response())
}

async fn back_up(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.back_up(&principal).await?).into_response())
}

async fn metrics(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, ServiceError> {
    Ok(([(header::CONTENT_TYPE, OPENMETRICS)], service.metrics(&principal).await?).into_response())
}

async fn list_nodes(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<NodesQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(page.select(service.list_nodes(&principal, query).await?)).into_response())
}

async fn inspect_node(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.inspect_node(&principal, target).await?).into_response())
}

async fn update_node(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    body: Result<Json<Description>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let request = decode(body, ErrorKind::Malformed, "bad_request", "invalid node update")?;
    Ok(completed(service.update_node(&principal, target, request).await?))
}

async fn remove_node(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    Query(query): Query<RemovalQuery>,
) -> Result<Response, ServiceError> {
    Ok(completed(service.remove_node(&principal, target, query).await?))
}

async fn list_invitations(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(page.select(service.list_invitations(&principal).await?)).into_response())
}

async fn create_invitation(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<InvitationRequest>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let request =
        decode(body, ErrorKind::Invalid, "bad_invitation", "cannot create the invitation")?;
    Ok(Json(service.create_invitation(&principal, request).await?).into_response())
}

async fn revoke_invitation(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.revoke_invitation(&principal, target).await?).into_response())
}

async fn seek_members(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Seek>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let request = decode(body, ErrorKind::Invalid, "bad_request", "cannot contact the peers")?;
    Ok(Json(service.seek_members(&principal, request).await?).into_response())
}

async fn list_quotas(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(page.select(service.list_quotas(&principal).await?)).into_response())
}

async fn set_quota(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
    body: Result<Json<QuotaChange>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let request = decode(body, ErrorKind::Malformed, "bad_quota", "invalid quota")?;
    Ok(Json(service.set_quota(&principal, target, ack, request).await?).into_response())
}

async fn shut_down(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Option<Json<DownRequest>>, JsonRejection>,
) -> Result<Response, ServiceError> {
    let body = body.map_err(|bad| {
        let complaint = Complaint::new("bad_request", "invalid shutdown request")
            .because(bad.body_text())
            .hint("send {\"stop_tasks\": true} as application/json, or nothing");
        ServiceError::new(ErrorKind::Malformed, complaint)
    })?;
    service.shut_down(&principal, body.map(|Json(request)| request).unwrap_or_default()).await?;
    Ok(StatusCode::OK.into_response())
}

async fn scrape_targets(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.scrape_targets(&principal).await?).into_response())
}
