//! Copies one part of a project into its project volume, or out of it. Nothing may write it meanwhile.
//!
//! Invariant: the source is only read, and what the copy replaces is kept.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use futures::StreamExt as _;
use gossip_core::container::Use;
use gossip_core::id::NodeId;
use runtime::volume::subtree::{self, Size, Staging};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use starling_api::access::Role;
use starling_api::file::project::Home;
use starling_api::file::storage::{FILES, Move, Original};
use starling_api::types::Complaint;
use starling_api::volumes::{CopyView, ImportVolumeQuery, VolumeView, VolumesQuery};
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::Projects;
use super::inventory::ProjectName;
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::host::grants::{Grants, resolve};
use crate::volumes::subtrees::{Operation, Tree};

/// A tar archive without entries.
const EMPTY_ARCHIVE: &[u8] = &[0; 1024];

pub(super) struct Transfer<'a> {
    pub(super) projects: &'a Projects,
    pub(super) principal: &'a Principal,
    pub(super) project: &'a ProjectName,
    /// It gets the new volumes.
    pub(super) home: NodeId,
    /// The owner of a checkout in which the project has never run.
    pub(super) author: Option<u32>,
}

pub(super) fn failed(original: &Original, why: impl ToString) -> ServiceError {
    let complaint =
        Complaint::new("cannot_convert", format!("cannot copy {original}")).because(why);
    ServiceError::conflict(
        complaint.hint("try again, or let that mount opt out with `x-starling: {copies: 1}`"),
    )
}

async fn blocking<T: Send + 'static>(
    original: &Original,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ServiceError> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
        .flatten()
        .map_err(|error| failed(original, error))
}

