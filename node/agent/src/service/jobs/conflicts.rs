//! What was asked for apart, and cannot all be had: shown until somebody settles it.
//!
//! Two who change one job at once see each other's change, and the second is told. Where they
//! could not see each other, as across a cut, all nodes go on with the same one of the two. The
//! other is not lost: both are listed here, with who asked for them, until the next change.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use gossip_core::id::JobId;
use gossip_core::intent::JobIntent;
use gossip_core::spec::JobSpec;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use starling_core::Core;
use starling_core::view::Listing;

use super::answer::Refused;
use crate::agent::{Doors, wall_now};

/// One of several versions of a job that were asked for apart.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Side {
    pub(crate) job: JobId,
    pub(crate) job_name: String,
    /// Whether it is the one that all nodes go on with.
    pub(crate) counts: bool,
    /// The node that took it; none where it was taken by an earlier version of Starling.
    pub(crate) by: Option<String>,
    /// What the others say otherwise: fields of the spec with their values.
    pub(crate) says: BTreeMap<String, Value>,
}

/// `GET /v1/conflicts`.
pub(super) async fn list(State(doors): State<Doors>) -> Result<Json<Listing<Side>>, Refused> {
    let look = |core: &Core, now: starling_core::effect::Now| {
        let items = unsettled(core).flat_map(|(job, intent)| sides(core, job, intent)).collect();
        Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
    };
    Ok(Json(doors.agent.look(look).await?))
}

/// The jobs of which something has to be settled.
pub(super) fn unsettled(core: &Core) -> impl Iterator<Item = (&JobId, &JobIntent)> {
    let live = core.state().jobs().filter(|(_, intent)| intent.is_live());
    live.filter(|(_, intent)| intent.latest().count() > 1)
}

fn sides(core: &Core, job: &JobId, intent: &JobIntent) -> Vec<Side> {
    let specs: Vec<_> = intent.latest().map(|it| core.state().spec(&it.spec)).collect();
    let fields: Vec<_> = specs.iter().map(|spec| spec.map(fields).unwrap_or_default()).collect();
    let names: BTreeSet<&String> = fields.iter().flat_map(BTreeMap::keys).collect();
    let differ = names.into_iter().filter(|name| {
        let first = fields.first().and_then(|it| it.get(*name));
        fields.iter().any(|it| it.get(*name) != first)
    });
    let differ: Vec<_> = differ.collect();
    let side = |((generation, spec), fields): ((&_, &Option<&JobSpec>), &BTreeMap<String, _>)| {
        let said = differ.iter().map(|name| {
            let value = fields.get(*name).cloned().unwrap_or(Value::Null);
            ((*name).clone(), value)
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

/// Every value of a spec by its path; what there is one of is not counted in it.
pub(crate) fn fields(spec: &JobSpec) -> BTreeMap<String, Value> {
    fn is_told_apart(items: &[Value]) -> bool {
        let names: BTreeSet<_> = items.iter().filter_map(|it| it["name"].as_str()).collect();
        matches!(items, [Value::Object(_)]) || (items.len() > 1 && names.len() == items.len())
    }
    fn add(path: &str, value: Value, to: &mut BTreeMap<String, Value>) {
        let within = |name: &str| {
            if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
        };
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                fields.into_iter().for_each(|(name, value)| add(&within(&name), value, to));
            }
            // A job has one group and one task as a rule; others go by their names.
            Value::Array(items) if is_told_apart(&items) => {
                for (place, item) in items.into_iter().enumerate() {
                    let name = item["name"].as_str().filter(|_| place > 0).map(within);
                    add(name.as_deref().unwrap_or(path), item, to);
                }
            }
            value => {
                to.insert(path.to_owned(), value);
            }
        }
    }
    let mut found = BTreeMap::new();
    add("", serde_json::to_value(spec).unwrap_or_default(), &mut found);
    found
}
