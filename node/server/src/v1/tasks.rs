//! Routes for running tasks.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::Value;
use starling_agent::error::ServiceError;
use starling_agent::peer::http::{Path, Query, switching, upgrade};
use starling_agent::service::{Principal, Service};
use starling_api::query::{ListQuery, Page, PageQuery, SignalQuery};

use super::route::Route;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/tasks", list_tasks)
            .query::<ListQuery>()
            .query::<PageQuery>()
            .returns::<Page<Value>>(),
        Route::get("/v1/tasks/{task}/{verb}", inspect_task).returns::<Value>(),
        Route::post("/v1/tasks/{task}/{verb}", control_task)
            .query::<SignalQuery>()
            .returns::<Value>()
            .uninterruptible(),
        Route::get("/v1/tasks/{task}/session", open_session),
        Route::get("/v1/tasks/{task}/terminal", super::terminal::open_terminal)
            .query::<super::terminal::TerminalSize>(),
    ]
}

async fn list_tasks(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<ListQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(page.select(service.list_tasks(&principal, query, page.items_needed()).await?))
        .into_response())
}

async fn inspect_task(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<(String, String)>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.inspect_task(&principal, target).await?).into_response())
}

async fn control_task(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(target): Path<(String, String)>,
    Query(query): Query<SignalQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.control_task(&principal, target, query).await?).into_response())
}

async fn open_session(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(task): Path<String>,
    request: Request,
) -> Result<Response, ServiceError> {
    let connection = upgrade(request)?;
    service
        .open_session(&principal, task, starling_agent::service::sessions::upgraded(connection))
        .await?;
    Ok(switching())
}
