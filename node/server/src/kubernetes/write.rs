//! Create, update, patch and server-side apply.

use axum::http::{StatusCode, header};
use serde_json::Value;
use starling_agent::kubernetes::{WriteMode, Written};
use starling_api::deploy::Done;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::machinery::managed::{self, Manager};
use starling_api::frameworks::kubernetes::machinery::{self, schema};
use starling_api::frameworks::kubernetes::{Resource, admission, meta};

use super::call::Call;
use super::catalog::Subresource;
use super::route::Verb;
use super::status::{Reply, Status, WARNINGS_MAX, reply};

const MANAGER_BYTES_MAX: usize = 128;

/// The kinds that a PUT creates if they are absent, as in Kubernetes.
const CREATED_BY_UPDATE: [Resource; 5] = [
    Resource::Service,
    Resource::Role,
    Resource::RoleBinding,
    Resource::ClusterRole,
    Resource::ClusterRoleBinding,
];

pub(super) async fn create(call: &Call, resource: Resource) -> Reply {
    let (object, warnings) = validate(call, resource, call.object()?)?;
    let name = meta(&object, "name").to_owned();
    let written = store(call, resource, &name, |old| {
        if old.is_none() {
            return Ok(object);
        }
        // Kubernetes validates an object before it looks up the name.
        let namespace = old.map_or("", |old| meta(old, "namespace"));
        admission::check_new(resource, namespace, &object)?;
        let message = format!("{} {name:?} already exists", resource.names().plural);
        Err(Status::new(StatusCode::CONFLICT, "AlreadyExists", message))
    })
    .await
    .map_err(|status| status.about(call.route.kind, &name))?;
    respond(written, warnings)
}

pub(super) async fn update(call: &Call, resource: Resource) -> Reply {
    let (object, warnings) = validate(call, resource, call.object()?)?;
    call.check_name(&object)?;
    let creation = check_creation(call, CREATED_BY_UPDATE.contains(&resource)).await;
    let written = store(call, resource, &call.route.name, |old| {
        if old.is_none() {
            creation?;
        }
        Ok(object)
    })
    .await?;
    respond(written, warnings)
}

pub(super) async fn patch(call: &Call, resource: Resource) -> Reply {
    let mut warnings = Vec::new();
    let written = store(call, resource, &call.route.name, |old| {
        let old = old.ok_or_else(|| Status::not_found(call.route.kind, &call.route.name))?;
        let (object, unknown) = validate(call, resource, patched(call, resource, old)?)?;
        call.check_name(&object)?;
        warnings = unknown;
        Ok(object)
    })
    .await?;
    respond(written, warnings)
}

/// Unknown fields fail an apply whatever `fieldValidation` is, as in Kubernetes.
pub(super) async fn apply(call: &Call, resource: Resource) -> Reply {
    let config = call.object()?;
    check_kind(resource, &config)?;
    let creation = check_creation(call, resource.is_writable()).await;
    let written = store(call, resource, &call.route.name, |live| {
        if live.is_none() {
            creation?;
        }
        applied(call, resource, live, &config)
    })
    .await?;
    respond(written, Vec::new())
}

/// Fails with the error to report if the object turns out to be absent.
async fn check_creation(call: &Call, can_create: bool) -> Result<(), Status> {
    if !can_create {
        return Err(Status::not_found(call.route.kind, &call.route.name));
    }
    call.authorize(Verb::Create).await.map(drop)
}

pub(super) fn applied(
    call: &Call,
    resource: Resource,
    live: Option<&Value>,
    config: &Value,
) -> Result<Value, Status> {
    let now = format!("{:.0}", jiff::Timestamp::now());
    let object = managed::apply(resource, live, config, &manager(call)?, call.flag("force"), &now)?;
    call.check_name(&object)?;
    Ok(object)
}

pub(super) fn patched(call: &Call, resource: Resource, old: &Value) -> Result<Value, Status> {
    if call.flag("force") {
        return Err(Status::invalid("force: only a server-side apply can be forced"));
    }
    let media_type = call.media_type();
    let object =
        machinery::patch::apply(resource, media_type, old, &call.body).ok_or_else(|| {
            let message = format!(
                "{media_type:?} is not a patch type; use one such as application/merge-patch+json"
            );
            Status::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType", message)
        })?;
    Ok(object?)
}

