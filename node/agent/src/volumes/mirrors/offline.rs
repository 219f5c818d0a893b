//! The work that a command wants done while a volume is unmounted. The primary stops its tasks for that.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mirror::{Change, Client, Rollback, VolumeStatus, mounts};
use tokio::sync::watch;

use super::Mirrors;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// It ends with a mount.
    Repair(Change),
    RollBack(Rollback),
}

#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) why: String,
    /// Whether a rollback has changed nothing, and would fail again.
    pub(super) is_final: bool,
}

impl Work {
    /// It blocks.
    pub(super) fn run(self, client: &Client, id: u64) -> io::Result<()> {
        match self {
            Self::Repair(change) => mounts::mount(client, id, Some(change)),
            Self::RollBack(rollback) => client
                .roll_back(id, rollback)?
                .map_err(|why| io::Error::new(io::ErrorKind::Unsupported, why)),
        }
    }
}

type Outcome = watch::Sender<Option<Result<(), Failure>>>;

/// Work is wanted for as long as a command waits for it.
#[derive(Debug, Default)]
pub(super) struct Wanted(Mutex<BTreeMap<u64, (Work, Outcome)>>);

impl Wanted {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, (Work, Outcome)>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, outcome)| !outcome.is_closed());
        all
    }

    pub(super) fn get(&self, id: u64) -> Option<Work> {
        self.all().get(&id).map(|(work, _)| *work)
    }

    pub(super) fn finish(&self, id: u64, work: Work, result: io::Result<()>) {
        let result = result.map_err(|error| Failure {
            why: error.to_string(),
            is_final: error.kind() == io::ErrorKind::Unsupported,
        });
        if let Some((_, (_, outcome))) =
            self.all().extract_if(id..=id, |_, own| own.0 == work).next()
        {
            outcome.send_replace(Some(result));
        }
    }
}

pub(super) fn is_blocked(status: Option<&VolumeStatus>) -> bool {
    let record = status.filter(|status| status.may_serve).and_then(|status| status.record.as_ref());
    record.is_none_or(|record| record.in_sync.len() < record.min_copies.into())
}

impl Mirrors {
    /// It joins a command that waits for the same. `None` if the volume is blocked, or has other work.
    pub(super) async fn await_offline(&self, id: u64, work: Work) -> Option<Result<(), Failure>> {
        let mut statuses = self.status.subscribe();
        if is_blocked(statuses.borrow().get(&id)) {
            return None;
        }
        let mut outcome = {
            let mut all = self.offline.all();
            let (known, outcome) = all.entry(id).or_insert_with(|| (work, Outcome::default()));
            (*known == work).then(|| outcome.subscribe())?
        };
        tokio::select! {
            result = outcome.wait_for(Option::is_some) => result.ok()?.clone(),
            _ = statuses.wait_for(|all| is_blocked(all.get(&id))) => None,
        }
    }
}
