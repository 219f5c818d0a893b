//! Keeps the container or Kubernetes object of a job in step when the job is changed or removed.

use std::sync::Arc;

use gossip_core::id::JobId;
use gossip_core::spec::{JobSpec, OWNER_LABELS};
use gossip_core::state::State;
use serde_json::{Value, json};
use starling_api::frameworks::definitions;
use starling_api::frameworks::docker::Record;
use starling_api::frameworks::document::{Collection, Document, Name};
use starling_api::frameworks::kubernetes::notes::Notes;
use starling_api::frameworks::kubernetes::{Resource, applied};
use starling_core::effect::JobEdit;

use super::JobManager;
use crate::error::ServiceError;
use crate::error::validation::bad;
use crate::store::{Commit, Reader};

/// Updates the definition in `new`, and returns the job's document with its next value.
pub(super) async fn follow(
    manager: &JobManager,
    (job, old): (JobId, &JobSpec),
    new: &mut JobSpec,
) -> Result<Option<(Arc<Document>, Value)>, ServiceError> {
    let read = move |reader: Reader<'_>| {
        let owner =
            reader.core.state().spec_of(&job).and_then(|(_, spec)| reader.documents.owner_of(spec));
        (owner.cloned(), reader.core.before(&job))
    };
    let (owner, target) = manager.agent.store.read(read).await?;
    definitions::follow(old, target.as_ref(), new);
    let Some(owner) = owner else { return Ok(None) };
    if let Some(record) = owner.record() {
        let mut record = Record::clone(record);
        definitions::follow_container(&mut record, old, new);
        return Ok(Some((owner, json!(record))));
    }
    if owner.resource() == Some(Resource::Pod)
        && new.groups.iter().zip(&old.groups).any(|(new, old)| new.count > old.count.max(1))
    {
        return Err(bad(format!("{} is a single Kubernetes Pod", new.reference()))
            .hint("use a Deployment for several replicas"));
    }
    let mut object = applied::of(&owner.value, old);
    if !new.labels.contains_key(applied::SPEC_LABEL) {
        applied::follow(&mut object["spec"], old, new);
    }
    object = applied::of(&object, new);
    // Scaling keeps an update that waits. Any other change replaces it.
    if applied::is_waiting(&object) && new.runs_like(old) {
        let replicas = object["spec"].get("replicas").cloned();
        object = owner.value.clone();
        if let Some(replicas) = replicas {
            object["spec"]["replicas"] = replicas;
        }
    } else {
        applied::set_waiting(&mut object, false);
    }
    let mut notes = Notes::of(&object);
    notes.record(&applied::shown(&owner.value, Some(old)), &object, crate::host::clock::wall_now());
    notes.store(&mut object);
    let generation = object["metadata"]["generation"].as_u64().unwrap_or(0);
    object["metadata"]["generation"] =
        (generation + u64::from(object["spec"] != owner.value["spec"])).into();
    Ok(Some((owner, object)))
}

impl JobManager {
    /// Keeps a new job from passing for that of an existing container or Kubernetes object, as a copy
    /// of their spec would. Returns a notice if it tried.
    pub(crate) async fn disown(&self, spec: &mut JobSpec) -> Result<Option<String>, ServiceError> {
        let Some(id) = spec.document_id().map(str::to_owned) else { return Ok(None) };
        if self.agent.store.read(move |reader| reader.documents.get(&id).is_none()).await? {
            return Ok(None);
        }
        spec.labels.retain(|name, _| !OWNER_LABELS.contains(&name.as_str()));
        Ok(Some(format!(
            "the labels {} are reserved, and were left out",
            OWNER_LABELS.join(" and ")
        )))
    }
}

/// Removes a job, and the finished runs of a schedule. Its document goes too, unless that has another job.
pub(super) fn removal(reader: Reader<'_>, job: JobId) -> Result<Commit, ServiceError> {
    let (state, mut commit) = (reader.core.state(), Commit::default());
    let spec = state.spec_of(&job).map(|(_, spec)| spec).filter(|spec| spec.run_of.is_none());
    if let Some(owner) = spec.and_then(|spec| reader.documents.owner_of(spec))
        && reader
            .owned_by(owner)
            .iter()
            .all(|other| other.last == job || other.spec.run_of.is_some())
    {
        stage_deletion(reader, owner, &mut commit)?;
    }
    if spec.is_some_and(|spec| spec.schedule.is_some()) {
        let runs = state.lineage(&job).into_iter().flat_map(|job| reader.core.runs_of(&job));
        runs.filter(|run| reader.core.is_over(run))
            .for_each(|run| commit.edit(JobEdit::Remove(run)));
    }
    stage_removal(state, job, &mut commit);
    Ok(commit)
}

/// Deletes a document with its attachment.
pub(crate) fn stage_deletion(
    reader: Reader<'_>,
    owner: &Document,
    commit: &mut Commit,
) -> Result<(), ServiceError> {
    let attachments =
        reader.documents.named(&Name::new(Collection::Attachments, &owner.namespace, &owner.key));
    for attachment in attachments.filter(|_| owner.collection == Collection::Containers) {
        commit.replace(attachment, None)?;
    }
    commit.replace(owner, None)
}

/// Removes a job, and those that it continues.
pub(crate) fn stage_removal(state: &State, job: JobId, commit: &mut Commit) {
    let earlier = state.lineage(&job).into_iter().take_while(|earlier| *earlier != job);
    let present =
        earlier.filter(|earlier| state.job(earlier).is_some_and(|intent| !intent.removed));
    present.chain([job]).for_each(|job| commit.edit(JobEdit::Remove(job)));
    commit.operations.push((
        "remove_job",
        state.spec_of(&job).map_or_else(|| job.short(), |(_, spec)| spec.reference()),
    ));
}
