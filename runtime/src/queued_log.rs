//! Standard error, written by a thread of its own, because a daemon's log is on the disk that may hang.

use std::io::{self, Write};
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

/// Further lines are dropped.
const QUEUED_MAX: usize = 1024;
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

enum Entry {
    Line(Vec<u8>),
    Flush(SyncSender<()>),
}

#[derive(Clone, Debug)]
pub struct QueuedLog(SyncSender<Entry>);

impl QueuedLog {
    pub fn start() -> Self {
        let (queue, entries) = mpsc::sync_channel(QUEUED_MAX);
        std::thread::spawn(move || {
            entries.iter().for_each(|entry| match entry {
                Entry::Line(line) => _ = io::stderr().write_all(&line),
                Entry::Flush(done) => _ = done.send(()),
            })
        });
        Self(queue)
    }
}

impl Write for QueuedLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _dropped = self.0.try_send(Entry::Line(line.to_vec()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let (done, written) = mpsc::sync_channel(1);
        drop(self.0.try_send(Entry::Flush(done)));
        written.recv_timeout(FLUSH_WITHIN).map_err(io::Error::other)
    }
}
