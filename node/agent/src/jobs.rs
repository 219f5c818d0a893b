//! Jobs and tasks: submit, update, list, stop, remove, wait.

mod actions;
pub(crate) mod conflicts;
pub(crate) mod find;
pub(crate) mod forecast;
pub(crate) mod grants;
mod history;
pub(crate) mod host_needs;
pub(crate) mod host_paths;
mod identity;
pub(crate) mod lifecycle;
pub(crate) mod mesos;
pub(crate) mod owners;
pub(crate) mod spot;
pub(crate) mod stage;
pub(crate) mod tasks;
mod unreachable;
mod why;

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::frameworks::inventory::Workload;
use starling_api::query::{ListQuery, WaitQuery};
use starling_api::types::{Accepted, Change, Complaint, Durable, JobDetail, Submission};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::view::{Ended, JobState, JobView, Listing, TaskView};

use crate::access::Principal;
use crate::agent::Agent;
use crate::error::validation::bad;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::images::{ImageManager, fetching};
use crate::network::NetworkManager;
use crate::store::pulse::Pulse;
use crate::store::{Commit, Interest};
use crate::volumes::VolumeManager;

/// The operations on jobs and on their tasks.
#[derive(Clone, Debug)]
pub(crate) struct JobManager {
    agent: Agent,
    images: ImageManager,
    network: NetworkManager,
    volumes: VolumeManager,
}

impl JobManager {
    pub(crate) fn new(
        agent: &Agent,
        images: &ImageManager,
        network: &NetworkManager,
        volumes: &VolumeManager,
    ) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            network: network.clone(),
            volumes: volumes.clone(),
        }
    }
}

/// Whether work continues after a method returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The change is stored, and the cluster is carrying it out.
    Accepted,
    /// Nothing is left to do.
    Done,
}

/// Finished jobs are listed this long without being asked for.
const RECENT_MS: u64 = 3600 * 1000;

/// The longest idempotency key.
const KEY_LENGTH_MAX: usize = 256;

/// The longest that one request waits for a job.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Whether these labels are all that is asked for.
fn has_labels(labels: &BTreeMap<String, String>, asked: &str) -> bool {
    asked.lines().all(|line| match line.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|said| said == value),
        None => labels.contains_key(line),
    })
}

/// Writes into a spec what its submitter has no say in; `old` is the one that it replaces.
pub(crate) fn take(spec: &mut JobSpec, old: Option<&JobSpec>) {
    spec.count_no_nodes();
    (spec.run_of, spec.quota) = (None, None);
    spec.resumes = old.and_then(|old| old.resumes);
    if spec.asks_to_move() {
        spec.tasks_mut().for_each(|task| task.has_image_volumes = false);
    }
    if let Some(schedule) = &mut spec.schedule {
        let before = old.and_then(|old| old.schedule.as_ref()).filter(|it| it.is_like(schedule));
        schedule.since = before.map_or_else(wall_now, |before| before.since);
    }
}

impl JobManager {
    /// `POST /v1/jobs`.
    pub(crate) async fn submit_spec(
        &self,
        principal: &Principal,
        ack: Ack,
        submission: Submission,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let (Submission { mut spec, key, nowhere_else }, mut commit) =
            (submission, Commit::default());
        if key.is_empty() || key.len() > KEY_LENGTH_MAX {
            return Err(bad(format!("its key has {} bytes, not 1 to {KEY_LENGTH_MAX}", key.len())));
        }
        let job = JobId::derive(&self.agent.facts.cluster, &principal.name, &key);
        commit.notices.extend(self.disown(&mut spec).await?);
        self.stage_submit(principal, (job, spec), nowhere_else, &mut commit).await?;
        Ok((Completion::Accepted, self.agent.commit(principal, commit, ack).await?))
    }

