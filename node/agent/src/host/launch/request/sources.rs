//! Prepares the sources of bind mounts on this host.
//!
//! Must never create a directory where the job would not be allowed to write, or where it would
//! stand in for the data of another node.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use gossip_core::container::{MountSpec, Use};
use gossip_core::id::NodeId;
use gossip_core::slot::{ClaimRank, SlotId};
use gossip_core::spec::TaskSpec;
use runtime::mountinfo::{self, MountOptFields};
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, fchmod, mkdirat, openat2, statx,
};
use rustix::io::Errno;
use starling_api::frameworks::kubernetes::stateful::REVISION_ID_LABEL;
use starling_core::Core;
use starling_core::effect::Launch;

use super::here::{Flaw, Here, authorize};
use crate::host::paths::{Location, is_provided};

const FIELD: &str = "container.mounts";

/// On which launches a node creates a missing source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Creation {
    Always,
    /// Only if the replica has not run on another node, which would have its data.
    UnlessMoved,
    Never,
}

impl Creation {
    fn of(core: &Core, launch: &Launch, source: &str) -> Self {
        let (state, slot, me) = (core.state(), &launch.id.slot, core.me());
        let Some(spec) = state.spec(&launch.generation.spec) else { return Self::Never };
        let Some(group) = spec.group(&slot.group) else { return Self::Never };
        let is_asked = group.sources_to_create.contains(source);
        let pin = if is_asked { group.pinned_node() } else { group.path_pin() };
        if spec.global || pin == Some(me) {
            return Self::Always;
        }
        let is_meant = match group.source_node {
            _ if is_asked => true,
            Some(node) => node == me,
            // A pod's job may be older than the record of its `DirectoryOrCreate`.
            None if !spec.needs_source_node(group) || group.pod().is_some() => true,
            None => {
                let last = state.last_run(slot).map(|(node, _)| node);
                [last, core.first_node(slot)].contains(&Some(me))
            }
        };
        if is_meant { Self::UnlessMoved } else { Self::Never }
    }
}

/// The other node where a StatefulSet's pod last ran with these paths, unless it now selects other nodes.
/// Each pod of one name is a job of its own.
fn former_node(core: &Core, launch: &Launch) -> Option<NodeId> {
    let (state, slot) = (core.state(), &launch.id.slot);
    let spec = state.spec(&launch.generation.spec)?;
    let group = spec.group(&slot.group).filter(|_| spec.labels.contains_key(REVISION_ID_LABEL))?;
    let runs = state.jobs_named(&spec.name).filter(|job| **job != slot.job).filter_map(|job| {
        let (_, old) = state.spec_of(job)?;
        let is_same = old.namespace == spec.namespace
            && old.group(&slot.group)?.host_paths().eq(group.host_paths());
        // A task on a dead node has a claim and no outcome.
        let slot = SlotId { job: *job, ..slot.clone() };
        let has_run = |rank: &ClaimRank| {
            state.outcomes(&slot).all(|(of, outcome)| of != rank || outcome.end.has_run())
        };
        let last = state.ranks(&slot).filter(has_run).max()?;
        is_same.then_some((state.job(job)?.submitted, last.node))
    });
    let (_, node) = runs.max()?;
    let is_possible = state.node(&node).is_none_or(|card| group.may_be_on(&node, card));
    (group.has_host_paths() && node != core.me() && is_possible).then_some(node)
}

/// The bind sources of a launch that need special care on this node.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// This node creates these if they are missing.
    creatable: BTreeSet<String>,
    /// Another node has the job's data at these.
    left_behind: BTreeSet<String>,
}

impl Sources {
    pub(crate) fn of(core: &Core, launch: &Launch, has_moved: bool) -> Self {
        let has_moved = has_moved || former_node(core, launch).is_some();
        let spec = core.state().spec(&launch.generation.spec);
        let group = spec.and_then(|spec| spec.group(&launch.id.slot.group));
        // A new pin is the user's choice, as with `--move-home` or `node replace`.
        let is_pinned = group.is_some_and(|group| group.pinned_node().is_some());
        // Each pod of a StatefulSet may have its own directory.
        let is_foreign = group.filter(|group| group.pod().is_none()).is_some_and(|group| {
            let other = group.source_node.filter(|node| *node != core.me());
            let card = other.and_then(|node| Some((node, core.state().node(&node)?)));
            card.is_some_and(|(node, card)| {
                !core.state().is_out(&node) && group.may_be_on(&node, card)
            })
        });
        let is_elsewhere = |source: &String| {
            let was_empty = group.is_some_and(|group| group.sources_without_data.contains(source));
            (has_moved || (is_foreign && !was_empty)) && !is_pinned
        };
        let mut all = Self::default();
        for mount in launch.task.mounts() {
            let MountSpec::Bind { source, .. } = mount else { continue };
            let set = match Creation::of(core, launch, source) {
                Creation::Always => &mut all.creatable,
                Creation::UnlessMoved if !has_moved => &mut all.creatable,
                _ if group.is_some_and(|group| group.follows_with(mount)) => continue,
                _ if is_elsewhere(source) && !is_provided(source) => &mut all.left_behind,
                _ => continue,
            };
            set.insert(source.clone());
        }
        all
    }
}

/// It may be the mount point of a share that this node has not mounted.
pub(crate) async fn is_empty_and_local(source: &str) -> bool {
    let path = std::path::PathBuf::from(source);
    let check = move || {
        path.is_dir() && Location::of(&path).is_ok_and(|found| !found.is_shared && !found.has_data)
    };
    tokio::task::spawn_blocking(check).await.unwrap_or(false)
}

/// Creates missing source directories, as `docker run -v` does. Fails for one that would stand in
/// for another node's data, so that a node which has that can take the task.
pub(crate) async fn create_sources(
    task: &TaskSpec,
    Sources { creatable, left_behind }: &Sources,
    here: &Here,
) -> Result<(), Flaw> {
    for mount in task.run.container().into_iter().flat_map(|it| &it.mounts) {
        let MountSpec::Bind { source, options, .. } = mount else { continue };
        if left_behind.contains(source) && is_empty_and_local(source).await {
            let why = format!("{source} is empty here, and another node may have the job's data");
            let hint =
                "copy its files, or mount its share; to start without them, create any file in it";
            return Err(Flaw { is_hosts: true, ..Flaw::new(FIELD, why).hint(hint) });
        }
        if options.must_exist || tokio::fs::try_exists(source).await.unwrap_or(true) {
            continue;
        }
        let failed = |error| Flaw::path(FIELD, source, &error);
        if !creatable.contains(source) {
            let hint = "another node may have the job's data; copy or create it here";
            return Err(Flaw {
                is_hosts: true,
                ..failed(io::ErrorKind::NotFound.into()).hint(hint)
            });
        }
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
    let mounts = tokio::task::spawn_blocking(mountinfo::read).await;
    let mounts = mounts.unwrap_or_else(|error| Err(error.into())).map_err(failed)?;
    let mount = mounts.iter().find(|mount| u64::try_from(mount.mnt_id) == Ok(found.stx_mnt_id));
    let propagates = |field: &MountOptFields| {
        matches!(field, MountOptFields::Shared(_) | MountOptFields::Master(_))
    };
    if mount.is_some_and(|mount| mount.opt_fields.iter().any(propagates)) {
        return Ok(());
    }
    Err(Flaw::new(FIELD, format!("{shown} is on a private mount, so rslave has no effect"))
        .hint("run `mount --make-rshared /` on the node, or remove the option"))
}
