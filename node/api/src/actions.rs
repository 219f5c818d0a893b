//! Operations on an existing job. Each derives a new spec from the current one.

use std::collections::BTreeMap;

use gossip_core::slot::Generation;
use gossip_core::spec::{JobKind, JobSpec, Program};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use starling_core::policy::rollout::rollback::restored;
use starling_core::view::{JobState, JobView};

use crate::job::Outside;
use crate::job::change::JobChange;
use crate::job::job_name::{made_up, name_for};
use crate::types::{Change, Complaint, JobDetail, Submission};

/// What it is to run, and which version that is.
fn spec_of(detail: &JobDetail) -> Result<(JobSpec, Generation), Complaint> {
    detail.spec.clone().zip(detail.generation).ok_or_else(unknown_spec)
}

/// What it ran before its last change, on all its copies.
fn back(detail: &JobDetail) -> Result<JobSpec, Complaint> {
    let mut spec = detail.before.clone().ok_or_else(|| nothing_before(&detail.view.reference()))?;
    spec.update.canaries = None;
    // The mark also tells the agent to keep the target's values of secrets and configs.
    let is_marked = spec.update.rolls_back || spec.object_refs().any(|used| used.version.is_none());
    spec.update.went_back = is_marked.then_some(0);
    Ok(spec)
}

/// Nobody changes what he has not seen.
pub fn unknown_spec() -> Complaint {
    Complaint::new("unknown_spec", "the job's spec has not reached this node yet")
        .hint("try again, or use another member with --peer")
}

fn nothing_before(name: &str) -> Complaint {
    Complaint::new("nothing_before", format!("{name} cannot be rolled back"))
        .because("it was never changed, or its previous version is no longer stored")
        .hint(format!("starling update {name} --image IMAGE   changes it explicitly"))
}

/// Refuses what cannot be updated, before anything is read into the words.
pub fn check_updatable(detail: &JobDetail) -> Result<(), Complaint> {
    let view = &detail.view;
    let refused = |why: &str| {
        Complaint::new("not_updatable", format!("{} cannot be updated", view.reference()))
            .because(why)
    };
    if view.kind == Some(JobKind::Batch) && view.schedule.is_none() {
        return Err(refused("it is a batch job, whose tasks run to completion as submitted")
            .hint("starling run   submits another"));
    }
    if view.state == JobState::Stopped {
        return Err(refused("it is stopped")
            .hint(format!("run `starling start {}` first", view.reference())));
    }
    Ok(())
}

/// The same batch, to run now and once.
fn once_more(mut like: JobSpec) -> Result<JobSpec, Complaint> {
    if like.kind == JobKind::Service {
        let complaint =
            Complaint::new("not_a_batch", format!("{} cannot be dispatched", like.name));
        return Err(complaint
            .because("it is a service, not a batch job")
            .hint(format!("starling scale {0}=N, starling restart {0}", like.name)));
    }
    // The new job belongs to no container or Kubernetes object.
    like.labels.retain(|name, _| !gossip_core::spec::OWNER_LABELS.contains(&name.as_str()));
    Ok(JobSpec { schedule: None, run_of: None, ..like })
}

/// A change to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    Scale(u32),
    Restart,
    Pause,
    Resume,
    Rollback,
}

/// The update that returns a service to `earlier`, with its current number of replicas.
pub fn rollback_to(detail: &JobDetail, earlier: &JobSpec) -> Result<Change, Complaint> {
    let before = Some(restored(earlier, &spec_of(detail)?.0));
    JobAction::Rollback.change(&JobDetail { before, ..detail.clone() })
}

impl JobAction {
    /// The update that carries out this action.
    pub fn change(self, detail: &JobDetail) -> Result<Change, Complaint> {
        if !matches!(self, Self::Scale(_)) {
            check_updatable(detail)?;
        }
        let (mut spec, over) = spec_of(detail)?;
        match self {
            Self::Scale(replicas) => set_replicas(&mut spec, &detail.view, replicas)?,
            Self::Restart => spec.update.restart(),
            Self::Pause => spec.update.canaries = Some(0),
            Self::Resume => spec.update.canaries = None,
            Self::Rollback => spec = back(detail)?,
        }
        Ok(Change { spec, over })
    }
}

