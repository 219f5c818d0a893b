//! Saves this node's data crash-consistently while its tasks run.
//!
//! What one task writes is captured at one moment.
//!
//! ```text
//! baseline ─▶ restic reads what changed, in place ─▶ nothing changed meanwhile: that draft is the result
//!                                                 └▶ pause, copy what did ─▶ restic adds it to the draft
//! ```
//!
//! A replicated volume needs no copy: restic reads a snapshot of its blocks.

mod group;
mod staging;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use gossip_core::container::Use;
use runtime::image::Digest;

use rustix::fs::{Mode, OFlags, ResolveFlags};
use serde::{Deserialize, Serialize};

use self::group::{Group, Method};
use self::staging::Original;
use super::inventory::exclusion_hint;
use super::inventory::paths::may_be_data;
use super::manifest::{Content, DELETED, IMAGE_FILE, Outcome, Source};
use super::operation::Progress;
use super::restic::{Restic, Site};
use super::restic_errors::STALLED;
use super::{Backups, blocking, cause, failed};
use crate::error::ServiceError;
use crate::host::grants::{Grants, resolve};
use crate::volumes::{directories, mirrors};

/// Part of the failure of data that is too busy for the pause.
pub(super) const TOO_SLOW: &str = "its changes cannot be copied within";
pub(super) const TOO_SLOW_HINT: &str = "replicate it with `starling volume update NAME --copies 2 --size SIZE`, which needs no copy, or raise --max-pause of `starling backup configure`";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) site: Site,
    pub(super) tags: Vec<String>,
    pub(super) max_pause_ms: u64,
    pub(super) sources: Vec<Source>,
    /// By the name of a source: the [`Content::parent`] of its last backup.
    #[serde(default)]
    pub(super) parents: BTreeMap<String, String>,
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

/// Returns the sources that are too busy for the pause. It pauses nothing.
pub(super) async fn estimate(
    backups: &Backups,
    request: Request,
) -> Result<Vec<String>, ServiceError> {
    let restic = Restic::new(&backups.agent, &request.site).await?;
    let capture = Capture { backups, request: &request, restic, progress: &Progress::NONE };
    let mut all = Vec::new();
    let mut outcomes = vec![Outcome::Planned; request.sources.len()];
    for indices in writers::groups(&backups.agent, &request.sources).await? {
        let (_, group) = capture.open_group(&indices, &mut outcomes).await;
        let names = group.names();
        all.push(async move { group.exceeds_pause().await.ok()?.then_some(names) });
    }
    Ok(futures::future::join_all(all).await.into_iter().flatten().collect())
}

impl Capture<'_> {
    async fn group(&self, indices: BTreeSet<usize>, outcomes: &mut [Outcome]) {
        for method in [Method::Incremental, Method::Incremental, Method::Full] {
            let (opened, group) = self.open_group(&indices, outcomes).await;
            let results = match group.save(method).await.map_err(cause) {
                Ok(None) => continue,
                // The next attempt succeeds, or reports the error that restic has swallowed.
                Err(why) if why.contains(STALLED) && method != Method::Full => continue,
                Ok(Some(contents)) => contents.into_iter().map(Outcome::Saved).collect(),
                Err(why) => vec![Outcome::Failed(why); opened.len()],
            };
            return opened
                .into_iter()
                .zip(results)
                .for_each(|(index, result)| outcomes[index] = result);
        }
    }

    /// Returns the indices of the sources that it has opened, and sets the outcomes of the others.
    async fn open_group(
        &self,
        indices: &BTreeSet<usize>,
        outcomes: &mut [Outcome],
    ) -> (Vec<usize>, Group<'_>) {
        let (mut opened, mut group) = (Vec::new(), Group::new(self));
        for (index, source) in indices.iter().map(|index| (*index, &self.request.sources[*index])) {
            match self.open(source).await {
                Ok(Ok(original)) => {
                    opened.push(index);
                    group.add(source, original);
                }
                Ok(Err(outcome)) => outcomes[index] = outcome,
                Err(error) => outcomes[index] = Outcome::Failed(cause(error)),
            }
        }
        (opened, group)
    }

    /// The inner error is the outcome of a source that needs no snapshot.
    async fn open(&self, source: &Source) -> Result<Result<Original, Outcome>, ServiceError> {
        let (path, is_required, is_written) = match source {
            Source::Image { id, .. } => {
                return Ok(Err(Outcome::Saved(self.save_image(source, *id).await?)));
            }
            Source::Volume { copy, .. } => {
                let volumes = &self.backups.volumes;
                return Ok(Ok(match mirrors::replicated(volumes, copy.id).await? {
                    Some(volume) => Original::Replicated(volume.into()),
                    None => {
                        Original::Plain(Arc::new(directories::open(volumes, copy.id).await?.into()))
                    }
                }));
            }
            Source::Path { path, is_required, is_written, .. } => {
                (resolve(path.as_ref()), *is_required, *is_written)
            }
        };
        let (Site { repository, node }, data) =
            (&self.request.site, &self.backups.agent.facts.data);
        let omitted = |why: &str| Ok(Err(Outcome::Omitted(why.to_owned())));
        let is_allowed = Grants::of(data).has_allowed(&path, Use::Read)
            || self.backups.allows(None, &path.to_string_lossy(), Use::Read).await?;
        let mut own = vec![resolve(data)];
        if *node == Some(self.backups.agent.facts.node) {
            own.push(repository.location.clone().into());
        }
        let unsaved = |why: &str| match is_required || is_written {
            true => Err(failed(format!("{why}; {}", exclusion_hint(&source.name())))),
            false => omitted(why),
        };
        let is_special = path.metadata().is_ok_and(|found| !found.is_dir() && !found.is_file());
        if is_special {
            return omitted("it is neither a directory nor a file");
        } else if own.iter().any(|own| path.starts_with(own)) {
            return omitted("it is in the repository or the agent's own directory");
        } else if path != Path::new(&source.name()) && !may_be_data(&path.to_string_lossy()) {
            return omitted("it leads to a system path");
        } else if !is_required && !path.try_exists().map_err(failed)? {
            return omitted(DELETED);
        } else if own.iter().any(|own| own.starts_with(&path)) {
            return unsaved("it contains the repository or the agent's own directory");
        } else if !is_allowed {
            return unsaved("its node has not allowed it; run `compose up` or start its job there");
        }
        let opened = rustix::fs::openat2(
            rustix::fs::CWD,
            &path,
            OFlags::CLOEXEC | OFlags::NONBLOCK,
            Mode::empty(),
            ResolveFlags::NO_SYMLINKS,
        );
        Ok(Ok(Original::Plain(Arc::new(opened.map_err(failed)?.into()))))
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
        snapshot?.complete().and_then(|snapshot| {
            written.map(|()| Content { snapshot: Some(snapshot), ..Content::default() })
        })
    }
}
