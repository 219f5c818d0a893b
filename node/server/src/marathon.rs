//! The Marathon listener. An app is a service, and a deployment is its rollout.

mod apps;
mod events;
mod groups;
mod tasks;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Extension, Json, Router};
use gossip_core::id::JobId;
use serde_json::{Value, json};
use starling_agent::error::ServiceError;
use starling_agent::peer::http::{Path, Query, status_of};
use starling_agent::service::members::finish;
use starling_agent::service::{Principal, Service};
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::marathon::{Deletion, absolute_id, service_ports};

use self::view::{Finished, Snapshot};
use crate::auth::token::{Gate, authenticate};
use crate::body::{Limit, Unread};
use crate::listen::tcp::Ends;

/// The Marathon release whose API this follows.
const VERSION: &str = "1.5.0";
/// Python's HTTP client fails at 100 headers, and Node's at 16 KiB.
const WARNINGS_MAX: usize = 32;
const WARNING_BYTES_MAX: usize = 300;
const FORCED_RETRIES: u32 = 8;
const RETRY_AFTER: std::time::Duration = std::time::Duration::from_millis(50);

pub(crate) fn router(gate: &Gate) -> Router {
    Router::new()
        .route("/v2/{*path}", any(dispatch))
        .layer(from_fn_with_state(gate.service.clone(), finish))
        .layer(from_fn_with_state(gate.clone(), authenticate))
        .route("/ping", get(async || "pong\n"))
        .layer(from_fn(crate::v1::trace))
        .with_state((gate.service.clone(), Arc::default()))
}

/// An error as Marathon reports it.
#[derive(Debug)]
struct Refusal(StatusCode, Value);

type Reply = Result<Response, Refusal>;

impl Refusal {
    fn new(status: StatusCode, message: impl ToString) -> Self {
        Self(status, json!({ "message": message.to_string() }))
    }

    fn missing(what: &str, id: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{what} '{id}' does not exist"))
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, Json(self.1)).into_response()
    }
}

impl From<Bad> for Refusal {
    fn from(bad: Bad) -> Self {
        let is_malformed = matches!(bad, Bad::Malformed(_));
        Self::new(
            if is_malformed { StatusCode::BAD_REQUEST } else { StatusCode::UNPROCESSABLE_ENTITY },
            bad,
        )
    }
}

impl From<ServiceError> for Refusal {
    fn from(error: ServiceError) -> Self {
        Self::new(status_of(error.kind()), error.one_line())
    }
}

fn ok(body: Value) -> Reply {
    Ok(Json(body).into_response())
}

/// One request.
#[derive(Clone)]
struct Call {
    service: Service,
    principal: Principal,
    finished: Arc<Finished>,
    query: Vec<(String, String)>,
    body: Bytes,
    /// They become `Warning` headers, because some clients fail on an unknown key.
    warnings: Arc<Mutex<BTreeSet<String>>>,
}

impl Call {
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |it| it.0 == name).map(|it| it.1.as_str())
    }

    /// Python clients send `True`.
    fn flag(&self, name: &str) -> Option<bool> {
        self.values(name).next().map(|it| it.eq_ignore_ascii_case("true"))
    }

    fn json(&self) -> Result<Value, Bad> {
        starling_api::frameworks::json::object(&self.body)
    }

    fn warn(&self, warnings: Vec<String>) {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).extend(warnings);
    }

    fn with_warnings(&self, mut reply: Response) -> Response {
        for warning in
            self.warnings.lock().unwrap_or_else(PoisonError::into_inner).iter().take(WARNINGS_MAX)
        {
            let plain = warning
                .chars()
                .take(WARNING_BYTES_MAX)
                .map(|sign| if matches!(sign, ' '..='~') { sign } else { '?' });
            if let Ok(value) =
                HeaderValue::try_from(format!("299 - {:?}", String::from_iter(plain)))
            {
                reply.headers_mut().append(header::WARNING, value);
            }
        }
        reply
    }

    async fn snapshot(&self) -> Result<Snapshot, Refusal> {
        Ok(Snapshot {
            apps: self.apps(None).await?,
            agents: self.service.list_agents(&self.principal).await?,
        })
    }

    /// Those that were not cancelled through this peer.
    async fn deletions(&self) -> Result<Vec<Deletion>, Refusal> {
        let mut all = self.service.list_deletions(&self.principal).await?;
        all.retain(|deletion| !self.finished.note(deletion.job, deletion.generation, false));
        Ok(all)
    }

    async fn apps(
        &self,
        only: Option<BTreeSet<JobId>>,
    ) -> Result<BTreeMap<String, view::AppView>, Refusal> {
        let mut apps = self.service.list_apps(&self.principal, only).await?;
        // Those from 0.1.0 or from `starling deploy` have no stored service ports. The older keeps its own.
        apps.sort_by_key(|app| (app.submitted, app.job));
        service_ports::assign(
            apps.iter_mut().filter_map(|app| Some(&mut app.versions.last_mut()?.1)),
            BTreeSet::new(),
        );
        Ok(apps
            .into_iter()
            .filter_map(|app| view::AppView::new(app, &self.finished))
            .map(|app| (app.id.clone(), app))
            .collect())
    }
}

