//! Provides the mounts and variables whose content comes from the agent: shipped files, scratch
//! directories, Docker API sockets and facts about the replica.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use gossip_core::container::{ApiAccess, Provided, ReplicaField, SHIPPED_NAME};
use gossip_core::spec::{JobKind, TaskSpec};
use runtime::image::Held;
use runtime::{Access, Mount, Place};
use starling_api::access::Role;
use starling_core::Core;
use starling_core::effect::Launch;
use tokio::net::UnixListener;

use super::{Launcher, Listener, machine, tmpfs_volumes};
use crate::access::Principal;
use crate::host::launch::naming;
use crate::images::Wanted;
use crate::objects::delivery::active;
use crate::store::Addresses;

/// Below the data directory.
const SCRATCH: &str = "scratch";
const SOCKETS: &str = "sockets";
/// The least time between two searches for the scratch directories of ended replicas.
const COLLECT_INTERVAL: Duration = Duration::from_secs(2);

/// One socket for each namespace and kind of access, opened when a task first needs it.
#[derive(Debug, Default)]
pub(super) struct Sockets {
    open: Mutex<BTreeSet<PathBuf>>,
}

impl Sockets {
    fn path(&self, launcher: &Launcher, namespace: &str, access: ApiAccess) -> io::Result<PathBuf> {
        let role = match access {
            ApiAccess::Viewer => Role::Viewer,
            ApiAccess::Deployer => Role::Deployer,
            ApiAccess::Admin => Role::Admin,
        };
        let listener = |socket| Listener::Docker(socket, Principal::task(namespace, role));
        self.open(launcher, &format!("{namespace}.{}", access.as_str()), listener)
    }

    pub(super) fn open(
        &self,
        launcher: &Launcher,
        name: &str,
        listener: impl FnOnce(UnixListener) -> Listener,
    ) -> io::Result<PathBuf> {
        let directory = private(&launcher.agent.facts.data.join(SOCKETS))?;
        let (path, mut open) =
            (directory.join(name), self.open.lock().unwrap_or_else(PoisonError::into_inner));
        if !open.contains(&path) {
            // The full path may be longer than a socket address.
            let handle = File::open(&directory)?;
            let _absent = fs::remove_file(&path);
            let socket =
                UnixListener::bind(format!("/proc/self/fd/{}/{name}", handle.as_raw_fd()))?;
            fs::set_permissions(&path, Permissions::from_mode(0o666))?;
            launcher.serve(listener(socket));
            open.insert(path.clone());
        }
        Ok(path)
    }
}

fn private(directory: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    directory.canonicalize()
}

/// Adds them to `request`. Shipped files stay on the node while the result is held.
pub(super) async fn provide(
    launcher: &Launcher,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> Result<Vec<Held>, String> {
    let spec = launch
        .task
        .run
        .container()
        .filter(|it| !it.provided.is_empty() || !it.replica_env.is_empty());
    let (Some(spec), Place::Container(container)) = (spec, &mut request.place) else {
        return Ok(Vec::new());
    };
    let (id, hash) = (launch.id.clone(), launch.generation.spec);
    let look = move |core: &Core, _| {
        let address = core
            .allocations()
            .get(&id)
            .and_then(|it| Addresses::of(core).of_task(&core.me(), &it.claim));
        (core.state().spec(&hash).map(|it| it.namespace.clone()), address)
    };
    let (namespace, address) =
        launcher.agent.store.look(look).await.map_err(|gone| gone.to_string())?;
    let mut held = Vec::new();
    for mount in &spec.provided {
        let failed = |error: io::Error| format!("cannot provide {}: {error}", mount.target);
        let (source, is_writable) = match &mount.source {
            Provided::Files(image) => {
                let wanted =
                    Wanted::of(image).ok_or_else(|| format!("{} was not uploaded", image.name))?;
                let files = launcher.images.bring(&wanted).await;
                let files = files.map_err(|missing| {
                    format!("cannot fetch {}: {}", image.name, missing.why.join("; "))
                })?;
                let source = files.layers().first().map(|it| it.join(SHIPPED_NAME));
                // A link would be resolved on the node.
                let source = source
                    .filter(|it| it.symlink_metadata().is_ok_and(|it| it.is_dir() || it.is_file()));
                held.push(files);
                (
                    source.ok_or_else(|| {
                        format!("{} holds no shipped file or directory", image.name)
                    })?,
                    false,
                )
            }
            Provided::Scratch(name) if spec.memory_scratch.contains_key(name) => {
                let bytes = spec.memory_scratch[name];
                let path = tmpfs_volumes::scratch(&launcher.agent, launch, name, bytes).await;
                (path.map_err(failed)?, !mount.read_only)
            }
            Provided::Scratch(name) => {
                let replica = naming::task_id(&launch.id, 0).ok_or("invalid task id")?;
                let path = private(&launcher.agent.facts.data.join(SCRATCH).join(replica.as_str()))
                    .map_err(failed)?
                    .join(name);
                // Another container may have changed the mode since.
                match fs::create_dir(&path) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    created => created
                        .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o777)))
                        .map_err(failed)?,
                }
                (path, !mount.read_only)
            }
            Provided::DockerApi(access) => {
                let namespace = namespace
                    .as_deref()
                    .ok_or("the job has not been replicated to this node yet")?;
                (launcher.task_sockets.path(launcher, namespace, *access).map_err(failed)?, false)
            }
        };
        let access = if is_writable { Access::Write } else { Access::Read };
        container.mounts.push(Mount::Bind { source, target: mount.target.clone().into(), access });
    }
    for (name, field) in &spec.replica_env {
        let value = match field {
            ReplicaField::Address => address
                .map(|it| it.to_string())
                .or_else(|| node_address(launcher))
                .ok_or("the replica has no address")?,
            ReplicaField::Name => format!("{}-{}", launch.job_name, launch.id.slot.index),
            ReplicaField::NodeName => launcher.agent.facts.name.clone(),
        };
        request.env.insert(name.clone(), value);
    }
    Ok(held)
}

