//! Jobs and tasks: submit, update, list, stop, remove, wait.

mod actions;
mod apply;
pub(crate) mod conflicts;
pub(crate) mod find;
pub(crate) mod forecast;
pub(crate) mod host_paths;
mod lifecycle;
mod prerequisites;
mod why;

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::limits::TaskLimits;
use gossip_core::moment::WallTime;
use gossip_core::spec::{JobKind, JobSpec, OnLoss};
use starling_api::access::Role;
use starling_api::query::{ListQuery, WaitQuery};
use starling_api::types::{Accepted, Change, Complaint, Durable, JobDetail, Submission};
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Kept, Reply};
use starling_core::view::{Ended, JobState, JobView, Listing, TaskView};

use super::error::{ErrorKind, ServiceError, refusal};
use super::{Completion, Principal, Service, objects};
use crate::event_loop::handle::wall_now;
use crate::images::{fetching, manage};
use crate::objects::versions;
use crate::store::Interest;
use crate::store::pulse::Pulse;
use crate::tasks::request::vet;
use crate::tasks::words::{Fault, Reader};

/// Finished jobs are listed this long without being asked for.
const RECENT_MS: u64 = 3600 * 1000;

/// Said of a job that is never to run twice, and has too few witnesses.
const PINNED: &str = "never-twice needs 3 nodes and this cluster has fewer; as with --on-loss \
    wait, a replica waits until its node returns or is removed";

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

pub(crate) fn bad(why: String) -> ServiceError {
    let complaint = Complaint::new("bad_job", "invalid job").because(why);
    ServiceError::new(ErrorKind::Invalid, complaint)
}