async fn dispatch(
    State((service, finished)): State<(Service, Arc<Finished>)>,
    (Extension(principal), Extension(ends)): (Extension<Principal>, Extension<Ends>),
    (method, headers): (Method, HeaderMap),
    Path(path): Path<String>,
    Query(query): Query<Vec<(String, String)>>,
    body: Unread,
) -> Reply {
    if method != Method::GET {
        principal.authorize(starling_api::access::Role::Deployer, "change_apps")?;
    }
    let (body, _memory) = body.read(&principal, Limit::OBJECT).await?;
    let call = Call { service, principal, finished, query, body, warnings: Arc::default() };
    // A forced change does not fail because another one came first.
    let mut retries = if call.flag("force") == Some(true) { FORCED_RETRIES } else { 0 };
    loop {
        match route(call.clone(), (method.clone(), &headers), &path, ends).await {
            Err(Refusal(StatusCode::CONFLICT, _)) if retries > 0 && path.starts_with("apps") => {
                retries -= 1;
                tokio::time::sleep(RETRY_AFTER).await;
            }
            reply => return Ok(call.with_warnings(reply?)),
        }
    }
}

/// Ids contain slashes, and clients double them, so this matches segments instead of routes.
async fn route(
    call: Call,
    (method, headers): (Method, &HeaderMap),
    path: &str,
    ends: Ends,
) -> Reply {
    if path.split('/').next() == Some("pods") {
        let why = "Marathon pods are not supported; use a job with sidecars, or a Pod through the Kubernetes API";
        return Err(Refusal(StatusCode::NOT_FOUND, json!({ "message": why })));
    }
    let wants_text = headers.get(header::ACCEPT).is_some_and(|accept| accept == "text/plain");
    if call.flag("dryRun") == Some(true) {
        return Err(Refusal::new(StatusCode::BAD_REQUEST, "dryRun is not supported"));
    }
    let watch = call.service.watch();
    let all = call.snapshot().await?;
    let id = |parts: &[&str]| absolute_id(&parts.join("/"), "/");
    let app = |parts: &[&str]| all.app(&id(parts)?);
    let parts: Vec<_> = path.split('/').filter(|it| !it.is_empty()).collect();
    match (method.as_str(), &parts[..]) {
        ("GET", ["info"]) => ok(json!({
            "name": "marathon",
            "version": VERSION,
            "elected": true,
            "leader": ends.local,
            "frameworkId": "marathon",
            "marathon_config": {},
            "zookeeper_config": {},
            "http_config": { "http_port": ends.local.port() },
        })),
        ("GET", ["leader"]) => ok(json!({ "leader": ends.local })),
        ("GET", ["events"]) => Ok(events::stream(call, (all, watch), ends)),

        ("GET", ["tasks"]) if wants_text => Ok(tasks::as_text(&all, all.apps.values())),
        ("GET", ["apps", of @ .., "tasks"]) if wants_text => Ok(tasks::as_text(&all, [app(of)?])),
        ("GET", ["apps"]) => apps::list(&call, &all),
        ("POST", ["apps"]) => apps::create(&call, &all).await,
        ("PUT", ["apps"]) => apps::update_many(&call, &all).await,
        ("GET", ["apps", of @ .., "tasks"]) => ok(json!({ "tasks": all.tasks_of(app(of)?) })),
        ("DELETE", ["apps", of @ .., "tasks"]) => tasks::kill_all(&call, &all, app(of)?).await,
        ("DELETE", ["apps", of @ .., "tasks", task]) => {
            tasks::kill_one(&call, &all, app(of)?, task).await
        }
        ("POST", ["apps", of @ .., "restart"]) => apps::restart(&call, app(of)?).await,
        ("GET", ["apps", of @ .., "versions"]) => {
            ok(json!({ "versions": app(of)?.version_names() }))
        }
        ("GET", ["apps", of @ .., "versions", version]) => {
            ok(view::definition(app(of)?.version(version)?, version))
        }
        ("GET", ["apps", of @ ..]) => ok(json!({ "app": all.describe(app(of)?, true) })),
        ("PUT" | "PATCH", ["apps", of @ ..]) => {
            apps::update(&call, &all, &id(of)?, method == Method::PUT).await
        }
        ("DELETE", ["apps", of @ ..]) => apps::delete(&call, &[app(of)?]).await,

        ("GET", ["tasks"]) => tasks::list(&call, &all),
        ("POST", ["tasks", "delete"]) => tasks::kill_listed(&call, &all).await,
        ("GET", ["deployments"]) => {
            let deletions = call.deletions().await?;
            let changes =
                all.apps.values().filter(|app| app.is_deploying).map(view::AppView::deployment);
            ok(changes.chain(deletions.iter().map(view::deletion)).collect())
        }
        ("DELETE", ["deployments", deployment]) => apps::cancel(&call, &all, deployment).await,
        ("GET", ["queue"]) => ok(json!({ "queue": all.queue() })),
        ("DELETE", ["queue", of @ .., "delay"]) => tasks::reset_delay(&call, app(of)?).await,

        ("GET", ["groups", of @ ..]) => groups::get(&call, &all, &id(of)?).await,
        ("POST" | "PUT", ["groups", of @ ..]) => {
            groups::write(&call, &all, &id(of)?, method == Method::POST).await
        }
        ("DELETE", ["groups", of @ ..]) => groups::delete(&call, &all, &id(of)?).await,
        _ => Err(Refusal::new(
            StatusCode::NOT_FOUND,
            format!("{method} /v2/{path} is not supported"),
        )),
    }
}
