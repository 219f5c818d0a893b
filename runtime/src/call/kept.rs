//! Connections to supervisors that are held for the next order, once a brief task has ended.
//!
//! Where such tasks come by the hundred, a new connection for each, and a supervisor that sits
//! down to wait and gets up again, are a twentieth of all work: the task's own is kept. Where one
//! follows the other, to connect is a twentieth of the time that each takes: a new one is made
//! ahead, for the task's own supervisor is not ready yet. A supervisor waits at a connection until
//! it is closed, so none is kept for more than a moment.
//!
//! Must never be needed for anything but speed: the other side may be gone, as with any order.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::Line;

/// How long one is kept at least, and half as long as at most.
const KEPT_FOR: Duration = Duration::from_millis(20);

/// Most that are kept: more tasks than this do not end in one moment on a small machine.
const KEPT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Kept(Mutex<Shelf>);

#[derive(Debug, Default)]
struct Shelf {
    lines: Vec<(Line, Instant)>,
    /// Somebody closes those that are not taken.
    is_tended: bool,
}

impl Kept {
    /// Keeps one. Whoever is first stays, until all were taken or closed.
    pub(crate) async fn keep(&self, line: Line) {
        let mut tends = {
            let mut shelf = self.lock();
            if shelf.lines.len() < KEPT_MAX {
                shelf.lines.push((line, Instant::now()));
            }
            !std::mem::replace(&mut shelf.is_tended, true)
        };
        while tends {
            tokio::time::sleep(KEPT_FOR).await;
            let mut shelf = self.lock();
            shelf.lines.retain(|(_, since)| since.elapsed() < KEPT_FOR);
            shelf.is_tended = !shelf.lines.is_empty();
            tends = shelf.is_tended;
        }
    }

    /// The last one, whose supervisor is still in the processor's caches.
    pub(super) fn take(&self) -> Option<Line> {
        self.lock().lines.pop().map(|(line, _)| line)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().lines.is_empty()
    }

    /// Closes all.
    pub(crate) fn clear(&self) {
        self.lock().lines.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Shelf> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
