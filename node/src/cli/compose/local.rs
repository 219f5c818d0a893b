//! Gets what a service needs from this machine into the cluster: its image, shipped files and the
//! first content of seeded volumes.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use futures::{StreamExt as _, stream};
use gossip_core::constraint::Place;
use gossip_core::container::{Provided, SHIPPED_NAME, normalize_path};
use gossip_core::id::NodeId;
use gossip_core::object_ref::FileAccess;
use gossip_core::spec::Program;
use starling_agent::images::build::Store as _;
use starling_api::file::compose::{LocalMount, LocalPath, LocalUse, StackJob};
use starling_api::file::project::{Home, ProjectJob};
use starling_api::text::segment;
use starling_core::view::{Listing, NodeView};
use tokio_util::io::ReaderStream;

use crate::cli::errors::Failed;
use crate::cli::image::build::{self, Cluster};
use crate::cli::image::ensure::ensure;
use crate::cli::job::upload::send_paths;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

/// A larger read-only path is mounted in place, and keeps its service on the home node.
const SHIPPED_BYTES_MAX: u64 = 64 << 20;
const SHIPPED_FILES_MAX: usize = 10_000;

pub(super) fn inspect(path: &Path) -> Option<LocalPath> {
    let found = path.metadata().ok()?;
    let mode = u16::try_from(found.mode() & 0o777).ok()?;
    let access = match (found.uid().try_into(), found.gid().try_into()) {
        (Ok(uid), Ok(gid)) => FileAccess { uid, gid, mode },
        // A container has no such user.
        _ => FileAccess { mode: mode | 0o444, ..FileAccess::default() },
    };
    Some(LocalPath { is_file: found.is_file(), access })
}

pub(super) fn can_ship(path: &Path) -> bool {
    let (mut left, mut bytes, mut files) = (Vec::from_iter(path.canonicalize()), 0, 0);
    while let Some(path) = left.pop() {
        let Ok(found) = path.symlink_metadata() else { return false };
        if found.is_dir()
            && let Ok(entries) = path.read_dir()
        {
            left.extend(entries.flatten().take(SHIPPED_FILES_MAX).map(|entry| entry.path()));
        } else if !(found.is_symlink() || (found.is_file() && std::fs::File::open(&path).is_ok())) {
            return false;
        }
        (bytes, files) = (found.len().saturating_add(bytes), files + 1);
        if bytes > SHIPPED_BYTES_MAX || files + left.len() > SHIPPED_FILES_MAX {
            return false;
        }
    }
    // An empty directory is there to be filled, and may have been created by the last `up`.
    files > 1 || path.is_file()
}

/// Which images with a `build` are built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Builds {
    None,
    Missing,
    All,
}

pub(super) async fn prepare(
    jobs: &mut [StackJob],
    deployed: &[ProjectJob],
    (builds, builder): (Builds, build::BuilderArgs),
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    // One service may run the image that another builds.
    for job in jobs.iter().filter(|_| builds != Builds::None) {
        let Some(build) = &job.build else { continue };
        if builds == Builds::All
            || build.always
            || Cluster(client).find(&build.tags[0]).await.is_none()
        {
            out.note(&format!("{}: building {}", job.service, build.tags[0]));
            build::image(build, builder, client, out).await?;
        }
    }
    for job in jobs.iter_mut() {
        ensure(&mut job.spec, client, out).await?;
        ship(job, client).await?;
    }
    for job in &*jobs {
        for mount in &job.local {
            let LocalUse::Seeded(volume) = &mount.how else { continue };
            // A conversion fills it.
            if mount.delivery.as_ref().is_some_and(|(other, _)| other != volume) {
                continue;
            }
            let route =
                format!("/v1/volumes/{}", segment(&format!("{}/{volume}", job.spec.namespace)));
            match client.get(&route).await {
                // Without the directory there is nothing to copy, and the first task creates the
                // volume.
                Err(failed)
                    if failed.code() == Some("no_such_volume") && !mount.source.exists() =>
                {
                    out.note(&format!("{}: {}", job.service, mount.describe()))
                }
                Err(failed) if failed.code() == Some("no_such_volume") => {
                    out.note(&format!("{}: {}", job.service, mount.describe()));
                    let users =
                        jobs.iter().filter(|job| job.local.iter().any(|own| own.how == mount.how));
                    let node = seed_node(&Vec::from_iter(users), deployed, client).await?;
                    seed(&route, node, mount.source.join(""), client).await?;
                }
                found => _ = found?,
            }
        }
    }
    Ok(())
}

