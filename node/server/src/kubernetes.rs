//! The Kubernetes listener: the REST verbs of the subset.

mod discovery;
mod pods;
mod table;
mod watch;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{Request, State, WebSocketUpgrade};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{from_fn, from_fn_with_state, map_request, map_response};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use serde_json::{Value, json};
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::kubernetes::{Target, WriteMode, Written};
use starling_agent::peer::http::{Query, status_of};
use starling_agent::service::members::finish;

use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::deploy::Done;
use starling_api::frameworks::json::{self as body, Bad};
use starling_api::frameworks::kubernetes::selector::Selector;
use starling_api::frameworks::kubernetes::{Resource, entries, meta, patch, protobuf};
use starling_api::types::Complaint;

use crate::auth::token::{Gate, authenticate};
use crate::body::{Limit, Unread};

pub(crate) fn router(service: &Service) -> Router {
    let gate = Gate { service: service.clone(), has_pages: false, allows_anonymous: false };
    let as_status = async |response: Response| match response.status() {
        StatusCode::UNAUTHORIZED => Status::new(
            StatusCode::UNAUTHORIZED,
            "Unauthorized",
            "this request needs a valid token; see `starling kubeconfig`",
        )
        .into_response(),
        _ => response,
    };
    Router::new()
        .fallback(dispatch)
        .layer(from_fn_with_state(service.clone(), finish))
        .layer(from_fn_with_state(gate, authenticate))
        .layer(map_request(without_origin))
        .layer(map_response(as_status))
        .layer(from_fn(crate::v1::trace))
        .with_state((service.clone(), Arc::default()))
}

/// Java clients send an origin with each WebSocket. No page of another site can add a bearer token.
async fn without_origin(mut request: Request) -> Request {
    let headers = request.headers_mut();
    if headers.get(header::AUTHORIZATION).is_some_and(|it| it.as_bytes().starts_with(b"Bearer ")) {
        headers.remove(header::ORIGIN);
    }
    request
}

/// An error as Kubernetes reports it.
#[derive(Debug)]
struct Status(StatusCode, Value);

type Reply = Result<Response, Status>;

impl Status {
    fn new(code: StatusCode, reason: &str, message: impl ToString) -> Self {
        Self(
            code,
            json!({
                "apiVersion": "v1",
                "kind": "Status",
                "metadata": {},
                "status": "Failure",
                "reason": reason,
                "message": message.to_string(),
                "code": code.as_u16(),
            }),
        )
    }

    fn unsupported(what: impl std::fmt::Display) -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "NotFound",
            format!("{what} is not part of Starling's subset of the Kubernetes API"),
        )
    }
}

impl IntoResponse for Status {
    fn into_response(self) -> Response {
        (self.0, Json(self.1)).into_response()
    }
}

impl From<ServiceError> for Status {
    fn from(error: ServiceError) -> Self {
        let (kind, complaint) = (error.kind(), error.complaint());
        let (code, reason) = match (kind, complaint.code.as_str()) {
            (ErrorKind::Conflict, "already_exists" | "name_taken") => {
                (status_of(kind), "AlreadyExists")
            }
            (ErrorKind::Conflict, _) => (status_of(kind), "Conflict"),
            // Clients take 404 to mean the object that they named.
            (ErrorKind::Invalid, _) | (ErrorKind::NotFound, "no_such_image") => {
                (StatusCode::UNPROCESSABLE_ENTITY, "Invalid")
            }
            (ErrorKind::NotFound, _) => (status_of(kind), "NotFound"),
            (ErrorKind::Malformed, _) => (status_of(kind), "BadRequest"),
            (ErrorKind::Forbidden, _) => (status_of(kind), "Forbidden"),
            (ErrorKind::TooLarge, _) => (status_of(kind), "RequestEntityTooLarge"),
            (ErrorKind::Unavailable, _) => (status_of(kind), "ServiceUnavailable"),
            _ => (status_of(kind), "InternalError"),
        };
        Self::new(code, reason, complaint.one_line())
    }
}

