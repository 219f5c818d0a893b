//! Starts tasks through the runtime and stops them, as the core decided.
//!
//! A task over an image waits for the image. Whatever comes of a start is an input for the core, which is told whether
//! the machine is to blame; a stop is tried until it is heard. Neither ever decides anything.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use gossip_core::container::MountSpec;
use gossip_core::fact::TaskEnd;
use gossip_core::spec::Program;
use runtime::image::{Held, ImageConfig};
use runtime::{ControlError, LaunchError, Runtime, StartFault, TaskId};
use starling_core::effect::{Input, Launch, VolumeChange};
use starling_core::ledger::AllocationId;
use tokio_util::sync::CancellationToken;

use super::Launcher;
use crate::host::clock::wall_now;
use crate::host::grants::{Grant, Grants, fingerprint};
use crate::host::launch::request::{self, Here};
use crate::host::launch::storage::Storage;
use crate::host::launch::{naming, words};
use crate::images::{Wanted, in_store};
use crate::objects::delivery;

/// The pauses between two tries to stop a task: they double.
const STOP_RETRY: Duration = Duration::from_millis(20);
const STOP_RETRY_MAX: Duration = Duration::from_secs(2);

/// What helps where an image does not fit.
const MAKE_ROOM: &str =
    "starling image prune frees disk space on the node (-a includes tagged images)";

/// A launch that is not over, as it can be told of what is decided meanwhile.
#[derive(Clone, Debug)]
pub(crate) struct UnderWay {
    /// Calls it off while its image is brought; from then on the runtime is told.
    pub(crate) stop: CancellationToken,
    /// When its task is killed, in nanoseconds of `CLOCK_BOOTTIME`; 0 for never.
    ends: Arc<AtomicU64>,
}

impl UnderWay {
    pub(crate) fn new(ends: Option<u64>) -> Self {
        let ends = Arc::new(AtomicU64::new(ends.unwrap_or(0)));
        Self { stop: CancellationToken::new(), ends }
    }

    pub(crate) fn prolong(&self, boot_ns: u64) {
        self.ends.store(boot_ns, Ordering::Relaxed);
    }

