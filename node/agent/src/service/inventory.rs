//! Jobs with their tasks, and stored documents, for the front ends of other systems' APIs.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::JobId;
use gossip_core::object::{Kind, Object, ObjectName};
use gossip_core::spec::JobSpec;
use gossip_core::state::State;
use serde_json::Value;
use starling_api::Ack;
use starling_api::access::Role;
use starling_api::frameworks::inventory::{
    DOCUMENT_BYTES_MAX, Document, Instance, Workload, is_held,
};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::view::{Ended, TaskView};

use super::error::ServiceError;
use super::{Principal, Service};
use crate::network::Addresses;
use crate::objects::values;

impl Service {
    /// The caller's jobs that `is_wanted` selects, oldest first.
    pub async fn list_workloads(
        &self,
        principal: &Principal,
        is_wanted: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<Vec<Workload>, ServiceError> {
        principal.authorize(Role::Viewer, "list_workloads")?;
        let caller = principal.clone();
        let look = move |core: &Core, _| {
            let (state, addresses) = (core.state(), Addresses::of(core));
            let present = state
                .jobs()
                .filter(|(job, it)| !it.removed && state.job(&State::successor(job)).is_none());
            let workload = |last: &JobId| {
                let mut lineage = state.lineage(last);
                lineage.retain(|job| !state.spec_of(job).is_some_and(|it| is_held(it.1)));
                let job = &lineage
                    .last()
                    .copied()
                    .filter(|it| state.spec_of(it).is_some())
                    .unwrap_or(*last);
                let (generation, spec) = state.spec_of(job).filter(|(_, it)| {
                    it.quota.is_none() && caller.sees(&it.namespace) && is_wanted(it)
                })?;
                let tasks = latest(core.task_views(job, Ended::Shown))
                    .map(|view| instance(core, &addresses, view))
                    .collect();
                Some(Workload {
                    view: core.job_view(job)?,
                    spec: spec.clone(),
                    generation,
                    lineage,
                    last: *last,
                    home: spec.slots(last).next().and_then(|it| Some(state.last_run(&it)?.0)),
                    tasks,
                })
            };
            let mut all: Vec<_> = present.filter_map(|(job, _)| workload(job)).collect();
            all.sort_by_key(|it| (it.view.submitted, it.view.id));
            all
        };
        Ok(self.agent.look(look).await?)
    }

    /// The caller's documents of one front end.
    pub async fn list_documents(
        &self,
        principal: &Principal,
        kind: Kind,
    ) -> Result<Vec<Document>, ServiceError> {
        principal.authorize(Role::Viewer, "list_documents")?;
        let look = move |core: &Core, _| {
            let current = core.state().objects().filter_map(Object::current);
            current
                .filter(|(_, it)| it.object.kind == kind.as_str())
                .map(|(_, body)| body.clone())
                .collect::<Vec<_>>()
        };
        let bodies = self.agent.look(look).await?;
        let documents =
            bodies.iter().filter(|it| principal.sees(&it.object.namespace)).filter_map(|it| {
                let value = serde_json::from_str(&it.value::<String>()?).ok()?;
                Some(Document {
                    namespace: it.object.namespace.clone(),
                    key: it.object.name.clone(),
                    version: it.counter,
                    updated: it.at,
                    value,
                })
            });
        Ok(documents.collect())
    }

    /// Stores a document under `key`, or deletes it.
    pub async fn put_document(
        &self,
        principal: &Principal,
        (kind, namespace, key): (Kind, &str, &str),
        value: Option<&Value>,
        ack: Ack,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "put_document")?;
        principal.check_namespace(namespace)?;
        let text = value.map(Value::to_string);
        if text.as_ref().is_some_and(|it| it.len() > DOCUMENT_BYTES_MAX) {
            return Err(ServiceError::invalid(Complaint::new(
                "too_large",
                "the object is larger than 500 KiB",
            )));
        }
        values::put(self, ObjectName::new(kind, namespace, key), ack, text).await.map(drop)
    }

    /// Stores a short-lived document under a key of this node that is free, and returns that key.
    /// A deleted object leaves a tombstone, so new keys would grow the state without a bound.
    pub async fn add_document(
        &self,
        principal: &Principal,
        (kind, namespace): (Kind, &str),
        value: &Value,
        ack: Ack,
    ) -> Result<String, ServiceError> {
        let _alone = self.document_keys.lock().await;
        let (node, within) = (self.facts.node.short(), namespace.to_owned());
        let free = move |core: &Core, _| {
            let is_free = |key: &String| {
                core.state()
                    .object(&ObjectName::new(kind, &within, key).id())
                    .and_then(Object::current)
                    .is_none()
            };
            (0..u32::MAX).map(|number| format!("{node}-{number}")).find(is_free).unwrap_or_default()
        };
        let key = self.agent.look(free).await?;
        self.put_document(principal, (kind, namespace, &key), Some(value), ack).await.map(|()| key)
    }
}

/// Drops ended tasks, but for the last of each slot that has no other.
fn latest(all: Vec<TaskView>) -> impl Iterator<Item = TaskView> {
    let (mut ended, mut kept): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.ended);
    let taken: BTreeSet<_> = kept.iter().map(|it| it.slot.clone()).collect();
    ended.sort_by_key(|it| it.epoch);
    let last: BTreeMap<_, _> = ended
        .into_iter()
        .filter(|it| !taken.contains(&it.slot))
        .map(|it| (it.slot.clone(), it))
        .collect();
    kept.extend(last.into_values());
    kept.sort_by(|a, b| (&a.slot, a.epoch).cmp(&(&b.slot, b.epoch)));
    kept.into_iter()
}

fn instance(core: &Core, addresses: &Addresses, view: TaskView) -> Instance {
    let slot = view.slot.clone();
    let mut claims = core.state().claims(&slot);
    let claim = claims
        .find(|(node, it)| Some(**node) == view.node && it.epoch.tender == view.tender)
        .filter(|_| !view.ended);
    Instance {
        address: claim.and_then(|(node, it)| addresses.of_task(node, it)),
        is_ready: claim.is_some_and(|(node, it)| it.is_ready() && !core.is_lost(node)),
        view,
    }
}
