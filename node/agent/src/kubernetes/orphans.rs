//! `--cascade=orphan`: what an object owns outlives it.

use std::sync::Arc;

use serde_json::Value;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::notes::Notes;
use starling_api::frameworks::kubernetes::workloads::job_name;
use starling_api::frameworks::kubernetes::{Resource, items};

use super::{Kubernetes, read};
use crate::error::ServiceError;
use crate::store::Commit;

/// Removes the references to these owners. A workload's pods derive from its document, so that is hidden
/// and must not be deleted; a warning is then returned.
pub(super) async fn stage(
    kubernetes: &Kubernetes,
    resource: Resource,
    owners: Vec<Arc<Document>>,
    commit: &mut Commit,
) -> Result<Option<String>, ServiceError> {
    if matches!(resource, Resource::Namespace | Resource::Job | Resource::CronJob) {
        return Err(Bad::Invalid(format!(
            "propagationPolicy: a {} cannot leave orphans; use Background",
            resource.names().kind
        ))
        .into());
    }
    let Some(owner) = owners.first() else { return Ok(None) };
    let keeps_job = matches!(resource, Resource::Deployment | Resource::DaemonSet);
    // This comes first, so that a StatefulSet does not adopt its pods again.
    if keeps_job || resource == Resource::StatefulSet {
        let (mut object, mut notes) = (owner.value.clone(), Notes::of(&owner.value));
        notes.is_orphaned = true;
        notes.store(&mut object);
        commit.replace(owner, Some(&object))?;
    }
    let namespace = owner.namespace.clone();
    let others = kubernetes
        .agent
        .store
        .read(move |reader| read::documents(reader, Resource::ALL, Some(&namespace)))
        .await?;
    let is_kept = |reference: &&Value| owners.iter().all(|owner| reference["uid"] != owner.id());
    for other in others.iter().filter(|other| other.id() != owner.id()) {
        let references = &other.value["metadata"]["ownerReferences"];
        let kept = Vec::from_iter(items(references).filter(is_kept).cloned());
        if kept.len() < items(references).count() {
            let mut object = other.value.clone();
            if let Some(metadata) = object["metadata"].as_object_mut() {
                metadata.remove("ownerReferences");
                metadata.extend(
                    (!kept.is_empty()).then(|| ("ownerReferences".to_owned(), kept.into())),
                );
            }
            commit.replace(other, Some(&object))?;
        }
    }
    Ok(keeps_job.then(|| {
        format!(
            "its pods keep running until a new {} takes them over, or until `starling rm {}/{}`",
            owner.name,
            owner.namespace,
            job_name(&owner.value)
        )
    }))
}
