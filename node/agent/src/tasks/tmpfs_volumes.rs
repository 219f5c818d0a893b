//! Mounts one tmpfs for the containers that name it, and unmounts it after the last of them.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;

use gossip_core::pod::SANDBOX;
use runtime::{Access, Mount, Place};
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::process::geteuid;
use starling_core::Core;
use starling_core::effect::Launch;
use starling_core::ledger::AllocationId;
use tokio::sync::Mutex;

use crate::agent::Agent;
use crate::host;
use crate::objects::staging;

/// Held while the host's mounts are checked and changed.
static MOUNTS: Mutex<()> = Mutex::const_new(());

fn directory(agent: &Agent) -> io::Result<PathBuf> {
    Ok(staging::root(&agent.facts.data)?.join(".tmpfs"))
}

/// Replaces the named tmpfs mounts of a request by bind mounts.
pub(super) async fn provide(
    agent: &Agent,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> io::Result<()> {
    let names =
        launch.task.run.container().map(|own| &own.tmpfs_volumes).filter(|names| !names.is_empty());
    let (Some(names), Place::Container(container)) = (names, &mut request.place) else {
        return Ok(());
    };
    let (hash, _alone) = (launch.generation.spec, MOUNTS.lock().await);
    let namespace =
        agent.store.look(move |core, _| Some(core.state().spec(&hash)?.namespace.clone())).await;
    let namespace = namespace.ok().flatten().ok_or(io::ErrorKind::Interrupted)?;
    for mount in &mut container.mounts {
        let Mount::Tmpfs { target, bytes, mode } = mount.clone() else { continue };
        let Some(name) = target.to_str().and_then(|target| names.get(target)) else { continue };
        let (uid, gid) =
            container.mount_options.get(&target).map_or((0, 0), |options| options.owner);
        let options = format!("size={bytes},mode={mode:o},uid={uid},gid={gid}");
        let source = ensure(agent, &format!("{namespace}.{name}"), Some(options))?;
        *mount = Mount::Bind { source, target, access: Access::Write };
    }
    Ok(())
}

/// A scratch directory in memory. A rootless agent cannot mount one, so it has no size limit there.
pub(super) async fn scratch(
    agent: &Agent,
    launch: &Launch,
    name: &str,
    bytes: Option<u64>,
) -> io::Result<PathBuf> {
    let (hash, group) = (launch.generation.spec, launch.id.slot.group.clone());
    let look = move |core: &Core, _| {
        let tasks = core.state().spec(&hash)?.group(&group)?.tasks.iter();
        let users = tasks.filter(|task| task.name != SANDBOX);
        users.map(|task| task.limits.memory_bytes).reduce(|a, b| Some(a?.saturating_add(b?)))?
    };
    let limit = agent.store.look(look).await.map_err(io::Error::other)?;
    let limit = limit.unwrap_or(host::memory_bytes() / 2);
    // The kernel takes a size of 0 for no limit.
    let bytes = bytes.filter(|bytes| *bytes > 0).map_or(limit, |bytes| bytes.min(limit));
    let options = geteuid().is_root().then(|| format!("size={bytes},mode=777"));
    let _alone = MOUNTS.lock().await;
    ensure(agent, &scratch_name(&launch.id, name), options)
}

/// No namespace has an `@` in its name.
fn scratch_name(replica: &AllocationId, name: &str) -> String {
    format!("{:x}-{}@{name}", replica.epoch.tender, replica.slot.index)
}

/// Creates the directory, and mounts a tmpfs with these options unless it has one.
fn ensure(agent: &Agent, name: &str, options: Option<String>) -> io::Result<PathBuf> {
    let path = directory(agent)?.join(name);
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    staging::check_private(&staging::root(&agent.facts.data)?)?;
    if let Some(options) = options
        && path.metadata()?.dev() == directory(agent)?.metadata()?.dev()
    {
        let (flags, options) = (MountFlags::NOSUID | MountFlags::NODEV, CString::new(options)?);
        rustix::mount::mount("tmpfs", &path, "tmpfs", flags, &*options)?;
    }
    Ok(path)
}

pub(crate) async fn collect(agent: &Agent) -> Option<()> {
    let _alone = MOUNTS.lock().await;
    let found: Vec<_> = directory(agent).and_then(fs::read_dir).ok()?.flatten().collect();
    found.first()?;
    let used = agent.store.look(|core, _| in_use(core)).await.ok()??;
    for entry in found.iter().filter(|entry| !used.contains(&*entry.file_name().to_string_lossy()))
    {
        let _not_mounted =
            rustix::mount::unmount(entry.path(), UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        if let Err(error) = fs::remove_dir_all(entry.path()) {
            tracing::warn!(%error, "cannot remove an unused tmpfs volume");
        }
    }
    Some(())
}

fn in_use(core: &Core) -> Option<BTreeSet<String>> {
    let mut all = BTreeSet::new();
    for allocation in core.allocations().values() {
        let spec = core.state().spec(&allocation.claim.generation.spec)?;
        let containers = spec
            .group(&allocation.id.slot.group)?
            .tasks
            .iter()
            .filter_map(|task| task.run.container());
        for own in containers {
            all.extend(own.tmpfs_volumes.values().map(|name| format!("{}.{name}", spec.namespace)));
            all.extend(own.memory_scratch.keys().map(|name| scratch_name(&allocation.id, name)));
        }
    }
    (!core.is_rescued()).then_some(all)
}
