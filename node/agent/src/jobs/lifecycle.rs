//! Stopping, starting and removing jobs, and waiting until that has taken effect.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::fact::{ClaimState, TaskEnd};
use gossip_core::id::JobId;
use gossip_core::spec::{GroupSpec, JobSpec};
use starling_api::access::Role;
use starling_api::query::{RemoveQuery, StopQuery};
use starling_api::text::few;
use starling_api::types::{Accepted, Complaint, Durable, Launched};
use starling_core::Core;
use starling_core::effect::{Ack, JobEdit};
use starling_core::view::Ended;
use tokio::time::{Instant, timeout_at};

use super::{Completion, JobManager, find, owners, view};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::store::pulse::Pulse;
use crate::store::{Commit, Interest, Retries};

/// How long tasks may take to end beyond their stop timeout.
const STOP_MARGIN: Duration = Duration::from_secs(30);

/// How long `launch` waits for a node to take a task: one round of bids.
const PLACED_WITHIN: Duration = Duration::from_millis(800);

/// How long it waits for that node to start the program.
const STARTED_WITHIN: Duration = Duration::from_secs(5);

/// The longest that a removal waits for the job's tasks: it is done to its end, whether
/// anybody waits or not.
const GONE_WITHIN_MAX: Duration = Duration::from_secs(120);

impl JobManager {
    /// `POST /v1/jobs/{job}/stop`.
    pub(crate) async fn stop_job(
        &self,
        principal: &Principal,
        StopQuery { wait }: StopQuery,
        text: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let job = self.find_to_end(principal, &text).await?;
        let mut commit = Commit::default();
        commit.edit(JobEdit::Stop(job));
        commit.operations.push(("stop_job", view(self, job).await?.reference()));
        let accepted = self.agent.commit(principal, commit, ack).await?;
        if wait == Some(true) {
            wait_until_stopped(self, job).await?;
        }
        if wait != Some(false) {
            self.confirm_job_ended(job).await?;
        }
        Ok((Completion::Accepted, accepted))
    }

