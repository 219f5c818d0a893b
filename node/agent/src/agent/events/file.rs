//! The stored events: one JSON object a line, in a file and its predecessor.
//!
//! A line that cannot be read, as after a power cut or a downgrade, is skipped.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_core::event::Event;

use super::EVENTS_KEPT;
use super::history::History;
use crate::host::usage::Space;

const FILE: &str = "events.jsonl";
const OLDER_FILE: &str = "events.jsonl.1";

/// A file is rotated at this size, or once it has all the events that are kept.
const FILE_BYTES_MAX: u64 = 8 << 20;

#[derive(Debug)]
pub(super) struct EventFile {
    data: PathBuf,
    lines: usize,
    last_number: u64,
    /// The last number in the older file.
    rotated_at: u64,
    /// Whether the file is known to end with a whole line.
    is_whole: bool,
}

fn read(path: &Path) -> Vec<Event> {
    let Ok(file) = File::open(path) else { return Vec::new() };
    let lines = BufReader::new(file.take(2 * FILE_BYTES_MAX)).split(b'\n').map_while(Result::ok);
    lines.filter_map(|line| serde_json::from_slice(&line).ok()).collect()
}

impl EventFile {
    pub(super) fn open(data: &Path) -> (Self, History) {
        let (older, newer) = (read(&data.join(OLDER_FILE)), read(&data.join(FILE)));
        let is_valid = |number: &u64| *number < u64::MAX / 2;
        let rotated_at = older.iter().map(|event| event.number).filter(is_valid).max().unwrap_or(0);
        // A write that failed halfway is repeated.
        let mut all =
            BTreeMap::from_iter(older.into_iter().chain(newer).map(|event| (event.number, event)));
        all.retain(|number, _| is_valid(number));
        let (lines, last_number, mut past) = (
            all.range(rotated_at + 1..).count(),
            all.keys().last().copied().unwrap_or(0),
            History::default(),
        );
        all.into_values().for_each(|event| _ = past.add(event));
        (Self { data: data.to_owned(), lines, last_number, rotated_at, is_whole: false }, past)
    }

    pub(super) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Stores those of the events that are new.
    pub(super) fn append(&mut self, events: &[Arc<Event>]) -> io::Result<()> {
        let new = &events[events.partition_point(|event| event.number <= self.last_number)..];
        let Some(last) = new.last() else { return Ok(()) };
        // The last free space is for the journal.
        if Space::under(&self.data).is_some_and(|space| space.is_full()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let path = self.data.join(FILE);
        let size = fs::metadata(&path).map_or(0, |file| file.len());
        let mut carried = &events[..0];
        if size >= FILE_BYTES_MAX || (size > 0 && self.lines >= EVENTS_KEPT) {
            fs::rename(&path, self.data.join(OLDER_FILE))?;
            // Those that are still kept, and may have been only in the file that is now gone.
            carried = &events[..events.partition_point(|event| event.number <= self.rotated_at)];
            (self.lines, self.rotated_at) = (0, self.last_number);
        }
        let mut text = if self.is_whole || size == 0 { Vec::new() } else { vec![b'\n'] };
        for event in carried.iter().chain(new) {
            serde_json::to_writer(&mut text, &**event)?;
            text.push(b'\n');
        }
        self.is_whole = false;
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        file.write_all(&text)?;
        file.sync_data()?;
        if self.lines == 0 {
            File::open(&self.data)?.sync_all()?;
        }
        (self.lines, self.last_number, self.is_whole) = (self.lines + new.len(), last.number, true);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::id::JobId;
    use gossip_core::moment::WallTime;
    use starling_core::event::What;

    use super::super::history::OLDER_KEPT;
    use super::*;

    fn events(numbers: std::ops::RangeInclusive<u64>) -> Vec<Arc<Event>> {
        let what = What::JobStopped { job: JobId::new([1; 16]) };
        numbers
            .map(|number| {
                Event { number, at: WallTime(number), repeats: None, what: what.clone() }.into()
            })
            .collect()
    }

    #[test]
    fn the_latest_events_survive_rotation() {
        let data = tempfile::tempdir().expect("a directory");
        for round in 0..15 {
            let (mut file, _) = EventFile::open(data.path());
            file.append(&events(round * 1000 + 1..=(round + 1) * 1000)).expect("stores");
        }
        assert_eq!(
            EventFile::open(data.path()).1.all(),
            events(15_001 - (EVENTS_KEPT + OLDER_KEPT) as u64..=15_000)
        );
        let stored = [FILE, OLDER_FILE].map(|name| read(&data.path().join(name)).len());
        assert!(stored.iter().all(|lines| *lines <= EVENTS_KEPT + 1000), "{stored:?}");
    }

    #[test]
    fn a_file_that_is_cut_at_any_byte_is_continued() {
        let data = tempfile::tempdir().expect("a directory");
        EventFile::open(data.path()).0.append(&events(1..=2)).expect("stores");
        let whole = fs::read(data.path().join(FILE)).expect("reads");
        for length in (0..=whole.len()).step_by(7) {
            fs::write(data.path().join(FILE), &whole[..length]).expect("writes");
            EventFile::open(data.path()).0.append(&events(1..=3)).expect("stores");
            assert_eq!(EventFile::open(data.path()).1.all(), events(1..=3), "{length}");
        }
    }
}
