//! Adverts: what a node says it has free, as soft state.
//!
//! Numbered, told on change, refreshed slowly and never stored. Those who are not
//! connected have it from a [`crate::protocol::bulletin`]. It promises nothing: only the
//! ledger of its node does.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::condition::NodeConditions;
use crate::id::ContentHash;
use crate::job::pool::Amounts;
use crate::job::resources::Resources;
use crate::moment::WallTime;
use crate::replica::log::LogId;

/// The largest advert on the wire.
pub const ADVERT_BYTES_MAX: usize = 8 * 1024;

/// The most images that one names: it is said again whenever a task starts or ends.
pub const IMAGES_NAMED_MAX: usize = 128;

/// The most tasks whose use of memory one names. They are the largest.
pub const SIZES_NAMED_MAX: usize = 64;

/// What a node says of itself right now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advert {
    /// Its current log; says who it is, and which start of it.
    pub log: LogId,
    /// How far its log goes: whoever holds less should pull.
    pub next: u64,
    /// Counts adverts of this log; an older one is not news.
    pub number: u64,
    /// What nobody holds or claims.
    pub free: Resources,
    /// Everything it offers.
    pub capacity: Resources,
    /// How many tasks run.
    pub running: u32,
    /// Whether it answers calls with bids at all.
    pub bidding: bool,
    /// What its clock shows; 0 where an earlier version does not say.
    #[serde(default)]
    pub wall: WallTime,
    /// What else it has; an earlier version does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<Details>>,
}

/// What a node has beside processors, memory and GPUs. Its labels, and how large its pools are,
/// seldom change and are on its card.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// What its machine is, which nobody sets: `os/architecture`, as constraints name them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// What nobody holds or claims of each pool: ports, devices, disk that is shared out.
    #[serde(skip_serializing_if = "Amounts::is_empty")]
    pub pools: Amounts,
    /// The file system of its images and tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    /// The images that it has, whole.
    pub images: Images,
    /// What its last fetches of images brought, in bytes a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<u64>,
    /// The way to those that it watches and back, in microseconds: the median.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// For how much of the last minutes something there waited for a processor, memory or a disk,
    /// in percent; only where that is much.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pressure: Option<u8>,
    /// A digest of the problems that only this host can see, while it has some. Members fetch
    /// them when it changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problems: Option<u64>,
    /// Released agents state none, and ignore those of others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conditions: Option<NodeConditions>,
    /// The bytes that new tasks can get, if the memory in use leaves less than is unreserved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_headroom: Option<u64>,
    /// The MiB that replicas use, by a hash of their slot, if that exceeds their reservation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub memory_used: Vec<(u32, u32)>,
}

/// A file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// What an ordinary user may still write.
    pub free: u64,
    /// Its size.
    pub all: u64,
}

/// Images by the first four bytes of their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Images {
    /// How many there are.
    pub count: u32,
    /// Of at most [`IMAGES_NAMED_MAX`] of them, big-endian.
    pub named: BTreeSet<u32>,
}

impl Images {
    /// Of these ids.
    pub fn of(ids: &BTreeSet<ContentHash>) -> Self {
        let named = ids.iter().take(IMAGES_NAMED_MAX).filter_map(short).collect();
        Self { count: u32::try_from(ids.len()).unwrap_or(u32::MAX), named }
    }

    /// `false` where that one is sure not to be among them.
    pub fn may_have(&self, id: &ContentHash) -> bool {
        self.count as usize > self.named.len()
            || short(id).is_some_and(|it| self.named.contains(&it))
    }
}

fn short(id: &ContentHash) -> Option<u32> {
    id.as_bytes().first_chunk().copied().map(u32::from_be_bytes)
}

impl Disk {
    /// Whether the others should hear of this after `told`: a hundredth of the disk is news, and
    /// so is half of what was left.
    pub fn is_news_after(&self, told: &Disk) -> bool {
        let step = (self.all / 100).min(self.free.max(told.free) / 2);
        self.all != told.all || self.free.abs_diff(told.free) > step
    }
}

impl Advert {
    /// Whether this is news after `other` of the same node.
    pub fn is_newer_than(&self, other: &Advert) -> bool {
        (self.log.start, self.log.nonce, self.number)
            > (other.log.start, other.log.nonce, other.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_news_by_hundredths_and_sooner_when_little_is_left() {
        let disk = |free| Disk { free, all: 10_000 };
        for (told, free, is_news) in [
            (5000, 4901, false),
            (5000, 4899, true),
            (60, 40, false),
            (60, 20, true),
            (0, 0, false),
        ] {
            assert_eq!(disk(free).is_news_after(&disk(told)), is_news, "{told} {free}");
        }
    }
}