    /// A removed job is reported as missing only once its tasks have ended.
    async fn find_to_end(&self, principal: &Principal, text: &str) -> Result<JobId, ServiceError> {
        let found = find::exact(self, (principal, Role::Deployer), text).await;
        if found.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            self.confirm_removed_ended(principal, text).await?;
        }
        found
    }

    /// `POST /v1/jobs/{job}/start`: continues a job that is over with a new one of the same origin.
    pub(crate) async fn start_job(
        &self,
        principal: &Principal,
        text: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let named = find::job(self, (principal, Role::Deployer), &text).await?;
        let latest = move |core: &Core, _| {
            let state = core.state();
            let job = state
                .lineage(&named)
                .pop()
                .filter(|it| state.job(it).is_some_and(|it| !it.removed))?;
            let mut specs =
                state.lineage(&job).into_iter().rev().filter_map(|it| state.spec_of(&it));
            let is_held_now = state.spec_of(&job).is_some_and(|it| it.1.is_held());
            // A held job ends within moments, and the start waits for that.
            Some((
                job,
                specs.find(|it| !it.1.is_held())?.1.as_asked(),
                is_held_now || core.is_over(&job),
            ))
        };
        let (job, spec, is_over) =
            self.agent.store.look(latest).await?.ok_or_else(|| ServiceError::no_such_job(&text))?;
        let name = spec.reference();
        if !is_over {
            let notices = vec![format!("{name} is already started")];
            let (durable, on) = (Durable::Local, vec![self.agent.facts.name.clone()]);
            return Ok((Completion::Done, Accepted { job, name, durable, on, notices }));
        }
        crate::objects::references::check_networks(&self.agent, &spec).await?;
        self.continue_job(&principal.relayed(), job, spec, ack).await
    }

    /// Submits `spec` as the successor of a job that is over, so that it gets that job's storage.
    pub(crate) async fn continue_job(
        &self,
        principal: &Principal,
        job: JobId,
        spec: JobSpec,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let mut commit = Commit::default();
        self.stage_successor(principal, (job, spec), &mut commit).await?;
        Ok((Completion::Accepted, self.agent.commit(principal, commit, ack).await?))
    }

    /// `GET /v1/jobs/{job}/launch`.
    pub(crate) async fn wait_for_launch(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<Launched, ServiceError> {
        let job = find::job(self, (principal, Role::Viewer), &text).await?;
        let (began, mut pulse) =
            (Instant::now(), Pulse::new(self.agent.store.watch(Interest::Job(job))));
        loop {
            pulse.turn().await;
            let state = self.agent.store.look(move |core, _| launched(core, &job)).await?;
            let limit = match state {
                Launched::Pending => PLACED_WITHIN,
                Launched::Starting { .. } => STARTED_WITHIN,
                Launched::Started | Launched::Failed { .. } => return Ok(state),
            };
            if !matches!(timeout_at(began + limit, pulse.changed()).await, Ok(Ok(()))) {
                return Ok(state);
            }
        }
    }

    /// `DELETE /v1/jobs/{job}`. Its container or Kubernetes object goes with it.
    pub(crate) async fn remove_job(
        &self,
        principal: &Principal,
        text: String,
        RemoveQuery { wait_s, volumes }: RemoveQuery,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let job = self.find_to_end(principal, &text).await?;
        let kept = if volumes { Vec::new() } else { self.keep_volumes(principal, job).await? };
        let mut retries = Retries::default();
        let mut accepted = loop {
            let result = self
                .agent
                .commit(
                    principal,
                    self.agent.store.read(move |reader| owners::removal(reader, job)).await??,
                    ack,
                )
                .await;
            if !retries.again(&result).await {
                break result?;
            }
        };
        if !kept.is_empty() {
            accepted.notices.push(format!(
                "its anonymous volumes stay until `volume rm` or `volume prune`: {}",
                few(kept).join(", ")
            ));
        }
        if let Some(seconds) = wait_s.filter(|seconds| *seconds > 0) {
            wait_for_tasks(self, job, Duration::from_secs(seconds).min(GONE_WITHIN_MAX)).await?;
        }
        if wait_s != Some(0) {
            self.confirm_job_ended(job).await?;
        }
        Ok((Completion::Accepted, accepted))
    }

    /// Saves the anonymous volumes that a job's removal would delete, or fails. Returns their references.
    async fn keep_volumes(
        &self,
        principal: &Principal,
        job: JobId,
    ) -> Result<Vec<String>, ServiceError> {
        let at_stake = move |core: &Core, _| {
            let state = core.state();
            let (_, spec) =
                state.spec_of(&job).filter(|(_, spec)| !has_disposable_volumes(spec))?;
            let mut later =
                state.lineage(&job).into_iter().skip_while(|other| *other != job).skip(1);
            let is_last = later.all(|other| state.job(&other).is_none_or(|intent| intent.removed));
            is_last.then(|| {
                (state.origin(&job), spec.has_unrecorded_volumes(), spec.has_anonymous_volumes())
            })
        };
        let Some((origin, is_unlisted, has_any)) = self.agent.store.look(at_stake).await? else {
            return Ok(Vec::new());
        };
        self.agent.admission(principal, move |rules| rules.existing_job(&job)).await??;
        if is_unlisted {
            let complaint =
                Complaint::new("anonymous_volumes", "cannot keep the job's anonymous volumes")
                    .because("those of a global service or an array do not outlive it")
                    .hint("delete them with --volumes, or keep them with `starling stop`");
            return Err(ServiceError::conflict(complaint));
        }
        self.volumes.keep_anonymous(origin, has_any).await
    }
}