/// Uploads the shipped files that the job does not keep as deployed.
pub(super) async fn ship(job: &mut StackJob, client: &mut Client) -> Result<(), Failed> {
    for task in job.spec.tasks_mut() {
        let Program::Container(container) = &mut task.run else { continue };
        for provided in &mut container.provided {
            if let Provided::Files(files) = &mut provided.source
                && files.id.is_none()
                && let Some(mount) = job
                    .local
                    .iter()
                    .find(|mount| normalize_path(&mount.target) == normalize_path(&provided.target))
            {
                let paths = vec![(mount.source.clone(), SHIPPED_NAME.into())];
                let (id, bytes) =
                    send_paths(paths, client, Output { format: Format::Quiet }).await?;
                (files.id, files.bytes) = (Some(id), Some(bytes));
            }
        }
    }
    Ok(())
}

/// The paths that the services write, and that get a copy in the project volume.
pub(super) fn written_copies(jobs: &[StackJob]) -> BTreeSet<PathBuf> {
    let mut all = BTreeSet::new();
    for job in jobs {
        let mounts = job.spec.groups.iter().flat_map(|group| group.mounts());
        let written = BTreeSet::from_iter(mounts.filter(|it| it.is_kept()).map(|it| it.target()));
        let is_written = |mount: &&LocalMount| {
            matches!(mount.how, LocalUse::Replicated { .. }) && written.contains(&*mount.target)
        };
        all.extend(job.local.iter().filter(is_written).map(|mount| mount.source.clone()));
    }
    all
}

/// Moves the outdated data out of these paths of the home node.
pub(super) fn set_aside(paths: &BTreeSet<PathBuf>, home: &Home, volume: &str, out: Output) {
    for path in paths {
        let parent =
            path.canonicalize().and_then(|real| std::fs::File::open(real.with_file_name("")));
        let Ok(parent) = parent else { continue };
        starling_agent::set_aside(parent.as_fd(), path, home, volume)
            .iter()
            .for_each(|it| out.note(it));
    }
}

/// A node that can run all users of a new seeded volume, preferably the one that has their other data.
async fn seed_node(
    users: &[&StackJob],
    deployed: &[ProjectJob],
    client: &mut Client,
) -> Result<Option<NodeId>, Failed> {
    let mut nodes = client.get("/v1/nodes").await?.parse::<Listing<NodeView>>()?.items;
    let groups = || users.iter().flat_map(|job| &job.spec.groups);
    nodes.retain(|NodeView { id, name, labels, state, .. }| {
        let place = Place { id: *id, name: name.clone(), labels: labels.clone() };
        state == "ready"
            && groups().flat_map(|group| &group.constraints).all(|it| it.may_fit(&place))
    });
    let present = users.iter().find_map(|job| ProjectJob::current(deployed, &job.service)?.node);
    let preferred = groups().find_map(|group| group.prefers);
    let rank = |node: &&NodeView| {
        (Some(node.id) == present, Some(node.id) == preferred, !node.cordoned, node.me)
    };
    Ok(nodes.iter().max_by_key(rank).map(|node| node.id))
}

async fn seed(
    route: &str,
    node: Option<NodeId>,
    directory: PathBuf,
    client: &mut Client,
) -> Result<(), Failed> {
    let query = node.map(|node| format!("?node={node}")).unwrap_or_default();
    let pack = move |output: &mut dyn io::Write| {
        runtime::pack(&directory, Path::new("."), output)?
            .map_or(Ok(()), |left_out| Err(io::Error::other(left_out)))
    };
    upload(&format!("{route}/import{query}"), pack, client).await.map(drop)
}

/// Posts what a blocking function writes, and returns the reply.
pub(super) async fn upload(
    route: &str,
    write: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send + 'static,
    client: &mut Client,
) -> Result<bytes::Bytes, Failed> {
    let (reader, writer) = io::pipe()?;
    let packing = tokio::task::spawn_blocking(move || write(&mut io::BufWriter::new(writer)));
    // An archive that lacks files must not look complete.
    let end = stream::once(packing)
        .filter_map(async |packed| packed.map_err(io::Error::other).flatten().err().map(Err));
    let archive = ReaderStream::with_capacity(
        tokio::fs::File::from_std(OwnedFd::from(reader).into()),
        128 << 10,
    );
    Ok(client
        .upload(route, archive.chain(end), Patience::Unlimited)
        .await?
        .next()
        .await?
        .unwrap_or_default())
}
