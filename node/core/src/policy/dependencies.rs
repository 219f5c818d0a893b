//! Following: jobs that start after others are well, or have ended well.
//!
//! It counts for the start alone: a copy that is replaced later waits for nobody, or one job
//! that falls over would keep all others down. The last job of a name is meant.

use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::slot::SlotId;
use gossip_core::spec::{JobKind, JobSpec, reference};

use super::Core;
use crate::view::JobState;

/// How often a job looks whether those before it are well.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);

impl Core {
    /// Why a job that never ran has to wait for another.
    pub(crate) fn waits_for_other(&self, job: &JobId) -> Option<String> {
        let (_, spec) = self.state.spec_of(job)?;
        if spec.after.is_empty() || self.has_begun(job, spec) {
            return None;
        }
        spec.after.iter().find_map(|name| self.lacks(&spec.namespace, name))
    }

    pub(super) fn has_begun(&self, job: &JobId, spec: &JobSpec) -> bool {
        spec.slots(job).any(|slot| self.state.ranks(&slot).next().is_some())
    }

    /// The last job of a name, of those that were not stopped if there is one.
    pub(super) fn last_named(&self, namespace: &str, name: &str) -> Option<JobId> {
        let named = self.state.jobs_named(name).filter_map(|job| {
            let is_there = self.state.spec_of(job)?.1.namespace == namespace;
            let intent = self.state.job(job).filter(|intent| is_there && !intent.removed)?;
            Some((intent.is_live(), intent.submitted, *job))
        });
        named.max().map(|(_, _, job)| job)
    }

    /// What the last job of a name lacks for others to start after it.
    fn lacks(&self, namespace: &str, name: &str) -> Option<String> {
        let Some(job) = self.last_named(namespace, name) else {
            let name = reference(namespace, name);
            return Some(format!("it starts after {name}, and there is no such job"));
        };
        let job = self.last_run(&job).unwrap_or(job);
        let view = self.job_view(&job)?;
        let is_well = |slot: &SlotId| {
            let mut claims = self.state.claims(slot).filter(|(node, _)| !self.is_lost(node));
            claims.any(|(_, claim)| claim.is_ready())
        };
        let lacks = match (view.kind, view.state) {
            (_, JobState::Stopped) => "was stopped",
            (Some(JobKind::Service), _) if view.wanted == 0 => "has no copies",
            (Some(JobKind::Service), _) if self.state.wanted(&job).iter().all(is_well) => {
                return None;
            }
            (Some(JobKind::Service), _) => "is not well yet",
            (_, JobState::Succeeded) => return None,
            (_, JobState::Failed) => "failed",
            _ => "has not ended yet",
        };
        Some(format!("it starts after {name}, which {lacks}"))
    }
}
