//! The stored versions of a job, and the rollback to one of them.

use gossip_core::id::JobId;
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::actions::rollback_to;
use starling_api::file::difference::between;
use starling_api::types::{Accepted, Complaint, JobVersion};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::view::Listing;

use super::{Completion, JobManager, find};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};

/// Oldest first. Of concurrent versions with one number, it has the one that took effect.
fn versions<'a>(core: &'a Core, job: &JobId) -> Vec<(Generation, &'a JobSpec)> {
    let generations = core.state().job(job).into_iter().flat_map(|intent| &intent.generations);
    let stored =
        generations.filter_map(|version| Some((*version, core.state().spec(&version.spec)?)));
    let mut all: Vec<_> = stored.rev().collect();
    all.dedup_by_key(|(version, _)| version.counter);
    all.reverse();
    all
}

fn history(core: &Core, job: &JobId) -> Vec<JobVersion> {
    let Some(intent) = core.state().job(job) else { return Vec::new() };
    let mut previous = None;
    let describe = |(version, spec): (Generation, &JobSpec)| {
        let run = spec.groups.first().and_then(|group| group.tasks.first()).map(|task| &task.run);
        let asked = spec.as_asked();
        let changes = previous.as_ref().map(|previous| between(previous, &asked));
        previous = Some(asked);
        let fields: Vec<_> = changes.into_iter().flatten().map(|change| change.field).collect();
        // A map that gets its first entry or loses its last one is listed beside that entry.
        let is_map =
            |field: &String| fields.iter().any(|entry| entry.starts_with(&format!("{field}.")));
        let changes = fields.iter().filter(|field| !is_map(field)).cloned().collect();
        JobVersion {
            version: version.counter,
            current: intent.generation() == Some(version),
            node: intent.authors.get(&version).map(|node| core.node_name(node)),
            runs: run
                .map(|run| run.image().map_or_else(|| run.command(), |image| image.name.clone()))
                .unwrap_or_default(),
            replicas: spec.groups.iter().map(|group| group.count).sum(),
            changes,
        }
    };
    versions(core, job).into_iter().map(describe).collect()
}

impl JobManager {
    pub(crate) async fn history(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<Listing<JobVersion>, ServiceError> {
        let job = find::job(self, (principal, Role::Viewer), &text).await?;
        let list = move |core: &Core, now: starling_core::effect::Now| Listing {
            items: history(core, &job),
            as_of: now.wall,
            view: core.freshness(now.moment),
        };
        Ok(self.agent.store.look(list).await?)
    }

    /// Only the previous version keeps its values of secrets and configs. An older one gets the
    /// current values.
    pub(crate) async fn rollback_to(
        &self,
        principal: &Principal,
        text: String,
        ack: Ack,
        version: u64,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let detail = self.inspect_job(principal, text).await?;
        let (job, name) = (detail.view.id, detail.view.reference());
        let find = move |core: &Core, _| {
            let mut all = versions(core, &job).into_iter();
            all.find(|(stored, _)| stored.counter == version).map(|(_, spec)| spec.clone())
        };
        let earlier = self.agent.store.look(find).await?.ok_or_else(|| {
            let complaint =
                Complaint::new("no_such_version", format!("{name} has no version {version}"))
                    .hint(format!("`starling rollout history {name}` lists the stored versions"));
            ServiceError::new(ErrorKind::NotFound, complaint)
        })?;
        let change = rollback_to(&detail, &earlier).map_err(ServiceError::conflict)?;
        self.update_job(&principal.relayed(), job.to_string(), ack, change).await
    }
}