/// What no node could run is refused before it is anybody's.
pub(crate) fn check(spec: &JobSpec) -> Result<(), ServiceError> {
    let refused = |fault: Fault| {
        ServiceError::new(ErrorKind::Invalid, fault.complaint("bad_job", Reader::Fields))
    };
    spec.check().map_err(|bad| refused(Fault::of_spec(bad)))?;
    vet(spec).map_err(refused)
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

impl Service {
    /// `POST /v1/jobs`.
    pub async fn submit_spec(
        &self,
        principal: &Principal,
        ack: Ack,
        submission: Submission,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "submit_spec")?;
        let owner = principal.name.clone();
        let Submission { mut spec, key, nowhere_else } = submission;
        principal.admit(&mut spec)?;
        take(&mut spec, None);
        if key.is_empty() || key.len() > KEY_LENGTH_MAX {
            return Err(bad(format!("its key has {} bytes, not 1 to {KEY_LENGTH_MAX}", key.len())));
        }
        check(&spec)?;
        let job = JobId::derive(&self.facts.cluster, &owner, &key);
        let known = move |core: &Core, _| {
            core.state().spec(&core.state().job(&job)?.generation()?.spec).cloned()
        };
        find::trace(job);
        spec.owner = owner;
        let mut notices = if let Some(known) = self.store.look(known).await? {
            spec = known;
            vec![format!(
                "{} was already submitted with this key and is unchanged",
                spec.reference()
            )]
        } else {
            objects::check_references(self, &spec).await?;
            spec = versions::pin(self, spec).await?;
            // From here on the job means content, whatever its images' names come to mean.
            let mut notices = manage::pin(self, &mut spec).await?;
            notices.extend(manage::apply_config(self, &mut spec).await?);
            notices
        };
        let name = spec.reference();
        if spec.on_loss == OnLoss::NeverTwice || spec.is_pinned() {
            let said = spec.clone();
            let is_pinned =
                move |core: &Core, _| core.vetted(&job, &said).is_ok_and(|it| it.is_pinned());
            notices.extend(self.store.look(is_pinned).await?.then(|| PINNED.to_owned()));
        }
        notices.extend(unenforced_limits(self, &spec).await?);
        let ask = Ask::SubmitOnce { job, spec: Box::new(spec), nowhere_else };
        let reply = self.store.ask(ask, ack).await?;
        let accepted = accepted(self, reply, name).await?;
        self.audit(principal, "submit_job", &accepted.name);
        Ok((Completion::Accepted, Accepted { notices, ..accepted }))
    }

    /// `POST /v1/jobs/{job}/update`.
    pub async fn update_job(
        &self,
        principal: &Principal,
        text: String,
        ack: Ack,
        change: Change,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "update_job")?;
        let job = find::job(self, (principal, Role::Deployer), &text).await?;
        let Change { mut spec, over } = change;
        principal.admit(&mut spec)?;
        let seen = move |core: &Core, _| {
            let intent = core.state().job(&job)?;
            let is_current = intent.generation() == Some(over);
            let old = core.state().spec(&over.spec).filter(|_| is_current)?;
            Some((old.clone(), intent.latest().count() > 1))
        };
        let Some((old, is_disputed)) = self.store.look(seen).await? else {
            return Err(refusal(&Reply::ChangedBefore { job }));
        };
        let stays = [&old, &spec].map(|it| (it.name.clone(), it.namespace.clone(), it.kind));
        let goes_on = |spec: &JobSpec| spec.kind == JobKind::Service || spec.schedule.is_some();
        if !goes_on(&old) || !goes_on(&spec) || stays[0] != stays[1] {
            return Err(
                bad("only a service can be updated, and its name cannot change".to_owned()),
            );
        }
        take(&mut spec, Some(&old));
        check(&spec)?;
        if old.has_anonymous_volumes() && spec.asks_to_move() && !spec.abandons_volumes {
            return Err(bad("moving replicas would leave the data in their volumes behind; \
                    deploy the job with on-loss = \"replace\" to accept that"
                .to_owned()));
        }
        // The image cannot be read while its only holder is unreachable.
        for (task, before) in spec.tasks_mut().zip(old.groups.iter().flat_map(|it| &it.tasks)) {
            task.has_image_volumes |= before.has_image_volumes
                && task.run.container().is_some_and(|it| it.image().is_some());
        }
        let mut notices = manage::pin(self, &mut spec).await?;
        notices.extend(manage::apply_config(self, &mut spec).await?);
        spec.owner.clone_from(&old.owner);
        keep_pulls(&mut spec, &old);
        keep_volume_marks(&mut spec, &old);
        let mut spec = versions::pin_update(self, (job, &old), spec).await?;
        // A way back stays one until it runs something else.
        if spec.runs_like(&old) {
            spec.update.went_back = old.update.went_back;
        } else if spec.update.went_back == old.update.went_back {
            spec.update.went_back = None;
        }
        let name = spec.reference();
        // The format follows from what is asked for. Where the job was changed apart, the same once more
        // settles it.
        if !is_disputed && (JobSpec { version: old.version, ..spec.as_asked() }) == old.as_asked() {
            let notices = vec![format!("{name}: unchanged")];
            let (durable, on) = (Durable::Local, vec![self.facts.name.clone()]);
            return Ok((Completion::Done, Accepted { job, name, durable, on, notices }));
        }
        notices.extend(unenforced_limits(self, &spec).await?);
        objects::check_references(self, &spec).await?;
        host_paths::check(self, (job, &old), &spec).await?;
        let reply = self.store.ask(Ask::Update { job, spec: Box::new(spec), over }, ack).await?;
        let accepted = accepted(self, reply, name).await?;
        self.audit(principal, "update_job", &accepted.name);
        Ok((Completion::Accepted, Accepted { notices, ..accepted }))
    }

    /// `GET /v1/jobs`.
    pub async fn list_jobs(
        &self,
        principal: &Principal,
        query: ListQuery,
    ) -> Result<Listing<JobView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_jobs")?;
        let (as_of, caller) = (wall_now(), principal.clone());
        let listing = self
            .store
            .look(move |core, now| {
                let mut items = core.job_views();
                items.retain(|view| query.all || is_recent(view, as_of));
                items.retain(|view| has_labels(&view.labels, &query.labels));
                let search = query.search.to_lowercase();
                items.retain(|view| {
                    let name = || format!("{}/{}", view.namespace, view.name).to_lowercase();
                    caller.sees(&view.namespace) && (search.is_empty() || name().contains(&search))
                });
                for view in &mut items {
                    view.next_run = view.schedule.as_ref().and_then(|it| it.next(as_of));
                }
                Listing { items, as_of, view: core.freshness(now.moment) }
            })
            .await?;
        Ok(listing)
    }

    /// `GET /v1/jobs/{job}`.
    pub async fn inspect_job(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<JobDetail, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_job")?;
        let job = find::job(self, (principal, Role::Viewer), &text).await?;
        let detail = self.store.look(move |core, _| job_detail(core, job)).await?;
        detail.ok_or_else(|| ServiceError::no_such_job(&text))
    }

    /// `GET /v1/jobs/{job}/wait`.
    pub async fn wait_for_job(
        &self,
        principal: &Principal,
        text: String,
        query: WaitQuery,
    ) -> Result<JobView, ServiceError> {
        principal.authorize(Role::Viewer, "wait_for_job")?;
        let job = find::job(self, (principal, Role::Viewer), &text).await?;
        let limit = query.timeout_s.map_or(WAIT_MAX, Duration::from_secs).min(WAIT_MAX);
        let mut pulse = Pulse::new(self.store.watch(Interest::Job(job)));
        let over = async {
            let mut done = 0;
            loop {
                pulse.turn().await;
                // A view looks at every slot, and of an array most have ended long before the last.
                let first_wanted =
                    move |core: &Core, _| core.state().wanted_after(&job, done).next();
                if let Some(slot) = self.store.look(first_wanted).await? {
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
    pub async fn list_tasks(
        &self,
        principal: &Principal,
        query: ListQuery,
        most: usize,
    ) -> Result<Listing<TaskView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_tasks")?;
        let only = match &query.job {
            Some(text) => Some(find::job(self, (principal, Role::Viewer), text).await?),
            None => None,
        };
        let ended = if query.all { Ended::Shown } else { Ended::Hidden };
        let caller = principal.clone();
        let mut listing = self
            .store
            .look(move |core, now| {
                let wanted = |job: &JobId| only.is_none_or(|only| only == *job);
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
        fetching::fill(self, &mut listing.items).await?;
        Ok(listing)
    }
}

/// Names the eligible nodes that would run the job without its CPU, memory or process limit.
async fn unenforced_limits(
    service: &Service,
    spec: &JobSpec,
) -> Result<Option<String>, ServiceError> {
    let is_limited =
        |it: &TaskLimits| it.cpu_milli.is_some() || it.memory_bytes.is_some() || it.pids.is_some();
    let groups: Vec<_> = spec
        .groups
        .iter()
        .filter(|group| group.tasks.iter().any(|it| is_limited(&it.limits)))
        .cloned()
        .collect();
    if groups.is_empty() {
        return Ok(None);
    }
    let names = move |core: &Core, _| {
        let nodes = core.state().nodes().filter(|(node, card)| {
            !card.enforces_limits && groups.iter().any(|it| it.may_be_on(node, card))
        });
        nodes.map(|(_, card)| card.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let names = service.store.look(names).await?;
    Ok((!names.is_empty())
        .then(|| format!("limits are not fully enforced on {names}; run `starling doctor` there")))
}

/// A job stored by a format 20 agent lacks `has_image_volumes`. Adding it must not replace replicas
/// that would otherwise keep running.
fn keep_volume_marks(spec: &mut JobSpec, old: &JobSpec) {
    let mut unmarked = spec.clone();
    unmarked.tasks_mut().for_each(|task| task.has_image_volumes = false);
    if unmarked.runs_like(old) && spec.update.anew == old.update.anew {
        *spec = unmarked;
    }
}

/// When an image was to be asked for at its registry makes no other copies of it.
fn keep_pulls(spec: &mut JobSpec, old: &JobSpec) {
    let images = |spec: &JobSpec| {
        let tasks = spec.groups.iter().flat_map(|group| &group.tasks);
        tasks.filter_map(|task| task.run.image().cloned()).collect::<Vec<_>>()
    };
    let old = images(old);
    let tasks = spec.groups.iter_mut().flat_map(|group| &mut group.tasks);
    for image in tasks.filter_map(|task| task.run.image_mut()) {
        if let Some(same) =
            old.iter().find(|it| it.has_same_content(image) && it.name == image.name)
        {
            image.clone_from(same);
        }
    }
}

pub(crate) async fn accepted(
    service: &Service,
    reply: Reply,
    name: String,
) -> Result<Accepted, ServiceError> {
    let Reply::Accepted { job, kept } = reply else { return Err(refusal(&reply)) };
    let (durable, on) = kept_on(service, kept).await?;
    Ok(Accepted { job, name, durable, on, notices: Vec::new() })
}

/// How safe a change is, and the names of those who have it, this host's first.
pub(crate) async fn kept_on(
    service: &Service,
    kept: Kept,
) -> Result<(Durable, Vec<String>), ServiceError> {
    let durable = match kept {
        Kept { is_enough: false, .. } => Durable::NotReplicated,
        Kept { ref by, .. } if by.is_empty() => Durable::Local,
        Kept { .. } => Durable::Replicated,
    };
    let named = move |core: &Core, _| kept.by.iter().map(|it| core.node_name(it)).collect();
    let others: Vec<_> = service.store.look(named).await?;
    Ok((durable, [vec![service.facts.name.clone()], others].concat()))
}

/// One job as it is now.
pub(crate) async fn view(service: &Service, job: JobId) -> Result<JobView, ServiceError> {
    let view = service.store.look(move |core, _| core.job_view(&job)).await?;
    view.ok_or_else(|| ServiceError::no_such_job(&job.short()))
}

/// The job that has what a job wrote: of one with a schedule its last run.
pub(crate) async fn written_by(service: &Service, job: JobId) -> Result<JobId, ServiceError> {
    let timed = move |core: &Core, _| {
        let (_, spec) = core.state().spec_of(&job)?;
        let schedule = spec.schedule.clone()?;
        Some((schedule, spec.name.clone(), core.last_run(&job)))
    };
    let (schedule, name) = match service.store.look(timed).await? {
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

fn job_detail(core: &Core, job: JobId) -> Option<JobDetail> {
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
