//! Saves this node's data crash-consistently while its tasks run.
//!
//! What one task writes is captured at one moment. It is copied, the writers are paused for the last
//! changes, and restic reads the copy. Data that has been quiet is read in place, and checked afterwards.
//! A replicated volume needs no copy: restic reads a snapshot of its blocks.

mod staging;
mod writers;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use gossip_core::container::Use;
use runtime::image::Digest;
use runtime::volume::{RootMetadata, is_unchanged_since};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use serde::{Deserialize, Serialize};

use self::staging::{Original, Staging};
use super::inventory::overlap;
use super::manifest::{Content, IMAGE_FILE, Outcome, Source};
use super::operation::Progress;
use super::restic::{Restic, Site, path_of};
use super::{Backups, blocking, cause, failed};
use crate::error::ServiceError;
use crate::host::grants::{Grants, resolve};
use crate::volumes::{directories, mirrors};

/// Data that has not changed for this long will probably not change while it is read.
const QUIET_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) site: Site,
    pub(super) tags: Vec<String>,
    pub(super) max_pause_ms: u64,
    pub(super) sources: Vec<Source>,
}

struct Capture<'a> {
    backups: &'a Backups,
    request: &'a Request,
    restic: Restic,
    progress: &'a Progress,
}

/// The sources of a group that are not replicated, and their open files.
struct Plain {
    sources: Vec<Source>,
    files: Arc<[File]>,
}

impl Plain {
    fn of(all: &[Source], originals: &[Original]) -> Result<Self, ServiceError> {
        let (mut sources, mut files) = (Vec::new(), Vec::new());
        for (source, original) in all.iter().zip(originals) {
            if let Original::Plain(file) = original {
                sources.push(source.clone());
                files.push(file.try_clone().map_err(failed)?);
            }
        }
        Ok(Self { sources, files: files.into() })
    }

    fn is_file(&self, source: &Source) -> bool {
        self.sources.iter().zip(self.files.iter()).any(|(own, file)| {
            own.name() == source.name() && file.metadata().is_ok_and(|found| found.is_file())
        })
    }
}

/// Returns an outcome for each source.
pub(super) async fn run(
    backups: &Backups,
    request: Request,
    progress: &Progress,
) -> Result<Vec<Outcome>, ServiceError> {
    let _alone = backups.capturing.lock().await;
    let capture = Capture {
        backups,
        request: &request,
        restic: Restic::new(&backups.agent, &request.site).await?,
        progress,
    };
    let mut outcomes = vec![Outcome::Planned; request.sources.len()];
    for group in writers::groups(&backups.agent, &request.sources).await? {
        capture.group(group, &mut outcomes).await;
    }
    Ok(outcomes)
}