impl From<Bad> for Status {
    fn from(bad: Bad) -> Self {
        ServiceError::from(bad).into()
    }
}

/// One request.
#[derive(Clone)]
struct Call {
    service: Service,
    principal: Principal,
    lists: Arc<watch::Lists>,
    query: Vec<(String, String)>,
    headers: HeaderMap,
    body: Bytes,
}

impl Call {
    fn value(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
    }

    fn flag(&self, name: &str) -> bool {
        self.value(name).is_some_and(|it| it == "1" || it.eq_ignore_ascii_case("true"))
    }

    fn header(&self, name: header::HeaderName) -> &str {
        self.headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default()
    }

    fn selector(&self) -> Result<Selector, Bad> {
        Selector::parse(
            self.value("labelSelector").unwrap_or_default(),
            self.value("fieldSelector").unwrap_or_default(),
        )
        .map_err(Bad::Malformed)
    }

    fn object(&self) -> Result<Value, Status> {
        if self.header(header::CONTENT_TYPE).contains("protobuf") {
            let message = "send this object as JSON; add `--dry-run=client -o yaml | kubectl \
                apply -f -` to `kubectl create`";
            let refusal =
                || Status::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType", message);
            return protobuf::decode(&self.body).ok_or_else(refusal);
        }
        Ok(body::object(&self.body)?)
    }

