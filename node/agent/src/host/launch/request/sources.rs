//! Prepares the sources of bind mounts on this host.
//!
//! Must never create a directory where the job would not be allowed to write.

use std::io;
use std::path::Path;

use gossip_core::container::{MountSpec, Use};
use gossip_core::spec::TaskSpec;
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, fchmod, mkdirat, openat2, statx,
};
use rustix::io::Errno;

use super::here::{Flaw, Here, authorize};

const FIELD: &str = "container.mounts";

/// Creates missing source directories, as `docker run -v` does.
pub(crate) async fn create_sources(task: &TaskSpec, here: &Here) -> Result<(), Flaw> {
    for mount in task.run.container().into_iter().flat_map(|it| &it.mounts) {
        let MountSpec::Bind { source, options, .. } = mount else { continue };
        if options.must_exist || tokio::fs::try_exists(source).await.unwrap_or(true) {
            continue;
        }
        let failed = |error| Flaw::path(FIELD, source, &error);
        let resolved = crate::host::grants::resolve(source.as_ref());
        // `None` passes only with a grant, which for a missing path comes from its parent's owner.
        authorize((FIELD, source), &resolved, None, here)
            .or_else(|_| authorize((FIELD, source), &resolved, Some(Use::Write), here))?;
        let created = tokio::task::spawn_blocking(move || create(&resolved)).await;
        created.map_err(io::Error::other).flatten().map_err(failed)?;
    }
    Ok(())
}

/// Creates a directory and its parents. A link that appeared since the check is not followed.
fn create(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name), false) = (path.parent(), path.file_name(), path.exists()) else {
        return Ok(());
    };
    create(parent)?;
    let open = |path: &Path, access| {
        openat2(
            CWD,
            path,
            access | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::NO_SYMLINKS,
        )
    };
    let mode = Mode::from_raw_mode(0o755);
    match mkdirat(open(parent, OFlags::PATH)?, name, mode) {
        // The agent's umask does not apply.
        Ok(()) => Ok(fchmod(open(path, OFlags::RDONLY)?, mode)?),
        Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Refuses propagation from a private mount, which would pass nothing on.
pub(super) async fn check_shared(source: &Path) -> Result<(), Flaw> {
    let shown = source.display().to_string();
    let failed = |error| Flaw::path(FIELD, &shown, &error);
    let found =
        statx(CWD, source, AtFlags::empty(), StatxFlags::MNT_ID).map_err(|it| failed(it.into()))?;
    let mounts = tokio::fs::read("/proc/self/mountinfo").await.map_err(failed)?;
    let (mounts, id) = (String::from_utf8_lossy(&mounts), format!("{} ", found.stx_mnt_id));
    let mount = mounts.lines().find(|line| line.starts_with(&id));
    if mount.is_some_and(|it| it.contains(" shared:") || it.contains(" master:")) {
        return Ok(());
    }
    Err(Flaw::new(FIELD, format!("{shown} is on a private mount, so rslave has no effect"))
        .hint("run `mount --make-rshared /` on the node, or remove the option"))
}
