//! The Docker Engine API, on a Unix socket.
//!
//! A container is a stored document and, once it has been started, a job. The tasks of all other
//! jobs are shown as containers too, and services are Swarm services.

mod attach;
mod build;

mod create;
mod detach;
mod events;
mod exec;
mod files;
mod filters;
mod images;
mod inspect;
mod lifecycle;
mod networks;
mod objects;
mod services;
mod system;
mod usage;
mod volumes;

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::{from_fn, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Extension, Json, Router};
use futures::TryStreamExt as _;
use hyper::upgrade::OnUpgrade;
use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{Path, Query, serve_with, status_of};
use starling_agent::peer::write_timeout::Impatience;
use starling_agent::service::{ByteStream, Principal, Service};
use starling_api::access::Role;
use starling_api::frameworks::docker::translate::{NOT_IMPLEMENTED, TranslateError};
use starling_api::frameworks::docker::{id_of, text, words};
use starling_api::frameworks::json::{Bad, entries, items};
use tokio::net::UnixListener;

use self::files::{archive, commit};
use self::filters::Filters;
use self::networks::attachments;
use crate::body::{Limit, Unread};

const API_VERSION: &str = "1.51";
/// The minor versions that a path may name. The oldest is what Traefik 2 asks for.
const ACCEPTED: std::ops::RangeInclusive<u32> = 24..=56;

/// What one socket knows beyond the cluster's state. It ends with the agent.
#[derive(Debug, Default)]
struct Engine {
    execs: exec::Execs,
    events: events::Log,
    refusals: create::refusals::Refusals,
    /// The path of the socket.
    socket: Option<std::path::PathBuf>,
}

/// Starts serving. Without a `principal`, each caller is an admin, as on the agent's own socket.
pub(crate) fn serve(service: &Service, listener: UnixListener, principal: Option<Principal>) {
    let announce = async |mut response: Response| {
        for (name, value) in [
            ("api-version", API_VERSION),
            ("ostype", "linux"),
            ("builder-version", "1"),
            ("docker-experimental", "false"),
            ("swarm", "active/manager"),
        ] {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    };
    let socket =
        listener.local_addr().ok().and_then(|address| address.as_pathname()?.canonicalize().ok());
    let routes = Router::new()
        .route("/{*path}", any(handle))
        .layer(map_response(announce))
        .layer(from_fn(crate::v1::trace));
    let (router, service) = (
        routes.with_state((service.clone(), Arc::new(Engine { socket, ..Engine::default() }))),
        service.clone(),
    );
    service.tracker().clone().spawn(async move {
        let connect = |stream, user| {
            serve_with(
                stream,
                router.clone(),
                principal.clone().unwrap_or(user),
                service.shutdown().clone(),
                None,
            )
        };
        crate::listen::unix::accept(listener, &service, principal.is_some(), connect).await;
    });
}

/// An error as Docker reports it.
#[derive(Debug)]
struct Refusal(StatusCode, String);

type Reply = Result<Response, Refusal>;

impl Refusal {
    fn bad(message: impl ToString) -> Self {
        Self(StatusCode::BAD_REQUEST, message.to_string())
    }

    fn conflict(message: impl ToString) -> Self {
        Self(StatusCode::CONFLICT, message.to_string())
    }

    fn missing(what: &str, name: &str) -> Self {
        Self(StatusCode::NOT_FOUND, format!("No such {what}: {name}"))
    }

    fn unsupported(what: impl std::fmt::Display, hint: &str) -> Self {
        Self(StatusCode::NOT_IMPLEMENTED, format!("Starling does not support {what}; {hint}"))
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "message": self.1 }))).into_response()
    }
}

impl From<ServiceError> for Refusal {
    fn from(error: ServiceError) -> Self {
        Self(
            if error.code() == NOT_IMPLEMENTED {
                StatusCode::NOT_IMPLEMENTED
            } else if error.kind() == ErrorKind::Invalid {
                StatusCode::BAD_REQUEST
            } else {
                status_of(error.kind())
            },
            error.one_line(),
        )
    }
}