    async fn list(
        &self,
        resource: Resource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, Status> {
        let (selector, mut all) = (
            self.selector()?,
            self.service.list_kubernetes(&self.principal, resource, namespace).await?,
        );
        all.retain(|it| selector.matches(it));
        Ok(all)
    }

    async fn get(&self, target: Target<'_>) -> Result<Value, Status> {
        Ok(self.service.get_kubernetes(&self.principal, target).await?)
    }

    async fn write(
        &self,
        target: Target<'_>,
        change: impl FnOnce(Option<&Value>) -> Result<Value, ServiceError>,
    ) -> Result<Written, Status> {
        Ok(self
            .service
            .write_kubernetes(
                &self.principal,
                target,
                if self.value("dryRun").is_some() { WriteMode::DryRun } else { WriteMode::Edit },
                change,
            )
            .await?)
    }

    async fn delete(&self, target: Target<'_>) -> Result<(Value, Vec<String>), Status> {
        let options: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        if options["propagationPolicy"] == "Orphan"
            || options["orphanDependents"] == true
            || self.value("propagationPolicy") == Some("Orphan")
        {
            return Err(
                Bad::Invalid("propagationPolicy: Orphan is not supported".to_owned()).into()
            );
        }
        if entries(&options["preconditions"]).any(|it| !it.1.is_null()) {
            let object = self.get(target).await?;
            if entries(&options["preconditions"])
                .any(|(key, it)| !it.is_null() && object["metadata"][key] != *it)
            {
                return Err(Status::new(
                    StatusCode::CONFLICT,
                    "Conflict",
                    "a precondition of the deletion does not hold",
                ));
            }
        }
        let dry_run = self.value("dryRun").is_some() || !options["dryRun"].is_null();
        let (object, mut warnings) =
            self.service.delete_kubernetes(&self.principal, target, dry_run).await?;
        if !options["gracePeriodSeconds"].is_null() || self.value("gracePeriodSeconds").is_some() {
            warnings.push("gracePeriodSeconds: the pod's own grace period applies".to_owned());
        }
        Ok((object, warnings))
    }

    /// The objects as a list, or as the table that kubectl asks for.
    fn shown(&self, resource: Resource, all: Vec<Value>, version: &str) -> Value {
        let names = resource.names();
        if self.header(header::ACCEPT).contains("as=Table") {
            return table::of(
                resource,
                &all,
                version,
                self.value("includeObject") == Some("Object"),
            );
        }
        json!({
            "apiVersion": names.api_version,
            "kind": format!("{}List", names.kind),
            "metadata": { "resourceVersion": version },
            "items": all,
        })
    }

    fn shown_alone(&self, resource: Resource, object: Value) -> Value {
        let version = meta(&object, "resourceVersion").to_owned();
        if self.header(header::ACCEPT).contains("as=Table") {
            self.shown(resource, vec![object], &version)
        } else {
            object
        }
    }
}

fn reply(status: StatusCode, (object, warnings): (Value, Vec<String>)) -> Reply {
    let mut response = (status, Json(object)).into_response();
    for warning in warnings.iter().take(32) {
        let text: String = warning
            .chars()
            .map(|it| if it == '"' || it == '\\' { '\'' } else { it })
            .filter(|it| (' '..='~').contains(it))
            .take(512)
            .collect();
        response.headers_mut().extend(
            HeaderValue::from_str(&format!("299 - \"{text}\""))
                .ok()
                .map(|it| (header::WARNING, it)),
        );
    }
    Ok(response)
}

fn written(it: Written) -> Reply {
    reply(
        if it.done == Done::Started { StatusCode::CREATED } else { StatusCode::OK },
        (it.object, it.warnings),
    )
}

async fn dispatch(
    State((service, lists)): State<(Service, Arc<watch::Lists>)>,
    Extension(principal): Extension<Principal>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    Query(query): Query<Vec<(String, String)>>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    body: Unread,
) -> Reply {
    let mut call = Call { service, principal, lists, query, headers, body: Bytes::new() };
    let parts: Vec<_> = uri.path().split('/').filter(|it| !it.is_empty()).collect();
    if let Some(document) = discovery::document(&parts).filter(|_| method == Method::GET) {
        return Ok(Json(document).into_response());
    }
    let (version, rest) = match &parts[..] {
        // kubectl checks a `List` against this protobuf document. An empty one has no schemas.
        ["openapi", "v2"] => return Ok(Bytes::new().into_response()),
        ["healthz" | "livez" | "readyz"] => return Ok("ok".into_response()),
        ["api", "v1", rest @ ..] => ("v1".to_owned(), rest),
        ["apis", group, version, rest @ ..] => (format!("{group}/{version}"), rest),
        _ => return Err(Status::unsupported(uri.path())),
    };
    let (namespace, rest) = match rest {
        ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (Some(*namespace), rest),
        rest => (None, rest),
    };
    let resource = rest
        .first()
        .and_then(|it| Resource::of_plural(it))
        .filter(|it| it.names().api_version == version);
    let resource = resource.ok_or_else(|| Status::unsupported(uri.path()))?;
    let target = |name| Target {
        resource,
        name,
        namespace: if resource.is_namespaced() { namespace.unwrap_or_default() } else { name },
    };
    if method != Method::GET && resource.is_writable() {
        let role = if call.value("dryRun").is_some() { Role::Viewer } else { Role::Deployer };
        call.principal.authorize(role, "write_kubernetes")?;
        namespace.map_or(Ok(()), |namespace| call.principal.check_namespace(namespace))?;
    }
    let (body, _memory) = body.read(&call.principal, Limit::KUBERNETES).await?;
    call.body = body;
    match (method.as_str(), &rest[1..]) {
        (method, _) if method != "GET" && !resource.is_writable() => Err(Status::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "MethodNotAllowed",
            format!("{} are read-only", resource.names().plural),
        )),
        // Clients that ask for a WebSocket fall back to a plain stream after an empty reply.
        ("GET", []) if call.flag("watch") && upgrade.is_ok() => Ok(StatusCode::OK.into_response()),
        ("GET", []) if call.flag("watch") => {
            watch::stream(call, resource, namespace.map(str::to_owned)).await
        }
        ("GET", []) => {
            let all = call.list(resource, namespace).await?;
            let version = call.lists.remember(&all);
            Ok(Json(call.shown(resource, all, &version)).into_response())
        }
        ("POST", []) => {
            let object = call.object()?;
            let name = meta(&object, "name").to_owned();
            let exists = || {
                ServiceError::conflict(Complaint::new(
                    "already_exists",
                    format!("{} {name:?} already exists", resource.names().plural),
                ))
            };
            let target = Target {
                resource,
                name: &name,
                namespace: if resource.is_namespaced() {
                    namespace.unwrap_or_default()
                } else {
                    &name
                },
            };
            written(
                call.write(target, |old| if old.is_some() { Err(exists()) } else { Ok(object) })
                    .await?,
            )
        }
        ("DELETE", []) if namespace.is_some() => {
            let all = call.list(resource, namespace).await?;
            for object in &all {
                match call.delete(Target { name: meta(object, "name"), ..target("") }).await {
                    Err(status) if status.0 != StatusCode::NOT_FOUND => return Err(status),
                    _ => {}
                }
            }
            Ok(Json(call.shown(resource, all, "")).into_response())
        }
        ("GET", [name] | [name, "status"]) => {
            Ok(Json(call.shown_alone(resource, call.get(target(name)).await?)).into_response())
        }
        ("DELETE", [name]) => reply(StatusCode::OK, call.delete(target(name)).await?),
        ("PUT" | "PATCH", [name]) => written(
            call.write(target(name), |old| changed(&call, &method, target(name), old)).await?,
        ),
        ("GET", [name, "scale"]) if resource == Resource::Deployment => {
            Ok(Json(scale(&call.get(target(name)).await?)).into_response())
        }
        ("PUT" | "PATCH", [name, "scale"]) if resource == Resource::Deployment => {
            let rescale = |old: Option<&Value>| {
                let mut object = old.cloned().ok_or_else(|| target(name).not_found())?;
                let wanted = changed(&call, &method, target(name), Some(&scale(&object)))?;
                object["spec"]["replicas"] =
                    wanted["spec"].get("replicas").cloned().unwrap_or(json!(0));
                object["metadata"]["resourceVersion"] =
                    wanted["metadata"]["resourceVersion"].clone();
                Ok(object)
            };
            Ok(Json(scale(&call.write(target(name), rescale).await?.object)).into_response())
        }
        ("GET", [name, "log"]) if resource == Resource::Pod => {
            pods::logs(&call, &call.get(target(name)).await?).await
        }
        ("GET" | "POST", [name, "exec"]) if resource == Resource::Pod => {
            pods::exec(&call, &call.get(target(name)).await?, upgrade.ok()).await
        }
        _ => Err(Status::unsupported(format!("{method} {}", uri.path()))),
    }
}

