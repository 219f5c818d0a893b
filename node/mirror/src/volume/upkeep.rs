//! A volume's two background tasks. They do the disk work that its machine's decisions call for.

use std::io;
use std::sync::Arc;

use mirror_core::{Input, Millis};

use super::access::Writer;
use super::{Volume, scrub};
use crate::source::Source;
use crate::storage::conflicts;
use crate::storage::copy::{Counts, LocalCopy};
use crate::storage::disk::File;
use crate::storage::state_file::StateFile;

const STEP_EVERY: Millis = 500;
const STAMP_EVERY: Millis = 10_000;
const PROBE_EVERY: Millis = 5_000;
const CHECKPOINT_EVERY: Millis = 30_000;
/// Damage seldom comes alone, so it starts a scrub, but no more often than this.
const SCRUB_EVERY: Millis = 3_600_000;
const VERIFY_EVERY_S: u64 = 7 * 24 * 3600;
/// Tasks that have just started need the disk themselves.
const VERIFY_NOT_BEFORE: Millis = 900_000;

pub(super) async fn save_state(volume: &Volume, mut file: StateFile) -> io::Result<()> {
    loop {
        let Some((number, header, stored)) = volume.state()?.voter.next_save() else {
            volume.unsaved.notified().await;
            continue;
        };
        volume.check(file.save(header, &stored).await)?;
        let mut state = volume.state()?;
        volume.send(state.voter.note_save(number, &stored));
        volume.follow(&mut state);
        volume.changed.notify_waiters();
    }
}

/// When a periodic step may run next.
#[derive(Default)]
struct Timer(Millis);

impl Timer {
    fn is_due(&mut self, now: Millis, interval: Millis) -> bool {
        let is_due = now >= self.0;
        self.0 = if is_due { now + interval } else { self.0 };
        is_due
    }
}

#[derive(Default)]
pub(super) struct Upkeep {
    /// As of the last stamp and the last scrub.
    seen: Counts,
    stamp: Timer,
    probe: Timer,
    checkpoint: Timer,
    scrub: Timer,
}

impl Upkeep {
    /// Runs until the volume is closed, and its copy is no longer in use.
    pub(super) async fn run(mut self, volume: &Arc<Volume>, state_file: File) {
        while volume.closed.get().is_none() {
            let _fenced_or_closed = volume.check(self.step(volume, &state_file).await);
            volume.host().timeout(STEP_EVERY, volume.needs_upkeep.notified()).await;
        }
        *volume.copy.write().await = None;
    }

    async fn step(&mut self, volume: &Arc<Volume>, state_file: &File) -> io::Result<()> {
        let (now, counts) = (volume.host().now(), volume.summary().counts);
        if counts.writes != self.seen.writes && self.stamp.is_due(now, STAMP_EVERY) {
            self.seen.writes = counts.writes;
            volume.input(Input::Stamp)?;
        }
        volume.checkpoints.prune(volume.host().unix_seconds()).await?;
        check_files(volume, state_file).await?;
        delete_surplus(volume).await?;
        if volume.state()?.summary.is_none() {
            return Ok(());
        }
        begin_term(volume).await?;
        let conflicts = conflicts::count(&volume.directory).await?;
        volume.state()?.conflicts = conflicts;
        let source = volume.source();
        if let Some(source) = &source {
            maintain_primary(volume, source).await?;
        }
        if (source.is_some() || self.probe.0 == 0) && self.probe.is_due(now, PROBE_EVERY) {
            scrub::probe(volume).await?;
        }
        if volume.is_scrubbing() {
            self.seen.found = volume.summary().counts.found;
            self.scrub = Timer(now + SCRUB_EVERY);
        } else if counts.found > self.seen.found && self.scrub.is_due(now, SCRUB_EVERY) {
            self.seen.found = counts.found;
            volume.scrub()?;
        }
        if self.checkpoint.is_due(now, CHECKPOINT_EVERY) {
            volume.check(volume.lock_copy().await?.checkpoint().await)?;
        }
        Ok(())
    }
}

async fn check_files(volume: &Volume, state_file: &File) -> io::Result<()> {
    let mut is_damaged = state_file.metadata().await?.is_deleted;
    if let Ok(copy) = volume.read_copy().await {
        let found = copy.file().metadata().await?;
        is_damaged |= found.is_deleted || found.length < copy.size();
    }
    if is_damaged { Err(io::Error::other("its files were deleted or truncated")) } else { Ok(()) }
}

async fn delete_surplus(volume: &Volume) -> io::Result<()> {
    if !volume.state()?.has_surplus_copy() {
        return Ok(());
    }
    let mut copy = volume.copy.write().await;
    if volume.state()?.has_surplus_copy() {
        *copy = None;
        volume.note_summary(None)?;
        volume.state()?.space = Default::default();
        // The record has dropped the copy, so its absence must not cost this node its vote.
        volume.save_image(None).await?;
        LocalCopy::delete(&volume.directory, &volume.checkpoints).await?;
    }
    Ok(())
}

async fn begin_term(volume: &Arc<Volume>) -> io::Result<()> {
    let source = {
        let state = volume.state()?;
        let Some((term, start, run)) = state.due_source() else { return Ok(()) };
        Source::new(term, Writer { volume: Arc::clone(volume), number: state.writer }, start, run)
    };
    source.prepare().await?;
    let mut state = volume.state()?;
    if state.writer == source.writer.number {
        state.source = Some(source.into());
        volume.follow(&mut state);
    }
    Ok(())
}

async fn maintain_primary(volume: &Volume, source: &Source) -> io::Result<()> {
    let ((size, needed), is_exported, verified) = {
        let state = volume.state()?;
        (state.wanted, state.export.is_some(), state.voter.header.verified)
    };
    if let Some(needed) = needed.filter(|_| needed != volume.needed()) {
        source.set_needed(needed).await?;
    }
    if volume.summary().size < size {
        let _tried_again = source.grow(size).await;
    }
    // A handover waits for this.
    if !is_exported && source.is_written() {
        source.begin_flush().await?;
    }
    if volume.host().unix_seconds().abs_diff(verified) > VERIFY_EVERY_S
        && volume.host().now() >= source.began + VERIFY_NOT_BEFORE
        && !volume.is_scrubbing()
    {
        volume.verify()?;
    }
    Ok(())
}
