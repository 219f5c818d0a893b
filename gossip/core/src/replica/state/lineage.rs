//! Jobs that continue one another.
//!
//! A stop is final in a job's document, so `start` submits a new job that names the first one as
//! its origin. All jobs of one origin share their containers' storage.

use super::State;
use crate::id::{ContentHash, JobId, NodeId};
use crate::job::slot::SlotId;
use crate::replica::fact::Outcome;

impl State {
    /// The first job of the lineage that this one belongs to.
    pub fn origin(&self, job: &JobId) -> JobId {
        self.spec_of(job).and_then(|(_, spec)| spec.origin()).unwrap_or(*job)
    }

    /// The jobs of the same origin, oldest first.
    pub fn lineage(&self, job: &JobId) -> Vec<JobId> {
        let first = self.origin(job);
        let next = |job: &JobId| Some(Self::successor(job)).filter(|it| self.job(it).is_some());
        let mut all: Vec<_> = std::iter::successors(Some(first), next).collect();
        // A job in between may have been forgotten.
        if !all.contains(job) {
            all.extend(std::iter::successors(Some(*job), next));
        }
        all
    }

    /// The id by which users know a job: the first of [`Self::runs`].
    pub fn public_id(&self, job: &JobId) -> JobId {
        self.runs(job).first().copied().unwrap_or(*job)
    }

    /// The jobs that users know as this one, oldest first: all runs of a Compose service, or else itself.
    pub fn runs(&self, job: &JobId) -> Vec<JobId> {
        let is_run = |job: &JobId| {
            self.job(job).is_some_and(|intent| !intent.removed)
                && self.spec_of(job).is_some_and(|(_, spec)| spec.is_compose_service())
        };
        match is_run(job) {
            true => self.lineage(job).into_iter().filter(is_run).collect(),
            false => vec![*job],
        }
    }

    /// The last of [`Self::runs`].
    pub fn newest(&self, job: &JobId) -> JobId {
        self.runs(job).pop().unwrap_or(*job)
    }

    /// The jobs with this [`document_id`](crate::spec::JobSpec::document_id), including removed ones.
    pub fn jobs_owned_by(&self, id: &str) -> impl Iterator<Item = &JobId> + use<'_> {
        self.index.owned_by(id)
    }

    /// The jobs of the Compose projects of this name in all namespaces, including removed ones.
    pub fn jobs_of_project(&self, name: &str) -> impl Iterator<Item = &JobId> + use<'_> {
        self.index.of_project(name)
    }

    /// The id of the job that continues this one. Every node derives the same id, so two
    /// concurrent starts create one job.
    pub fn successor(job: &JobId) -> JobId {
        let hash = ContentHash::of(format!("start {job}").as_bytes());
        JobId::new(hash.as_bytes().first_chunk().copied().unwrap_or_default())
    }

    /// The nodes that accepted a known version of the job, or of one that it continues.
    pub fn authors(&self, job: &JobId) -> impl Iterator<Item = &NodeId> {
        self.lineage(job)
            .into_iter()
            .filter_map(|job| self.job(&job))
            .flat_map(|it| it.authors.values())
    }

    /// Where and how a slot last ran, in its own job or in one that it continues.
    pub fn last_run(&self, slot: &SlotId) -> Option<(NodeId, &Outcome)> {
        self.lineage(&slot.job).into_iter().rev().find_map(|job| {
            let slot = SlotId { job, ..slot.clone() };
            let (rank, outcome) = self.outcomes(&slot).filter(|(_, it)| it.end.has_run()).last()?;
            Some((rank.node, outcome))
        })
    }
}