    /// `POST /v1/jobs/{job}/update`. The job's definition in another front end changes with it.
    pub(crate) async fn update_job(
        &self,
        principal: &Principal,
        text: String,
        ack: Ack,
        change: Change,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let job = find::job(self, (principal, Role::Deployer), &text).await?;
        let mut commit = Commit::default();
        self.stage_update(principal, (job, change), stage::Author::Other, &mut commit).await?;
        if commit.is_empty() {
            let name = view(self, job).await?.reference();
            let (notices, on) =
                (vec![format!("{name}: unchanged")], vec![self.agent.facts.name.clone()]);
            return Ok((
                Completion::Done,
                Accepted { job, name, durable: Durable::Local, on, notices },
            ));
        }
        Ok((Completion::Accepted, self.agent.commit(principal, commit, ack).await?))
    }

    /// `GET /v1/jobs`.
    pub(crate) async fn list_jobs(
        &self,
        principal: &Principal,
        query: ListQuery,
    ) -> Result<Listing<JobView>, ServiceError> {
        let (as_of, caller) = (wall_now(), principal.clone());
        let listing = self
            .agent
            .store
            .look(move |core, now| {
                let mut items = core.job_views();
                items.retain(|view| query.all || is_recent(view, as_of));
                items.retain(|view| has_labels(&view.labels, &query.labels));
                items.retain(|view| core.state().newest(&view.id) == view.id);
                let search = query.search.to_lowercase();
                items.retain(|view| {
                    let name = || format!("{}/{}", view.namespace, view.name).to_lowercase();
                    caller.sees(&view.namespace) && (search.is_empty() || name().contains(&search))
                });
                for view in &mut items {
                    view.next_run = view.schedule.as_ref().and_then(|it| it.next(as_of));
                    view.outline = core.job_outline(&view.id).map(Box::new);
                }
                Listing { items, as_of, view: core.freshness(now.moment) }
            })
            .await?;
        Ok(listing)
    }

    /// The caller's jobs that `is_wanted` selects, oldest first.
    pub(crate) async fn list_workloads(
        &self,
        principal: &Principal,
        is_wanted: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<Vec<Workload>, ServiceError> {
        let caller = principal.clone();
        let list = move |reader: crate::store::Reader<'_>| {
            reader.list(Ended::Shown, |spec| caller.sees(&spec.namespace) && is_wanted(spec))
        };
        Ok(self.agent.store.read(list).await?)
    }

