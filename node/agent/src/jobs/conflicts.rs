//! What was asked for apart, and cannot all be had: shown until somebody settles it.
//!
//! When two clients update a job concurrently, the second is notified. If neither update could see
//! the other, as in a partition, all nodes select the same one. Both are listed here, with their
//! authors, until the next update.

use std::collections::BTreeMap;

use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::object::{Kind, Object};
use gossip_core::spec::{CONTAINER_LABEL, JobSpec, reference};
use serde_json::{Value, json};
use starling_api::file::difference::compare;
use starling_api::frameworks::document::Collection;
use starling_api::frameworks::kubernetes::Resource;
use starling_api::types::Side;
use starling_core::Core;
use starling_core::problems::{Code, Condition};
use starling_core::view::Listing;

use super::JobManager;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::store::Reader;

impl JobManager {
    /// `GET /v1/conflicts`.
    pub(crate) async fn list_conflicts(&self) -> Result<Listing<Side>, ServiceError> {
        let look = |reader @ Reader { core, now, .. }: Reader<'_>| {
            let items = unsettled(core)
                .flat_map(|(job, intent)| sides(core, job, intent))
                .chain(object_sides(core))
                .chain(namesakes(reader))
                .collect();
            Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.agent.store.read(look).await?)
    }
}

/// The jobs of which something has to be settled.
fn unsettled(core: &Core) -> impl Iterator<Item = (&JobId, &JobIntent)> {
    core.state().disputed_jobs().filter(|(_, intent)| intent.is_live())
}

fn sides(core: &Core, job: &JobId, intent: &JobIntent) -> Vec<Side> {
    let specs: Vec<_> = intent.latest().map(|it| core.state().spec(&it.spec)).collect();
    let (differ, fields) = compare(&specs);
    let side =
        |((generation, spec), fields): ((&_, &Option<&JobSpec>), &BTreeMap<String, Value>)| {
            let said = differ.iter().map(|name| {
                let value = fields.get(name).cloned().unwrap_or(Value::Null);
                (name.clone(), value)
            });
            Side {
                job: *job,
                job_name: spec.map_or_else(
                    || job.short(),
                    |spec| match spec.quota {
                        Some(_) => format!("quota of {}", spec.namespace),
                        None => spec.name.clone(),
                    },
                ),
                counts: intent.generation().as_ref() == Some(generation),
                by: intent.authors.get(generation).map(|node| core.node_name(node)),
                says: said.collect(),
            }
        };
    intent.latest().zip(&specs).zip(&fields).map(side).collect()
}

/// Concurrent versions of these kinds are merged or equivalent, so nobody has to choose one.
fn needs_decision(object: &Object) -> bool {
    let automatic = [
        Kind::Framework,
        Kind::Retained,
        Kind::Project,
        Kind::Revision,
        Kind::AlertState,
        Kind::Acme,
    ]
    .map(Kind::as_str);
    object.has_conflict() && object.heads().any(|(_, it)| !automatic.contains(&&*it.object.kind))
}

/// The concurrent versions of all objects, without their values, except for policies and settings.
fn object_sides(core: &Core) -> Vec<Side> {
    let mut sides = Vec::new();
    for object in core.state().objects().filter(|it| needs_decision(it)) {
        for (version, body) in object.heads() {
            let says =
                [("version", json!(version.counter)), ("deleted", json!(body.data.is_none()))];
            let policy = (body.object.kind == Kind::Namespace.as_str())
                .then(|| ("policy", json!(body.value::<gossip_core::namespace::Policy>())));
            let settings = (body.object.kind == Kind::Settings.as_str()).then(|| {
                ("settings", json!(body.value::<gossip_core::settings::ClusterSettings>()))
            });
            sides.push(Side {
                job: body.object.id().0,
                job_name: body.object.to_string(),
                counts: object.current().is_some_and(|(it, _)| it == version),
                by: object.author(&version).map(|node| core.node_name(node)),
                says: says
                    .into_iter()
                    .chain(policy)
                    .chain(settings)
                    .map(|(field, value)| (field.to_owned(), value))
                    .collect(),
            });
        }
    }
    sides
}

pub(crate) fn conditions(reader: Reader<'_>) -> impl Iterator<Item = Condition> {
    let jobs = Some(unsettled(reader.core).count()).filter(|count| *count > 0);
    let objects =
        reader.core.state().objects().any(needs_decision) || !namesakes(reader).is_empty();
    let objects = objects.then(|| "secrets, configs or other objects have".to_owned());
    jobs.map(|count| if count == 1 { "1 job has".to_owned() } else { format!("{count} jobs have") })
        .into_iter()
        .chain(objects)
        .map(|what| {
            let warning = format!("{what} conflicting changes; see `starling conflicts`");
            Condition::of_warning(Code::Conflict, "cluster", warning, "")
        })
}

/// The containers, pods and services that were created concurrently with one name.
fn namesakes(Reader { core, documents, .. }: Reader<'_>) -> Vec<Side> {
    let side = |job, job_name, id: String, by: Option<&NodeId>, counts| Side {
        job,
        job_name,
        counts,
        by: by.map(|node| core.node_name(node)),
        says: [("id".to_owned(), id.into())].into(),
    };
    let mut sides = Vec::new();
    for (collection, noun) in
        [(Collection::Containers, "container"), (Collection::Kubernetes(Resource::Pod), "pod")]
    {
        let all: Vec<_> = documents.list(collection, None).collect();
        for same in all
            .chunk_by(|a, b| (&a.namespace, &a.name) == (&b.namespace, &b.name))
            .filter(|same| same.len() > 1)
        {
            for document in same {
                // Both containers keep running, but only the newer pod.
                let counts = collection == Collection::Containers
                    || same.iter().all(|other| {
                        (other.updated, &other.key) <= (document.updated, &document.key)
                    });
                let name = format!("{noun} {}", reference(&document.namespace, &document.name));
                sides.push(side(
                    document.object().id().0,
                    name,
                    document.id().to_owned(),
                    document.author.as_ref(),
                    counts,
                ));
            }
        }
    }
    let mut services = BTreeMap::<_, Vec<_>>::new();
    for (job, spec) in core.state().services() {
        services.entry(spec.reference()).or_default().push((job, spec));
    }
    services.retain(|_, same| {
        same.len() > 1 && !same.iter().all(|(_, spec)| spec.labels.contains_key(CONTAINER_LABEL))
    });
    for (name, same) in services {
        sides.extend(same.into_iter().map(|(job, _)| {
            side(*job, name.clone(), job.to_string(), core.state().authors(job).next(), true)
        }));
    }
    sides
}
