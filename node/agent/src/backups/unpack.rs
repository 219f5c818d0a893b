//! Restores one snapshot on this node. Existing files are never overwritten in place.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use gossip_core::container::Use;
use runtime::image::{Digest, LoadOptions, Reference};
use runtime::volume::RootMetadata;
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags, ResolveFlags};
use serde::{Deserialize, Serialize};
use starling_api::types::Complaint;

use super::manifest::{Content, FILE, IMAGE_FILE};
use super::operation::Progress;
use super::restic::{Restic, Site};
use super::{Backups, blocking, failed};
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::host::grants::{Grants, resolve};
use crate::images::in_store;
use crate::volumes::fill::{self, Fill, Target};
use crate::volumes::{Name, directories, subtrees};
use runtime::ssh::path_of;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Destination {
    Volume(String, Target),
    Path(String),
    Image(Digest, Vec<Reference>),
    /// One file or directory, by its relative path.
    Part(Root, String),
    /// A project volume, its copy, and the path of a named volume in it.
    ProjectPart(Name, u64, String),
    /// A volume or a project's part that gets only this directory of the snapshot.
    Inner(String, Box<Self>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Root {
    Volume(u64),
    Path(String),
}

/// Returns the notices. `user` is set if the request came from a user of this host.
pub(super) async fn run(
    backups: &Backups,
    (site, content): (&Site, Content),
    destination: Destination,
    user: Option<u32>,
    progress: &Progress,
) -> Result<Vec<String>, ServiceError> {
    let (restic, node) = (Restic::new(&backups.agent, site).await?, &backups.agent.facts.name);
    let allowed = async |path: &str| {
        let real = resolve(path.as_ref());
        match backups.allows(user, &real.to_string_lossy(), Use::Write).await? {
            true => Ok(real),
            false => Err(crate::jobs::grants::denial("the restore", path, node)),
        }
    };
    let (inner, destination) = match destination {
        Destination::Inner(inner, destination) => (Some(inner), *destination),
        destination => (None, destination),
    };
    let volume_files = |restic, content: Content, name: &str| {
        let label = format!("restoring volume {name} on {node}");
        let Some(inner) = inner.clone() else {
            return files(backups, restic, (content, None), label, progress);
        };
        let source = (Content { root: None, ..content }, Some(inner.clone()));
        hoisted(files(backups, restic, source, label, progress), inner)
    };
    match destination {
        Destination::Inner(..) => Err(failed("the destination is invalid")),
        Destination::ProjectPart(name, copy, part) => {
            let files = volume_files(restic, content, &name.1);
            subtrees::refill(&backups.volumes, (name, copy), part, files).await.map(|()| Vec::new())
        }
        Destination::Part(root, inner) => {
            let root = match root {
                Root::Volume(id) => directories::open(&backups.volumes, id).await?.into(),
                Root::Path(path) => open_directory(&allowed(&path).await?)
                    .map_err(|error| failed(format!("cannot open {path} on {node}: {error}")))?,
            };
            let (label, path) = (format!("restoring {inner} on {node}"), PathBuf::from(&inner));
            let files = files(
                backups,
                restic,
                (Content { root: None, ..content }, Some(inner.clone())),
                label,
                progress,
            );
            let aside = tokio::task::spawn_blocking(move || place_part(&root, &path, files))
                .await
                .map_err(|_cancelled| Gone)??;
            Ok(Vec::from_iter(
                aside.map(|aside| format!("what was at {inner} is now at {}", aside.display())),
            ))
        }
        Destination::Volume(name, target) => {
            Box::pin(fill::fill(&backups.volumes, target, volume_files(restic, content, &name)))
                .await
        }
        Destination::Path(path) => {
            let (real, is_file) = (allowed(&path).await?, content.root.is_none());
            let (grants, named) = (Grants::of(&backups.agent.facts.data), path.clone());
            blocking(move || user.map_or(Ok(()), |uid| grants.allow_backups(uid, &named))).await?;
            let ancestors = content.ancestors.clone();
            let files = files(
                backups,
                restic,
                (content, None),
                format!("restoring {path} on {node}"),
                progress,
            );
            let aside = blocking(move || place(&real, is_file, &ancestors, files))
                .await
                .map_err(|error| error.because(format!("while restoring {path} on {node}")))?;
            Ok(Vec::from_iter(aside.map(|aside| {
                format!("what was at {path} on {node} is now at {}", aside.display())
            })))
        }
        Destination::Image(id, names) => load_image(
            backups,
            &restic,
            &content.snapshot.unwrap_or_default(),
            (id, names),
            progress,
        )
        .await
        .map(|()| Vec::new()),
    }
}

fn files(
    backups: &Backups,
    restic: Restic,
    (content, only): (Content, Option<String>),
    label: String,
    progress: &Progress,
) -> Fill {
    let (stop, progress) = (backups.agent.stop.clone(), progress.clone());
    Box::new(move |root: BorrowedFd<'_>| {
        let restored = progress.while_attended(async {
            match &content.snapshot {
                Some(snapshot) => {
                    restic.restore((snapshot, only.as_deref()), root, &label, &progress).await
                }
                None => Ok(()),
            }
        });
        tokio::runtime::Handle::current()
            .block_on(stop.run_until_cancelled(restored))
            .ok_or(Gone)??;
        content.root.map_or(Ok(()), |metadata| metadata.apply(root)).map_err(failed)?;
        rustix::fs::syncfs(root).map_err(failed)
    })
}

/// Makes one directory of the restored files their root.
fn hoisted(files: Fill, inner: String) -> Fill {
    Box::new(move |root| {
        files(root)?;
        runtime::volume::subtree::hoist(root, &inner).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => no_such_file(inner.as_ref()),
            _ => failed(error),
        })?;
        rustix::fs::syncfs(root).map_err(failed)
    })
}

