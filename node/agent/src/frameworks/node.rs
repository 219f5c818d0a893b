//! A node's end of the links from gateways, and the effects of its core's offers.

use axum::extract::{Request, State};
use axum::response::Response;
use gossip_core::id::JobId;
use gossip_core::resource_set::{ResourceSet, volume_name};
use gossip_core::spec::TaskSpec;
use hyper_util::rt::TokioIo;
use starling_core::Core;
use starling_core::worker::frameworks::protocol::{
    Call, Event, ExecutorEvent, FrameworkEffect, FrameworkInput, Link, Operation, Reason, Status,
    Subscriber, Task, TaskState,
};
use starling_core::worker::ledger::AllocationId;
use tokio::io::{AsyncRead, AsyncWrite};

use super::store::Store;
use super::{Effects, Frameworks, queue, record};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::host::launch::{naming, request};
use crate::images::manage;
use crate::peer::frames;
use crate::peer::http::{switching, upgrade};

/// The most effects whose streams are written at once, and the most acknowledgements of one step.
const BATCH_MAX: usize = 1024;
/// All later effects wait for it.
const RESIZE_WITHIN: std::time::Duration = std::time::Duration::from_secs(2);

/// `GET /v1/local/frameworks/link`.
pub(super) async fn accept_link(
    State(frameworks): State<Frameworks>,
    request: Request,
) -> Result<Response, ServiceError> {
    let upgrade = upgrade(request)?;
    frameworks.agent.tasks.clone().spawn(async move {
        if let Ok(stream) = upgrade.await {
            serve_link(frameworks, TokioIo::new(stream)).await;
        }
    });
    Ok(switching())
}

/// Reads a `Subscriber` and then calls, and writes events.
pub(super) async fn serve_link(frameworks: Frameworks, stream: impl AsyncRead + AsyncWrite) {
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = tokio::io::BufReader::new(reader);
    let (link, (sender, mut events)) = (rand::random(), queue::channel());
    frameworks.hub.links.lock().insert(link, sender);
    let read = async {
        let subscriber: Subscriber = frames::read(&mut reader).await.ok()?;
        let id = subscriber.framework.clone();
        let stored = frameworks
            .agent
            .store
            .look(move |core, _| record::find(core.state(), &id))
            .await
            .ok()?;
        // The core compares only with open links, and the later subscription may have none here.
        if subscriber.precedes(stored.map(|record| record.session)) {
            return None;
        }
        frameworks.agent.store.framework(FrameworkInput::Attach(link, subscriber)).await.ok()?;
        let mut acks = Vec::new();
        while let Ok(call) = frames::read(&mut reader).await {
            let other = match call {
                Call::Acknowledge { uuid } => {
                    acks.push(uuid);
                    None
                }
                other => Some(other),
            };
            if !acks.is_empty()
                && (other.is_some() || reader.buffer().is_empty() || acks.len() >= BATCH_MAX)
            {
                let input = FrameworkInput::Acknowledged(link, std::mem::take(&mut acks));
                frameworks.agent.store.framework(input).await.ok()?;
            }
            if let Some(mut call) = other {
                prepare(&frameworks, link, &mut call).await;
                frameworks.agent.store.framework(FrameworkInput::Call(link, call)).await.ok()?;
            }
        }
        Some(())
    };
    let write = async {
        while let Some(batch) = events.next_batch().await
            && frames::write_many(&mut writer, batch).await.is_ok()
        {}
    };
    tokio::select! {
        _ = read => {}
        () = write => {}
        () = frameworks.agent.stop.cancelled() => {}
    }
    frameworks.hub.links.lock().remove(&link);
    let _shutting_down = frameworks.agent.store.framework(FrameworkInput::Detach(link)).await;
}

/// Pins the images of the tasks to launch, and takes out the launches for which that fails.
async fn prepare(frameworks: &Frameworks, link: Link, call: &mut Call) {
    let Call::Accept { offers, operations, .. } = call else { return };
    let mut is_extended = false;
    for mut operation in std::mem::take(operations) {
        if let Operation::Launch { executor, tasks, .. } = &mut operation {
            let mut outcome = Ok(());
            for task in tasks.iter_mut().chain(executor.as_deref_mut()) {
                let needs_more = task
                    .spec
                    .tasks_mut()
                    .any(|it| it.run.image().is_some() || !it.object_refs.is_empty());
                if needs_more && !std::mem::replace(&mut is_extended, true) {
                    let extend =
                        FrameworkInput::Call(link, Call::Extend { offers: offers.clone() });
                    let _shutting_down = frameworks.agent.store.framework(extend).await;
                }
                if needs_more && outcome.is_ok() {
                    outcome = pin(frameworks, task).await;
                }
            }
            if let Err(error) = outcome {
                let why = error.one_line();
                for info in tasks.iter().flat_map(Task::info) {
                    let status = Status::new(info.id.clone(), TaskState::Failed, wall_now());
                    let event = Event::Update(status.because(Reason::ContainerLaunchFailed, &why));
                    frameworks.hub.perform(FrameworkEffect::ToScheduler(link, event));
                }
                continue;
            }
        }
        operations.push(operation);
    }
}

