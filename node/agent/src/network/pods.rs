//! The replicas that are Kubernetes pods, with the labels that Services and policies select. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;

use gossip_core::spec::{JobSpec, UID_LABEL};
use starling_api::frameworks::document::{Collection, Document};
use starling_api::frameworks::kubernetes::{Resource, entries};

use super::directory::{Entry, Replica};
use crate::store::Reader;

pub(super) struct Pod<'a> {
    pub(super) replica: &'a Replica,
    /// The version of its job that it runs.
    pub(super) spec: &'a JobSpec,
    pub(super) labels: Cow<'a, BTreeMap<String, String>>,
}

/// The labels that were read from Pod documents, by the uid of each pod's owner.
#[derive(Debug, Default)]
pub(super) struct StoredLabels(BTreeMap<String, Option<BTreeMap<String, String>>>);

impl StoredLabels {
    /// Whether the labels of this Pod were used, and have changed since.
    pub(super) fn is_stale(&self, reader: Reader<'_>, uid: &str) -> bool {
        self.0.get(uid).is_some_and(|known| *known != stored_pod(reader, uid).map(labels))
    }
}

fn stored_pod<'a>(reader: Reader<'a>, uid: &str) -> Option<&'a Document> {
    let document: &Document = reader.documents.get(uid)?;
    (document.resource() == Some(Resource::Pod)).then_some(document)
}

pub(super) fn labels(document: &Document) -> BTreeMap<String, String> {
    entries(&document.value["metadata"]["labels"])
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect()
}

pub(super) fn has_any(reader: Reader<'_>, resource: Resource) -> bool {
    reader.documents.list(Collection::Kubernetes(resource), None).next().is_some()
}

/// Whether the cluster has an object that selects pods.
pub(super) fn are_selectable(reader: Reader<'_>) -> bool {
    has_any(reader, Resource::Service) || has_any(reader, Resource::NetworkPolicy)
}

/// The pods of these jobs. Empty if nothing could select them.
pub(super) fn of<'a>(reader: Reader<'a>, jobs: &'a [Entry]) -> (Vec<Pod<'a>>, StoredLabels) {
    let (state, mut pods, mut used) = (reader.core.state(), Vec::new(), StoredLabels::default());
    if !are_selectable(reader) {
        return (pods, used);
    }
    for replica in jobs.iter().flat_map(|entry| &entry.replicas) {
        let Some(version) = &replica.pod_version else { continue };
        let latest = || Some(state.spec_of(&replica.job)?.1);
        let Some(spec) = state.spec(version).or_else(latest) else { continue };
        let Some(uid) = spec.labels.get(UID_LABEL) else { continue };
        let stored = stored_pod(reader, uid);
        used.0.insert(uid.clone(), stored.map(labels));
        let own = stored.filter(|document| document.namespace == spec.namespace).map(labels);
        pods.push(Pod {
            replica,
            spec,
            labels: own.map_or(Cow::Borrowed(&spec.labels), Cow::Owned),
        });
    }
    (pods, used)
}
