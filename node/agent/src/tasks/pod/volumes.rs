//! Applies `fsGroup` and `subPath` to the volumes of a container, once they are checked.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use gossip_core::container::{MountSpec, Provided};
use gossip_core::pod::FsGroup;
use runtime::volume::ownership;
use runtime::{Access, Mount, Place};
use rustix::fs::{CWD, Gid, Mode, OFlags, ResolveFlags};
use starling_core::effect::Launch;

use crate::tasks::Launcher;

/// By the target of the mount.
pub(crate) type SubPaths = BTreeMap<PathBuf, String>;

pub(crate) async fn provide(
    launcher: &Launcher,
    launch: &Launch,
    mut sub_paths: SubPaths,
    request: &mut runtime::Launch,
) -> io::Result<()> {
    let (Some(pod), Some(spec), Place::Container(container)) =
        (&launch.task.pod, launch.task.run.container(), &mut request.place)
    else {
        return Ok(());
    };
    let claims = spec
        .mounts
        .iter()
        .filter(|mount| matches!(mount, MountSpec::Volume { .. }))
        .map(MountSpec::target);
    let scratch = spec.provided.iter().filter(|mount| matches!(mount.source, Provided::Scratch(_)));
    let own: Vec<_> =
        claims.chain(scratch.map(|mount| mount.target.as_str())).map(Path::new).collect();
    for mount in &mut container.mounts {
        let (sub_path, is_own) = (sub_paths.remove(mount.target()), own.contains(&mount.target()));
        if sub_path.is_none() && !is_own {
            continue;
        }
        let (store, marks) =
            (launcher.agent.runtime.volume_store(), super::directory(launcher, &launch.id)?);
        let (whole, group) = (mount.clone(), pod.fs_group);
        let prepare = move || -> io::Result<Mount> {
            let (top, access) = match &whole {
                Mount::Volume { name, access, .. } => (store.open(name)?, *access),
                Mount::Bind { source, access, .. } => (
                    rustix::fs::openat2(
                        CWD,
                        source,
                        OFlags::PATH | OFlags::CLOEXEC,
                        Mode::empty(),
                        ResolveFlags::NO_SYMLINKS,
                    )?,
                    *access,
                ),
                Mount::Tmpfs { .. } => return Ok(whole),
            };
            let path = fs::read_link(format!("/proc/self/fd/{}", top.as_raw_fd()))?;
            if is_own && access == Access::Write {
                open_to_pod(&top, &path, group, &marks)?;
            }
            let Some(sub_path) = sub_path else { return Ok(whole) };
            ownership::create_below(&top, &sub_path)?;
            // The runtime refuses a link that appears in the meantime.
            Ok(Mount::Bind {
                source: path.join(sub_path).components().collect(),
                target: whole.target().to_owned(),
                access,
            })
        };
        *mount = tokio::task::spawn_blocking(prepare).await??;
    }
    Ok(())
}

/// It happens once for each pod, because a running database may insist on its own modes.
fn open_to_pod(top: &OwnedFd, path: &Path, group: Option<FsGroup>, marks: &Path) -> io::Result<()> {
    let found = path.metadata()?;
    fs::create_dir_all(marks)?;
    let mark = fs::File::options().append(true).create(true).open(marks.join(format!(
        ".{}-{}",
        found.dev(),
        found.ino()
    )))?;
    // The containers of a pod start at the same time.
    mark.lock()?;
    if mark.metadata()?.len() > 0 {
        return Ok(());
    }
    match group.map(|group| (Gid::from_raw(group.gid.into()), group.on_root_mismatch)) {
        Some((gid, true)) if ownership::is_shared(top, gid)? => {}
        Some((gid, _)) => ownership::share(top, gid)?,
        // As with k3s, any user can write to a new claim.
        None if found.uid() == 0 && path.read_dir()?.next().is_none() => {
            fs::set_permissions(path, fs::Permissions::from_mode(0o777))?
        }
        None => {}
    }
    mark.set_len(1)
}
