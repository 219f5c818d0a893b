//! Frees the disk of images that only came because a task needed them once, and of replaced ones.
//!
//! Must never remove another image that somebody loaded or pulled, or one that has a user.

use std::path::Path;
use std::time::Duration;

use runtime::image::{Digest, Held, ImageError, Images, Removed};
use starling_api::text::chain;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ImageManager, change_store, in_store};
use crate::error::Gone;
use crate::usage::{Item, Usage, confirm};

/// A week, so that a weekly job does not fetch its image again, plus [`MARKED_EVERY`].
const UNUSED_FOR: Duration = Duration::from_secs(8 * 24 * 3600);

/// An image that has a user is marked as needed this often.
const MARKED_EVERY: Duration = Duration::from_secs(24 * 3600);

/// How long files stay that plain processes brought along and that no job refers to: each
/// run sends them anew, so that they are only kept for the next few of a loop.
const SHIPPED_UNUSED_FOR: Duration = Duration::from_secs(10 * 60);

/// Even on a disk that is short of space, so that a deployment in progress keeps its image.
const REPLACED_KEPT_MIN: Duration = Duration::from_secs(600);

/// How often old ones are looked for; age is counted in days.
const OLD_EVERY: Duration = Duration::from_secs(3600);

/// How often the room on the disk is looked at; a fast disk fills a tenth of itself in
/// minutes.
const ROOM_EVERY: Duration = Duration::from_secs(60);

/// What is kept free for what tasks write: a tenth of the disk, which is where file systems
/// begin to be slow, and on large disks no more than this.
const ROOM_BYTES_MAX: u64 = 20 << 30;

/// Looks after the images of this node until the agent goes down.
pub(crate) async fn keep(manager: ImageManager) {
    let mut collector = Collector {
        changes: manager.agent.store.changes(),
        used: Vec::new(),
        was_short: false,
        old_at: Instant::now() + OLD_EVERY,
    };
    while manager.agent.stop.run_until_cancelled(tokio::time::sleep(ROOM_EVERY)).await.is_some()
        && collector.step(&manager).await.is_ok()
    {
        // What was found damaged since is no longer bid with.
        manager.supply.touch();
    }
}

/// Reads the jobs only if an image could go that is not known to have a user.
struct Collector {
    changes: watch::Receiver<u64>,
    /// The images that had a user at the last check.
    used: Vec<Digest>,
    was_short: bool,
    old_at: Instant,
}

impl Collector {
    async fn step(&mut self, manager: &ImageManager) -> Result<(), Gone> {
        let (free, wanted) = room(&manager.agent.facts.data).unwrap_or_default();
        let is_short = free < wanted;
        let is_hourly = Instant::now() >= self.old_at;
        if is_hourly {
            self.old_at = Instant::now() + OLD_EVERY;
        }
        // A tag can move to another image without a change of the store.
        if self.changes.has_changed().or(Err(Gone))? || is_short != self.was_short || is_hourly {
            self.changes.mark_unchanged();
            (self.used, self.was_short) = (Vec::new(), is_short);
        }
        let is_due = is_short || is_hourly;
        let candidates = move |images: &Images| {
            let old = is_due.then(|| images.collectable((!is_short).then_some(MARKED_EVERY)));
            Ok((images.shipped(SHIPPED_UNUSED_FOR), old.unwrap_or_default()))
        };
        let (shipped, old) = in_store(manager, candidates).await.unwrap_or_default();
        if shipped.iter().chain(&old).all(|id| self.used.contains(id)) {
            return Ok(());
        }
        let (settings, can_confirm) = manager
            .agent
            .store
            .look(|core, _| (core.state().cluster_settings(), confirm::all_are_reachable(core)))
            .await?;
        // An unreachable member may have started a job with one, and no registry has it.
        let collects_replaced = !settings.keep_replaced_images && (can_confirm || is_short);
        let needed = needed(manager).await?;
        self.used.clone_from(&needed);
        let collect = move |images: &Images| {
            let _held = hold(images, &needed);
            if is_due {
                if collects_replaced {
                    let age = if is_short { REPLACED_KEPT_MIN } else { UNUSED_FOR };
                    tell(images.collect_replaced(age));
                }
                tell(images.collect(UNUSED_FOR, wanted));
            }
            images.collect_shipped(&shipped, SHIPPED_UNUSED_FOR)
        };
        tell(change_store(manager, collect).await);
        Ok(())
    }
}

fn tell(removed: Result<Removed, ImageError>) {
    match removed {
        Ok(removed) if removed.images.is_empty() => {}
        Ok(removed) => {
            let (images, bytes) = (removed.images.len(), removed.bytes);
            tracing::info!(images, bytes, "removed unused images");
        }
        Err(error) => tracing::warn!(error = chain(&error), "cannot remove old images"),
    }
}

/// The images and shipped files that have a user. This node may have the only copy of any.
pub(crate) async fn needed(manager: &ImageManager) -> Result<Vec<Digest>, Gone> {
    let (usage, mut unconfirmed) = manager
        .agent
        .store
        .read(|reader| (Usage::of(reader), confirm::unconfirmed_images(reader.core)))
        .await?;
    if is_short(&manager.agent.facts.data) {
        unconfirmed.clear();
    }
    let id = |item: &Item| match item {
        Item::Image(id) => Some(Digest::new(*id.as_bytes())),
        Item::ImageName(name) => Some(manager.agent.runtime.images().find(name).ok()?.id),
        Item::Volume { .. } | Item::Storage(_) | Item::Object(_) => None,
    };
    Ok(usage.items().chain(&unconfirmed).filter_map(id).collect())
}

/// Keeps those of them that are here.
pub(crate) fn hold(images: &Images, needed: &[Digest]) -> Vec<Held> {
    needed.iter().filter_map(|id| images.hold(id).ok()).collect()
}

/// Whether images would be collected to free the disk.
pub(crate) fn is_short(dir: &Path) -> bool {
    room(dir).is_some_and(|(free, wanted)| free < wanted)
}

/// Bytes that are free on its disk, and how many should be.
fn room(dir: &Path) -> Option<(u64, u64)> {
    super::stock::disk(dir).map(|it| (it.free, (it.all / 10).min(ROOM_BYTES_MAX)))
}
