//! What was asked for apart, and cannot all be had: shown until somebody settles it.
//!
//! Two who change one job at once see each other's change, and the second is told. Where they
//! could not see each other, as across a cut, all nodes go on with the same one of the two. The
//! other is not lost: both are listed here, with who asked for them, until the next change.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::JobId;
use gossip_core::intent::JobIntent;
use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::access::Role;
use starling_api::file::difference::fields;
use starling_api::types::Side;
use starling_core::Core;
use starling_core::view::Listing;

use crate::event_loop::handle::wall_now;
use crate::service::error::ServiceError;
use crate::service::{Principal, Service, objects};

impl Service {
    /// `GET /v1/conflicts`.
    pub async fn list_conflicts(
        &self,
        principal: &Principal,
    ) -> Result<Listing<Side>, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "list_conflicts")?;
        let look = |core: &Core, now: starling_core::effect::Now| {
            let items = unsettled(core)
                .flat_map(|(job, intent)| sides(core, job, intent))
                .chain(objects::conflicts(core))
                .collect();
            Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.store.look(look).await?)
    }
}

/// The jobs of which something has to be settled.
pub(crate) fn unsettled(core: &Core) -> impl Iterator<Item = (&JobId, &JobIntent)> {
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