    /// `GET /v1/jobs/{job}`.
    pub(crate) async fn inspect_job(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<JobDetail, ServiceError> {
        let job = find::job(self, (principal, Role::Viewer), &text).await?;
        let detail = self.agent.store.look(move |core, _| job_detail(core, job)).await?;
        detail.ok_or_else(|| ServiceError::no_such_job(&text))
    }

    /// `GET /v1/jobs/{job}/wait`.
    pub(crate) async fn wait_for_job(
        &self,
        principal: &Principal,
        text: String,
        query: WaitQuery,
    ) -> Result<JobView, ServiceError> {
        let job = find::job(self, (principal, Role::Viewer), &text).await?;
        let limit = query.timeout_s.map_or(WAIT_MAX, Duration::from_secs).min(WAIT_MAX);
        let mut pulse = Pulse::new(self.agent.store.watch(Interest::Job(job)));
        let over = async {
            let mut done = 0;
            loop {
                pulse.turn().await;
                // A view looks at every slot, and of an array most have ended long before the last.
                let first_wanted =
                    move |core: &Core, _| core.state().wanted_after(&job, done).next();
                if let Some(slot) = self.agent.store.look(first_wanted).await? {
                    done = slot.index - 1;
                    pulse.changed().await?;
                    continue;
                }
                let view = view(self, job).await?;
                let live = view.state.is_live();
                if !live && (view.state != JobState::Stopped || view.running == 0) {
                    return Ok(view);
                }
                pulse.changed().await?;
            }
        };
        match tokio::time::timeout(limit, over).await {
            Ok(view) => view,
            Err(_elapsed) => {
                let complaint = Complaint::new("timeout", format!("{text} has not finished yet"))
                    .hint(format!("`starling ps {text}` shows its state"));
                Err(ServiceError::new(ErrorKind::Timeout, complaint))
            }
        }
    }

    /// `GET /v1/tasks`. Lists at most `most`.
    pub(crate) async fn list_tasks(
        &self,
        principal: &Principal,
        query: ListQuery,
        most: usize,
    ) -> Result<Listing<TaskView>, ServiceError> {
        let only = match &query.job {
            Some(text) => Some(find::job(self, (principal, Role::Viewer), text).await?),
            None => None,
        };
        let ended = if query.all { Ended::Shown } else { Ended::Hidden };
        let caller = principal.clone();
        let mut listing = self
            .agent
            .store
            .look(move |core, now| {
                let wanted = |job: &JobId| only.unwrap_or_else(|| core.state().newest(job)) == *job;
                let labelled = |job: &JobId| {
                    let spec = core.state().spec_of(job).map(|(_, spec)| spec);
                    spec.is_some_and(|it| {
                        caller.sees(&it.namespace) && has_labels(&it.labels, &query.labels)
                    })
                };
                let jobs = core.state().jobs();
                let mut jobs: Vec<_> = jobs
                    .filter(|(job, intent)| !intent.removed && wanted(job) && labelled(job))
                    .map(|(job, intent)| (intent.submitted, *job))
                    .collect();
                jobs.sort_unstable();
                let is_on_node = |task: &TaskView| {
                    let is_it = |node: &String| {
                        *node == task.node_name
                            || task.node.is_some_and(|id| id.to_string() == *node)
                    };
                    query.node.as_ref().is_none_or(is_it)
                };
                let all = jobs.iter().flat_map(|(_, job)| core.task_views(job, ended));
                let items = all.filter(is_on_node).take(most).collect();
                Listing::<TaskView> { items, as_of: wall_now(), view: core.freshness(now.moment) }
            })
            .await?;
        fetching::fill(&self.images, &mut listing.items).await?;
        Ok(listing)
    }
}

/// One job as it is now.
pub(crate) async fn view(manager: &JobManager, job: JobId) -> Result<JobView, ServiceError> {
    let view = manager.agent.store.look(move |core, _| core.job_view(&job)).await?;
    view.ok_or_else(|| ServiceError::no_such_job(&job.short()))
}

/// The job that has what a job wrote: of one with a schedule its last run.
pub(crate) async fn written_by(manager: &JobManager, job: JobId) -> Result<JobId, ServiceError> {
    let timed = move |core: &Core, _| {
        let (_, spec) = core.state().spec_of(&job)?;
        let schedule = spec.schedule.clone()?;
        Some((schedule, spec.name.clone(), core.last_run(&job)))
    };
    let (schedule, name) = match manager.agent.store.look(timed).await? {
        None => return Ok(job),
        Some((.., Some(last))) => return Ok(last),
        Some((schedule, name, None)) => (schedule, name),
    };
    let hint = match schedule.next(wall_now()) {
        Some(next) => format!("next run at {}", schedule.show(next)),
        None => format!("starling dispatch {name}   runs it now as a separate job"),
    };
    let complaint = Complaint::new("not_run_yet", format!("{name} has not run yet")).hint(hint);
    Err(ServiceError::new(ErrorKind::Conflict, complaint))
}

fn is_recent(view: &JobView, now: WallTime) -> bool {
    view.state.is_live() || now.0.saturating_sub(view.submitted.0) < RECENT_MS
}

pub(crate) fn job_detail(core: &Core, job: JobId) -> Option<JobDetail> {
    let view = core.job_view(&job)?;
    let known = core.state().spec_of(&job);
    let (generation, spec) = known.map(|(it, spec)| (it, spec.clone())).unzip();
    let before = core.before(&job);
    Some(JobDetail { view, spec, generation, before })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_labels_that_are_asked_for_must_be_there() {
        let said = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let labels = BTreeMap::from([said("tier", "front"), said("keep", "")]);
        for (asked, has) in [
            ("", true),
            ("tier", true),
            ("tier=front", true),
            ("tier=front\nkeep", true),
            ("keep=", true),
            ("tier=back", false),
            ("tier=front\nother", false),
            ("tie", false),
        ] {
            assert_eq!(has_labels(&labels, asked), has, "{asked:?}");
        }
    }
}
