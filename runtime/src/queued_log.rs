//! Standard error, written by a thread of its own, because a daemon's log is on the disk that may hang.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

/// Further lines are dropped.
const QUEUED_MAX: usize = 1024;
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

const FILE_BYTES_MAX: i64 = 4 << 20;

/// Keeps one older file.
fn rotate(path: &Path) -> io::Result<()> {
    let own = rustix::fs::fstat(io::stderr())?;
    if own.st_size < FILE_BYTES_MAX || crate::order::file_id(path)? != (own.st_dev, own.st_ino) {
        return Ok(());
    }
    let fresh = path.with_added_extension("new");
    let file = File::options().create(true).append(true).mode(0o600).open(&fresh)?;
    fs::rename(path, path.with_added_extension("1"))?;
    fs::rename(fresh, path)?;
    if rustix::fs::fstat(io::stdout())?.st_ino == own.st_ino {
        rustix::stdio::dup2_stdout(&file)?;
    }
    Ok(rustix::stdio::dup2_stderr(file)?)
}

enum Entry {
    Line(Vec<u8>),
    Flush(SyncSender<()>),
}

#[derive(Clone, Debug)]
pub struct QueuedLog(SyncSender<Entry>);

impl QueuedLog {
    /// Rotates standard error if it is the file at `path`.
    pub fn start(path: PathBuf) -> Self {
        let (queue, entries) = mpsc::sync_channel(QUEUED_MAX);
        std::thread::spawn(move || {
            entries.iter().for_each(|entry| match entry {
                Entry::Line(line) => {
                    let _tried_again = rotate(&path);
                    _ = io::stderr().write_all(&line);
                }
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