impl From<TranslateError> for Refusal {
    fn from(error: TranslateError) -> Self {
        ServiceError::from(error).into()
    }
}

impl From<Bad> for Refusal {
    fn from(bad: Bad) -> Self {
        Self::bad(bad)
    }
}

fn ok(body: Value) -> Reply {
    Ok(Json(body).into_response())
}

fn created(body: Value) -> Reply {
    Ok((StatusCode::CREATED, Json(body)).into_response())
}

fn no_content() -> Reply {
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn json_lines(body: Body) -> Reply {
    Ok(([(axum::http::header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// One request.
#[derive(Clone)]
struct Call {
    service: Service,
    principal: Principal,
    engine: Arc<Engine>,
    /// The minor version of the API that the client asks for.
    version: u32,
    query: Vec<(String, String)>,
    headers: HeaderMap,
    body: Bytes,
}

impl Call {
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |it| it.0 == name && !it.1.is_empty()).map(|it| it.1.as_str())
    }

    fn value<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.values(name).next()
    }

    fn flag(&self, name: &str) -> bool {
        self.value(name)
            .is_some_and(|it| !["0", "no", "false", "none"].contains(&it.to_lowercase().as_str()))
    }

    fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Refusal> {
        self.value(name)
            .map(|it| {
                it.parse().map_err(|_bad| Refusal::bad(format!("invalid value for {name}: {it}")))
            })
            .transpose()
    }

    /// A time in seconds since 1970, as nanoseconds. Zero means none.
    fn time(&self, name: &str) -> Result<Option<u64>, Refusal> {
        Ok(self.number::<f64>(name)?.filter(|it| *it > 0.0).map(|it| (it * 1e9) as u64))
    }

    fn json(&self) -> Result<Value, Refusal> {
        if self.body.is_empty() {
            Ok(json!({}))
        } else {
            Ok(starling_api::frameworks::json::object(&self.body)?)
        }
    }

    fn filters(&self, known: &[&str]) -> Result<Filters, Refusal> {
        Filters::parse(self.value("filters").unwrap_or("{}"), known).map_err(Refusal::bad)
    }

    async fn container(&self, name: &str) -> Result<Container, Refusal> {
        Ok(self.service.find_container(&self.principal, name).await?)
    }

    async fn containers(&self) -> Result<Vec<Container>, Refusal> {
        Ok(self.service.list_containers(&self.principal, true).await?)
    }

    fn is_from(&self, client: &str) -> bool {
        self.headers
            .get(axum::http::header::USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(client.as_bytes()))
    }

    fn is_from_compose(&self) -> bool {
        self.is_from("compose/") || self.is_from("docker-compose/")
    }

    /// Precedes the deletion of a volume that may belong to this project.
    async fn check_deletion(&self, project: &str) -> Result<(), Refusal> {
        if self.is_from_compose() {
            self.service.check_compose_deletion(&self.principal, project).await?;
        }
        Ok(())
    }

    fn namespace(&self) -> &str {
        self.principal.default_namespace()
    }

    /// The name of something in any namespace, as this caller sees it.
    fn shown(&self, namespace: &str, name: &str) -> String {
        self.principal.flat_name(namespace, name)
    }
}

async fn handle(
    State((service, engine)): State<(Service, Arc<Engine>)>,
    (Extension(principal), Extension(impatience)): (Extension<Principal>, Extension<Impatience>),
    Path(path): Path<String>,
    Query(query): Query<Vec<(String, String)>>,
    request: Request,
) -> Reply {
    let (mut head, body) = request.into_parts();
    let mut parts: Vec<_> =
        path.split('/').filter(|it| !it.is_empty()).map(str::to_owned).collect();
    let version = parts.first().and_then(|it| {
        let (major, minor) = it.strip_prefix('v')?.split_once('.')?;
        Some((major.parse::<u32>().ok()?, minor.parse::<u32>().ok()?))
    });
    if let Some((major, minor)) = version {
        if major != 1 || !ACCEPTED.contains(&minor) {
            return Err(Refusal::bad(format!(
                "client version {major}.{minor} is not supported; use 1.{} to {API_VERSION}",
                ACCEPTED.start()
            )));
        }
        parts.remove(0);
    }
    let is_reading = head.method == Method::GET
        || head.method == Method::HEAD
        || parts.last().is_some_and(|it| it == "wait");
    if let Err(refused) =
        principal.authorize(if is_reading { Role::Viewer } else { Role::Deployer }, "docker")
    {
        drop(Unread::new(body));
        return Err(refused.into());
    }
    let (upgrade, method) = (head.extensions.remove::<OnUpgrade>(), head.method);
    let mut call = Call {
        service,
        principal,
        engine,
        version: version.map_or(*ACCEPTED.end(), |it| it.1),
        query,
        headers: head.headers,
        body: Bytes::new(),
    };
    // Docker Compose acts on all that it finds under its project's name.
    let is_compose = call.is_from_compose();
    if let Some(project) = call.value("filters").filter(|_| is_compose).and_then(Filters::project) {
        call.service.check_compose_client(&call.principal, &project).await?;
        call.principal = call.principal.in_default_namespace();
    }
    let upload = |body: Body| -> ByteStream {
        Box::pin(body.into_data_stream().map_err(std::io::Error::other))
    };
    match (method.as_str(), &parts.iter().map(String::as_str).collect::<Vec<_>>()[..]) {
        ("POST", ["images", "load"]) => return images::load(&call, upload(body)).await,
        ("POST", ["images", "create"]) if call.value("fromSrc").is_some() => {
            return images::import(&call, upload(body)).await;
        }
        ("GET", ["images", name @ .., "get"]) => {
            return images::save(&call, &name.join("/"), impatience).await;
        }
        ("POST", ["build"]) => return build::build(call, upload(body)).await,
        ("PUT", ["containers", name, "archive"]) => {
            return archive::put(&call, name, upload(body)).await;
        }
        _ => {}
    }
    let body = if is_reading { Unread::new(body).ignored() } else { Unread::new(body) };
    let (body, memory) = body.read(&call.principal, Limit::OBJECT).await?;
    call.body = body;
    let stops = method == Method::DELETE || parts.last().is_some_and(|verb| verb == "stop");
    if stops && call.is_from("compose/") {
        call.engine.refusals.await_cancellation().await;
    }
    let tracker = call.service.tracker().clone();
    let answer = async move {
        let _memory = memory;
        dispatch(
            &call,
            method.as_str(),
            &parts.iter().map(String::as_str).collect::<Vec<_>>(),
            upgrade,
        )
        .await
    };
    if is_reading {
        return answer.await;
    }
    // A change is completed even if its client leaves.
    tracker
        .spawn(answer)
        .await
        .unwrap_or_else(|died| Err(Refusal(StatusCode::INTERNAL_SERVER_ERROR, died.to_string())))
}

async fn dispatch(call: &Call, method: &str, path: &[&str], upgrade: Option<OnUpgrade>) -> Reply {
    let answer = match (method, path) {
        ("GET" | "HEAD", ["_ping"]) => Some(Ok("OK".into_response())),
        ("GET", ["events"]) => Some(events::stream(call)),
        ("POST", ["commit"]) => Some(Box::pin(commit::commit(call)).await),
        (_, ["containers", rest @ ..]) => Box::pin(containers(call, method, rest, upgrade)).await,
        ("POST", ["exec", id, "start"]) => Some(exec::start(call, id, upgrade).await),
        ("POST", ["exec", id, "resize"]) => Some(exec::resize(call, id).await),
        ("GET", ["exec", id, "json"]) => Some(exec::inspect(call, id)),
        (_, ["images", rest @ ..]) => Box::pin(images::dispatch(call, method, rest)).await,
        (_, ["networks", rest @ ..]) => Box::pin(networks::dispatch(call, method, rest)).await,
        (_, ["volumes", rest @ ..]) => Box::pin(volumes::dispatch(call, method, rest)).await,
        (_, [kind @ ("secrets" | "configs"), rest @ ..]) => {
            Box::pin(objects::dispatch(call, method, kind, rest)).await
        }
        (_, ["services" | "tasks", ..]) => Box::pin(services::dispatch(call, method, path)).await,
        _ => Box::pin(system::dispatch(call, method, path)).await,
    };
    answer.unwrap_or_else(|| {
        let hint = match path {
            ["swarm", ..] => "hosts join with `starling invite` and `starling join`",
            ["auth"] => "store credentials with `starling registry login`",
            ["grpc" | "session"] | ["build", ..] => {
                "build with DOCKER_BUILDKIT=0, or with `starling build`"
            }
            ["containers", _, "export"] => "use `docker cp`, or `docker commit` and `docker save`",
            _ => "the manual's page on Docker lists what it supports",
        };
        Err(Refusal::unsupported(format!("{method} /{}", path.join("/")), hint))
    })
}

/// `None` for a route that does not exist.
async fn containers(
    call: &Call,
    method: &str,
    path: &[&str],
    upgrade: Option<OnUpgrade>,
) -> Option<Reply> {
    let (name, verb) = match (method, path) {
        ("GET", ["json"]) => return Some(inspect::list(call).await),
        ("POST", ["create"]) => return Some(create::create(call).await),
        ("POST", ["prune"]) => return Some(lifecycle::prune(call).await),
        (_, [name]) => (*name, ""),
        (_, [name, verb]) => (*name, *verb),
        _ => return None,
    };
    let it = match call.container(name).await {
        Ok(it) => it,
        Err(refusal) => return Some(Err(refusal)),
    };
    // Docker Compose repeats the request for each replica. Another client means only this one.
    let stops = matches!((method, verb), ("POST", "stop" | "restart") | ("DELETE", ""));
    if stops
        && it.is_project_replica()
        && !it.is_whole_job()
        && it.is_active()
        && !call.is_from("compose/")
    {
        return Some(Err(Refusal::conflict(format!(
            "{} is one of several replicas; use `docker compose` or `starling scale`",
            it.name
        ))));
    }
    Some(match (method, verb) {
        ("GET", "json") => inspect::inspect(call, &it).await,
        ("GET", "logs") => attach::logs(call, &it).await,
        ("GET", "stats") => usage::stats(call, it).await,
        ("GET", "top") => usage::top(call, &it).await,
        ("GET" | "HEAD", "archive") => archive::get(call, &it).await,
        ("GET", "changes") => commit::diff(call, &it).await,
        ("POST", "update") => create::update(call, &it).await,
        ("POST", "attach") => attach::attach(call, it, upgrade),
        ("POST", "resize") => attach::resize(call, &it).await,
        ("POST", "exec") => exec::create(call, &it),
        ("POST", "start") => lifecycle::start(call, &it).await,
        ("POST", "stop") => lifecycle::stop(call, &it).await,
        ("POST", "restart") => lifecycle::restart(call, &it).await,
        ("POST", "kill") => lifecycle::kill(call, &it).await,
        ("POST", "pause" | "unpause") => lifecycle::pause(call, &it, verb).await,
        ("POST", "wait") => lifecycle::wait(call, it),
        ("POST", "rename") => create::rename(call, it).await,
        ("DELETE", alias) if call.flag("link") => attachments::unlink(call, &it, alias).await,
        ("DELETE", "") => lifecycle::delete(call, &it).await,
        _ => return None,
    })
}
