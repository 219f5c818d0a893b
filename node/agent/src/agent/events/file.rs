//! The stored events: one JSON object a line, in a file and its predecessor.
//!
//! A line that cannot be read, as after a power cut or a downgrade, is skipped.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_core::event::Event;

use super::EVENTS_KEPT;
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
    /// Whether the file is known to end with a whole line.
    is_whole: bool,
}

fn read(path: &Path) -> Vec<Event> {
    let Ok(file) = File::open(path) else { return Vec::new() };
    let lines = BufReader::new(file.take(2 * FILE_BYTES_MAX)).split(b'\n').map_while(Result::ok);
    lines.filter_map(|line| serde_json::from_slice(&line).ok()).collect()
}

impl EventFile {
    pub(super) fn open(data: &Path) -> (Self, VecDeque<Arc<Event>>) {
        let (older, newer) = (read(&data.join(OLDER_FILE)), read(&data.join(FILE)));
        let (lines, mut last_number, mut past) = (newer.len(), 0, VecDeque::new());
        // A write that failed halfway is repeated.
        for event in older.into_iter().chain(newer) {
            if event.number > last_number && event.number < u64::MAX / 2 {
                last_number = event.number;
                past.push_back(Arc::new(event));
            }
        }
        past.drain(..past.len().saturating_sub(EVENTS_KEPT));
        (Self { data: data.to_owned(), lines, last_number, is_whole: false }, past)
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
        if size >= FILE_BYTES_MAX || (size > 0 && self.lines >= EVENTS_KEPT) {
            fs::rename(&path, self.data.join(OLDER_FILE))?;
            self.lines = 0;
        }
        let mut text = if self.is_whole || size == 0 { Vec::new() } else { vec![b'\n'] };
        for event in new {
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

    use super::*;

    fn events(numbers: std::ops::RangeInclusive<u64>) -> Vec<Arc<Event>> {
        let what = What::JobStopped { job: JobId::new([1; 16]) };
        numbers
            .map(|number| Event { number, at: WallTime(number), what: what.clone() }.into())
            .collect()
    }

    #[test]
    fn the_latest_events_survive_rotation() {
        let data = tempfile::tempdir().expect("a directory");
        for round in 0..15 {
            let (mut file, _) = EventFile::open(data.path());
            file.append(&events(1..=(round + 1) * 1000)).expect("stores");
        }
        assert_eq!(EventFile::open(data.path()).1, events(15_001 - EVENTS_KEPT as u64..=15_000));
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
            assert_eq!(EventFile::open(data.path()).1, events(1..=3), "{length}");
        }
    }
}
