//! Reads jobs with their tasks: by id, by name, by owner, or as a list.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::id::JobId;
use gossip_core::rendezvous;
use gossip_core::spec::{CONTAINER_LABEL, JobSpec};
use gossip_core::state::State;
use prometheus_client::metrics::counter::Counter;
use starling_api::file::project::ProjectRecord;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::inventory::{Instance, Workload};
use starling_api::frameworks::kubernetes::status::placement;
use starling_core::Core;
use starling_core::effect::Now;
use starling_core::view::{Ended, TaskState, TaskView};

use super::deleted::{DeletedWorkloads, forced_deletion};
use super::layouts::ProjectName;
use super::{Addresses, Documents};

/// What reads have cost.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) jobs_read: Counter,
    /// Reads of all workloads of a front end.
    pub(crate) listings: Counter,
}

/// The state at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) core: &'a Core,
    pub(crate) now: Now,
    pub(crate) documents: &'a Documents,
    pub(crate) deleted: &'a DeletedWorkloads,
    pub(crate) counters: &'a Counters,
}

impl Reader<'_> {
    /// Whether this node repairs `subject`: it is the first of the fit members in rendezvous
    /// order.
    pub(crate) fn leads(self, subject: &str) -> bool {
        let able = self.core.role_candidates(|_| true);
        able.contains(&self.core.me())
            && rendezvous::rank(subject.as_bytes(), &self.core.me(), &able) == 0
    }

    /// The last job of a document, if that job and all its others were removed.
    pub(crate) fn removed_job_of(self, owner: &Document) -> Option<JobId> {
        let state = self.core.state();
        let own = state.jobs_owned_by(owner.id()).filter(|job| {
            state
                .spec_of(job)
                .is_some_and(|(_, spec)| spec.namespace == owner.namespace && spec.run_of.is_none())
        });
        let mut lasts: BTreeSet<_> =
            own.filter(|job| state.job(&State::successor(job)).is_none()).copied().collect();
        lasts
            .iter()
            .all(|job| state.job(job).is_some_and(|intent| intent.removed))
            .then(|| lasts.pop_last())?
    }

    /// Whether a job that is over can be started, and no other job stands for it.
    pub(crate) fn can_run_again(self, job: &JobId, spec: &JobSpec) -> bool {
        let mut tasks = spec.groups.iter().flat_map(|group| &group.tasks);
        !spec.remove && spec.run_of.is_none() && tasks.all(|task| task.framework.is_none())
&& self.core.state().spec_of(&State::successor(job)).is_none()
// `docker rm` without `-v` leaves the job, only to keep its anonymous volumes.
&& spec.labels.get(CONTAINER_LABEL).is_none_or(|id| self.documents.get(id).is_some())
    }

    pub(crate) fn project(self, namespace: &str, name: &str) -> Arc<ProjectRecord> {
        ProjectName { namespace: namespace.to_owned(), name: name.to_owned() }.record(self)
    }

    /// The workload whose lineage has this job.
    pub(crate) fn get(self, job: &JobId) -> Option<Workload> {
        self.workloads(self.core.state().lineage(job).last(), |_| true).pop()
    }

    pub(crate) fn named(self, namespace: &str, name: &str) -> Vec<Workload> {
        self.workloads(self.core.state().jobs_named(name), |spec| spec.namespace == namespace)
    }

    pub(crate) fn of_project(
        self,
        name: &str,
        is_wanted: impl Fn(&JobSpec) -> bool,
    ) -> Vec<Workload> {
        self.workloads(self.core.state().jobs_of_project(name), is_wanted)
    }

    pub(crate) fn owned_by(self, owner: &Document) -> Vec<Workload> {
        self.workloads(self.core.state().jobs_owned_by(owner.id()), |spec| {
            spec.namespace == owner.namespace
        })
    }

    /// A deleted job with the pods that may still run.
    pub(crate) fn terminating(self, job: JobId) -> Option<Workload> {
        let (core, addresses) = (self.core, Addresses::of(self.core));
        let (generation, spec) = core.state().spec_of(&job)?;
        let mut views = core.task_views(&job, Ended::Shown);
        views.retain(|view| !view.ended && view.node.is_some());
        // A pod cannot keep a replicated volume on an unreachable node, and must not delay its successor.
        let mut volumes = spec.groups.iter().flat_map(|group| group.volumes());
        let is_fenced =
            volumes.any(|(name, _)| core.state().mirror_named(&spec.namespace, name).is_some());
        let may_run = |task: &Instance| {
            let is_awaited = || {
                let forced = forced_deletion(&spec.namespace, &placement(task));
                core.state().version_of(&forced).is_none()
                    && core.unreachable_claims().any(|(node, claim)| {
                        Some(*node) == task.view.node && claim.slot == task.view.slot
                    })
            };
            task.view.state != TaskState::Lost || (!is_fenced && is_awaited())
        };
        let tasks = latest(views).map(|view| {
            let task = instance(core, &addresses, view);
            // Its node may not know of the deletion yet.
            Instance {
                terminating: task.terminating.or(Some(task.view.since)),
                is_ready: false,
                ..task
            }
        });
        Some(Workload {
            view: core.job_view(&job)?,
            spec: spec.clone(),
            generation,
            lineage: vec![job],
            last: job,
            home: None,
            tasks: tasks.filter(may_run).collect(),
        })
    }

    /// With `Ended::Hidden`, only jobs that have a task on some node.
    pub(crate) fn list(self, ended: Ended, is_wanted: impl Fn(&JobSpec) -> bool) -> Vec<Workload> {
        self.counters.listings.inc();
        let state = self.core.state();
        match ended {
            Ended::Shown => self.workloads(state.jobs().map(|(job, _)| job), is_wanted),
            Ended::Hidden => self.workloads(
                state.all_claims().map(|(_, claim)| &claim.slot.job).collect::<BTreeSet<_>>(),
                is_wanted,
            ),
        }
    }

    /// Those of the jobs that are neither removed nor continued, oldest first.
    fn workloads<'j>(
        self,
        jobs: impl IntoIterator<Item = &'j JobId>,
        is_wanted: impl Fn(&JobSpec) -> bool,
    ) -> Vec<Workload> {
        let (core, state) = (self.core, self.core.state());
        let addresses = LazyCell::new(|| Addresses::of(core));
        let workload = |last: &JobId| {
            self.counters.jobs_read.inc();
            if state.job(last)?.removed
                || state.is_quota(last)
                || !is_wanted(state.spec_of(last)?.1)
                || state.job(&State::successor(last)).is_some()
            {
                return None;
            }
            let mut lineage = state.lineage(last);
            lineage.retain(|job| !state.spec_of(job).is_some_and(|(_, spec)| spec.is_held()));
            let job =
                lineage.last().copied().filter(|job| state.spec_of(job).is_some()).unwrap_or(*last);
            let (generation, spec) = state.spec_of(&job)?;
            let tasks = latest(core.task_views(&job, Ended::Shown));
            Some(Workload {
                view: core.job_view(&job)?,
                spec: spec.clone(),
                generation,
                lineage,
                last: *last,
                home: spec.slots(last).next().and_then(|slot| Some(state.last_run(&slot)?.0)),
                tasks: tasks.map(|view| instance(core, &addresses, view)).collect(),
            })
        };
        let mut all: Vec<_> = jobs.into_iter().filter_map(workload).collect();
        all.sort_by_key(|job| (job.view.submitted, job.view.id));
        all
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
    let ended = || {
        core.state()
            .outcomes(&slot)
            .find(|(_, end)| end.epoch.tender == view.tender)
            .map(|(_, end)| &end.containers)
    };
    let terminating = claim.and_then(|(_, claim)| claim.terminating_since());
    Instance {
        readiness: claim.and_then(|(_, claim)| claim.readiness.clone()),
        containers: claim
            .map(|(_, claim)| &claim.containers)
            .or_else(ended)
            .cloned()
            .unwrap_or_default(),
        address: claim.and_then(|(node, it)| addresses.of_task(node, it)),
        older: claim
            .filter(|_| view.older)
            .and_then(|(_, claim)| core.state().spec(&claim.generation.spec))
            .cloned()
            .map(Box::new),
        is_ready: terminating.is_none()
            && claim.is_some_and(|(node, it)| it.is_ready() && !core.is_lost(node)),
        created: claim
            .and_then(|(_, claim)| claim.pod_times.as_ref())
            .map_or(view.since, |times| times.created),
        terminating,
        view,
    }
}
