//! The Kubernetes listeners: authorize each request and pass it to its handler.

mod authentication;
mod call;
mod catalog;
mod delete;
mod discovery;
mod exec;
mod forward;
mod history;
mod logs;
mod metrics;
mod reviews;
mod route;
mod scale;
mod status;
mod table;
mod view;
mod watch;
mod write;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{State, WebSocketUpgrade};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::IntoResponse as _;
use axum::{Extension, Router};
use hyper::upgrade::OnUpgrade;
use starling_agent::kubernetes::Caller;
use starling_agent::peer::http::Query;
use starling_agent::service::Service;
use starling_agent::service::members::finish;
use starling_api::frameworks::kubernetes::Resource;

pub(crate) use self::authentication::Audience;
use self::call::Call;
use self::catalog::{Backend, Subresource};
use self::history::History;
use self::route::{Route, Verb};
use self::status::{Reply, Status, ok};
use crate::body::{Limit, Unread};

pub(crate) fn router(service: &Service, audience: Audience) -> Router {
    Router::new()
        .fallback(dispatch)
        .layer(from_fn_with_state(service.clone(), finish))
        .layer(from_fn_with_state((service.clone(), audience), authentication::authenticate))
        .layer(from_fn(crate::v1::trace))
        .with_state((service.clone(), Arc::new(History::default())))
}

async fn dispatch(
    State((service, history)): State<(Service, Arc<History>)>,
    Extension(caller): Extension<Caller>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    Query(query): Query<Vec<(String, String)>>,
    websocket: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    upgrade: Option<Extension<OnUpgrade>>,
    body: Unread,
) -> Reply {
    if method.is_safe()
        && let Some(response) = discovery::respond(uri.path())
    {
        return Ok(response);
    }
    let route = Route::parse(&method, uri.path(), call::flag(&query, "watch"))?;
    let principal = caller.reader();
    let mut call =
        Call { service, history, caller, principal, route, query, headers, body: Bytes::new() };
    if !matches!(call.route.kind.backend, Backend::AccessReview | Backend::RulesReview) {
        call.principal = call.authorize(call.route.verb).await?;
    }
    let limit = if call.is_yaml() { Limit::KUBERNETES_YAML } else { Limit::KUBERNETES };
    let (body, _memory) = body.read(&call.principal, limit).await?;
    call.body = body;
    let reply = handle(&call, websocket.ok(), upgrade.map(|Extension(upgrade)| upgrade)).await;
    reply.map_err(|status| status.about(call.route.kind, &call.route.name))
}

async fn handle(
    call: &Call,
    websocket: Option<WebSocketUpgrade>,
    upgrade: Option<OnUpgrade>,
) -> Reply {
    match (call.route.kind.backend, call.route.verb) {
        (Backend::AccessReview, _) => reviews::access(call).await,
        (Backend::RulesReview, _) => reviews::rules(call).await,
        (Backend::PodMetrics, _) => metrics::pods(call).await,
        (Backend::NodeMetrics, _) => metrics::nodes(call).await,
        // Clients that ask for a WebSocket fall back to a plain stream after an empty reply.
        (_, Verb::Watch) if websocket.is_some() => Ok(StatusCode::OK.into_response()),
        (_, Verb::Watch) => watch::stream(call.clone()).await,
        (Backend::Empty, Verb::List) => ok(view::list(call, Vec::new(), watch::EMPTY_VERSION)),
        (Backend::Empty, _) => Err(Status::not_found(call.route.kind, &call.route.name)),
        (Backend::Objects(resource), _) => match call.route.subresource {
            None | Some(Subresource::Status) => handle_object(call, resource).await,
            Some(Subresource::Scale) => scale::handle(call, resource).await,
            Some(Subresource::Eviction) => delete::evict(call).await,
            Some(Subresource::Log) => logs::read(call).await,
            Some(Subresource::Exec) => exec::exec(call, websocket).await,
            Some(Subresource::Attach) => exec::attach(call, websocket).await,
            Some(Subresource::PortForward) => forward::start(call, websocket, upgrade).await,
        },
    }
}

async fn handle_object(call: &Call, resource: Resource) -> Reply {
    match call.route.verb {
        Verb::Get => {
            let object = call.get(resource).await?;
            ok(view::object(call, object))
        }
        Verb::List | Verb::Watch => {
            let mut objects = call.list(resource).await?;
            if call.value("resourceVersion") == Some("0") {
                if let Some(pod) = call.history.take_replaced(&call.history_key(), &objects) {
                    objects = vec![pod];
                }
            } else if let (Resource::Pod, [pod]) = (resource, &objects[..])
                && starling_api::frameworks::kubernetes::is_terminating(pod)
                && call.selector()?.name().is_some()
            {
                call.history.record_awaited(call.history_key(), pod.clone());
            }
            let version = call.history.record_list(call.history_key(), &objects);
            ok(view::list(call, objects, &version))
        }
        Verb::Create => write::create(call, resource).await,
        Verb::Update => write::update(call, resource).await,
        Verb::Patch if call.is_apply() => write::apply(call, resource).await,
        Verb::Patch => write::patch(call, resource).await,
        Verb::Delete => delete::object(call, resource).await,
        Verb::DeleteCollection => delete::collection(call, resource).await,
    }
}