/// What a PUT or PATCH makes of an object.
fn changed(
    call: &Call,
    method: &Method,
    target: Target<'_>,
    old: Option<&Value>,
) -> Result<Value, ServiceError> {
    let content_type = call.header(header::CONTENT_TYPE);
    if old.is_none() && !content_type.contains("apply-patch") {
        return Err(target.not_found());
    }
    let object = match patch::apply(content_type, old.unwrap_or(&Value::Null), &call.body) {
        _ if method == Method::PUT => body::object(&call.body)?,
        Some(patched) => patched?,
        None => {
            return Err(Bad::Malformed(format!(
                "{content_type:?} is not a supported kind of patch"
            ))
            .into());
        }
    };
    if entries(&object).next().is_none() || meta(&object, "name") != target.name {
        return Err(Bad::Malformed(
            "the name of the object differs from that of the request".to_owned(),
        )
        .into());
    }
    Ok(object)
}

fn scale(deployment: &Value) -> Value {
    let selector: Vec<_> = entries(&deployment["spec"]["selector"]["matchLabels"])
        .map(|(key, it)| format!("{key}={}", it.as_str().unwrap_or_default()))
        .collect();
    let metadata: serde_json::Map<_, _> = ["name", "namespace", "uid", "resourceVersion"]
        .into_iter()
        .map(|it| (it.to_owned(), meta(deployment, it).into()))
        .collect();
    let status = json!({
        "replicas": deployment["status"]["replicas"].as_u64().unwrap_or(0),
        "selector": selector.join(","),
    });
    json!({
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": metadata,
        "spec": { "replicas": deployment["spec"]["replicas"] },
        "status": status,
    })
}
