//! Reads a copy from its disk, and flags the blocks that do not match their checksums. Links repair them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use mirror_core::Millis;

use super::Volume;
use crate::storage::blocks::{Digest, REGION_BYTES, blocks_of, bytes_of};

/// Background work takes at most a third of the time while tasks commit, but pauses no longer than this.
const PAUSE_MAX: Millis = 2_000;

/// Makes a resync or a scrub yield to commits.
pub(crate) struct Pacer<'a> {
    volume: &'a Volume,
    since: Millis,
    commits: u64,
}

impl<'a> Pacer<'a> {
    pub(crate) fn new(volume: &'a Volume) -> Self {
        Self {
            volume,
            since: volume.host().now(),
            commits: volume.summary().position.acknowledged.0,
        }
    }

    /// Call it after each step.
    pub(crate) async fn pause(&mut self) {
        let now = Self::new(self.volume);
        if now.commits != self.commits {
            self.volume.host().sleep(PAUSE_MAX.min(2 * (now.since - self.since))).await;
        }
        *self = Self { since: self.volume.host().now(), ..now };
    }
}

/// The blocks must be in one region. Writers do not wait for the disk's reply.
async fn check(volume: &Volume, numbers: Range<u64>) -> io::Result<()> {
    let (file, bytes) = (volume.read_copy().await?.file(), bytes_of(&numbers));
    file.run(|file| file.evict(bytes.clone())).await;
    let _found_by_the_check = file.read(bytes.clone()).await;
    volume.check(volume.lock_copy().await?.check(numbers).await)?;
    file.run(|file| file.evict(bytes)).await;
    Ok(())
}

/// Reads one block, which reveals a hung disk or a replaced image.
pub(super) async fn probe(volume: &Volume) -> io::Result<()> {
    let Some(number) = volume.read_copy().await?.last_written() else { return Ok(()) };
    check(volume, number..number + 1).await
}

async fn scrub(volume: &Volume) -> io::Result<()> {
    let (file, mut pacer, mut data) = (volume.read_copy().await?.file(), Pacer::new(volume), 0);
    for region in 0..volume.summary().size / REGION_BYTES {
        if data < region {
            data = file.run(|file| file.next_data(region * REGION_BYTES)).await / REGION_BYTES;
        }
        let digests = volume.read_copy().await?.digests(region..region + 1).await;
        if !digests.is_empty() && (data == region || digests != [Digest::ZERO]) {
            volume.lock_copy().await?.check_page(region).await;
            check(volume, blocks_of(region)).await?;
            pacer.pause().await;
        }
    }
    volume.check(volume.lock_copy().await?.refresh().await)
}

/// Runs until no request is left.
pub(super) async fn run(volume: Arc<Volume>) {
    loop {
        let _closed_or_deleted = scrub(&volume).await;
        let Ok(mut state) = volume.state() else { return };
        state.voter.change_header(|header| header.verified = volume.host().unix_seconds());
        state.scrubs -= 1;
        if state.scrubs == 0 {
            return;
        }
    }
}
