//! Watches a Kubernetes resource. A change reads only the objects that derive from its document.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use starling_api::frameworks::document::Name;
use starling_api::frameworks::inventory::Workload;
use starling_api::frameworks::kubernetes::status::Snapshot;
use starling_api::frameworks::kubernetes::{Resource, meta};
use starling_core::view::JobState;
use tokio::time::{Instant, timeout_at};

use super::Kubernetes;
use super::read::{Scope, is_by_document};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::store::pulse::Pace;
use crate::store::{Changes, Interest, Watch};

/// How often a pending workload is read. Why it waits changes without a record of its own.
const PENDING_INTERVAL: Duration = Duration::from_secs(2);

/// Objects that were read again.
#[derive(Debug, Default)]
pub struct Delta {
    /// The uids of the objects that `objects` replace.
    pub replaced: Vec<String>,
    pub objects: Vec<Value>,
}

#[derive(Debug)]
pub struct ObjectWatch {
    kubernetes: Kubernetes,
    principal: Principal,
    resource: Resource,
    whole: Scope,
    watch: Watch,
    pace: Pace,
    /// The uids of the objects of each document. Those of no single document are under `None`.
    uids: BTreeMap<Option<Name>, Vec<String>>,
    pending: BTreeSet<Name>,
    pending_due: Instant,
}

impl Kubernetes {
    /// The present objects, and a watch that continues from them. With a `name`, objects of other
    /// names may be left out.
    pub(crate) async fn watch_kubernetes(
        &self,
        principal: &Principal,
        resource: Resource,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> Result<(Vec<Value>, ObjectWatch), ServiceError> {
        let list = Scope::list(principal, resource, namespace)?;
        let whole = namespace.zip(name).map_or(list, |(namespace, name)| {
            Scope::of(super::Target { resource, namespace, name })
        });
        let mut watch = ObjectWatch {
            kubernetes: self.clone(),
            principal: principal.clone(),
            resource,
            whole,
            watch: self.agent.store.watch(Interest::Everything),
            pace: Pace::new(),
            uids: BTreeMap::new(),
            pending: BTreeSet::new(),
            pending_due: Instant::now() + PENDING_INTERVAL,
        };
        Ok((watch.read(None).await?.objects, watch))
    }
}

impl ObjectWatch {
    /// Waits until objects may have changed.
    pub async fn next(&mut self) -> Result<Delta, ServiceError> {
        self.pace.turn().await;
        loop {
            let changes = match self.pending.is_empty() {
                true => self.watch.next().await?,
                false => timeout_at(self.pending_due, self.watch.next())
                    .await
                    .unwrap_or_else(|_due| Ok(Changes::default()))?,
            };
            let mut names: BTreeSet<_> = changes
                .documents
                .into_iter()
                .map(|(name, _)| name)
                .filter(|name| self.whole.covers(self.resource, name))
                .collect();
            if self.pending_due <= Instant::now() {
                self.pending_due = Instant::now() + PENDING_INTERVAL;
                names.append(&mut self.pending);
            }
            let reads_nodes = matches!(self.resource, Resource::Node | Resource::Claim);
            if changes.has_lagged || (reads_nodes && !changes.nodes.is_empty()) {
                return self.read(None).await;
            }
            if !names.is_empty() {
                return self.read(is_by_document(self.resource).then_some(names)).await;
            }
        }
    }

    /// Reads these documents, or all.
    async fn read(&mut self, only: Option<BTreeSet<Name>>) -> Result<Delta, ServiceError> {
        let (scope, replaced) = match only {
            None => (
                self.whole.clone(),
                std::mem::take(&mut self.uids).into_values().flatten().collect(),
            ),
            Some(names) => {
                let replaced = names
                    .iter()
                    .filter_map(|name| self.uids.remove(&Some(name.clone())))
                    .flatten()
                    .collect();
                (Scope::Named(names.into_iter().collect()), replaced)
            }
        };
        let mut snapshot = self.kubernetes.snapshot(&self.principal, self.resource, scope).await?;
        if !is_by_document(self.resource) {
            // Pods become available with time.
            let maturing = snapshot
                .stored(Resource::StatefulSet)
                .filter(|set| !set.value["spec"]["minReadySeconds"].is_null());
            self.pending = maturing.map(|set| set.full_name()).collect();
            return Ok(Delta { replaced, objects: self.list(None, &snapshot).await? });
        }
        let (mut by_name, mut objects) = (BTreeMap::<_, (Vec<_>, Vec<_>)>::new(), Vec::new());
        for document in snapshot.documents.drain(..) {
            by_name.entry(document.full_name()).or_default().0.push(document);
        }
        for deleted in snapshot.deleted.drain(..) {
            by_name.entry(deleted.0.full_name()).or_default().1.push(deleted);
        }
        for (name, (same, deleted)) in by_name {
            let is_pending =
                |job: &Workload| job.view.state == JobState::Pending || job.view.updating.is_some();
            if same
                .first()
                .and_then(|document| snapshot.workloads.get(document.id()))
                .is_some_and(|jobs| jobs.is_empty() || jobs.iter().any(is_pending))
            {
                self.pending.insert(name.clone());
            } else {
                self.pending.remove(&name);
            }
            (snapshot.documents, snapshot.deleted) = (same, deleted);
            objects.extend(self.list(Some(name), &snapshot).await?);
        }
        Ok(Delta { replaced, objects })
    }

    async fn list(
        &mut self,
        source: Option<Name>,
        snapshot: &Snapshot,
    ) -> Result<Vec<Value>, ServiceError> {
        let objects = self.kubernetes.visible(&self.principal, self.resource, snapshot).await?;
        self.uids
            .insert(source, objects.iter().map(|object| meta(object, "uid").to_owned()).collect());
        Ok(objects)
    }
}
