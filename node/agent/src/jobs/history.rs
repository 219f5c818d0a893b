//! The stored versions of a job, and the rollback to one of them.

use gossip_core::id::JobId;
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::actions::rollback_to;
use starling_api::deploy::are_alike;
use starling_api::file::difference::between;
use starling_api::types::{Accepted, Complaint, JobVersion};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::view::Listing;

use super::{Completion, JobManager, find};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};

/// One stored version of one run.
struct Version<'a> {
    /// It counts on through the runs of a Compose service.
    number: u64,
    run: JobId,
    generation: Generation,
    spec: &'a JobSpec,
}

/// Oldest first. Of concurrent versions with one number, it has the one that took effect.
fn versions<'a>(core: &'a Core, job: &JobId) -> Vec<Version<'a>> {
    let mut all: Vec<Version<'a>> = Vec::new();
    for run in core.state().runs(job) {
        let generations = core.state().job(&run).into_iter().flat_map(|intent| &intent.generations);
        let stored =
            generations.filter_map(|version| Some((*version, core.state().spec(&version.spec)?)));
        let mut own: Vec<_> = stored.rev().collect();
        own.dedup_by_key(|(version, _)| version.counter);
        // A start alone makes no version.
        let repeated = all
            .pop_if(|last| own.last().is_some_and(|(_, first)| are_alike(last.spec, first, false)));
        let next = repeated.map(|last| last.number).or(all.last().map(|last| last.number + 1));
        let first = own.last().map_or(0, |(version, _)| version.counter);
        all.extend(own.into_iter().rev().map(|(generation, spec)| Version {
            number: next.map_or(generation.counter, |next| next + generation.counter - first),
            run,
            generation,
            spec,
        }));
    }
    all
}

fn history(core: &Core, job: &JobId) -> Vec<JobVersion> {
    let Some(intent) = core.state().job(job) else { return Vec::new() };
    let mut previous = None;
    let describe = |Version { number, run: own, generation, spec }| {
        let run = spec.groups.first().and_then(|group| group.tasks.first()).map(|task| &task.run);
        let asked = JobSpec { resumes: None, ..spec.as_asked() };
        let changes = previous.as_ref().map(|previous| between(previous, &asked));
        previous = Some(asked);
        // The id, size and pins of an image change with its content.
        let name =
            |field: String| if field.starts_with("image.") { "image".to_owned() } else { field };
        let mut fields: Vec<_> = changes.into_iter().flatten().map(|own| name(own.field)).collect();
        fields.dedup();
        // A map that gets its first entry or loses its last one is listed beside that entry.
        let is_map =
            |field: &String| fields.iter().any(|entry| entry.starts_with(&format!("{field}.")));
        let changes = fields.iter().filter(|field| !is_map(field)).cloned().collect();
        JobVersion {
            version: number,
            current: own == *job && intent.generation() == Some(generation),
            node: core
                .state()
                .job(&own)
                .and_then(|own| Some(core.node_name(own.authors.get(&generation)?))),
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
            all.find(|stored| stored.number == version).map(|stored| stored.spec.clone())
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
