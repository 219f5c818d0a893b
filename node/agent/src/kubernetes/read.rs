//! Reads Kubernetes objects with their status, from only the documents and jobs that they depend on.

use std::sync::Arc;

use serde_json::Value;
use starling_api::access::Role;
use starling_api::access::redact::Redact as _;
use starling_api::frameworks::document::{Collection, Document, Name};
use starling_api::frameworks::kubernetes::status::Snapshot;
use starling_api::frameworks::kubernetes::{Resource, applied, meta};
use starling_api::volumes::VolumesQuery;

use super::{Kubernetes, Target};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::store::Reader;

/// What pods refer to.
pub(super) const DEPENDENCIES: [Resource; 4] =
    [Resource::ServiceAccount, Resource::ConfigMap, Resource::Secret, Resource::Claim];

/// The documents to read.
#[derive(Clone, Debug)]
pub(super) enum Scope {
    /// All that the resource depends on, in one namespace or in all.
    List(Option<String>),
    Named(Vec<Name>),
}

impl Scope {
    /// The caller's own namespace stands in for all.
    pub(super) fn list(
        principal: &Principal,
        resource: Resource,
        namespace: Option<&str>,
    ) -> Result<Self, ServiceError> {
        if !resource.is_namespaced() && resource != Resource::Namespace {
            return Ok(Self::List(None));
        }
        namespace.map_or(Ok(()), |namespace| principal.check_namespace(namespace))?;
        Ok(Self::List(namespace.map(str::to_owned).or_else(|| principal.namespace.clone())))
    }

    pub(super) fn covers(&self, resource: Resource, name: &Name) -> bool {
        match self {
            Self::Named(names) => names.contains(name),
            Self::List(namespace) => {
                namespace.as_ref().is_none_or(|only| *only == name.namespace)
                    && sources(resource)
                        .any(|source| name.collection == Collection::Kubernetes(source))
            }
        }
    }

    /// An object, and those that it may derive from. A child is named `PARENT[-KIND]-SUFFIX`.
    pub(super) fn of(target: Target<'_>) -> Self {
        if !is_by_document(target.resource) {
            return Self::List(
                (target.resource != Resource::PersistentVolume)
                    .then(|| target.namespace.to_owned()),
            );
        }
        let name =
            |source: Resource| {
                let suffixes = match (target.resource, source) {
                    (own, source) if own == source => 0,
                    (Resource::Pod, Resource::CronJob) => 2,
                    _ => 1,
                };
                let name = target.name.rsplitn(suffixes + 1, '-').nth(suffixes)?;
                let bare = name
                    .strip_suffix(&format!("-{}", source.names().kind.to_lowercase()))
                    .filter(|_| suffixes > 0);
                Some([name].into_iter().chain(bare).map(move |name| {
                    Name::new(Collection::Kubernetes(source), target.namespace, name)
                }))
            };
        Self::Named(sources(target.resource).filter_map(name).flatten().collect())
    }
}

/// Whether each object derives from exactly one document.
pub(super) fn is_by_document(resource: Resource) -> bool {
    !matches!(
        resource,
        Resource::Node
            | Resource::Namespace
            | Resource::ServiceAccount
            | Resource::ClusterRole
            | Resource::StorageClass
            | Resource::PersistentVolume
            | Resource::StatefulSet
            | Resource::DisruptionBudget
            | Resource::Endpoints
            | Resource::EndpointSlice
            | Resource::Event
    )
}

/// The resources whose documents give objects of this one.
pub(super) fn sources(resource: Resource) -> impl Iterator<Item = Resource> {
    Resource::ALL.into_iter().filter(move |source| match resource {
        Resource::Namespace => true,
        Resource::PersistentVolume => [resource, Resource::Claim].contains(source),
        Resource::Pod => source.is_workload(),
        Resource::Event => source.is_workload() || [resource, Resource::Claim].contains(source),
        Resource::DisruptionBudget => {
            source.is_workload() || [resource, Resource::StatefulSet].contains(source)
        }
        Resource::StatefulSet => [resource, Resource::Pod].contains(source),
        Resource::ReplicaSet => *source == Resource::Deployment,
        Resource::ControllerRevision => {
            matches!(source, Resource::StatefulSet | Resource::DaemonSet)
        }
        Resource::Endpoints | Resource::EndpointSlice => {
            source.is_workload() || *source == Resource::Service
        }
        Resource::Job => matches!(source, Resource::Job | Resource::CronJob),
        _ => *source == resource,
    })
}

pub(super) fn documents(
    reader: Reader<'_>,
    of: impl IntoIterator<Item = Resource>,
    namespace: Option<&str>,
) -> Vec<Arc<Document>> {
    of.into_iter()
        .flat_map(|resource| reader.documents.list(Collection::Kubernetes(resource), namespace))
        .cloned()
        .collect()
}

