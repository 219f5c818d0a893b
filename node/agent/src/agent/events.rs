//! The agent's feed of events. The recent ones survive a restart.

mod file;
mod history;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use starling_core::event::{EVENTS_KEPT, Event, What};
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use self::file::EventFile;
use crate::host::clock::wall_now;

/// How far behind a follower of events may fall before it misses some.
const EVENTS_BEHIND: usize = 4096;

/// The least time between two writes, and so the most that a power cut loses.
const WRITE_EVERY: Duration = Duration::from_secs(1);

/// Past events, and those to come.
#[derive(Clone, Debug)]
pub(crate) struct Events(Arc<Mutex<EventLog>>);

#[derive(Debug)]
struct EventLog {
    next: u64,
    past: history::History,
    counts: BTreeMap<&'static str, u64>,
    live: broadcast::Sender<Arc<Event>>,
    /// Until `persist` takes it.
    file: Option<EventFile>,
}

impl Events {
    /// Continues with the events that are stored in a data directory.
    pub(crate) fn open(data: &Path) -> Self {
        let (live, _) = broadcast::channel(EVENTS_BEHIND);
        let (file, past) = EventFile::open(data);
        let (next, counts) = (file.last_number() + 1, BTreeMap::new());
        Self(Arc::new(Mutex::new(EventLog { next, past, counts, live, file: Some(file) })))
    }

    /// Stores new events until the agent stops. Those that a full disk refuses are stored later.
    pub(crate) async fn persist(self, stop: CancellationToken) {
        let Some(mut file) = self.0.lock().unwrap_or_else(PoisonError::into_inner).file.take()
        else {
            return;
        };
        loop {
            let is_last = stop.is_cancelled();
            let (past, mut live) = self.follow();
            let written = tokio::task::spawn_blocking(move || {
                let result = file.append(&past);
                (file, result)
            });
            let Ok((same, result)) = written.await else { return };
            file = same;
            if is_last {
                return;
            }
            let more = async {
                match result {
                    Ok(()) => _ = live.recv().await,
                    Err(error) => tracing::debug!(%error, "cannot store the events"),
                }
                // The events of a short task then share one flush.
                tokio::time::sleep(WRITE_EVERY).await;
            };
            stop.run_until_cancelled(more).await;
        }
    }

    /// Tells everybody.
    pub(crate) fn tell(&self, what: What) {
        let mut log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *log.counts.entry(kind(&what)).or_default() += 1;
        let event = Event { number: log.next, at: wall_now(), repeats: None, what };
        let Some(event) = log.past.add(event) else { return };
        log.next += 1;
        // Nobody may be listening.
        let _ = log.live.send(event);
    }

    /// What is kept, and everything from now on without a gap between.
    pub(crate) fn follow(&self) -> (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>) {
        let log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (log.past.all(), log.live.subscribe())
    }

    /// How many events of each kind there were.
    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).counts.clone()
    }
}

fn kind(what: &What) -> &'static str {
    match what {
        What::JobSubmitted { .. } => "job-submitted",
        What::JobStopped { .. } => "job-stopped",
        What::TenderOpened { .. } => "tender-opened",
        What::Bid { .. } => "bid",
        What::Declined { .. } => "declined",
        What::Awarded { .. } => "awarded",
        What::Unplaced { .. } => "unplaced",
        What::Claimed { .. } => "claimed",
        What::Running { .. } => "running",
        What::Checked { .. } => "checked",
        What::Restarting { .. } => "restarting",
        What::Ended { .. } => "ended",
        What::ClaimedTwice { .. } => "claimed-twice",
        What::RanTwice { .. } => "ran-twice",
        What::RolledBack { .. } => "rolled-back",
        What::NodeJoined { .. } => "node-joined",
        What::NodeLost { .. } => "node-lost",
        What::NodeAway { .. } => "node-away",
        What::NodeBack { .. } => "node-back",
        What::NodeJudged { .. } => "node-judged",
        What::NodeRemoved { .. } => "node-removed",
        What::Changed { .. } => "changed",
    }
}