fn no_such_file(path: &Path) -> ServiceError {
    let complaint =
        Complaint::new("no_such_file", format!("the backup does not have {}", path.display()));
    let hint = "give its path in the volume, or the id of an earlier backup";
    ServiceError::new(ErrorKind::NotFound, complaint.hint(hint))
}

fn open_directory(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::openat2(
        rustix::fs::CWD,
        path,
        OFlags::CLOEXEC | OFlags::DIRECTORY,
        Mode::empty(),
        ResolveFlags::NO_SYMLINKS,
    )?
    .into())
}

/// Opens a directory. If it is missing, it is created with the first metadata, and its parents with the rest.
fn ensure_directory(path: &Path, metadata: &[Option<RootMetadata>]) -> io::Result<File> {
    match open_directory(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        found => return found,
    }
    let (above, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let parent = ensure_directory(above, metadata.get(1..).unwrap_or_default())?;
    rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755))?;
    let created = open_directory(path)?;
    // Only root can give a directory away.
    if let Some(Some(own)) = metadata.first().filter(|_| rustix::process::geteuid().is_root()) {
        own.apply(created.as_fd())?;
    }
    Ok(created)
}

/// Returns where it has moved what was there. Blocks.
fn place(
    path: &Path,
    is_file: bool,
    ancestors: &[Option<RootMetadata>],
    files: Fill,
) -> io::Result<Option<PathBuf>> {
    let (above, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let fill = |path: &Path| {
        files(open_directory(path)?.as_fd()).map_err(|error| io::Error::other(super::cause(error)))
    };
    let parent = ensure_directory(above, ancestors)?;
    let within = PathBuf::from(path_of(parent.as_fd()));
    let (target, device) = (within.join(name), parent.metadata()?.dev());
    if target.symlink_metadata().is_ok_and(|found| found.is_dir() && found.dev() != device) {
        if is_file
            || fs::read_dir(&target)?.flatten().any(|entry| entry.file_name() != "lost+found")
        {
            return Err(io::Error::other("it is a mount point with files; empty it first"));
        }
        return fill(path).map(|()| None);
    }
    let staged = tempfile::Builder::new()
        .prefix(".restore-")
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir_in(&within)?;
    fill(&above.join(staged.path().file_name().unwrap_or_default()))?;
    if is_file && is_same_file(&staged.path().join(FILE), &target) {
        return Ok(None);
    }
    let is_taken =
        fs::remove_dir(&target).is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
    let aside = is_taken.then(|| aside_name(name));
    aside.iter().try_for_each(|aside| fs::rename(&target, within.join(aside)))?;
    fs::rename(if is_file { staged.path().join(FILE) } else { staged.path().to_owned() }, target)?;
    parent.sync_all().map(|()| aside.map(|aside| above.join(aside)))
}

fn aside_name(name: &std::ffi::OsStr) -> String {
    let name = name.to_string_lossy();
    format!("{}.before-restore-{}", &name[..name.floor_char_boundary(200)], wall_now().0)
}

/// Only small files are compared, such as a Compose file that was checked out again.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let read = |path: &Path| {
        path.symlink_metadata()
            .ok()
            .filter(|found| found.is_file() && found.len() <= 1 << 20)
            .and_then(|_| fs::read(path).ok())
    };
    read(one).is_some_and(|content| Some(content) == read(other))
}