/// These documents with their jobs.
pub(super) fn snapshot_of(reader: Reader<'_>, all: Vec<Arc<Document>>) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let mut waiting = std::collections::BTreeSet::new();
    for document in
        all.iter().filter(|document| document.resource().is_some_and(Resource::is_workload))
    {
        let jobs = reader.owned_by(document);
        waiting.extend(
            (jobs.is_empty() || applied::is_waiting(&document.value))
                .then_some(document.namespace.as_str()),
        );
        snapshot.workloads.insert(document.id().to_owned(), jobs);
    }
    // The status of a workload without a job names what it lacks.
    snapshot.dependencies = waiting
        .into_iter()
        .flat_map(|namespace| documents(reader, DEPENDENCIES, Some(namespace)))
        .collect();
    Snapshot { documents: all, now: reader.now.wall, ..snapshot }
}

impl Kubernetes {
    /// The objects as the caller may see them.
    pub(super) async fn visible(
        &self,
        principal: &Principal,
        resource: Resource,
        snapshot: &Snapshot,
    ) -> Result<Vec<Value>, ServiceError> {
        let mut all = snapshot.list(resource);
        all.retain(|object| {
            resource != Resource::Namespace || principal.sees(meta(object, "name"))
        });
        self.reveal(principal, snapshot, &mut all).await.map(|()| all)
    }

    pub(super) async fn dependencies(
        &self,
        namespace: &str,
    ) -> Result<Vec<Arc<Document>>, ServiceError> {
        let namespace = namespace.to_owned();
        Ok(self
            .agent
            .store
            .read(move |reader| documents(reader, DEPENDENCIES, Some(&namespace)))
            .await?)
    }

    pub(super) async fn snapshot(
        &self,
        principal: &Principal,
        resource: Resource,
        scope: Scope,
    ) -> Result<Snapshot, ServiceError> {
        let read = move |reader: Reader<'_>| {
            let documents = match &scope {
                Scope::Named(names) => {
                    names.iter().flat_map(|name| reader.documents.named(name)).cloned().collect()
                }
                Scope::List(namespace) => {
                    reader.counters.listings.inc();
                    documents(reader, sources(resource), namespace.as_deref())
                }
            };
            let mut snapshot = match resource {
                Resource::Namespace => Snapshot { documents, ..Snapshot::default() },
                _ => snapshot_of(reader, documents),
            };
            if matches!(
                resource,
                Resource::Node
                    | Resource::Pod
                    | Resource::Service
                    | Resource::Ingress
                    | Resource::Endpoints
                    | Resource::EndpointSlice
            ) {
                snapshot.nodes = reader.core.node_views(reader.now.moment);
            }
            if matches!(resource, Resource::Pod | Resource::StatefulSet) {
                let deleted = reader
                    .deleted
                    .iter()
                    .filter(|(_, owner)| scope.covers(resource, &owner.full_name()));
                snapshot.deleted = deleted
                    .filter_map(|(job, owner)| Some((owner.clone(), reader.terminating(job)?)))
                    .collect();
                snapshot.deleted.sort_by_key(|(_, job)| job.view.submitted);
            }
            if let Scope::List(namespace) = scope {
                snapshot.namespace = namespace;
            }
            snapshot
        };
        let mut snapshot = self.agent.store.read(read).await?;
        if principal.role == Role::Viewer {
            // Statuses quote the output of checks. The specs stay, because names derive from them.
            let deleted = snapshot.deleted.iter_mut().map(|(_, job)| job);
            for job in snapshot.workloads.values_mut().flatten().chain(deleted) {
                job.view.redact();
                for task in &mut job.tasks {
                    task.view.redact();
                    task.readiness.redact();
                }
            }
        }
        match resource {
            _ if snapshot.documents.is_empty() => {}
            Resource::Claim => {
                snapshot.volumes =
                    self.volumes.list_volumes(principal, VolumesQuery::default()).await?.items
            }
            Resource::Service | Resource::Ingress => {
                if resource == Resource::Service {
                    snapshot.services = self.network.list_services(principal).await?.items;
                }
                let addresses = self.network.list_addresses().await?.items;
                snapshot.floating = addresses.into_iter().map(|view| view.address).collect();
            }
            _ => {}
        }
        Ok(snapshot)
    }

    /// The objects of one resource, in one namespace or in all of the caller's.
    pub(crate) async fn list_kubernetes(
        &self,
        principal: &Principal,
        resource: Resource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ServiceError> {
        let snapshot = self
            .snapshot(principal, resource, Scope::list(principal, resource, namespace)?)
            .await?;
        self.visible(principal, resource, &snapshot).await
    }

    pub(crate) async fn get_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
    ) -> Result<Value, ServiceError> {
        if target.resource.is_namespaced() {
            principal.check_namespace(target.namespace)?;
        }
        let snapshot = self.snapshot(principal, target.resource, Scope::of(target)).await?;
        let mut all = self.visible(principal, target.resource, &snapshot).await?.into_iter();
        all.find(|object| target.is(object)).ok_or_else(|| target.not_found())
    }
}
