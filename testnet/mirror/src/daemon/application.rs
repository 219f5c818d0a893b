//! Writes, discards, flushes and reads an export at random, and checks each read as a disk's user may.
//!
//! A sector returns what was last written or read through the same export. After a restart, it has its
//! last flushed version or a later one.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use mirror::{Blocks, Export};

use super::disk::{PAGE, SECTOR};
use super::executor::Executor;
use super::locked;

const SECTORS: u64 = PAGE / SECTOR;
/// The blocks of each of two writers. They cross the borders of zones and regions.
pub(super) const AREAS: [Range<u64>; 2] = [52..76, 500..524];

#[derive(Default)]
pub(super) struct Ledger {
    /// The versions that each sector may have. Without an entry it has zeros, which are version 0.
    allowed: BTreeMap<u64, Vec<u64>>,
    versions: u64,
    pub(super) commits: u64,
    pub(super) is_paused: bool,
    pub(super) violation: Option<String>,
}

/// What the sectors may have had at one moment.
#[derive(Clone)]
pub(super) struct Versions(BTreeMap<u64, Vec<u64>>);

impl Ledger {
    pub(super) fn versions(&self) -> Versions {
        Versions(self.allowed.clone())
    }

    pub(super) fn allow(&mut self, Versions(earlier): Versions) {
        for (sector, all) in &mut self.allowed {
            all.extend(earlier.get(sector).map_or(&[0][..], Vec::as_slice));
        }
    }

    /// From now on the volume must be as it was then.
    pub(super) fn return_to(&mut self, Versions(earlier): Versions) {
        self.allowed = earlier;
    }

    /// Whether a write to it may have been in flight.
    pub(super) fn is_uncertain(&self, block: u64) -> bool {
        self.allowed.range(block * SECTORS..(block + 1) * SECTORS).any(|(_, all)| all.len() > 1)
    }
}

pub(super) struct Application {
    pub(super) export: Arc<Export>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    pub(super) random: Executor,
    pub(super) area: Range<u64>,
    pub(super) seen: BTreeMap<u64, u64>,
}

pub(super) async fn read(device: &impl Blocks, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0xee; length as usize];
    device.read(offset, &mut bytes).await.map(|()| bytes)
}

fn content(version: u64, sectors: u64) -> Vec<u8> {
    version.to_le_bytes().repeat((sectors * SECTOR / 8) as usize)
}

impl Application {
    /// Ends with its export.
    pub(super) async fn run(mut self) -> io::Result<()> {
        if self.random.one_in(2) {
            self.read(self.area.clone()).await?;
        }
        loop {
            if locked(&self.ledger).is_paused {
                self.read(self.area.clone()).await?;
                self.flush().await?;
                while locked(&self.ledger).is_paused {
                    self.random.sleep(200).await;
                }
            }
            let start = self.area.start + self.random.below(self.area.end - self.area.start);
            let blocks = start..self.area.end.min(start + 1 + self.random.below(3));
            let (sectors, first) = (blocks.start * SECTORS..blocks.end * SECTORS, start * SECTORS);
            match self.random.below(12) {
                0..4 => self.write(sectors).await?,
                4 => self.write(first + 2..first + 4).await?,
                5 => {
                    self.note(sectors, 0);
                    self.export.discard(start * PAGE, (blocks.end - start) * PAGE).await?;
                }
                6..8 => self.read(blocks).await?,
                _ => {
                    self.flush().await?;
                    self.random.sleep(self.random.below(3) * self.random.below(2000)).await;
                }
            }
        }
    }

    fn note(&mut self, sectors: Range<u64>, version: u64) {
        for sector in sectors {
            locked(&self.ledger).allowed.entry(sector).or_insert_with(|| vec![0]).push(version);
            self.seen.insert(sector, version);
        }
    }

    async fn write(&mut self, sectors: Range<u64>) -> io::Result<()> {
        locked(&self.ledger).versions += 1;
        let version = locked(&self.ledger).versions;
        self.note(sectors.clone(), version);
        self.export
            .write(sectors.start * SECTOR, &content(version, sectors.end - sectors.start))
            .await
    }

    async fn flush(&self) -> io::Result<()> {
        self.export.flush().await?;
        let mut ledger = locked(&self.ledger);
        ledger.commits += 1;
        for (sector, allowed) in ledger.allowed.iter_mut().filter(|(_, all)| all.len() > 1) {
            self.seen.get(sector).into_iter().for_each(|version| *allowed = vec![*version]);
        }
        Ok(())
    }

    async fn read(&mut self, blocks: Range<u64>) -> io::Result<()> {
        let result =
            read(&*self.export, blocks.start * PAGE, (blocks.end - blocks.start) * PAGE).await;
        let ledger = &mut *locked(&self.ledger);
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            ledger
                .violation
                .get_or_insert(format!("lost a write: blocks {blocks:?} are unreadable"));
        }
        for (sector, bytes) in (blocks.start * SECTORS..).zip(result?.chunks(SECTOR as usize)) {
            let found = bytes.first_chunk().copied().map_or(0, u64::from_le_bytes);
            let seen = self.seen.insert(sector, found).map(|seen| vec![seen]);
            let allowed = seen.as_ref().or(ledger.allowed.get(&sector)).map_or(&[0][..], |all| all);
            if !allowed.contains(&found) || bytes != content(found, 1) {
                let block = sector / SECTORS;
                ledger.violation.get_or_insert(format!(
                    "lost a write: block {block} has version {found}, not {allowed:?}"
                ));
            }
        }
        Ok(())
    }
}
