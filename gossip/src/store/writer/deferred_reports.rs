//! Reports that wait for the next one, so that the loop is woken once for several.
//!
//! To wake it takes a fifth as long as a fast disk's sync, and often the scribe's own processor.
//! The agent has heard of these commits already (`shortcut`); what waits is the push to peers.
//!
//! Must never: hold anything while the scribe is idle or at anything but small appends, or let
//! a commit overtake another.

use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::{Committed, Report};

/// How long a report may wait, if the next commit takes as long as the last: a fiftieth of what
/// a change may take to reach all peers. With a disk slower than this none waits.
const HELD_MAX: Duration = Duration::from_millis(1);

/// What the loop has yet to hear, and since when.
#[derive(Debug, Default)]
pub(super) struct Held(Option<(Instant, Committed)>);

impl Held {
    /// Tells a commit. `next` is when the next will be done, if an order waits for it.
    pub(super) fn tell(
        &mut self,
        committed: Committed,
        next: Option<Instant>,
        reports: &mpsc::Sender<Report>,
    ) {
        if !committed.is_own_appends() {
            self.release(reports);
            let _ended = reports.blocking_send(Report::Committed(committed));
            return;
        }
        let (since, held) = self.0.get_or_insert_with(|| (Instant::now(), Committed::default()));
        held.fresh.extend(committed.fresh);
        held.appends.extend(committed.appends);
        held.pending = committed.pending;
        if next.is_none_or(|next| next > *since + HELD_MAX) {
            self.release(reports);
        }
    }

    /// Tells what waits.
    pub(super) fn release(&mut self, reports: &mpsc::Sender<Report>) {
        if let Some((_, held)) = self.0.take() {
            let _ended = reports.blocking_send(Report::Committed(held));
        }
    }
}

impl Committed {
    /// Whether it is nothing but appends of which the agent has heard.
    fn is_own_appends(&self) -> bool {
        let Self {
            fresh,
            appends: _,
            pending: _,
            updates,
            known,
            rejected,
            flawed,
            refused,
            done,
            covered,
            ruling,
            is_outrun,
            untold,
        } = self;
        fresh.iter().all(|(from, _)| from.is_none())
            && (updates.is_empty() && known.is_empty() && done.is_empty() && covered.is_empty())
            && (rejected.is_empty() && flawed.is_empty() && refused.is_empty())
            && (ruling.is_none() && untold.is_none() && !is_outrun)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_wait_for_a_near_commit_alone_and_keep_their_order() {
        let (reports, mut heard) = mpsc::channel(8);
        let mut held = Held::default();
        let (near, far) = (Some(Instant::now()), Some(Instant::now() + Duration::from_secs(600)));
        let mut tell = |ticket, is_outrun, next| {
            let appends = vec![(ticket, Ok(ticket))];
            held.tell(Committed { appends, is_outrun, ..Committed::default() }, next, &reports);
            let told = std::iter::from_fn(|| match heard.try_recv() {
                Ok(Report::Committed(it)) => Some(it.appends.iter().map(|it| it.0).collect()),
                _ => None,
            });
            told.collect::<Vec<Vec<u64>>>()
        };
        assert!(tell(1, false, near).is_empty());
        assert_eq!(tell(2, false, None), [[1, 2]], "the scribe is idle");
        assert_eq!(tell(3, false, far), [[3]], "the disk is slow");
        assert!(tell(4, false, near).is_empty());
        assert_eq!(tell(5, true, near), [[4], [5]], "there is more to tell");
    }
}