pub(super) fn node_address(launcher: &Launcher) -> Option<String> {
    let all = launcher.agent.facts.addresses.iter().filter_map(|it| crate::store::host(it));
    all.min_by_key(|it| (it.is_loopback(), it.is_ipv6())).map(|it| it.to_string())
}

/// Restarts the services whose sockets ended with the previous agent, and then deletes the scratch
/// directories of ended replicas until this agent stops.
pub(crate) async fn maintain(launcher: Launcher) {
    let mut changes = launcher.agent.store.changes();
    let forever = async {
        for (task, spec) in
            launcher.agent.store.look(|core, _| disconnected(core)).await.unwrap_or_default()
        {
            let agent = launcher.agent.clone();
            launcher.agent.tasks.spawn(async move {
                let limit = Duration::from_millis(spec.pre_stop_ms());
                let _logged =
                    agent.pre_stops.run(&agent.runtime, &task, spec.pre_stop(), limit).await;
                let grace = Duration::from_millis(spec.stop_grace_ms);
                machine::stop(agent.runtime.clone(), task, grace).await;
            });
        }
        loop {
            // Listing comes first: a directory that is created later is not mistaken for garbage.
            let found: Vec<_> = fs::read_dir(launcher.agent.facts.data.join(SCRATCH))
                .into_iter()
                .flatten()
                .flatten()
                .collect();
            if !found.is_empty()
                && let Ok(Some(active)) = launcher.agent.store.look(|core, _| active(core)).await
            {
                for entry in found {
                    let task = entry.file_name().to_str().and_then(|it| it.parse().ok());
                    if task
                        .as_ref()
                        .and_then(naming::parse)
                        .is_some_and(|(tender, index, ..)| !active.contains(&(tender, index)))
                        && let Err(error) = tokio::fs::remove_dir_all(entry.path()).await
                    {
                        tracing::warn!(%error, "cannot delete the scratch directory of an ended task");
                    }
                }
            }
            tmpfs_volumes::collect(&launcher.agent).await;
            tokio::time::sleep(COLLECT_INTERVAL).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    launcher.agent.stop.run_until_cancelled(forever).await;
}

/// The running replicas of services that mount an API socket.
fn disconnected(core: &Core) -> Vec<(runtime::TaskId, TaskSpec)> {
    let running = core
        .allocations()
        .values()
        .filter(|it| it.claim.state == gossip_core::fact::ClaimState::Running);
    let stale = running.filter_map(|it| {
        let spec = core
            .state()
            .spec(&it.claim.generation.spec)
            .filter(|it| it.kind == JobKind::Service)?;
        let task = spec.group(&it.id.slot.group)?.tasks.first()?;
        task.run.container()?.api_access()?;
        Some((naming::task_id(&it.id, it.restarts)?, task.clone()))
    });
    stale.collect()
}
