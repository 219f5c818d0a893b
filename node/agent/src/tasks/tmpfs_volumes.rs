//! Mounts one tmpfs for the containers that name it, and unmounts it after the last of them.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;

use runtime::{Access, Mount, Place};
use rustix::mount::{MountFlags, UnmountFlags};
use starling_core::Core;
use starling_core::effect::Launch;
use tokio::sync::Mutex;

use crate::agent::Agent;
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
        let source = directory(agent)?.join(format!("{namespace}.{name}"));
        DirBuilder::new().recursive(true).mode(0o700).create(&source)?;
        staging::check_private(&staging::root(&agent.facts.data)?)?;
        if source.metadata()?.dev() == directory(agent)?.metadata()?.dev() {
            let (uid, gid) =
                container.mount_options.get(&target).map_or((0, 0), |options| options.owner);
            let options = CString::new(format!("size={bytes},mode={mode:o},uid={uid},gid={gid}"))?;
            rustix::mount::mount(
                "tmpfs",
                &source,
                "tmpfs",
                MountFlags::NOSUID | MountFlags::NODEV,
                &*options,
            )?;
        }
        *mount = Mount::Bind { source, target, access: Access::Write };
    }
    Ok(())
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
        if let Err(error) = fs::remove_dir(entry.path()) {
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
        all.extend(
            containers
                .flat_map(|own| own.tmpfs_volumes.values())
                .map(|name| format!("{}.{name}", spec.namespace)),
        );
    }
    (!core.is_rescued()).then_some(all)
}
