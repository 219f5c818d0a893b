//! Access to the files of a container, whether it runs or not.
//!
//! A container that does not run is continued by a held job, which mounts its writable layer and
//! its volumes but never runs the program. The scheduler thus finds the data as for a start.

pub(super) mod archive;
pub(super) mod commit;

use std::sync::Arc;

use gossip_core::container::{MountSpec, NetworkSpec};
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::id::NodeId;
use gossip_core::spec::{JobKind, JobSpec, OnLoss, Program, TaskSpec, UpdateSpec};
use starling_agent::containers::Container;
use starling_api::frameworks::docker::Record;
use starling_api::session::Opening;
use tokio::io::DuplexStream;
use tokio::sync::OwnedMutexGuard;

use super::console::Console;
use super::{Call, Refusal, lifecycle};
use crate::streams;

/// Ends a held job whose agent died before it could.
const HELD_MS_MAX: u64 = 6 * 3600 * 1000;

/// A start of the container waits until this is dropped.
pub(super) struct Access {
    call: Call,
    task: String,
    /// Set if a held job may have been submitted: the container's id, and its lock.
    held: Option<(String, Arc<Console>, OwnedMutexGuard<()>)>,
}

impl Access {
    pub(super) async fn to(call: &Call, it: &Container) -> Result<Self, Refusal> {
        let console = call.engine.consoles.of(&it.id);
        let alone = Arc::clone(&console.files).lock_owned().await;
        let it = call.container(&it.id).await?;
        let Some(record) = it.record.as_ref().filter(|_| !it.is_active()) else {
            return Ok(Self { call: call.clone(), task: it.running_task()?, held: None });
        };
        let held = Some((it.id.clone(), console, alone));
        let mut access = Self { call: call.clone(), task: String::new(), held };
        let job = lifecycle::submit(call, &it, held_spec(call, &it, record).await?).await?;
        lifecycle::launched(call, job).await?;
        access.task = job.to_string();
        Ok(access)
    }

    pub(super) async fn open(&self, opening: Opening) -> Result<DuplexStream, Refusal> {
        Ok(streams::open(&self.call.service, &self.call.principal, &self.task, opening).await?)
    }
}

impl Drop for Access {
    fn drop(&mut self) {
        let (call, Some((id, console, alone))) = (self.call.clone(), self.held.take()) else {
            return;
        };
        self.call.service.tracker().spawn(async move {
            let _locked = (console, alone);
            let release = async { lifecycle::release(&call, &call.container(&id).await?).await };
            if let Err(Refusal(_, why)) = release.await {
                tracing::debug!(why, id, "the container's next start ends its held job");
            }
        });
    }
}

async fn held_spec(call: &Call, it: &Container, record: &Record) -> Result<JobSpec, Refusal> {
    let mut next = lifecycle::next_spec(call, it, record, &call.containers().await?).await;
    // Access to the files needs the right to start the container.
    if let Ok(spec) = &mut next {
        call.principal.admit(spec)?;
    }
    // Any other spec might select another layer, which would replace this one.
    let (mut spec, home) = match &it.last {
        Some(last) if last.writer.home.is_some() => (last.writer.spec.as_asked(), last.writer.home),
        _ => (next?, None),
    };
    call.principal.admit(&mut spec)?;
    hold(&mut spec, home);
    Ok(spec)
}

/// Keeps what selects the container's files, and what the node of a first start must offer.
fn hold(spec: &mut JobSpec, home: Option<NodeId>) {
    (spec.kind, spec.on_loss, spec.reruns) = (JobKind::Batch, OnLoss::Wait, Some(0));
    spec.update = UpdateSpec { anew: spec.update.anew, ..UpdateSpec::default() };
    for group in &mut spec.groups {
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
            health: Some(HealthSpec { test: Some(HealthTest::None), ..HealthSpec::default() }),
            ..TaskSpec::of(task.run.clone())
        };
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