impl Capture<'_> {
    async fn group(&self, group: BTreeSet<usize>, outcomes: &mut [Outcome]) {
        let (mut indices, mut sources, mut originals) = (Vec::new(), Vec::new(), Vec::new());
        for (index, source) in group.into_iter().map(|index| (index, &self.request.sources[index]))
        {
            match self.open(source).await {
                Ok(Ok(original)) => {
                    indices.push(index);
                    sources.push(source.clone());
                    originals.push(original);
                }
                Ok(Err(outcome)) => outcomes[index] = outcome,
                Err(error) => outcomes[index] = Outcome::Failed(cause(error)),
            }
        }
        match self.save_together(&sources, originals).await.map_err(cause) {
            Ok(contents) => indices
                .into_iter()
                .zip(contents)
                .for_each(|(index, content)| outcomes[index] = Outcome::Saved(content)),
            Err(why) => {
                indices.into_iter().for_each(|index| outcomes[index] = Outcome::Failed(why.clone()))
            }
        }
    }

    /// The inner error is the outcome of a source that needs no snapshot.
    async fn open(&self, source: &Source) -> Result<Result<Original, Outcome>, ServiceError> {
        let (path, is_required, data) = match source {
            Source::Image { id, .. } => {
                return Ok(Err(Outcome::Saved(self.save_image(source, *id).await?)));
            }
            Source::Volume { copy, .. } => {
                let volumes = &self.backups.volumes;
                return Ok(Ok(match mirrors::replicated(volumes, copy.id).await? {
                    Some(volume) => Original::Replicated(volume.into()),
                    None => Original::Plain(directories::open(volumes, copy.id).await?.into()),
                }));
            }
            Source::Path { path, is_required } => {
                (resolve(path.as_ref()), *is_required, &self.backups.agent.facts.data)
            }
        };
        let Site { repository, node } = &self.request.site;
        let omitted = |why: &str| Ok(Err(Outcome::Omitted(why.to_owned())));
        let is_allowed = Grants::of(data).has_allowed(&path, Use::Read)
            || self.backups.allows(None, &path.to_string_lossy(), Use::Read).await?;
        if overlap(&path, resolve(data))
            || (*node == Some(self.backups.agent.facts.node)
                && overlap(&path, &repository.location))
        {
            return omitted("it overlaps the repository or the agent's own directory");
        } else if !is_allowed && is_required {
            return Err(failed("the node no longer allows this path to its job"));
        } else if !is_allowed {
            return omitted("the node has not allowed it; run `compose up` there");
        } else if !is_required && !path.try_exists().map_err(failed)? {
            return omitted("it no longer exists");
        } else if !path.metadata().map(|found| found.is_dir() || found.is_file()).map_err(failed)? {
            return omitted("it is neither a directory nor a file");
        }
        let opened = rustix::fs::openat2(
            rustix::fs::CWD,
            &path,
            OFlags::CLOEXEC | OFlags::NONBLOCK,
            Mode::empty(),
            ResolveFlags::NO_SYMLINKS,
        );
        Ok(Ok(Original::Plain(opened.map_err(failed)?.into())))
    }

    async fn save_image(&self, source: &Source, id: Digest) -> Result<Content, ServiceError> {
        let ((input, output), images) =
            (io::pipe().map_err(failed)?, self.backups.agent.runtime.images().clone());
        let (mut command, label) =
            (self.restic.backup(&self.request.tags), format!("saving {source}"));
        command.args(["--stdin", "--stdin-filename", IMAGE_FILE]).stdin(input);
        let write = blocking(move || {
            let mut output = io::BufWriter::new(output);
            runtime::image::save(&images, &[id.to_string()], &mut output, &|_| true)
                .map_err(|error| io::Error::other(starling_api::text::chain(&error)))?;
            output.flush()
        });
        let (snapshot, written) =
            tokio::join!(self.restic.save(command, &label, self.progress), write);
        snapshot.and_then(|snapshot| {
            written.map(|()| Content { snapshot: Some(snapshot), ..Content::default() })
        })
    }

    async fn save_together(
        &self,
        sources: &[Source],
        originals: Vec<Original>,
    ) -> Result<Vec<Content>, ServiceError> {
        let agent = &self.backups.agent;
        let tasks = writers::tasks(agent, sources).await?;
        let is_held = originals.iter().any(Original::is_held);
        let defect = match is_held {
            true if sources.len() > 1 => {
                return Err(failed("its tasks are waiting for a replica, and cannot be paused"));
            }
            true => writers::skipped_command(&tasks),
            false => writers::run_commands(agent, &tasks, self.progress).await,
        };
        let plain = Plain::of(sources, &originals)?;
        let quiet_for = if tasks.is_empty() { Duration::ZERO } else { QUIET_FOR };
        let in_place = match plain.files.len() == sources.len() {
            true => self.save_in_place(&plain, SystemTime::now() - quiet_for).await?,
            false => None,
        };
        let all = match in_place {
            Some(all) => all,
            None => {
                let names = Vec::from_iter(sources.iter().map(Source::to_string));
                self.progress.say(format!("copying {}", names.join(", ")));
                let store = agent.runtime.volume_store();
                let staging = Arc::new(blocking(|| Staging::prepare(store, originals)).await?);
                let saved = self.save_copies(sources, &plain, &staging, is_held).await;
                let _deleted = tokio::task::spawn_blocking(move || drop(staging)).await;
                saved?
            }
        };
        Ok(all.into_iter().map(|content| Content { defect: defect.clone(), ..content }).collect())
    }

    /// Returns `None` if the data has changed since then.
    async fn save_in_place(
        &self,
        plain: &Plain,
        since: SystemTime,
    ) -> Result<Option<Vec<Content>>, ServiceError> {
        if !is_quiet(&plain.files, since).await? {
            return Ok(None);
        }
        let saved = self.save_all(&plain.sources, &plain.files, &[]).await;
        if !is_quiet(&plain.files, since).await? {
            return Ok(None);
        }
        self.check_sources(plain).await?;
        saved.map(Some)
    }

    /// With `is_held`, the only source is a replicated volume. Its snapshot is consistent without a pause.
    async fn save_copies(
        &self,
        sources: &[Source],
        plain: &Plain,
        staging: &Arc<Staging>,
        is_held: bool,
    ) -> Result<Vec<Content>, ServiceError> {
        let [paused, finished, read] = [staging; 3].map(Arc::clone);
        let capture = move |deadline| paused.capture(deadline);
        let pause = if is_held {
            blocking(move || capture(None)).await.map(|()| Duration::ZERO)?
        } else {
            let limit = Duration::from_millis(self.request.max_pause_ms);
            writers::while_paused(&self.backups.agent, sources, limit, capture).await?
        };
        self.check_sources(plain).await?;
        let copies = blocking(move || finished.finish()).await?;
        // The copies have new inodes, which could look like those of an earlier backup.
        let saved = self.save_all(sources, &copies, &["--force"]).await;
        blocking(move || read.check()).await?;
        let mut all = saved?;
        for (content, source) in all.iter_mut().zip(sources) {
            content.pause_ms = pause.as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX);
            content.root.take_if(|_| plain.is_file(source));
        }
        Ok(all)
    }

    /// A volume may have been moved or replaced, and its directory deleted, while it was read.
    async fn check_sources(&self, plain: &Plain) -> Result<(), ServiceError> {
        for (source, file) in plain.sources.iter().zip(plain.files.iter()) {
            if let Source::Volume { copy, .. } = source {
                directories::check_same(&self.backups.volumes, copy.id, file).await?;
            }
        }
        Ok(())
    }

    async fn save_all(
        &self,
        sources: &[Source],
        directories: &[File],
        flags: &[&str],
    ) -> Result<Vec<Content>, ServiceError> {
        let mut all = Vec::new();
        for (source, directory) in sources.iter().zip(directories) {
            let mut content = Content {
                root: Some(RootMetadata::of(directory.as_fd()).map_err(failed)?),
                ancestors: ancestors(source),
                ..Content::default()
            };
            if std::fs::read_dir(path_of(directory.as_fd())).map_err(failed)?.next().is_some() {
                let mut command = self.restic.backup(&self.request.tags);
                command
                    .arg(format!("--tag=source={}", source.name().replace(',', "_")))
                    .args(flags)
                    .arg(".")
                    .current_dir(path_of(directory.as_fd()));
                content.snapshot = Some(
                    self.restic.save(command, &format!("saving {source}"), self.progress).await?,
                );
            }
            all.push(content);
        }
        Ok(all)
    }
}

fn ancestors(source: &Source) -> Vec<Option<RootMetadata>> {
    let Source::Path { path, .. } = source else { return Vec::new() };
    let metadata = |above: &Path| RootMetadata::of(File::open(above).ok()?.as_fd()).ok();
    Path::new(path).ancestors().skip(1).map(metadata).collect()
}

async fn is_quiet(files: &Arc<[File]>, since: SystemTime) -> Result<bool, ServiceError> {
    let files = Arc::clone(files);
    blocking(move || {
        for file in files.iter() {
            if !file.metadata()?.is_dir() || !is_unchanged_since(file.as_fd(), since)? {
                return Ok(false);
            }
            // The next write to a mapped page then updates the file's times. It also reports a failed disk.
            rustix::fs::syncfs(file)?;
        }
        Ok(true)
    })
    .await
}
