//! Saves the sources that are captured at one moment.
//!
//! Invariant: a snapshot of a copy counts only if restic has skipped exactly its placeholders.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runtime::volume::{Baseline, Placeholders, RootMetadata};

use super::staging::{Original, Staging};
use super::{Capture, writers};
use crate::backups::manifest::{Content, Source};
use crate::backups::restic::Saved;
use crate::backups::{blocking, failed};
use crate::error::ServiceError;
use crate::host::paths::Location;
use crate::volumes::directories;
use runtime::ssh::path_of;

/// An estimate counts the files that change in this time.
const SAMPLE_FOR: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Incremental,
    /// Copies and reads everything.
    Full,
}

pub(super) struct Group<'a> {
    capture: &'a Capture<'a>,
    sources: Vec<Source>,
    originals: Vec<(Original, Baseline)>,
}

/// What is known of a source before the pause.
enum Part {
    /// With its snapshot from while its tasks ran.
    Directory(Arc<File>, Option<Saved>),
    File,
    Blocks {
        is_held: bool,
    },
}

impl<'a> Group<'a> {
    pub(super) fn new(capture: &'a Capture<'a>) -> Self {
        Self { capture, sources: Vec::new(), originals: Vec::new() }
    }

    pub(super) fn add(&mut self, source: &Source, original: Original) {
        self.sources.push(source.clone());
        self.originals.push((original, Baseline::default()));
    }

    pub(super) fn names(&self) -> String {
        Vec::from_iter(self.sources.iter().map(Source::to_string)).join(", ")
    }

    fn limit(&self) -> Duration {
        Duration::from_millis(self.capture.request.max_pause_ms)
    }

    pub(super) async fn exceeds_pause(mut self) -> Result<bool, ServiceError> {
        self.originals.retain(|(original, _)| matches!(original, Original::Plain(_)));
        if self.originals.is_empty()
            || writers::tasks(&self.capture.backups.agent, &self.sources).await?.is_empty()
        {
            return Ok(false);
        }
        self.take_baselines().await?;
        tokio::time::sleep(SAMPLE_FOR).await;
        if self.is_unchanged().await? {
            return Ok(false);
        }
        let _alone = self.capture.backups.capturing.lock().await;
        let (limit, staging) = (self.limit(), self.stage().await?);
        blocking(move || {
            let deadline = Instant::now() + limit;
            let is_full = staging
                .capture(Some(deadline))
                .is_err_and(|error| error.kind() == io::ErrorKind::StorageFull);
            Ok(is_full || deadline <= Instant::now())
        })
        .await
    }

    /// Returns `None` if it must be repeated.
    pub(super) async fn save(
        mut self,
        method: Method,
    ) -> Result<Option<Vec<Content>>, ServiceError> {
        let (agent, progress) = (&self.capture.backups.agent, self.capture.progress);
        let tasks = writers::tasks(agent, &self.sources).await?;
        let defect = match self.originals.iter().any(|(original, _)| original.is_held()) {
            true if self.sources.len() > 1 => {
                return Err(failed("its tasks are waiting for a replica, and cannot be paused"));
            }
            true => writers::skipped_command(&tasks),
            false => writers::run_commands(agent, &tasks, progress).await,
        };
        if method == Method::Incremental {
            self.take_baselines().await?;
        }
        let parts = self.save_drafts().await?;
        let sizes = Vec::from_iter(self.originals.iter().map(|(_, baseline)| baseline.bytes));
        let all = match self.finished_drafts(&parts)? {
            Some(all) if self.is_unchanged().await? => {
                self.check_sources(&parts).await.map(|()| Some(all))?
            }
            _ => {
                progress.say(format!("copying the last changes of {}", self.names()));
                let staging = Arc::new(self.stage().await?);
                let saved = self.save_copies(&parts, &staging, method).await;
                let _deleted = tokio::task::spawn_blocking(move || drop(staging)).await;
                saved?
            }
        };
        Ok(all.map(|all| {
            all.into_iter()
                .zip(sizes)
                .map(|(content, bytes)| Content { bytes, defect: defect.clone(), ..content })
                .collect()
        }))
    }

    async fn take_baselines(&mut self) -> Result<(), ServiceError> {
        for (original, baseline) in &mut self.originals {
            if let Some(directory) = original.directory() {
                *baseline = blocking(move || Baseline::take(directory.as_fd())).await?;
            }
        }
        Ok(())
    }

