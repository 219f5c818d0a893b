//! Saves this node's data crash-consistently while its tasks run.
//!
//! What one task writes is captured at one moment. It is copied, the writers are paused for the last
//! changes, and restic reads the copy. Data that has been quiet is read in place, and checked afterwards.

mod staging;
mod writers;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use gossip_core::container::Use;
use runtime::image::Digest;
use runtime::volume::{RootMetadata, is_unchanged_since};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use serde::{Deserialize, Serialize};

use self::staging::Staging;
use super::inventory::overlap;
use super::manifest::{Content, IMAGE_FILE, Outcome, Source};
use super::operation::Progress;
use super::restic::{Restic, Site, path_of};
use super::{Backups, blocking, cause, failed};
use crate::error::ServiceError;
use crate::host::grants::{Grants, resolve};
use crate::volumes::directories;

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
        let (mut indices, mut sources, mut files) = (Vec::new(), Vec::new(), Vec::new());
        for (index, source) in group.into_iter().map(|index| (index, &self.request.sources[index]))
        {
            match self.open(source).await {
                Ok(Ok(file)) => {
                    indices.push(index);
                    sources.push(source.clone());
                    files.push(file);
                }
                Ok(Err(outcome)) => outcomes[index] = outcome,
                Err(error) => outcomes[index] = Outcome::Failed(cause(error)),
            }
        }
        match self.save_together(&sources, files.into()).await.map_err(cause) {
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
    async fn open(&self, source: &Source) -> Result<Result<File, Outcome>, ServiceError> {
        let (path, grant, data) = match source {
            Source::Image { id, .. } => {
                return Ok(Err(Outcome::Saved(self.save_image(source, *id).await?)));
            }
            Source::Volume { copy, .. } => {
                return Ok(Ok(directories::open(&self.backups.volumes, copy.id).await?.into()));
            }
            Source::Path { path, grant } => {
                (resolve(path.as_ref()), grant, &self.backups.agent.facts.data)
            }
        };
        let Site { repository, node } = &self.request.site;
        let omitted = |why: &str| Ok(Err(Outcome::Omitted(why.to_owned())));
        let is_granted = grant
            .and_then(|name| Grants::of(data).get(&name))
            .is_some_and(|grant| grant.allows(&path, Use::Read));
        if overlap(&path, resolve(data))
            || (*node == Some(self.backups.agent.facts.node)
                && overlap(&path, &repository.location))
        {
            return omitted("it overlaps the repository or the agent's own directory");
        } else if !is_granted
            && !self.backups.allows(None, &path.to_string_lossy(), Use::Read).await?
        {
            return Err(failed("the node no longer allows this path to its job"));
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
        Ok(Ok(opened.map_err(failed)?.into()))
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
        files: Arc<[File]>,
    ) -> Result<Vec<Content>, ServiceError> {
        let (agent, names) =
            (&self.backups.agent, Vec::from_iter(sources.iter().map(Source::to_string)).join(", "));
        let tasks = writers::tasks(agent, sources).await?;
        let defect = writers::run_commands(agent, &tasks, self.progress).await;
        let finish = |all: Vec<Content>, pause_ms| {
            all.into_iter()
                .map(|content| Content { pause_ms, defect: defect.clone(), ..content })
                .collect()
        };
        let since = SystemTime::now() - if tasks.is_empty() { Duration::ZERO } else { QUIET_FOR };
        if is_quiet(&files, since).await? {
            let saved = self.save_all(sources, &files, &[]).await;
            if is_quiet(&files, since).await? {
                self.check_sources(sources, &files).await?;
                return saved.map(|all| finish(all, 0));
            }
        }
        self.progress.say(format!("copying {names}"));
        let (store, originals) = (agent.runtime.volume_store(), Arc::clone(&files));
        let staging = Arc::new(blocking(move || Staging::prepare(store, &originals)).await?);
        let saved = async {
            let (limit, paused, copies) = (
                Duration::from_millis(self.request.max_pause_ms),
                Arc::clone(&staging),
                Arc::clone(&staging),
            );
            let pause = writers::while_paused(agent, sources, limit, move |deadline| {
                paused.capture(deadline)
            })
            .await?;
            self.check_sources(sources, &files).await?;
            // The copies have new inodes, which could look like those of an earlier backup.
            let mut all = self
                .save_all(sources, &blocking(move || copies.finish()).await?, &["--force"])
                .await?;
            all.iter_mut().zip(files.iter()).for_each(|(content, file)| {
                _ = content.root.take_if(|_| file.metadata().is_ok_and(|found| found.is_file()))
            });
            Ok(finish(all, pause.as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX)))
        }
        .await;
        let _deleted = tokio::task::spawn_blocking(move || drop(staging)).await;
        saved
    }

    /// A volume may have been moved or replaced, and its directory deleted, while it was read.
    async fn check_sources(&self, sources: &[Source], files: &[File]) -> Result<(), ServiceError> {
        for (source, file) in sources.iter().zip(files) {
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