async fn pin(frameworks: &Frameworks, task: &mut Task) -> Result<(), ServiceError> {
    crate::jobs::stage::check_references(&frameworks.jobs, &task.spec, &Default::default()).await?;
    let author =
        Principal::deployer(&task.spec.owner, task.spec.confined.then_some(&task.spec.namespace));
    manage::pin(&frameworks.images, &author, &mut task.spec).await?;
    manage::apply_config(&frameworks.images, &mut task.spec).await.map(drop)
}

pub(super) async fn perform_effects(
    frameworks: Frameworks,
    mut store: Store,
    mut effects: Effects,
) {
    let mut batch = Vec::new();
    while frameworks.agent.stop.run_until_cancelled(effects.recv_many(&mut batch, BATCH_MAX)).await
        > Some(0)
    {
        let stored = batch.extract_if(.., |it| matches!(it, FrameworkEffect::Store(_)));
        let streams: Vec<_> = stored
            .filter_map(|it| if let FrameworkEffect::Store(it) = it { Some(*it) } else { None })
            .collect();
        if !streams.is_empty() {
            if let Some(mut jobs) = store.due_for_review() {
                let gone = move |core: &Core, _| {
                    jobs.retain(|job: &JobId| core.state().job(job).is_none_or(|it| it.removed));
                    jobs
                };
                store.forget(&frameworks.agent.store.look(gone).await.unwrap_or_default());
            }
            let write = move || (store.write(streams), store);
            let Ok((written, back)) = tokio::task::spawn_blocking(write).await else { return };
            store = back;
            if let Err(error) = written {
                tracing::warn!(%error, "cannot store status updates; a restart may repeat them");
            }
        }
        for effect in batch.drain(..) {
            perform(&frameworks, effect).await;
        }
    }
}

/// A peer that does not read is disconnected. It gets the pending updates again when it returns.
async fn perform(frameworks: &Frameworks, effect: FrameworkEffect) {
    let hub = &frameworks.hub;
    match effect {
        FrameworkEffect::ToScheduler(link, event) => {
            let (mut links, bytes) = (hub.links.lock(), event_bytes(&event));
            if links.get(&link).is_some_and(|it| !it.try_send(event, bytes)) {
                links.remove(&link);
            }
        }
        FrameworkEffect::ToExecutor(job, event) => {
            let bytes = match &event {
                ExecutorEvent::Subscribed(it)
                | ExecutorEvent::Launch(it)
                | ExecutorEvent::Message(it) => it.len(),
                _ => 0,
            };
            let mut executors = hub.executors.lock();
            if executors.get(&job).is_some_and(|it| !it.try_send(event, bytes)) {
                executors.remove(&job);
            }
        }
        FrameworkEffect::CloseLink(link) => _ = hub.links.lock().remove(&link),
        FrameworkEffect::CloseExecutor(job) => _ = hub.executors.lock().remove(&job),
        FrameworkEffect::Destroyed(volumes) => {
            _ = frameworks.agent.tasks.spawn(destroy(frameworks.clone(), volumes))
        }
        FrameworkEffect::Resize(id, task) => {
            if let Err(error) = resize(frameworks, &id, &task).await {
                tracing::warn!(job = %id.slot.job.short(), %error, "cannot change an executor's limits");
            }
        }
        FrameworkEffect::Store(_) => {}
    }
}

async fn resize(
    frameworks: &Frameworks,
    id: &AllocationId,
    task: &TaskSpec,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let (name, limits) =
        (naming::task_id(id, 0).ok_or("invalid task id")?, request::host_limits(task).await?);
    Ok(tokio::time::timeout(RESIZE_WITHIN, frameworks.agent.runtime.set_limits(&name, limits))
        .await??)
}

pub(super) fn event_bytes(event: &Event) -> usize {
    match event {
        Event::Update(status) => status_bytes(status),
        Event::Attached(all) => all.iter().map(status_bytes).sum(),
        Event::Message { data, .. } => data.len(),
        Event::Offer(_) | Event::Rescind(_) | Event::ExecutorEnded { .. } => 0,
    }
}

pub(super) fn status_bytes(it: &Status) -> usize {
    it.task.len() + it.payload.iter().chain(&it.message).map(String::len).sum::<usize>()
}

async fn destroy(frameworks: Frameworks, volumes: ResourceSet) {
    for it in volumes.parts().flat_map(|(it, _)| it) {
        let Some(volume) = &it.volume else { continue };
        let name = format!(
            "{}/{}",
            it.namespace,
            volume_name(&frameworks.agent.facts.node, &it.role, volume)
        );
        let principal = Principal::admin(format!("role:{}", it.role));
        // The journal may still show the reservation that the framework has just destroyed.
        let query =
            starling_api::volumes::RemoveVolumeQuery { node: None, all_nodes: true, force: true };
        // A volume that no task ever used does not exist.
        if let Err(error) = frameworks.volumes.remove_volume(&principal, &name, query).await {
            tracing::info!(name, why = error.one_line(), "a destroyed volume was not removed");
        }
    }
}
