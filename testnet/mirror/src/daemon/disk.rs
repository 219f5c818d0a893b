//! A disk with a file system. A power cut drops, tears and reorders what was not synced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use mirror::host::{self, Metadata};

use super::executor::Executor;
use super::locked;

pub(super) const PAGE: u64 = 4096;
pub(super) const SECTOR: u64 = 512;
static ZEROS: [u8; PAGE as usize] = [0; _];

/// `None` is a hole.
type Page = Option<Arc<[u8]>>;

#[derive(Clone, Default)]
pub(super) struct Inode {
    pub(super) pages: BTreeMap<u64, Arc<[u8]>>,
    /// For each page that is not synced, its earlier versions. The first is durable.
    history: BTreeMap<u64, Vec<Page>>,
    /// Until they are written again.
    pub(super) unreadable: BTreeSet<u64>,
    length: u64,
    durable_length: u64,
    reserved: Range<u64>,
}

impl Inode {
    pub(super) fn page(&self, number: u64) -> &[u8] {
        self.pages.get(&number).map_or(&ZEROS, |page| page)
    }

    fn set(&mut self, number: u64, page: Page) {
        let old = match page {
            Some(page) => self.pages.insert(number, page),
            None => self.pages.remove(&number),
        };
        self.history.entry(number).or_default().push(old);
        self.unreadable.remove(&number);
    }

    fn lose_unsynced(&mut self, random: &Executor) {
        for (number, mut versions) in std::mem::take(&mut self.history) {
            versions.push(self.pages.remove(&number));
            let mut page = random.pick(&versions);
            if random.one_in(6) {
                let mut torn = page.as_deref().unwrap_or(&ZEROS).to_vec();
                let (other, cut) = (random.pick(&versions), (random.below(8) * SECTOR) as usize);
                torn[cut..].copy_from_slice(&other.as_deref().unwrap_or(&ZEROS)[cut..]);
                page = Some(torn.into());
            }
            self.pages.extend(page.map(|page| (number, page)));
        }
        self.length = random.pick(&[self.length, self.durable_length]);
        self.durable_length = self.length;
        self.pages.split_off(&self.length.div_ceil(PAGE));
    }
}

/// All that a snapshot of the disk contains.
#[derive(Clone, Default)]
pub(super) struct Files {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    /// The pages that the next sync of any file makes durable.
    written_through: Vec<(u64, u64)>,
}

impl Files {
    pub(super) fn get(&mut self, path: &Path) -> Option<&mut Inode> {
        self.inodes.get_mut(self.names.get(path)?)
    }

    pub(super) fn remove(&mut self, path: &Path) {
        self.names.remove(path);
    }

    pub(super) fn has_unsynced_data(&self) -> bool {
        let is_dirty = |id| self.inodes.get(id).is_some_and(|inode| !inode.history.is_empty());
        self.names.values().any(is_dirty)
    }

    pub(super) fn sync_names(&mut self) {
        self.durable_names.clone_from(&self.names);
    }

    pub(super) fn cut_power(&mut self, random: &Executor) {
        let paths = BTreeSet::from_iter(self.names.keys().chain(self.durable_names.keys()));
        let survivor = |path: &PathBuf| {
            Some((path.clone(), *random.pick(&[&self.names, &self.durable_names]).get(path)?))
        };
        self.names = paths.into_iter().filter_map(survivor).collect();
        self.sync_names();
        self.inodes.retain(|id, _| self.names.values().any(|named| named == id));
        self.inodes.values_mut().for_each(|inode| inode.lose_unsynced(random));
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Healthy,
    /// Some requests wait half a minute behind those of other programs.
    Slow,
    /// Every request takes a tenth of a second.
    Worn,
    Hung,
    Full,
    /// A sync fails, and loses what it should have written.
    FailsSyncs,
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) files: Files,
    pub(super) condition: Condition,
    pub(super) bytes_read: u64,
    /// While it is full, the pages that a truncation has freed.
    pub(super) freed: u64,
}

pub(super) struct File {
    disk: Arc<Mutex<Disk>>,
    id: u64,
    random: Executor,
}

impl File {
    pub(super) fn open(disk: Arc<Mutex<Disk>>, path: &Path, random: Executor) -> Self {
        let id =
            *locked(&disk).files.names.entry(path.to_owned()).or_insert(random.below(u64::MAX));
        let file = Self { disk, id, random };
        file.with(|_, _| ());
        file
    }

    fn with<T>(&self, action: impl FnOnce(&mut Inode, Condition) -> T) -> T {
        let disk = &mut *locked(&self.disk);
        action(disk.files.inodes.entry(self.id).or_default(), disk.condition)
    }
}

