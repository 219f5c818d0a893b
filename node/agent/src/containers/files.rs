//! Access to the files of a container, whether it runs or not.
//!
//! A container that does not run is continued by a held job, which mounts its writable layer and
//! its volumes but never runs the program. The scheduler thus finds the data as for a start.

use gossip_core::container::{MountSpec, NetworkSpec};
use gossip_core::id::{JobId, NodeId};
use gossip_core::spec::{JobKind, JobSpec, OnLoss, Program, TaskSpec, UpdateSpec};
use starling_api::frameworks::health_check::HealthCheck;

use super::{Container, Containers, Locked};
use crate::access::Principal;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::store::Commit;

/// Ends a held job whose agent died before it could.
const HELD_MS_MAX: u64 = 6 * 3600 * 1000;

/// A start of the container waits until this is dropped.
#[derive(Debug)]
pub struct Files {
    /// The task in which to open a session.
    pub task: String,
    held: Option<(Containers, Locked, JobId)>,
}

impl Containers {
    pub(crate) async fn open_container_files(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<Files, ServiceError> {
        let locked = self.lock_container(principal, container).await?;
        let Some(record) = locked.record.as_ref().filter(|_| !locked.is_active()) else {
            return Ok(Files { task: locked.running_task()?, held: None });
        };
        let (mut spec, home) =
            match (self.next_spec(principal, &locked, record).await, &locked.last) {
                // Access to the files needs the right to start the container.
                (Err(error), _) if error.kind() == ErrorKind::Forbidden => return Err(error),
                // Any other spec might select another layer, which would replace this one.
                (_, Some(last)) if last.writer.home.is_some() => {
                    (last.writer.spec.as_asked(), last.writer.home)
                }
                (next, _) => (next?, None),
            };
        self.agent.check_job(principal, &mut spec).await?;
        hold(&mut spec, home);
        // The job is ended even if the caller leaves while it is being submitted.
        let (containers, caller) = (self.clone(), principal.clone());
        let submit = async move {
            let job = containers.submit_next(&caller, &locked, spec, Commit::default()).await?;
            Ok::<_, ServiceError>((
                job,
                Files { task: job.to_string(), held: Some((containers, locked, job)) },
            ))
        };
        let (job, files) = self.agent.tasks.spawn(submit).await.map_err(|_cancelled| Gone)??;
        self.wait_until_launched(principal, job).await.map(|()| files)
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        let Some((containers, locked, job)) = self.held.take() else { return };
        containers.agent.tasks.clone().spawn(async move {
            if let Err(error) = containers.end_job(&containers.agent.own_principal(), job).await {
                tracing::debug!(
                    error = error.one_line(),
                    locked.id,
                    "the next start ends the held job"
                );
            }
            drop(locked);
        });
    }
}

/// Keeps what selects the container's files, and what the node of a first start must offer.
pub fn hold(spec: &mut JobSpec, home: Option<NodeId>) {
    (spec.kind, spec.on_loss, spec.reruns) = (JobKind::Batch, OnLoss::Wait, Some(0));
    spec.update = UpdateSpec { anew: spec.update.anew, ..UpdateSpec::default() };
    for group in &mut spec.groups {
        group.count = 1;
        // Elsewhere it would get an empty layer in place of its own.
        if let Some(there) = home.and_then(|node| format!("node.id=={node}").parse().ok()) {
            group.constraints = vec![there];
        }
    }
    for task in spec.tasks_mut() {
        let mut held = TaskSpec {
            env: task.env.clone(),
            stop_signal: Some("SIGKILL".to_owned()),
            time_limit_ms: Some(HELD_MS_MAX),
            health: Some(HealthCheck::disabled()),
            ..TaskSpec::of(task.run.clone())
        };
        // The policy of its namespace may require one.
        held.limits.memory_bytes = task.limits.memory_bytes;
        if home.is_none() {
            (held.resources, held.gpus) = (task.resources, task.gpus.clone());
        }
        if let Program::Container(own) = &mut held.run {
            if home.is_some() || !matches!(own.network, NetworkSpec::Job(_)) {
                own.network = NetworkSpec::None;
            }
            (own.held, own.init, own.publish_all) = (true, false, false);
            (own.ports, own.networking, own.names, own.sysctls) = Default::default();
            own.mounts.retain(|it| !matches!(it, MountSpec::Tmpfs { .. }));
        }
        *task = held;
    }
}
