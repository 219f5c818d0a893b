//! Keeps rotation from deleting output that an attached reader still needs.
//!
//! The reader holds a shared lock on the file that it is reading. The lock ends with its process,
//! so a dead agent can never block a task for longer than [`READER_GRACE`].

use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;

use super::file_name;

/// How long a full log waits for its reader to connect or reconnect.
const READER_GRACE: Duration = Duration::from_secs(15);

/// How often a writer that waits checks the reader's progress.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The writer's view of the attached reader.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    absent_since: Option<Instant>,
}

impl Backpressure {
    /// Whether the first of these files must be kept.
    pub(super) fn needs_oldest(&mut self, dir: &OwnedFd, files: std::ops::Range<u64>) -> bool {
        match files.into_iter().position(|number| is_locked(dir, number)) {
            Some(position) => {
                self.absent_since = None;
                position == 0
            }
            None => self.absent_since.get_or_insert_with(Instant::now).elapsed() < READER_GRACE,
        }
    }
}

/// Whether an attached reader is in this file.
pub(super) fn is_locked(dir: &OwnedFd, number: u64) -> bool {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let file = rustix::fs::openat(dir, file_name(number), flags, Mode::empty());
    file.and_then(|file| flock(file, FlockOperation::NonBlockingLockExclusive)) == Err(Errno::AGAIN)
}