fn pages_of(offset: u64, length: usize) -> Range<u64> {
    offset / PAGE..(offset + length as u64).div_ceil(PAGE)
}

/// Where a page and a request overlap: within the page, and within the request.
fn overlap(page: u64, offset: u64, length: usize) -> [Range<usize>; 2] {
    let (start, end) = (offset.max(page * PAGE), (offset + length as u64).min((page + 1) * PAGE));
    [page * PAGE, offset].map(|base| (start - base) as usize..(end - base) as usize)
}

fn device_error() -> io::Error {
    io::Error::other("input/output error")
}

impl host::File for File {
    fn metadata(&self) -> io::Result<Metadata> {
        let is_deleted = !locked(&self.disk).files.names.values().any(|id| *id == self.id);
        Ok(Metadata {
            length: self.with(|inode, _| inode.length),
            allocated: self
                .with(|inode, _| inode.reserved.end.max(inode.pages.len() as u64 * PAGE)),
            fingerprint: self.id,
            is_deleted,
        })
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let pages = pages_of(offset, buffer.len());
        let count = self.with(|inode, _| {
            if offset + buffer.len() as u64 > inode.length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            } else if inode.unreadable.range(pages.clone()).next().is_some() {
                return Err(device_error());
            }
            buffer.fill(0);
            for (number, page) in inode.pages.range(pages.clone()) {
                let [from, to] = overlap(*number, offset, buffer.len());
                buffer[to].copy_from_slice(&page[from]);
            }
            Ok(inode.pages.range(pages).count() as u64)
        })?;
        locked(&self.disk).bytes_read += count * PAGE;
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut freed = locked(&self.disk).freed;
        let result = self.with(|inode, condition| {
            for number in pages_of(offset, bytes.len()) {
                let [to, from] = overlap(number, offset, bytes.len());
                let has_space =
                    inode.reserved.contains(&(number * PAGE)) || inode.pages.contains_key(&number);
                if condition == Condition::Full && !has_space {
                    freed = freed.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
                }
                if to.len() < ZEROS.len() && inode.unreadable.contains(&number) {
                    return Err(device_error());
                }
                inode.length = inode.length.max(offset + from.end as u64);
                let mut page = inode.page(number).to_vec();
                page[to].copy_from_slice(&bytes[from]);
                inode.set(number, Some(page.into()));
            }
            Ok(())
        });
        locked(&self.disk).freed = freed;
        result
    }

    fn write_back(&self) -> io::Result<()> {
        let pages = self.with(|inode, _| Vec::from_iter(inode.history.keys().copied()));
        locked(&self.disk)
            .files
            .written_through
            .extend(pages.into_iter().map(|page| (self.id, page)));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|inode, condition| {
            if condition == Condition::FailsSyncs {
                inode.lose_unsynced(&self.random);
                return Err(device_error());
            }
            (inode.history, inode.durable_length) = (BTreeMap::new(), inode.length);
            Ok(())
        })?;
        let files = &mut locked(&self.disk).files;
        for (id, page) in files.written_through.drain(..) {
            files.inodes.entry(id).and_modify(|inode| _ = inode.history.remove(&page));
        }
        Ok(())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let freed = self.with(|inode, condition| {
            let end = inode.reserved.end;
            (inode.length, inode.reserved.end) = (length, end.min(length));
            if condition == Condition::Full { end.saturating_sub(length) / PAGE } else { 0 }
        });
        locked(&self.disk).freed += freed;
        self.zero(length.next_multiple_of(PAGE)..u64::MAX)
    }

    fn reserve(&self, range: Range<u64>) -> io::Result<()> {
        self.with(|inode, condition| {
            if condition == Condition::Full && range != inode.reserved {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let start =
                if range.start == inode.reserved.end { inode.reserved.start } else { range.start };
            inode.reserved = start..range.end;
            Ok(())
        })
    }

    fn zero(&self, range: Range<u64>) -> io::Result<()> {
        self.with(|inode, _| {
            let pages = inode.pages.range(range.start / PAGE..range.end / PAGE);
            for number in Vec::from_iter(pages.map(|(number, _)| *number)) {
                inode.set(number, None);
            }
        });
        Ok(())
    }

    fn punch(&self, range: Range<u64>) -> io::Result<()> {
        self.with(|inode, _| inode.reserved = 0..0);
        self.zero(range)
    }

    /// Damage shows at once here, as if nothing were cached.
    fn evict(&self, _: Range<u64>) {}

    fn next_data(&self, offset: u64) -> u64 {
        self.with(|inode, _| {
            inode.pages.range(offset / PAGE..).next().map_or(u64::MAX, |(page, _)| page * PAGE)
        })
    }
}