impl Transfer<'_> {
    /// The volume that is mounted under this name, if it has data.
    pub(super) async fn volume(&self, name: &str) -> Result<Option<VolumeView>, ServiceError> {
        let mut all = self
            .projects
            .volumes
            .list_volumes(self.principal, VolumesQuery::default())
            .await?
            .items;
        all.retain(|volume| {
            volume.namespace == self.project.namespace
                && gossip_core::volume::mount_name(&volume.name) == name
        });
        Ok(all.pop().filter(|volume| {
            volume.copies.iter().any(CopyView::is_needed) || volume.replication.is_some()
        }))
    }

    async fn tree(&self, name: &str) -> Result<Option<Tree>, ServiceError> {
        let Some(volume) = self.volume(name).await? else { return Ok(None) };
        self.projects
            .volumes
            .tree(self.principal, &format!("{}/{}", volume.namespace, volume.name))
            .await
            .map(Some)
    }

    /// The nearest existing directory above a path that the caller could also mount, and the rest of it.
    async fn open(
        &self,
        node: NodeId,
        path: &Path,
        how: Use,
    ) -> Result<(OwnedFd, String), ServiceError> {
        let (agent, original) = (&self.projects.agent, Original::Path(node, path.to_owned()));
        let look = move |core: &starling_core::Core, _| {
            (core.node_name(&node), core.state().node(&node).is_some_and(|card| card.trusts_jobs))
        };
        let (name, is_trusting) = agent.store.look(look).await?;
        self.principal.authorize(Role::Admin, "convert_host_path")?;
        let Some(uid) =
            self.principal.host_user.filter(|_| node == agent.facts.node && path.is_absolute())
        else {
            return Err(failed(&original, format!("it is a path of {name}"))
                .hint(format!("run this command on {name}, in the project's directory")));
        };
        let path = resolve(path);
        let text = path.to_string_lossy().into_owned();
        if !is_trusting
            && Grants::of(&agent.facts.data).review(uid, &[(text.clone(), how)]).is_err()
        {
            return Err(crate::jobs::grants::denial(&self.project.name, &text, &name));
        }
        let above = path
            .ancestors()
            .skip(1)
            .find(|above| above.exists())
            .ok_or_else(|| failed(&original, "it has no parent"))?;
        let root = rustix::fs::openat2(
            CWD,
            above,
            OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::NO_SYMLINKS,
        );
        Ok((
            root.map_err(|error| failed(&original, error))?,
            path.strip_prefix(above).unwrap_or(&path).to_string_lossy().into_owned(),
        ))
    }

    /// The size of the original, if it exists. It fails if the caller cannot use that.
    pub(super) async fn measure(
        &self,
        Move { original, is_inward, .. }: &Move,
    ) -> Result<Option<Size>, ServiceError> {
        match original {
            Original::Volume(name) => match self.tree(name).await? {
                Some(tree) => tree
                    .measure("")
                    .await
                    .map_err(|error| error.because(format!("it has {original}"))),
                None => Ok(None),
            },
            Original::Path(node, path) => {
                let (root, rest) =
                    self.open(*node, path, if *is_inward { Use::Read } else { Use::Write }).await?;
                blocking(original, move || subtree::measure(root.as_fd(), &rest)).await
            }
        }
    }

    async fn export(&self, original: &Original) -> Result<ByteStream, ServiceError> {
        match original {
            Original::Volume(name) => {
                let tree =
                    self.tree(name).await?.ok_or_else(|| failed(original, "it was removed"))?;
                tree.run(Operation::Export(String::new())).await
            }
            Original::Path(node, path) => {
                let (root, rest) = self.open(*node, path, Use::Read).await?;
                Ok(self.projects.volumes.export_path(root, rest))
            }
        }
    }

    /// Returns where the outdated copy is.
    pub(super) async fn run(&self, step: &Move) -> Result<Option<Original>, ServiceError> {
        let (Move { part, original, is_inward }, outside) = (step, self.measure(step).await?);
        let (inside, nothing) = (self.projects.tree(self.principal, self.project).await?, || {
            futures::stream::iter([Ok(EMPTY_ARCHIVE.into())]).boxed()
        });
        if *is_inward {
            let archive = if outside.is_some() { self.export(original).await? } else { nothing() };
            let is_checkout = matches!(original, Original::Path(..));
            let install = Operation::Install {
                project: self.project.name.clone(),
                part: part.clone(),
                size: outside,
                is_checkout,
                author: self.author,
            };
            drop(inside.send(install, archive).await?);
            return Ok(outside.filter(|_| !is_checkout).map(|_| original.clone()));
        }
        let size = inside.measure(part).await?;
        let archive = async || {
            if size.is_some() {
                inside.run(Operation::Export(part.clone())).await
            } else {
                Ok(nothing())
            }
        };
        match original {
            Original::Volume(name) => {
                let aside = outside
                    .filter(|old| old.entries > 1)
                    .map(|_| format!("{name:.54}.old-{:04x}", rand::random::<u16>()));
                if let Some(aside) = &aside {
                    self.import(aside, self.export(original).await?, false).await?;
                }
                self.import(name, archive().await?, true).await?;
                Ok(aside.map(Original::Volume))
            }
            Original::Path(node, path) => {
                let Some(size) = size else { return Ok(None) };
                drop(inside.run(Operation::Forget(part.clone())).await?);
                let (above, name) = self.open(*node, path, Use::Write).await?;
                let is_mount = rustix::fs::openat2(
                    above,
                    name,
                    OFlags::PATH | OFlags::CLOEXEC,
                    Mode::empty(),
                    ResolveFlags::NO_XDEV,
                )
                .is_err_and(|error| error == rustix::io::Errno::XDEV);
                // A mount point cannot be renamed, and the user's shell is in the project's directory.
                let kept = match part == FILES {
                    true => Some([".git", "lost+found"].as_slice()),
                    false => is_mount.then_some(["lost+found"].as_slice()),
                };
                let kept = kept.filter(|_| outside.is_some() && !size.is_file);
                let path = &kept.map_or(path.clone(), |_| path.join(Staging::RESERVED));
                let ((root, rest), archive) = (
                    self.open(*node, path, Use::Write).await?,
                    SyncIoBridge::new(StreamReader::new(archive().await?)),
                );
                let is_free = |suffix: &String| {
                    matches!(subtree::open(root.as_fd(), &format!("{rest}{suffix}")), Ok(None))
                };
                let suffix = [".old".to_owned()]
                    .into_iter()
                    .chain((2..1000).map(|number| format!(".old{number}")))
                    .find(is_free);
                let suffix =
                    suffix.ok_or_else(|| failed(original, "it has too many .old copies"))?;
                let aside =
                    Original::Path(*node, format!("{}{suffix}", resolve(path).display()).into());
                let install = move || {
                    let mut staging = Staging::new(root.as_fd())?;
                    staging.unpack(archive, size.is_file)?;
                    match kept {
                        Some(kept) => staging.install_entries(&format!("{rest}{suffix}"), kept),
                        None => staging.install(&rest, &format!("{rest}{suffix}"), &[].into()),
                    }
                };
                blocking(original, install).await.map(|()| outside.map(|_| aside))
            }
        }
    }

    /// Moves the outdated data out of a host path. Returns a notice.
    pub(super) async fn set_aside(&self, path: &Path, home: &Home) -> Option<String> {
        let parent = match self.open(self.home, path, Use::Write).await {
            Ok((parent, _)) => parent,
            Err(error) => {
                let (path, error) = (path.display(), error.one_line());
                return Some(format!("{path} stays, but its data is outdated: {error}"));
            }
        };
        let (path, home, volume) = (path.to_owned(), home.clone(), self.project.volume().1);
        let work = move || super::outdated::set_aside(parent.as_fd(), &path, &home, &volume);
        tokio::task::spawn_blocking(work).await.ok()?
    }

    async fn import(
        &self,
        name: &str,
        archive: ByteStream,
        replace: bool,
    ) -> Result<(), ServiceError> {
        let node = self.volume(name).await?.is_none().then(|| self.home.to_string());
        let name = format!("{}/{name}", self.project.namespace);
        self.projects
            .volumes
            .import_volume(self.principal, &name, ImportVolumeQuery { node, replace }, archive)
            .await
            .map(drop)
    }
}