    fn ends(&self) -> Option<u64> {
        Some(self.ends.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }
}

/// Starts an allocation's task, or a sidecar of it; the answer for the core, as if it were the former.
#[tracing::instrument(skip_all, fields(job = %launch.id.slot.job.short(), replica = launch.id.slot.index))]
pub(crate) async fn launch(
    launcher: Launcher,
    here: Here,
    mut launch: Launch,
    (sidecar, start): (Option<&str>, u32),
    storage: Storage,
    under_way: UnderWay,
) -> Input {
    let id = launch.id.clone();
    let runtime = launcher.agent.runtime.clone();
    let not_started = |code, reason: String| TaskEnd::NotStarted { code, reason };
    let Some(task) = naming::part_id(&id, sidecar, start) else {
        let end = not_started(125, "invalid task id".to_owned());
        return Input::Ended { id, end };
    };
    if sidecar.is_none()
        && start > 0
        && let Some(end) = end_before_update(&launcher, &id).await
    {
        return Input::Ended { id, end };
    }
    under_way
        .stop
        .run_until_cancelled(forget_old_starts(&runtime, &id, sidecar, (start, launch.streak)))
        .await;
    let brought = tokio::select! {
        brought = bring(&launcher, &launch) => brought,
        () = under_way.stop.cancelled() => {
            let reason = "it was stopped before its image was fetched".to_owned();
            return Input::Ended { id, end: TaskEnd::Lost { reason } };
        }
    };
    // The image stays while this is held, until the runtime holds it for the task.
    let (config, _held) = match brought {
        Ok(brought) => brought,
        Err(fault) => return fault.input(id),
    };
    if let Program::Container(container) = &mut launch.task.run {
        container.use_live_paths(&launcher.agent.facts.node);
        // Without the node's time zone file, the image's applies.
        container.mounts.retain(|mount| !matches!(mount, MountSpec::Bind { source, .. } if mount.is_on_every_node() && !std::path::Path::new(source).exists()));
    }
    if launch.task.run.container().is_some_and(|container| !container.held)
        && under_way
            .stop
            .run_until_cancelled(super::project::await_dependencies(&launcher.agent, &launch))
            .await
            .is_none()
    {
        let reason = "it was stopped before its dependencies were ready".to_owned();
        return Input::Ended { id, end: TaskEnd::Lost { reason } };
    }
    let here = here.with_grant(grant(&launcher, &launch).await);
    let request = async {
        let sources = bind_sources(&launcher, &launch, &storage).await;
        request::create_sources(&launch.task, &sources, &here).await?;
        request::of(&launch, &here, task, &config).await
    };
    let mut request = match request.await {
        Ok(request) => request,
        Err(flaw) => {
            let end = words::not_started(125, flaw.word, &flaw.what, flaw.hint.as_deref());
            let fault = if flaw.is_hosts { Fault::Machines(end) } else { Fault::Tasks(end) };
            return fault.input(id);
        }
    };
    let is_listed = storage.is_listed;
    let names = storage.apply(&mut request, &launch.task, &config);
    if is_listed && !names.is_empty() {
        let register = VolumeChange::Register { slot: id.slot.clone(), names };
        // Without the record the replica still stays on this node, by its last placement.
        if crate::volumes::change(&launcher.volumes, register).await.is_err() {
            tracing::warn!("cannot list the task's anonymous volumes");
        }
    }
    if let Err(error) = super::sandbox::provide(&launcher, &launch, &mut request).await {
        return Fault::Machines(not_started(125, format!("cannot prepare the sandbox: {error}")))
            .input(id);
    }
    if let Err(error) = super::tmpfs_volumes::provide(&launcher.agent, &launch, &mut request).await
    {
        return Fault::Machines(not_started(125, format!("cannot mount a tmpfs volume: {error}")))
            .input(id);
    }
    // The network's plan must have the API's port before the pod starts.
    if launch.task.pod.as_ref().is_some_and(|pod| pod.account.is_some())
        && let Err(error) = super::pod::credentials::open_listener(&launcher).await
    {
        return Fault::Machines(not_started(
            125,
            format!("cannot serve the Kubernetes API: {error}"),
        ))
        .input(id);
    }
    if let Err(reason) = crate::network::provide(&launcher.network, &launch, &mut request).await {
        return Fault::Machines(not_started(125, naming::short(&reason))).input(id);
    }
    let _shipped = match under_way
        .stop
        .run_until_cancelled(super::provided::provide(&launcher, &launch, &mut request))
        .await
    {
        Some(Ok(held)) => held,
        Some(Err(reason)) => {
            return Fault::Machines(not_started(125, naming::short(&reason))).input(id);
        }
        None => {
            let reason = "it was stopped before its files arrived".to_owned();
            return Input::Ended { id, end: TaskEnd::Lost { reason } };
        }
    };
    if !launch.task.object_refs.is_empty() {
        let provided = delivery::provide(&launcher.agent, &launch, sidecar, &mut request);
        match under_way.stop.run_until_cancelled(provided).await {
            Some(Ok(())) => {}
            Some(Err(reason)) => {
                return Fault::Machines(not_started(125, naming::short(&reason))).input(id);
            }
            None => {
                let reason = "it was stopped before its secrets arrived".to_owned();
                return Input::Ended { id, end: TaskEnd::Lost { reason } };
            }
        }
    }
    let _shares = match under_way
        .stop
        .run_until_cancelled(super::shares::provide(&runtime, &launch, &mut request))
        .await
    {
        Some(Ok(mounted)) => mounted,
        Some(Err(end)) => return Input::Ended { id, end },
        None => {
            let reason = "it was stopped before its shares were mounted".to_owned();
            return Input::Ended { id, end: TaskEnd::Lost { reason } };
        }
    };
    let mut sub_paths = super::pod::volumes::SubPaths::new();
    if let Some(pod) = &launch.task.pod {
        let provided =
            Box::pin(super::pod::provide(&launcher, (&launch, pod), sidecar, &mut request));
        match under_way.stop.run_until_cancelled(provided).await.unwrap_or(Err(TaskEnd::Stopped)) {
            Ok(paths) => sub_paths = paths,
            Err(end) => return Input::Ended { id, end },
        }
    }
    let leased = crate::volumes::directories::await_leases(&launcher.volumes, &id);
    if under_way.stop.run_until_cancelled(leased).await.is_none() {
        let reason = "it was stopped before its volume had a lease".to_owned();
        return Input::Ended { id, end: TaskEnd::Lost { reason } };
    }
    // Last, so that a task which fails earlier leaves no new volume on this node.
    if let Err(error) =
        crate::volumes::directories::provide(&launcher.volumes, &id, &mut request).await
    {
        let reason = naming::short(&error.one_line());
        // The core has already withdrawn a task whose volume is missing, and that task waits.
        return Fault::Machines(not_started(125, reason)).input(id);
    }
    let narrowed = async {
        super::project::check_originals(&launcher.agent, &launch).await?;
        super::project::narrow_mounts(&launcher.agent, &launch, &mut request).await?;
        super::pod::volumes::provide(&launcher, &launch, sub_paths, &mut request).await
    };
    if let Err(error) = narrowed.await {
        return Fault::Tasks(not_started(
            125,
            naming::short(&format!("cannot prepare its volumes: {error}")),
        ))
        .input(id);
    }
    if let Err(error) = super::sandbox::give_volumes(&launcher, &launch, &mut request).await {
        return Fault::Tasks(not_started(125, format!("cannot prepare its volumes: {error}")))
            .input(id);
    }
    if !launch.task.downloads().is_empty()
        && let Err(end) =
            Box::pin(super::fetch::run(&runtime, (&launch, &here), &mut request, &under_way.stop))
                .await
    {
        super::fetch::clean_up(&launcher, &request.id);
        return Input::Ended { id, end };
    }
    // It may have been prolonged while its image came.
    request.deadline_boot_ns = under_way.ends();
    let task = request.id.clone();
    let launched = runtime.launch(request).await;
    if !launch.task.downloads().is_empty() {
        super::fetch::clean_up(&launcher, &task);
    }
    match launched {
        Ok(_pid) => {
            let _nobody_listens =
                launcher.started.send((wall_now(), (task, id.clone(), launch.generation)));
            Input::Started(id)
        }
        // It had no leave to begin any more, and is no worse for that.
        Err(LaunchError::NotStarted { fault: StartFault::Interrupted, .. })
            if under_way.ends().is_some() =>
        {
            Input::Ended { id, end: TaskEnd::Expired }
        }
        Err(LaunchError::NotStarted { fault, reason, detail }) => {
            // A kernel with an emulator starts them all the same: it is judged by what it did.
            if fault == StartFault::UnknownFormat
                && let Some(end) = words::strange_end(&config.platform())
            {
                return Input::Ended { id, end };
            }
            let is_machines = words::blames_the_machine(fault, detail.as_deref());
            let end = naming::task_end(&runtime::End::NotStarted { fault, reason, detail });
            let fault = if is_machines { Fault::Machines(end) } else { Fault::Tasks(end) };
            fault.input(id)
        }
        Err(LaunchError::Lost { end }) => Input::Ended { id, end: naming::task_end(&end) },
        // Whatever has this name was not found when the agent started, so nobody watches it.
        Err(error @ LaunchError::Exists { .. }) => {
            Input::Ended { id, end: TaskEnd::Lost { reason: naming::short(&error.to_string()) } }
        }
        // The machine's fault, not the task's: it is tried again. Here, for nobody knows whether
        // it was begun.
        Err(
            other @ (LaunchError::Keeper { .. }
            | LaunchError::Io { .. }
            | LaunchError::Record { .. }
            | LaunchError::ShutDown),
        ) => Input::Ended {
            id,
            end: TaskEnd::Lost { reason: naming::short(&starling_api::text::chain(&other)) },
        },
        Err(other) => Input::Ended {
            id,
            end: not_started(125, naming::short(&starling_api::text::chain(&other))),
        },
    }
}

/// How the program ended, if `docker update` changed it while it ran. The old settings must not start it again.
async fn end_before_update(launcher: &Launcher, id: &AllocationId) -> Option<TaskEnd> {
    let (job, tender) = (id.slot.job, id.epoch.tender);
    let read = move |reader: crate::store::Reader<'_>| {
        let (generation, spec) = reader.core.state().spec_of(&job)?;
        let owner = reader.documents.owner_of(spec)?;
        Some(
            owner
                .record()?
                .update
                .as_ref()
                .filter(|update| {
                    update.job == job
                        && update.generation == generation.counter
                        && update.run.0 == tender
                })?
                .run
                .1,
        )
    };
    let run = naming::task_id(id, launcher.agent.store.read(read).await.ok()??)?;
    Some(naming::task_end(&launcher.agent.runtime.end(&run).await.ok()??))
}

