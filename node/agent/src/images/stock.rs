//! What this node has of images, as its bids and adverts must know it: ids, how fast others come,
//! and how much room there is; which volumes; and how pressed its machine is.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use gossip_core::advert::Disk;
use gossip_core::container::architecture_of;
use gossip_core::id::ContentHash;
use rustix::fs::{FsWord, Mode, OFlags};
use starling_core::stock::Stock;
use tokio::sync::mpsc;

use super::ImageManager;
use crate::host;

/// Between two looks at the disk: tasks and other programs fill it without a word.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// From `<linux/magic.h>`.
const BINFMTFS_MAGIC: FsWord = 0x4249_4e4d;

/// Tells the loop what is here, now and whenever that changed, until the agent goes down.
pub(crate) async fn tell(manager: ImageManager, to: mpsc::Sender<Stock>) {
    let mut told: Option<Stock> = None;
    loop {
        let (before, found) =
            (told.as_ref().and_then(|it| it.disk), disk(&manager.agent.facts.data));
        let disk = found.filter(|it| before.is_none_or(|told| it.is_news_after(&told))).or(before);
        let images = manager.agent.runtime.images().list().into_iter();
        // One of which some is damaged has to be fetched again.
        let whole: Vec<_> = images.filter(|info| info.damaged.is_empty()).collect();
        let held = whole.iter().map(|info| ContentHash::new(*info.id.as_bytes())).collect();
        let layers = whole.iter().flat_map(|info| &info.layers);
        let layers = layers.map(|layer| ContentHash::new(*layer.diff_id.as_bytes())).collect();
        drop(whole);
        let as_told = |_unread| told.as_ref().map(|it| it.volumes.clone()).unwrap_or_default();
        let volumes = manager.agent.runtime.volumes().await.unwrap_or_else(as_told);
        let stock = Stock {
            held,
            layers,
            emulated: emulated(),
            link: manager.shares.worth(),
            disk,
            volumes,
            pressure: host::pressure(),
        };
        if told.as_ref() != Some(&stock) {
            told = Some(stock.clone());
            if to.send(stock).await.is_err() {
                return;
            }
        }
        tokio::select! {
            () = manager.supply.0.changed.notified() => {}
            () = tokio::time::sleep(LOOK_EVERY) => {}
            () = manager.agent.stop.cancelled() => return,
        }
    }
}

/// The architectures with a QEMU or Rosetta handler in binfmt_misc.
fn emulated() -> BTreeSet<&'static str> {
    const HANDLERS: &str = "/proc/sys/fs/binfmt_misc";
    // Unlike listing the directory, statfs on an O_PATH handle does not trigger an automount.
    let handle = rustix::fs::open(HANDLERS, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let found = handle.and_then(rustix::fs::fstatfs);
    if !found.is_ok_and(|it| it.f_type == BINFMTFS_MAGIC) {
        return BTreeSet::new();
    }
    let handlers = std::fs::read_dir(HANDLERS).into_iter().flatten().flatten();
    let architectures = handlers.filter_map(|handler| {
        let architecture = match handler.file_name().to_str()? {
            "rosetta" => "amd64",
            name => architecture_of(name.strip_prefix("qemu-")?)?,
        };
        std::fs::read_to_string(handler.path()).ok()?.starts_with("enabled").then_some(architecture)
    });
    architectures.collect()
}

/// What tasks may set aside of the disk under a directory, in whole MiB. As with Mesos it goes by the
/// size and not by what is free, which their own files change: a tenth is for images, logs and the host.
pub(crate) fn offered_disk(dir: &Path) -> u64 {
    disk(dir).map_or(0, |it| (it.all / 10 * 9) >> 20 << 20)
}

pub(super) fn disk(dir: &Path) -> Option<Disk> {
    let found = rustix::fs::statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Some(Disk { free: bytes(found.f_bavail), all: bytes(found.f_blocks) })
}
