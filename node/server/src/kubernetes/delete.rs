//! Deletes objects and collections, and evicts pods.

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use starling_agent::kubernetes::{self, Target};
use starling_api::frameworks::kubernetes::{Resource, meta};

use super::call::Call;
use super::status::{Reply, Status, details, reply};
use super::view;

/// Typed clients expect the deleted object for these kinds, and a `Status` for the others.
const RETURNS_OBJECT: [Resource; 7] = [
    Resource::PersistentVolume,
    Resource::Namespace,
    Resource::StorageClass,
    Resource::ServiceAccount,
    Resource::Claim,
    Resource::Service,
    Resource::Pod,
];

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeleteOptions {
    dry_run: Option<Vec<String>>,
    grace_period_seconds: Option<i64>,
    orphan_dependents: Option<bool>,
    propagation_policy: Option<String>,
    preconditions: Option<Preconditions>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Preconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

/// The options of the body and the query together.
struct Deletion {
    options: kubernetes::DeleteOptions,
    preconditions: Option<Preconditions>,
    warnings: Vec<String>,
}

impl Deletion {
    fn parse(call: &Call, options: &Value) -> Result<Self, Status> {
        let options = Option::<DeleteOptions>::deserialize(options)
            .map_err(|error| Status::malformed(format!("invalid DeleteOptions: {error}")))?
            .unwrap_or_default();
        let policy = if options.orphan_dependents == Some(true) || call.flag("orphanDependents") {
            Some("Orphan")
        } else {
            options.propagation_policy.as_deref().or(call.value("propagationPolicy"))
        };
        if let Some(policy) =
            policy.filter(|policy| !matches!(*policy, "Background" | "Foreground" | "Orphan"))
        {
            let message = format!("propagationPolicy: {policy} is not supported; use Background");
            return Err(Status::invalid(message));
        }
        let mut warnings = Vec::new();
        if policy == Some("Foreground") {
            let why = "Foreground acts as Background; pods may still be stopping";
            warnings.push(format!("propagationPolicy: {why}"));
        }
        let grace = options.grace_period_seconds.or(call.number("gracePeriodSeconds")?);
        let is_pod =
            call.route.kind.resource() == Some(Resource::Pod) && call.route.subresource.is_none();
        let kills = is_pod && matches!(grace, Some(0 | 1));
        if grace.is_some() && !kills {
            warnings.push("gracePeriodSeconds: the pod's own grace period applies".to_owned());
        }
        let is_dry_run =
            call.is_dry_run()? || options.dry_run.is_some_and(|stages| !stages.is_empty());
        Ok(Self {
            options: kubernetes::DeleteOptions {
                is_dry_run,
                orphans: policy == Some("Orphan"),
                kills,
                is_forced: is_pod && grace == Some(0),
            },
            preconditions: options.preconditions,
            warnings,
        })
    }

    fn of(call: &Call) -> Result<Self, Status> {
        let is_empty = matches!(call.body.trim_ascii(), b"" | b"null");
        let options = if is_empty { Value::Null } else { call.object()? };
        Self::parse(call, &options)
    }

    async fn check_preconditions(&self, call: &Call, target: Target<'_>) -> Result<(), Status> {
        let Some(Preconditions { uid, resource_version }) = &self.preconditions else {
            return Ok(());
        };
        let object = call.service.get_kubernetes(&call.principal, target).await?;
        for (field, expected) in [("uid", uid), ("resourceVersion", resource_version)] {
            if expected.as_deref().is_some_and(|expected| expected != meta(&object, field)) {
                let message = format!("the precondition on {field} failed; read the object again");
                return Err(Status::new(StatusCode::CONFLICT, "Conflict", message));
            }
        }
        Ok(())
    }

    async fn run(&self, call: &Call, target: Target<'_>) -> Result<(Value, Vec<String>), Status> {
        self.check_preconditions(call, target).await?;

        Ok(call.service.delete_kubernetes(&call.principal, target, self.options).await?)
    }
}

pub(super) async fn object(call: &Call, resource: Resource) -> Reply {
    let deletion = Deletion::of(call)?;
    let (object, mut warnings) =
        deletion.run(call, call.target(resource, &call.route.name)).await?;
    warnings.extend(deletion.warnings);
    if RETURNS_OBJECT.contains(&resource) {
        return reply(StatusCode::OK, object, &warnings);
    }
    let mut status = success();
    status["details"] = details(call.route.kind, &call.route.name);
    status["details"]["uid"] = meta(&object, "uid").into();
    reply(StatusCode::OK, status, &warnings)
}

pub(super) async fn collection(call: &Call, resource: Resource) -> Reply {
    let deletion = Deletion::of(call)?;
    let objects = call.list(resource).await?;
    for object in &objects {
        match deletion.run(call, call.target(resource, meta(object, "name"))).await {
            Err(status) if status.code != StatusCode::NOT_FOUND => return Err(status),
            _ => {}
        }
    }
    reply(StatusCode::OK, view::list(call, objects, ""), &deletion.warnings)
}

pub(super) async fn evict(call: &Call) -> Reply {
    let eviction = call.object()?;
    call.check_name(&eviction)?;
    let deletion = Deletion::parse(call, &eviction["deleteOptions"])?;
    let target = call.target(Resource::Pod, &call.route.name);
    deletion.check_preconditions(call, target).await?;
    call.service.evict_pod(&call.principal, target, deletion.options.is_dry_run).await?;
    let mut status = success();
    status["code"] = StatusCode::CREATED.as_u16().into();
    reply(StatusCode::CREATED, status, &deletion.warnings)
}

fn success() -> Value {
    json!({ "apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success" })
}