/// As with `docker run --rm` and under Kubernetes, these volumes always go with their task.
fn has_disposable_volumes(spec: &JobSpec) -> bool {
    let mut tasks = spec.groups.iter().flat_map(|group| &group.tasks);
    spec.remove
        || spec.run_of.is_some()
        || spec.schedule.is_some()
        || tasks.any(|task| task.pod.is_some())
}

/// Waits for the tasks on reachable nodes.
pub(crate) async fn wait_until_stopped(
    manager: &JobManager,
    job: JobId,
) -> Result<(), ServiceError> {
    let grace = move |core: &Core, _| {
        core.state().spec_of(&job)?.1.groups.iter().map(GroupSpec::grace_ms).max()
    };
    let grace = Duration::from_millis(manager.agent.store.look(grace).await?.unwrap_or(0));
    wait_for_tasks(manager, job, grace + STOP_MARGIN).await
}

async fn wait_for_tasks(
    manager: &JobManager,
    job: JobId,
    limit: Duration,
) -> Result<(), ServiceError> {
    let Some(node) = left(manager, job, limit).await?.pop_first() else {
        return Ok(());
    };
    let complaint = Complaint::new("timeout", "the job is still stopping")
        .because(format!("node {node} has not reported the end of its tasks"))
        .hint(format!("check its agent with `starling node inspect {node}`"));
    Err(ServiceError::new(ErrorKind::Timeout, complaint))
}

/// The result of the first slot that has one.
fn launched(core: &Core, job: &JobId) -> Launched {
    let state = core.state();
    let Some((_, spec)) = state.spec_of(job) else { return Launched::Started };
    let ended = |node, end: &TaskEnd| match end {
        TaskEnd::NotStarted { code, reason } => Launched::Failed {
            node: core.node_name(node),
            exit_code: *code,
            reason: reason.clone(),
            will_retry: !core.is_over(job),
        },
        _ => Launched::Started,
    };
    let mut result = if state.wants_any(job) { Launched::Pending } else { Launched::Started };
    for slot in spec.slots(job) {
        for (node, claim) in state.claims(&slot) {
            match &claim.state {
                ClaimState::Starting => result = Launched::Starting { node: core.node_name(node) },
                ClaimState::Waiting { last } => return ended(node, last),
                ClaimState::Running | ClaimState::Stopping => return Launched::Started,
            }
        }
        if let Some((rank, outcome)) = state.outcomes(&slot).find(|(_, it)| it.end.is_final()) {
            return ended(&rank.node, &outcome.end);
        }
    }
    result
}

/// Waits until no member has a task of a job any more; the names of those that still have one
/// when the time is over. One that is lost is not waited for.
pub(crate) async fn left(
    manager: &JobManager,
    job: JobId,
    limit: Duration,
) -> Result<BTreeSet<String>, ServiceError> {
    let deadline = Instant::now() + limit;
    let mut pulse = Pulse::new(manager.agent.store.watch(Interest::Job(job)));
    loop {
        pulse.turn().await;
        let having = move |core: &Core, _| {
            let views = core.task_views(&job, Ended::Hidden).into_iter();
            let held = views.filter(|task| task.node.is_some_and(|node| !core.is_lost(&node)));
            // The views omit the replicas that were scaled away.
            let groups = core.state().spec_of(&job).into_iter().flat_map(|(_, spec)| &spec.groups);
            let claims = groups.flat_map(|group| core.state().claims_in(job, &group.name));
            let surplus = claims.filter(|(node, claim)| !core.is_claim_lost(node, claim));
            let names = surplus.map(|(node, _)| core.node_name(node));
            held.map(|task| task.node_name).chain(names).collect::<BTreeSet<_>>()
        };
        let left = manager.agent.store.look(having).await?;
        if left.is_empty() {
            return Ok(left);
        }
        let changed = timeout_at(deadline, pulse.changed()).await;
        if !matches!(changed, Ok(Ok(()))) {
            return Ok(left);
        }
    }
}