/// This node's record for exactly this version of the job, if it uses host paths.
async fn grant(launcher: &Launcher, launch: &Launch) -> Option<Grant> {
    launch.task.run.container().filter(|own| !own.mounts.is_empty() || own.image().is_none())?;
    let (hash, group) = (launch.generation.spec, launch.id.slot.group.clone());
    let look = move |core: &starling_core::Core, _| {
        let spec = core.state().spec(&hash)?;
        let group = spec.group(&group)?;
        let mark = group.host_grant.filter(|mark| mark.node == core.me())?;
        let schedule = spec.run_of.and_then(|run| core.state().spec_of(&run.job));
        let job = schedule.map_or(spec, |(_, schedule)| schedule).reference();
        let only_holds = spec.is_held() && group.tasks.len() == 1;
        Some((
            if only_holds { mark.fingerprint } else { fingerprint(&core.me(), &job, group) },
            job,
        ))
    };
    let (name, job) = launcher.agent.store.look(look).await.ok()??;
    Grants::of(&launcher.agent.facts.data).get(&name).filter(|grant| grant.job == job)
}

/// Runs each to its end, in order. Returns the input for the core if the main task must not start.
pub(crate) async fn run_init_tasks(
    launcher: &Launcher,
    here: &Here,
    tasks: Vec<(Launch, Storage)>,
    start: u32,
    under_way: &UnderWay,
) -> Option<Input> {
    for (init, storage) in tasks {
        let (id, name, grace) = (
            init.id.clone(),
            init.task.name.clone(),
            Duration::from_millis(init.task.stop_grace_ms),
        );
        let task = naming::part_id(&id, Some(&name), start)?;
        match Box::pin(launch(
            launcher.clone(),
            here.clone(),
            init,
            (Some(&name), start),
            storage,
            under_way.clone(),
        ))
        .await
        {
            Input::Started(_) => {}
            failed => return Some(failed),
        }
        let end = match under_way
            .stop
            .run_until_cancelled(end_of(&launcher.agent.runtime, &task))
            .await
        {
            Some(Some(0)) => continue,
            Some(Some(code)) => TaskEnd::of_init_container(&name, code),
            Some(None) => TaskEnd::Lost { reason: format!("the init container {name} was lost") },
            None => {
                stop(launcher.agent.runtime.clone(), task.clone(), grace).await;
                end_of(&launcher.agent.runtime, &task).await;
                TaskEnd::Lost {
                    reason: format!("it was stopped while the init container {name} ran"),
                }
            }
        };
        return Some(Input::Ended { id, end });
    }
    None
}