/// Writes what `change` makes of the present object.
pub(super) async fn store(
    call: &Call,
    resource: Resource,
    name: &str,
    change: impl FnOnce(Option<&Value>) -> Result<Value, Status> + Send,
) -> Result<Written, Status> {
    let mode = if call.is_dry_run()? { WriteMode::DryRun } else { WriteMode::Edit };
    let manager = (!call.is_apply()).then_some(manager(call)?);
    let target = call.target(resource, name);
    // A namespace, its default account and the built-in classes exist before they are stored.
    let implied = match (resource, call.route.verb) {
        (
            Resource::Namespace | Resource::ServiceAccount | Resource::StorageClass,
            Verb::Patch | Verb::Update,
        ) => call.service.get_kubernetes(&call.principal, target).await.ok(),
        _ => None,
    };
    // A `ServiceError` cannot carry the causes of a `Status`, so it only aborts the write.
    let mut refusal = None;
    let result = call
        .service
        .write_kubernetes(&call.principal, target, mode, manager, |old| {
            change(old.or(implied.as_ref())).map_err(|status| {
                refusal = Some(status);
                Bad::Invalid("the change was refused".to_owned()).into()
            })
        })
        .await;
    let written = result.map_err(|error| refusal.unwrap_or_else(|| Status::from(error)))?;
    if mode == WriteMode::Edit {
        call.history.record_write(call.history_key().scope, &written.object);
    }
    Ok(written)
}

fn manager(call: &Call) -> Result<Manager, Status> {
    let name = match call.value("fieldManager").unwrap_or_default() {
        "" if call.is_apply() => {
            return Err(Status::invalid("fieldManager: a server-side apply needs this parameter"));
        }
        "" => match call.header(header::USER_AGENT).split('/').next().unwrap_or_default() {
            "" => "unknown",
            product => product.get(..MANAGER_BYTES_MAX).unwrap_or(product),
        },
        name if name.len() > MANAGER_BYTES_MAX || name.contains(char::is_control) => {
            let message = format!("fieldManager: use at most {MANAGER_BYTES_MAX} printable bytes");
            return Err(Status::invalid(message));
        }
        name => name,
    };
    Ok(Manager {
        name: name.to_owned(),
        subresource: call.route.subresource.map(Subresource::name),
    })
}

/// Checks types and treats unknown fields as `fieldValidation` asks. Also returns the warnings.
fn validate(
    call: &Call,
    resource: Resource,
    mut sent: Value,
) -> Result<(Value, Vec<String>), Status> {
    let refuse = |message: String| match call.route.verb {
        Verb::Patch => Status::invalid(message),
        _ => Status::malformed(message),
    };
    if let Some(fields) = sent.as_object_mut() {
        let names = resource.names();
        for (field, value) in [("apiVersion", names.api_version), ("kind", names.kind)] {
            if fields.get(field).is_none_or(|given| given.is_null() || given.as_str() == Some("")) {
                fields.insert(field.to_owned(), value.into());
            }
        }
    }
    check_kind(resource, &sent).map_err(|bad| refuse(bad.to_string()))?;
    let (object, unknown) = schema::normalize(resource, &sent).map_err(|bad| match bad {
        Bad::Malformed(message) => refuse(message),
        Bad::Invalid(message) => Status::invalid(message),
    })?;
    let unknown: Vec<_> =
        unknown.iter().take(WARNINGS_MAX).map(|field| format!("unknown field {field:?}")).collect();
    match call.value("fieldValidation").unwrap_or_default() {
        "Strict" if !unknown.is_empty() => {
            Err(refuse(format!("strict decoding error: {}", unknown.join(", "))))
        }
        "Strict" | "Ignore" => Ok((object, Vec::new())),
        "Warn" | "" => Ok((object, unknown)),
        _ => Err(Status::invalid("fieldValidation: use Ignore, Warn or Strict")),
    }
}

fn check_kind(resource: Resource, object: &Value) -> Result<(), Bad> {
    if Resource::of_object(object) == Some(resource) {
        return Ok(());
    }
    let names = resource.names();
    Err(Bad::Malformed(format!("kind must be {} and apiVersion {}", names.kind, names.api_version)))
}

fn respond(written: Written, unknown_fields: Vec<String>) -> Reply {
    let code = if written.done == Done::Started { StatusCode::CREATED } else { StatusCode::OK };
    reply(code, written.object, &[written.warnings, unknown_fields].concat())
}