    async fn is_unchanged(&mut self) -> Result<bool, ServiceError> {
        for (original, baseline) in &mut self.originals {
            let Some(directory) = original.directory() else { return Ok(false) };
            let lent = std::mem::take(baseline);
            let (is_current, returned) =
                blocking(move || Ok((lent.is_current(directory.as_fd())?, lent))).await?;
            *baseline = returned;
            if !is_current {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn stage(&mut self) -> Result<Staging, ServiceError> {
        let (store, originals) = (
            self.capture.backups.agent.runtime.volume_store(),
            std::mem::take(&mut self.originals),
        );
        blocking(|| Staging::prepare(store, originals)).await
    }

    fn parent(&self, source: &Source) -> Option<&str> {
        self.capture.request.parents.get(&source.name()).map(String::as_str)
    }

    async fn save_drafts(&self) -> Result<Vec<Part>, ServiceError> {
        let mut parts = Vec::new();
        for (source, (original, baseline)) in self.sources.iter().zip(&self.originals) {
            parts.push(match (original.directory(), original) {
                (Some(directory), _) if baseline.is_empty() => Part::Directory(directory, None),
                (Some(directory), _) => {
                    let draft = self
                        .read(source, &directory, self.parent(source), &["--tag=in-place"])
                        .await?;
                    Part::Directory(directory, draft)
                }
                (None, Original::Plain(_)) => Part::File,
                (None, Original::Replicated(_)) => Part::Blocks { is_held: original.is_held() },
            });
        }
        Ok(parts)
    }

    /// The result in case that nothing has changed. `None` if a draft lacks something.
    fn finished_drafts(&self, parts: &[Part]) -> Result<Option<Vec<Content>>, ServiceError> {
        let mut all = Vec::new();
        for (source, part) in self.sources.iter().zip(parts) {
            let (directory, snapshot) = match part {
                Part::Directory(directory, Some(draft)) if draft.gap.is_none() => {
                    (directory, Some(draft.snapshot.clone()))
                }
                Part::Directory(directory, None) if is_empty(directory)? => (directory, None),
                _ => return Ok(None),
            };
            all.push(Content {
                parent: snapshot.clone(),
                snapshot,
                ..describe(source, directory)?
            });
        }
        Ok(Some(all))
    }

    async fn save_copies(
        &self,
        parts: &[Part],
        staging: &Arc<Staging>,
        method: Method,
    ) -> Result<Option<Vec<Content>>, ServiceError> {
        let [paused, finished, read] = [staging; 3].map(Arc::clone);
        let capture = move |deadline| paused.capture(deadline);
        let pause = match parts {
            // Its snapshot is consistent without a pause.
            [Part::Blocks { is_held: true }] => {
                blocking(move || capture(None)).await.map(|()| Duration::ZERO)?
            }
            _ => {
                writers::while_paused(
                    &self.capture.backups.agent,
                    &self.sources,
                    self.limit(),
                    capture,
                )
                .await?
            }
        };
        let pause_ms = pause.as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX);
        self.check_sources(parts).await?;
        let copies = blocking(move || finished.finish()).await?;
        let saved = async {
            let (mut all, placeholders) = (Vec::new(), staging.placeholders());
            for (index, source) in self.sources.iter().enumerate() {
                let content = self
                    .save_copy(source, &parts[index], (&copies[index], placeholders[index]), method)
                    .await?;
                all.push(content.map(|content| Content { pause_ms, ..content }));
            }
            Ok(all.into_iter().collect())
        };
        let saved = saved.await;
        blocking(move || read.check()).await.and(saved)
    }

    async fn save_copy(
        &self,
        source: &Source,
        part: &Part,
        (copy, placeholders): (&File, Placeholders),
        method: Method,
    ) -> Result<Option<Content>, ServiceError> {
        let (parent, flags) = match part {
            Part::Directory(_, Some(draft)) => {
                (Some(draft.snapshot.as_str()), &["--ignore-inode"][..])
            }
            // While writes are held, a file's data and its times may be from different moments.
            Part::Blocks { is_held: false } if method == Method::Incremental => {
                (self.parent(source), &[][..])
            }
            _ => (None, &[][..]),
        };
        let mut content = describe(source, copy)?;
        let Some(saved) = self.read(source, copy, parent, flags).await? else {
            return Ok(Some(content));
        };
        match part {
            Part::Directory(..) if saved.skipped != placeholders.count => return Ok(None),
            // restic also reports data that its parent has lost in this way.
            _ if saved.gap.is_some() && parent.is_some() => return Ok(None),
            Part::Directory(..) => {
                content.parent = parent.filter(|_| placeholders.is_reusable).map(str::to_owned)
            }
            Part::Blocks { is_held } => content.parent = (!is_held).then(|| saved.snapshot.clone()),
            Part::File => content.root = None,
        }
        Ok(Some(Content { snapshot: Some(saved.complete()?), ..content }))
    }

    /// An empty directory gets no snapshot.
    async fn read(
        &self,
        source: &Source,
        directory: &File,
        parent: Option<&str>,
        flags: &[&str],
    ) -> Result<Option<Saved>, ServiceError> {
        if is_empty(directory)? {
            return Ok(None);
        }
        let Capture { restic, request, progress, .. } = self.capture;
        let mut command = restic.backup(&request.tags);
        command
            .arg(format!("--tag=source={}", source.name().replace(',', "_")))
            .arg(parent.map_or_else(|| "--force".to_owned(), |id| format!("--parent={id}")))
            .args(flags)
            .arg(".")
            .current_dir(path_of(directory.as_fd()));
        restic.save(command, &format!("saving {source}"), progress).await.map(Some)
    }

    /// A volume may have been moved or replaced, and its directory deleted, while it was read.
    async fn check_sources(&self, parts: &[Part]) -> Result<(), ServiceError> {
        for pair in self.sources.iter().zip(parts) {
            if let (Source::Volume { copy, .. }, Part::Directory(directory, _)) = pair {
                directories::check_same(&self.capture.backups.volumes, copy.id, directory).await?;
            }
        }
        Ok(())
    }
}

fn is_empty(directory: &File) -> Result<bool, ServiceError> {
    Ok(std::fs::read_dir(path_of(directory.as_fd())).map_err(failed)?.next().is_none())
}

fn describe(source: &Source, directory: &File) -> Result<Content, ServiceError> {
    let metadata = |above: &Path| RootMetadata::of(File::open(above).ok()?.as_fd()).ok();
    let (ancestors, location) = match source {
        Source::Path { path, .. } => (
            Path::new(path).ancestors().skip(1).map(metadata).collect(),
            Location::of(path.as_ref()).ok(),
        ),
        _ => (Vec::new(), None),
    };
    Ok(Content {
        root: Some(RootMetadata::of(directory.as_fd()).map_err(failed)?),
        is_local: location.is_some_and(|found| !found.is_shared),
        ancestors,
        ..Content::default()
    })
}
