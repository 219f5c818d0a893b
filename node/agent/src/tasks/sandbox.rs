//! Gives the task of a framework its sandbox, its variables and the executors' endpoint.

use std::net::{Ipv4Addr, SocketAddr};
use std::{fs, io};

use gossip_core::container::MountSpec;
use gossip_core::id::JobId;
use gossip_core::spec::FrameworkTaskKind;
use runtime::{Access, Mount, Place};
use rustix::fs::{Gid, Mode, Uid};
use starling_api::frameworks::{CONTAINER_SANDBOX, marathon};
use starling_core::effect::Launch;
use starling_core::worker::frameworks::SHUTDOWN_GRACE;
use tokio::net::TcpListener;

use super::{Launcher, Listener};
use crate::store::node_ip;

/// Running executors reconnect to the same port after the agent restarts.
const PORT_FILE: &str = "executor-port";

/// The runtime takes a volume with this form of name for the job's own, and removes it with the job.
pub(crate) fn volume(job: &JobId, index: u32) -> String {
    format!("{job}-{index:032x}")
}

/// Gives a task of a framework or of a Marathon app its sandbox and Mesos's variables.
pub(crate) async fn provide(
    launcher: &Launcher,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> io::Result<()> {
    let (task, id) = (&launch.task, &launch.id);
    if !task.is_mesos_task() {
        return Ok(());
    }
    let sandbox = match &mut request.place {
        Place::Container(container) => {
            let (name, store) =
                (volume(&id.slot.job, id.slot.index), launcher.agent.runtime.volume_store());
            if task.marathon.is_some() {
                // Each start is a new task.
                let (store, name) = (store.clone(), name.clone());
                tokio::task::spawn_blocking(move || {
                    store.identify(&name)?.map_or(Ok(()), |_| store.remove(&name))
                })
                .await??;
            }
            let own = name.clone();
            crate::volumes::directories::create_unlisted(&launcher.volumes, name.clone()).await?;
            // The image's user is not known here.
            let share = move || {
                io::Result::Ok(rustix::fs::fchmod(store.open(&own)?, Mode::from_raw_mode(0o1777))?)
            };
            tokio::task::spawn_blocking(share).await??;
            container.mounts.push(Mount::Volume {
                name,
                target: CONTAINER_SANDBOX.into(),
                access: Access::Write,
            });
            let is_unset = request.directory.as_ref().is_none_or(|path| path.parent().is_none());
            if is_unset && task.sandbox.as_ref().is_some_and(|own| own.is_workdir) {
                request.directory = Some(CONTAINER_SANDBOX.into());
            }
            CONTAINER_SANDBOX.to_owned()
        }
        _ => request
            .id
            .scratch(&std::fs::canonicalize(&launcher.agent.facts.data)?.join("run"))
            .display()
            .to_string(),
    };
    let mut env = vec![("MESOS_SANDBOX", sandbox.clone())];
    if let Some(app) = task.env.get("MARATHON_APP_ID").filter(|_| task.marathon.is_some()) {
        let (own, generation, job) = (task.clone(), launch.generation, id.slot.job);
        let describe = move |core: &starling_core::Core, _| {
            let (state, spec) = (core.state(), core.state().spec(&generation.spec)?);
            let submitted = state.job(&job).map(|intent| intent.submitted).unwrap_or_default();
            let mut all = marathon::variables::of(
                spec,
                &own,
                marathon::version_name(submitted, generation, spec),
            );
            all.extend(
                state.node(&core.me()).map(|card| ("HOST".to_owned(), node_ip(card).to_string())),
            );
            Some(all)
        };
        let all = launcher.agent.store.look(describe).await.ok().flatten().unwrap_or_default();
        request.env.extend(all.into_iter().filter(|(name, _)| !task.env.contains_key(name)));
        env.push((
            "MESOS_TASK_ID",
            marathon::task_id(app, id.epoch.tender, id.slot.index, launch.restarts),
        ));
    }
    if let Some(it) = &task.framework {
        env.extend([
            ("MESOS_FRAMEWORK_ID", it.framework.clone()),
            ("MESOS_EXECUTOR_ID", it.executor.clone()),
        ]);
        env.extend([
            ("MESOS_DIRECTORY", sandbox),
            ("MESOS_SLAVE_ID", launcher.agent.facts.node.to_string()),
        ]);
        if it.kind == FrameworkTaskKind::Executor {
            let endpoint = endpoint(launcher).await?;
            env.extend([
                ("MESOS_AGENT_ENDPOINT", endpoint.to_string()),
                ("MESOS_SLAVE_PID", format!("slave(1)@{endpoint}")),
                (
                    "MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD",
                    format!("{}secs", SHUTDOWN_GRACE.as_secs()),
                ),
            ]);
        }
    }
    for (name, value) in env.into_iter().filter(|it| !task.env.contains_key(it.0)) {
        request.env.insert(name.to_owned(), value);
    }
    Ok(())
}

/// Moves the mounts of a plain process into its sandbox.
fn place_mounts(launcher: &Launcher, process: &mut runtime::Process) -> io::Result<()> {
    for Mount::Volume { target, .. } | Mount::Bind { target, .. } | Mount::Tmpfs { target, .. } in
        &mut process.mounts
    {
        *target = target.strip_prefix(CONTAINER_SANDBOX).map_err(io::Error::other)?.into();
    }
    // Root has no mount namespace otherwise.
    if !process.mounts.is_empty() && process.home.is_none() {
        let closed = launcher.agent.facts.data.canonicalize()?;
        process.home = Some(runtime::Home { closed, account: None, resolv_conf: None });
    }
    Ok(())
}

/// Lets a plain process write to its volumes, and a container to those that it takes over from one.
pub(super) async fn give_volumes(
    launcher: &Launcher,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> io::Result<()> {
    if !launch.task.is_mesos_task() {
        return Ok(());
    }
    if let Place::Process(process) = &mut request.place {
        place_mounts(launcher, process)?;
    }
    let (user, shared) =
        (request.user(), crate::host::launch::naming::namespace_user(&launch.namespace));
    for mounts in launch.task.mounts().iter().zip(&*request.place.mounts_mut()) {
        let (
            MountSpec::Volume { name, read_only: false, .. },
            Mount::Volume { name: directory, .. },
        ) = mounts
        else {
            continue;
        };
        // Containers may share any other volume, so its files keep their owners.
        let is_persistent = name.is_empty() || name.starts_with("mesos-");
        let (store, directory) = (launcher.agent.runtime.volume_store(), directory.clone());
        let give = move || {
            let top = store.open(&directory)?;
            let owner = rustix::fs::fstat(&top)?.st_uid;
            let (uid, gid) = user.map_or((Uid::ROOT, Gid::ROOT), |user| {
                (Uid::from_raw(user.uid), Gid::from_raw(user.gid))
            });
            match user.map_or(owner == shared.uid, |user| owner != user.uid) {
                true if is_persistent => runtime::volume::ownership::give(&top, uid, gid),
                true if owner == 0 => Ok(rustix::fs::fchown(&top, Some(uid), Some(gid))?),
                _ => Ok(()),
            }
        };
        tokio::task::spawn_blocking(give).await??;
    }
    Ok(())
}

pub(crate) async fn endpoint(launcher: &Launcher) -> io::Result<SocketAddr> {
    let open = || async {
        let file = launcher.agent.facts.data.join(PORT_FILE);
        let before = fs::read_to_string(&file).ok().and_then(|it| it.parse().ok()).unwrap_or(0);
        let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, before)).await {
            Ok(listener) => listener,
            Err(_taken) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?,
        };
        let address = listener.local_addr()?;
        fs::write(file, address.port().to_string())?;
        launcher.serve(Listener::Executors(listener));
        Ok(address)
    };
    launcher.executors.get_or_try_init(open).await.copied()
}