fn set_replicas(spec: &mut JobSpec, view: &JobView, replicas: u32) -> Result<(), Complaint> {
    let why = match spec.groups.as_mut_slice() {
        _ if view.state == JobState::Stopped => "it was stopped",
        _ if spec.global => "it is a global service, with one replica on each node",
        _ if spec.kind != JobKind::Service => "it is a batch job",
        [group] => {
            group.count = replicas;
            return Ok(());
        }
        _ => "it has several groups",
    };
    let complaint =
        Complaint::new("not_updatable", format!("{} cannot be scaled", view.reference()));
    Err(complaint.because(why).hint("starling jobs   lists running services"))
}

/// An edit of single fields of a service.
#[derive(Clone, Debug)]
pub struct UpdateRequest {
    pub fields: JobChange,
    /// Start from the previous spec instead of the current one.
    pub rollback: bool,
    /// Replace the replicas even if no field changes.
    pub force: bool,
    pub canaries: Option<u32>,
}

impl UpdateRequest {
    pub fn change(self, detail: &JobDetail, outside: &Outside<'_>) -> Result<Change, Complaint> {
        let (mut spec, over) = spec_of(detail)?;
        if self.rollback {
            spec = back(detail)?;
        }
        self.fields.change(&mut spec, outside)?;
        spec.update.canaries = self.canaries.or(spec.update.canaries);
        spec.update.anew = spec.update.anew.wrapping_add(u32::from(self.force));
        Ok(Change { spec, over })
    }
}

/// The number of replicas that a service should have.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScaleRequest {
    pub replicas: u32,
}

/// One more run of a batch job, as a job of its own.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DispatchRequest {
    /// Generated from the template's name if unset.
    pub name: Option<String>,
    /// Added to the template's environment.
    pub env: BTreeMap<String, String>,
    /// Appended to the template's arguments.
    pub args: Vec<String>,
    /// Remove the job when it ends.
    pub remove: bool,
    /// The caller follows the output, and removes the job itself.
    pub attach: bool,
}

impl DispatchRequest {
    /// Whether the run is to be removed when it ends.
    pub fn removes(&self, template: &JobDetail) -> bool {
        self.remove || template.spec.as_ref().is_some_and(|it| it.remove)
    }

    pub fn submission(&self, template: &JobDetail) -> Result<Submission, Complaint> {
        let mut spec = once_more(template.spec.clone().ok_or_else(unknown_spec)?)?;
        spec.name =
            self.name.clone().unwrap_or_else(|| name_for(&spec.name, &made_up(rand::random())));
        spec.remove = self.removes(template) && !self.attach;
        for task in spec.groups.iter_mut().filter_map(|group| group.tasks.first_mut()) {
            task.attached = self.attach;
            task.env.extend(self.env.clone());
            let argv = match &mut task.run {
                Program::Process { argv, .. } => argv,
                Program::Container(container) => &mut container.argv,
            };
            argv.extend(self.args.iter().cloned());
        }
        Ok(Submission::new(spec, None))
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::schedule::{NEVER, Schedule};
    use gossip_core::spec::TaskSpec;

    use super::*;

    #[test]
    fn a_batch_runs_once_more_whatever_its_schedule_and_a_service_does_not() {
        let task = TaskSpec::of(Program::process(vec!["true".to_owned()], None));
        let mut like = JobSpec::of_task("x".to_owned(), JobKind::Batch, 1, task);
        like.schedule = Some(Box::new(Schedule::new(NEVER.to_owned(), None)));
        let spec = once_more(like.clone()).expect("a batch");
        assert_eq!((spec.check().is_ok(), spec.schedule), (true, None));
        like.kind = JobKind::Service;
        assert_eq!(once_more(like).expect_err("a service").code, "not_a_batch");
    }
}