/// Waits for a task's exit code.
pub(super) async fn end_of(runtime: &Runtime, task: &TaskId) -> Option<i32> {
    let mut pause = STOP_RETRY;
    loop {
        if let Some(end) = runtime.end(task).await.ok()? {
            return Some(end.exit_code());
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(Duration::from_millis(250));
    }
}

async fn bind_sources(launcher: &Launcher, launch: &Launch, storage: &Storage) -> request::Sources {
    if !launch.task.mounts().iter().any(|mount| matches!(mount, MountSpec::Bind { .. })) {
        return request::Sources::default();
    }
    let (launch, has_moved) = (launch.clone(), storage.has_moved);
    let select =
        move |core: &starling_core::Core, _| request::Sources::of(core, &launch, has_moved);
    launcher.agent.store.look(select).await.unwrap_or_default()
}

/// Why a task did not start, told apart by who is to blame.
enum Fault {
    /// The task, or nobody: it is no better elsewhere.
    Tasks(TaskEnd),
    /// This machine, and it never ran: another may well run it.
    Machines(TaskEnd),
}

impl Fault {
    fn input(self, id: AllocationId) -> Input {
        match self {
            Self::Tasks(end) => Input::Ended { id, end },
            Self::Machines(end) => Input::NotHere { id, end },
        }
    }
}

/// What the task's image says, with the image in hand; nothing for a task without one.
async fn bring(
    launcher: &Launcher,
    launch: &Launch,
) -> Result<(Arc<ImageConfig>, Option<Held>), Fault> {
    let Some(image) = launch.task.run.image() else { return Ok(Default::default()) };
    let failed = |what: &str, hint: Option<&str>| {
        let field = match launch.task.run {
            Program::Container(_) => "container.image",
            Program::Process { .. } => "process.files",
        };
        words::not_started(125, words::word(field), what, hint)
    };
    let Some(wanted) = Wanted::of(image) else {
        let what = "the job does not pin the image to an id";
        return Err(Fault::Tasks(failed(what, None)));
    };
    let held = launcher.images.bring(&wanted).await.map_err(|missing| {
        let why = missing.why.join("; ");
        let what = format!("cannot fetch {}: {why}", image.name);
        // The job is not to blame, and whoever has its image may be back in a moment.
        if missing.for_now {
            return Fault::Tasks(TaskEnd::Lost { reason: naming::short(&what) });
        }
        match missing.is_full {
            true => Fault::Machines(failed(&what, Some(MAKE_ROOM))),
            false => Fault::Tasks(failed(&what, None)),
        }
    })?;
    let config = in_store(&launcher.images, move |images| images.config(&wanted.id)).await;
    let config =
        config.map_err(|error| Fault::Tasks(failed(&starling_api::text::chain(&error), None)))?;
    Ok((config, Some(held)))
}

async fn forget_old_starts(
    runtime: &Runtime,
    id: &AllocationId,
    sidecar: Option<&str>,
    (start, streak): (u32, u32),
) {
    let earlier = naming::starts_of(runtime, (id.epoch.tender, id.slot.index), sidecar);
    let expired = super::remains::expired_starts(earlier, start, streak);
    for task in expired.into_iter().filter_map(|old| naming::part_id(id, sidecar, old)) {
        if let Ok(log) = runtime.logs(&task, runtime::LogRequest::default()).await {
            log.wait_until_read().await;
        }
        if let Err(error) = runtime.remove(&task).await {
            tracing::debug!(%task, %error, "an old start was not there to remove");
        }
    }
}

/// Says when a task is killed. It is said again long before that, so once is enough.
pub(crate) async fn prolong(runtime: Runtime, task: TaskId, boot_ns: u64) {
    if let Err(error) = runtime.set_deadline(&task, Some(boot_ns)).await {
        tracing::debug!(%task, error = starling_api::text::chain(&error), "its end stays as it was");
    }
}

/// Tells a task to stop, until it is told or gone; its end comes as an event of the runtime.
pub(crate) async fn stop(runtime: Runtime, task: TaskId, grace: Duration) {
    let mut pause = STOP_RETRY;
    loop {
        match runtime.stop(&task, grace).await {
            Ok(()) | Err(ControlError::Unknown { .. }) => return,
            // A launch that has not returned yet looks the same as an end.
            Err(ControlError::NotRunning { .. }) if pause >= STOP_RETRY_MAX => return,
            Err(ControlError::NotRunning { .. }) => {}
            Err(error) => {
                tracing::warn!(%task, error = starling_api::text::chain(&error), "cannot stop it; trying again");
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(STOP_RETRY_MAX);
    }
}