/// Returns where it has moved what was there. Blocks.
///
/// Tasks may be running in `root`. So restic writes beside it, and no link below it is followed.
fn place_part(root: &File, path: &Path, files: Fill) -> Result<Option<PathBuf>, ServiceError> {
    let above = File::open(format!("{}/..", path_of(root.as_fd()))).map_err(failed)?;
    if above.metadata().map_err(failed)?.dev() != root.metadata().map_err(failed)?.dev() {
        return Err(failed("its directory is a mount point")
            .hint("restore it with --as NAME, and copy the file from there"));
    }
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let directory = tempfile::Builder::new()
        .prefix(".scratch-")
        .permissions(private)
        .tempdir_in(path_of(above.as_fd()))
        .map_err(failed)?;
    let staged = File::open(directory.path()).map_err(failed)?;
    files(staged.as_fd())?;
    let parent = |root: &File, path: &Path| {
        let (flags, rule) = (
            OFlags::CLOEXEC | OFlags::DIRECTORY,
            ResolveFlags::NO_SYMLINKS | ResolveFlags::BENEATH,
        );
        rustix::fs::openat2(
            root,
            Path::new(".").join(path.parent().unwrap_or(path)),
            flags,
            Mode::empty(),
            rule,
        )
    };
    let name = |path: &Path| path.file_name().unwrap_or_default().to_owned();
    let has = |root: &File, path: &Path| {
        parent(root, path)
            .and_then(|above| rustix::fs::statat(above, name(path), AtFlags::SYMLINK_NOFOLLOW))
            .is_ok()
    };
    if !has(&staged, path) {
        return Err(no_such_file(path));
    }
    // Directories above it that were deleted return with it.
    let path = path
        .ancestors()
        .find(|own| parent(root, own).err() != Some(rustix::io::Errno::NOENT))
        .unwrap_or(path);
    let swap = || {
        let (from, to, own) = (parent(&staged, path)?, parent(root, path)?, name(path));
        let aside = has(root, path).then(|| aside_name(&own));
        rustix::fs::renameat_with(
            from,
            &own,
            &to,
            aside.as_ref().map_or(&*own, AsRef::as_ref),
            RenameFlags::NOREPLACE,
        )?;
        aside.iter().try_for_each(|aside| {
            rustix::fs::renameat_with(&to, aside, &to, &own, RenameFlags::EXCHANGE)
        })?;
        rustix::fs::fsync(to).map(|()| aside.map(|aside| path.with_file_name(aside)))
    };
    swap().map_err(|error| {
        failed(format!("cannot put {} in its place: {error}", path.display()))
            .hint("each part of its path must be a directory, not a link")
    })
}

async fn load_image(
    backups: &Backups,
    restic: &Restic,
    snapshot: &str,
    (id, names): (Digest, Vec<Reference>),
    progress: &Progress,
) -> Result<(), ServiceError> {
    let unusable = |error| failed(starling_api::text::chain(&error));
    if backups.agent.runtime.images().get(&id).is_none() {
        let ((mut input, output), mut command) = (
            io::pipe().map_err(failed)?,
            restic.command(&["dump", "--no-lock", "--", snapshot, IMAGE_FILE]),
        );
        command.stdout(output);
        let load = in_store(&backups.images, move |images| {
            let loaded =
                runtime::image::load(images, &mut input, &LoadOptions::default(), &|_| true);
            // restic would otherwise report a closed pipe instead of the cause.
            let _ended = io::copy(&mut input, &mut io::sink());
            loaded
        });
        let label = format!(
            "restoring image {}",
            names.first().map_or_else(|| id.to_string(), Reference::to_string)
        );
        let (dumped, loaded) = tokio::join!(restic.run(command, &label, progress), load);
        dumped.and(loaded.map_err(unusable))?;
    }
    in_store(&backups.images, move |images| {
        names
            .iter()
            .filter(|name| name.digest().is_none())
            .try_for_each(|name| images.tag(&id, name))
    })
    .await
    .map_err(unusable)
}
