//! Routes for problems, alerts, log forwarding, host usage and the cluster's settings.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::{Extension, Json};
use serde_json::{Map, Value};
use starling_agent::error::ServiceError;
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::query::{Page, PageQuery};
use starling_api::types::Accepted;
use starling_api::types::monitoring::{
    AddAlert, AlertTest, AlertView, HostUsage, Problem, SilenceAlerts, SyslogSettings, TestAlerts,
};
use starling_api::types::settings::Settings;

use super::route::Route;
use super::strict_body;

pub(super) fn routes() -> Vec<Route> {
    let write = |route: Route| route.returns::<Accepted>().uninterruptible();
    vec![
        Route::get("/v1/problems", list_problems)
            .query::<PageQuery>()
            .returns::<Page<Map<String, Value>>>(),
        Route::get("/v1/usage", host_usage).query::<PageQuery>().returns::<Page<HostUsage>>(),
        Route::get("/v1/alerts", list_alerts).query::<PageQuery>().returns::<Page<AlertView>>(),
        write(Route::post("/v1/alerts", add_alert).body::<AddAlert>(Role::Admin)),
        write(Route::delete("/v1/alerts/{name}", remove_alert)),
        Route::post("/v1/alert-test", test_alerts)
            .body::<TestAlerts>(Role::Admin)
            .returns::<AlertTest>(),
        write(Route::post("/v1/alert-silence", silence_alerts).body::<SilenceAlerts>(Role::Admin)),
        Route::get("/v1/settings", cluster_settings).returns::<Settings>(),
        write(Route::post("/v1/settings", configure_cluster).body::<Settings>(Role::Admin)),
        Route::get("/v1/syslog", syslog_settings).returns::<SyslogSettings>(),
        write(Route::post("/v1/syslog", configure_syslog).body::<SyslogSettings>(Role::Admin)),
        write(Route::delete("/v1/syslog", disable_syslog)),
    ]
}

async fn list_problems(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<Problem>>, ServiceError> {
    Ok(Json(page.select(service.list_problems(&principal).await?)))
}

async fn host_usage(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<HostUsage>>, ServiceError> {
    Ok(Json(page.select(service.host_usage(&principal).await?)))
}

async fn list_alerts(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<AlertView>>, ServiceError> {
    Ok(Json(page.select(service.list_alerts(&principal).await?)))
}

async fn add_alert(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    service.add_alert(&principal, strict_body(body)?).await.map(Json)
}

async fn remove_alert(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<Json<Accepted>, ServiceError> {
    service.remove_alert(&principal, name).await.map(Json)
}

async fn test_alerts(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<AlertTest>, ServiceError> {
    service.test_alerts(&principal, strict_body(body)?).await.map(Json)
}

async fn silence_alerts(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    service.silence_alerts(&principal, strict_body(body)?).await.map(Json)
}

async fn configure_cluster(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    service.configure_cluster(&principal, strict_body(body)?).await.map(Json)
}

async fn cluster_settings(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Settings>, ServiceError> {
    service.cluster_settings(&principal).await.map(Json)
}

async fn syslog_settings(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<SyslogSettings>, ServiceError> {
    service.syslog_settings(&principal).await.map(Json)
}

async fn configure_syslog(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Result<Json<Value>, JsonRejection>,
) -> Result<Json<Accepted>, ServiceError> {
    service.configure_syslog(&principal, Some(strict_body(body)?)).await.map(Json)
}

async fn disable_syslog(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Accepted>, ServiceError> {
    service.configure_syslog(&principal, None).await.map(Json)
}
