//! Indexes that keep finished jobs and finished slots out of repeated work.

use std::collections::{BTreeMap, BTreeSet};

use super::State;
use crate::container::Networking;
use crate::id::JobId;
use crate::intent::JobIntent;
use crate::slot::SlotId;
use crate::spec::{JobKind, JobSpec, PROJECT_LABEL, UID_LABEL};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Progress {
    /// Each with the number of its first slots that are settled.
    unfinished: BTreeMap<JobId, u32>,
    relevant: BTreeSet<JobId>,
    connected: BTreeSet<JobId>,
}

impl Progress {
    pub(super) fn forget(&mut self, job: &JobId) {
        self.unfinished.remove(job);
        self.relevant.remove(job);
        self.connected.remove(job);
    }

    /// `None` if nothing of the job is wanted.
    fn settled(&self, job: &JobId) -> Option<u32> {
        self.unfinished.get(job).copied()
    }
}

fn matters_after_its_end(spec: &JobSpec) -> bool {
    spec.run_of.is_some()
        || spec.resumes.is_some()
        || spec.labels.contains_key(PROJECT_LABEL)
        || spec.has_anonymous_volumes()
        || spec.object_refs().next().is_some()
        || spec.groups.iter().any(|group| {
            group.volumes().next().is_some()
                || group.networking().is_some_and(|it| !it.objects_in(&spec.namespace).is_empty())
                || group.tasks.iter().any(|task| task.restart.is_some())
        })
}

fn is_connected(spec: &JobSpec) -> bool {
    let mut tasks = spec.groups.iter().flat_map(|group| &group.tasks);
    spec.labels.contains_key(UID_LABEL)
        || tasks.any(|task| {
            task.pod.is_some()
                || task.fixed_app_ports().next().is_some()
                || task.run.joins().is_some()
                || !task.mounts().is_empty()
                || task.run.container().is_some_and(|container| {
                    !container.ports.is_empty()
                        || container.project_volume.is_some()
                        || container.networking != Networking::default()
                })
        })
}

impl State {
    pub(super) fn note_progress(&mut self, job: &JobId) {
        let Some(intent) = self.jobs.get(job).filter(|intent| !intent.removed) else { return };
        let (spec, known) = (self.spec_of(job), self.progress.settled(job).unwrap_or(0));
        let settled = match spec {
            _ if !intent.is_live() => None,
            Some((generation, spec))
                if spec.kind == JobKind::Batch && spec.schedule.is_none() && !spec.global =>
            {
                let open = (known..)
                    .zip(spec.slots_after(job, known))
                    .find(|(_, slot)| self.settled(slot, &generation).is_none());
                open.map(|(position, _)| if spec.groups.len() == 1 { position } else { 0 })
            }
            _ => Some(0),
        };
        let is_relevant = settled.is_some()
            || self.apart.contains_key(job)
            || spec.is_some_and(|(_, spec)| matters_after_its_end(spec));
        let is_connected = !is_relevant && spec.is_some_and(|(_, spec)| is_connected(spec));
        self.progress.forget(job);
        self.progress.connected.extend(is_connected.then_some(*job));
        self.progress.unfinished.extend(settled.map(|settled| (*job, settled)));
        self.progress.relevant.extend(is_relevant.then_some(*job));
    }

    /// The slots that users want of a job right now; a batch slot that ended is wanted no more.
    pub fn wanted(&self, job: &JobId) -> Vec<SlotId> {
        self.wanted_after(job, 0).collect()
    }

    /// Whether there are any.
    pub fn wants_any(&self, job: &JobId) -> bool {
        self.wanted_after(job, 0).next().is_some()
    }

    /// The same without the first so many of each group, one after the other.
    pub fn wanted_after(&self, job: &JobId, done: u32) -> impl Iterator<Item = SlotId> {
        let settled = self.progress.settled(job);
        let (is_live, done) = (settled.is_some(), done.max(settled.unwrap_or(0)));
        // Of a job with a schedule the runs are wanted, which are jobs of their own.
        let wanted = self.spec_of(job).filter(|(_, spec)| is_live && spec.schedule.is_none());
        let job = *job;
        wanted.into_iter().flat_map(move |(generation, spec)| {
            let is_open = move |slot: &SlotId| {
                spec.kind == JobKind::Service || self.settled(slot, &generation).is_none()
            };
            spec.slots_after(&job, done).filter(is_open)
        })
    }

    /// The jobs that are neither stopped nor finished.
    pub fn unfinished_jobs(&self) -> impl Iterator<Item = (&JobId, &JobIntent)> {
        self.progress.unfinished.keys().filter_map(|job| self.jobs.get_key_value(job))
    }

    /// Those, and the ended jobs that refer to more than images and their own writable layers, that have a
    /// restart policy or a conflict, or that belong to a schedule or a project.
    pub fn relevant_jobs(&self) -> impl Iterator<Item = (&JobId, &JobIntent)> {
        self.progress.relevant.iter().filter_map(|job| self.jobs.get_key_value(job))
    }

    /// The other ended jobs that are pods, or that have ports, networks or mounts. Anything else
    /// that has ended shares only its name and its images with other jobs.
    pub fn connected_jobs(&self) -> impl Iterator<Item = &JobId> {
        self.progress.connected.iter()
    }
}
