//! Self reviews, with which callers ask what they may do.

use axum::http::StatusCode;
use serde_json::{Value, json};
use starling_agent::error::ErrorKind;
use starling_api::frameworks::kubernetes::rbac;

use super::call::Call;
use super::catalog::{Kind, Subresource};
use super::discovery;
use super::route::Verb;
use super::status::{Reply, Status, reply};

pub(super) async fn access(call: &Call) -> Reply {
    let review = call.object()?;
    let spec = &review["spec"];
    let status = match (&spec["resourceAttributes"], &spec["nonResourceAttributes"]) {
        (attributes @ Value::Object(_), Value::Null) => decide(call, request(attributes)).await?,
        (Value::Null, attributes @ Value::Object(_)) => {
            let is_served = attributes["path"].as_str().and_then(discovery::respond).is_some();
            json!({ "allowed": is_served && attributes["verb"] == "get" })
        }
        _ => {
            let message = "spec: set either resourceAttributes or nonResourceAttributes";
            return Err(Status::invalid(message));
        }
    };
    respond(call, spec, &status)
}

/// The check that a real request with these attributes would get.
fn request(attributes: &Value) -> rbac::Request {
    let text = |field: &str| attributes[field].as_str().unwrap_or_default().to_owned();
    let mut request = rbac::Request {
        verb: text("verb"),
        group: text("group"),
        resource: text("resource"),
        namespace: text("namespace"),
        name: text("name"),
    };
    let subresource = text("subresource");
    if let Some(kind) = Kind::find(&request.group, &request.resource) {
        let scope = kind.scope(&request.namespace, &request.name).to_owned();
        request.namespace = scope;
        if kind.subresource(&subresource).is_some_and(Subresource::is_session) {
            request.verb = String::from(Verb::Create.name());
        }
    }
    if !subresource.is_empty() {
        request.resource = format!("{}/{subresource}", request.resource);
    }
    request
}

async fn decide(call: &Call, request: rbac::Request) -> Result<Value, Status> {
    // k9s would otherwise wait for a list of custom resource definitions.
    if request.group != "*" && Kind::all().all(|kind| kind.group() != request.group) {
        return Ok(json!({ "allowed": false, "reason": "Starling does not serve this API group" }));
    }
    match call.service.authorize_kubernetes(&call.caller, request).await {
        Ok(_) => Ok(json!({ "allowed": true })),
        // Without a reason, `kubectl auth can-i` prints the bare "no" that scripts expect.
        Err(error) if error.kind() == ErrorKind::Forbidden => Ok(json!({ "allowed": false })),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn rules(call: &Call) -> Reply {
    let review = call.object()?;
    let namespace = review["spec"]["namespace"].as_str().unwrap_or_default();
    if namespace.is_empty() {
        return Err(Status::malformed("spec.namespace: this field is required"));
    }
    let rules = call.service.kubernetes_rules(&call.caller, namespace).await?;
    let status = json!({ "resourceRules": rules, "nonResourceRules": [], "incomplete": false });
    respond(call, &review["spec"], &status)
}

fn respond(call: &Call, spec: &Value, status: &Value) -> Reply {
    let names = call.route.kind.names;
    let review = json!({
        "apiVersion": names.api_version,
        "kind": names.kind,
        "metadata": {},
        "spec": spec,
        "status": status,
    });
    reply(StatusCode::CREATED, review, &[])
}
