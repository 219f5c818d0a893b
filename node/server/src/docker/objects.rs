//! The secrets and configs of the caller's namespace, and the labels that they and volumes have.

use gossip_core::object::Kind;
use serde_json::{Value, json};
use starling_agent::usage::Ignoring;
use starling_api::Ack;
use starling_api::frameworks::docker::translate::is_unset;
use starling_api::objects::{Base64, CreateObject};
use starling_api::times::timestamp;

use super::{Call, Refusal, Reply, created, id_of, no_content, ok, text};

/// The cluster's objects have no labels, so these are documents of their own.
pub(super) struct Labels(std::collections::BTreeMap<String, Value>);

impl Labels {
    pub(super) async fn read(call: &Call) -> Result<Self, Refusal> {
        Ok(Self(call.service.list_docker_labels(&call.principal).await?))
    }

    pub(super) fn names(&self, kind: &str) -> impl Iterator<Item = &str> {
        self.0.keys().filter_map(move |key| key.strip_prefix(kind)?.strip_prefix('/'))
    }

    pub(super) fn of(&self, kind: &str, name: &str) -> Value {
        self.0.get(&format!("{kind}/{name}")).cloned().unwrap_or(json!({}))
    }

    pub(super) async fn write(
        call: &Call,
        kind: &str,
        name: &str,
        labels: &Value,
    ) -> Result<(), Refusal> {
        Ok(call.service.set_docker_labels(&call.principal, kind, name, labels).await?)
    }
}

fn id(call: &Call, kind: Kind, name: &str) -> String {
    id_of(&format!("{} {}/{name}", kind.as_str(), call.namespace()))[..25].to_owned()
}

pub(super) async fn dispatch(
    call: &Call,
    method: &str,
    kind: &str,
    path: &[&str],
) -> Option<Reply> {
    let kind = if kind == "secrets" { Kind::Secret } else { Kind::Config };
    Some(match (method, path) {
        ("GET", []) => list(call, kind).await,
        ("POST", ["create"]) => create(call, kind).await,
        ("GET", [name]) => find(call, kind, name).await.and_then(ok),
        ("POST", [name, "update"]) => update(call, kind, name).await,
        ("DELETE", [name]) => remove(call, kind, name).await,
        _ => return None,
    })
}

async fn all(call: &Call, kind: Kind) -> Result<Vec<Value>, Refusal> {
    let (labels, all) =
        (Labels::read(call).await?, call.service.list_objects(&call.principal, kind).await?.items);
    let described = all.iter().filter(|it| it.namespace == call.namespace()).map(|it| {
        let spec = json!({ "Name": it.name, "Labels": labels.of(kind.as_str(), &it.name) });
        json!({
            "ID": id(call, kind, &it.name),
            "Version": { "Index": it.version },
            "CreatedAt": timestamp(it.updated),
            "UpdatedAt": timestamp(it.updated),
            "Spec": spec,
        })
    });
    Ok(described.collect())
}

async fn find(call: &Call, kind: Kind, name: &str) -> Result<Value, Refusal> {
    let all = all(call, kind).await?;
    let found = all
        .iter()
        .find(|it| it["Spec"]["Name"] == name)
        .or_else(|| all.iter().find(|it| text(&it["ID"]).starts_with(name)));
    let mut found = found.cloned().ok_or_else(|| Refusal::missing(kind.as_str(), name))?;
    if kind == Kind::Config {
        found["Spec"]["Data"] = json!(
            call.service
                .inspect_object(&call.principal, kind, text(&found["Spec"]["Name"]))
                .await?
                .data
        );
    }
    Ok(found)
}

async fn list(call: &Call, kind: Kind) -> Reply {
    let filters = call.filters(&["id", "name", "names", "label"])?;
    let is_wanted = |it: &Value| {
        let name = text(&it["Spec"]["Name"]);
        filters.any("id", |id| text(&it["ID"]).starts_with(id))
            && filters.any("name", |it| name.starts_with(it))
            && filters.is("names", name)
            && filters.has_labels(&it["Spec"]["Labels"])
    };
    ok(all(call, kind).await?.into_iter().filter(is_wanted).collect())
}

fn request(call: &Call, body: &Value) -> Result<CreateObject, Refusal> {
    if !is_unset(&body["Driver"]) || !is_unset(&body["Templating"]) {
        return Err(Refusal::unsupported("drivers and templates", "send the value itself"));
    }
    Ok(CreateObject {
        name: format!("{}/{}", call.namespace(), text(&body["Name"])),
        data: Base64(text(&body["Data"]).to_owned()),
    })
}

async fn create(call: &Call, kind: Kind) -> Reply {
    let body = call.json()?;
    call.service
        .create_object(&call.principal, kind, Ack::default(), request(call, &body)?)
        .await?;
    Labels::write(call, kind.as_str(), text(&body["Name"]), &body["Labels"]).await?;
    created(json!({ "ID": id(call, kind, text(&body["Name"])) }))
}

/// Unlike Swarm, this accepts a new value, and rolls the services that use it.
async fn update(call: &Call, kind: Kind, name: &str) -> Reply {
    let (body, old) = (call.json()?, find(call, kind, name).await?);
    if body["Name"] != old["Spec"]["Name"] {
        return Err(Refusal::bad("the name cannot be changed"));
    }
    if !is_unset(&body["Data"]) {
        call.service
            .put_object(&call.principal, kind, Ack::default(), &request(call, &body)?, |_| false)
            .await?;
    }
    Labels::write(call, kind.as_str(), text(&body["Name"]), &body["Labels"])
        .await
        .and_then(|()| ok(json!({})))
}

async fn remove(call: &Call, kind: Kind, name: &str) -> Reply {
    let found = find(call, kind, name).await?;
    let name = text(&found["Spec"]["Name"]);
    call.service
        .remove_object(&call.principal, kind, name, Ignoring::Rollbacks, Ack::default())
        .await?;
    Labels::write(call, kind.as_str(), name, &Value::Null).await.and_then(|()| no_content())
}
