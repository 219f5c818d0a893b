//! Discards a replicated volume's free space, so that a resync and a scrub skip it.
//!
//! Mounting with `discard` would add work to every deletion, and miss what was freed before.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mirror::{Store, mounts};

const EVERY: Duration = Duration::from_secs(3600);
const DEGRADED_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Trim {
    last: Option<Instant>,
    thread: Option<JoinHandle<std::io::Result<()>>>,
}

impl Trim {
    pub(super) fn step(&mut self, store: &Store, id: u64, is_degraded: bool) {
        let interval = if is_degraded { DEGRADED_EVERY } else { EVERY };
        if self.last.get_or_insert_with(Instant::now).elapsed() >= interval
            && self.thread.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let store = store.clone();
            self.last = Some(Instant::now());
            self.thread = Some(std::thread::spawn(move || mounts::trim(&store, id)));
        }
    }
}
