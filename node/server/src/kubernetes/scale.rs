//! The `scale` subresource of Deployments and StatefulSets.

use serde_json::{Value, json};
use starling_api::frameworks::kubernetes::{Resource, meta, selector};

use super::call::Call;
use super::route::Verb;
use super::status::{Reply, Status, ok};
use super::write;

pub(super) async fn handle(call: &Call, resource: Resource) -> Reply {
    let workload = if call.route.verb == Verb::Get {
        call.get(resource).await?
    } else {
        let name = &call.route.name;
        write::store(call, resource, name, |old| rescaled(call, resource, old)).await?.object
    };
    ok(scale_of(&workload))
}

/// Takes only the replica count and the version from the request.
fn rescaled(call: &Call, resource: Resource, old: Option<&Value>) -> Result<Value, Status> {
    let old = old.ok_or_else(|| Status::not_found(call.route.kind, &call.route.name))?;
    let scale = if call.route.verb == Verb::Update || call.is_apply() {
        call.object()?
    } else {
        write::patched(call, resource, &scale_of(old))?
    };
    let mut object = if call.is_apply() {
        let metadata = json!({ "name": call.route.name });
        json!({ "apiVersion": old["apiVersion"], "kind": old["kind"], "metadata": metadata })
    } else {
        call.check_name(&scale)?;
        old.clone()
    };
    object["spec"]["replicas"] = match &scale["spec"]["replicas"] {
        Value::Null if call.is_apply() => return Ok(old.clone()),
        // Go clients omit a count of zero.
        Value::Null => json!(0),
        count if count.is_u64() => count.clone(),
        _ => return Err(Status::invalid("spec.replicas: must be a whole number, 0 or greater")),
    };
    let version = meta(&scale, "resourceVersion");
    if !version.is_empty() {
        object["metadata"]["resourceVersion"] = version.into();
    }
    if call.is_apply() { write::applied(call, resource, Some(old), &object) } else { Ok(object) }
}

fn scale_of(workload: &Value) -> Value {
    let mut metadata = json!({});
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        metadata[field] = workload["metadata"][field].clone();
    }
    json!({
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": metadata,
        "spec": { "replicas": workload["spec"]["replicas"] },
        "status": {
            "replicas": workload["status"]["replicas"].as_u64().unwrap_or(0),
            "selector": selector::to_text(&workload["spec"]["selector"]),
        },
    })
}
