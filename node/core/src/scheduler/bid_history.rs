//! Who bid what goes into the log of whoever called, a moment later and many at once.
//!
//! Must never put a commit into the way of a job that is being placed, nor use a full disk's reserve.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Entry, Record};
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::{Moment, WallTime};
use gossip_core::room::Room;
use gossip_core::round::Round;

use super::Scheduler;
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::Outbox;

/// They gather for so long, and until the next tick.
const GATHER_FOR: Duration = Duration::from_millis(500);

/// The most that wait: many times what a node places meanwhile.
const UNWRITTEN_MAX: usize = 4096;

/// The last of each job, as far as the log may not have it yet.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    unwritten: BTreeMap<JobId, Round>,
    /// Those of the last append.
    written: BTreeMap<JobId, Round>,
    due: Option<Moment>,
}

impl Scheduler {
    /// Who placed something of a job last, and who bid what then.
    pub(crate) fn round<'a>(
        &'a self,
        cluster: &'a Cluster,
        job: &JobId,
    ) -> Option<(&'a Round, NodeId)> {
        let own = self.rounds.unwritten.get(job).or_else(|| self.rounds.written.get(job));
        own.map(|it| (it, cluster.me())).max(cluster.state().round(job))
    }

    pub(super) fn keep_round(&mut self, cluster: &Cluster, now: Now, round: Round) {
        let after =
            self.round(cluster, &round.job).map_or(0, |(last, _)| last.at.0.saturating_add(1));
        if self.rounds.unwritten.len() < UNWRITTEN_MAX {
            let at = now.wall.max(WallTime(after));
            self.rounds.unwritten.insert(round.job, Round { at, ..round });
            self.rounds.due.get_or_insert(now.moment + GATHER_FOR);
        }
    }

    pub(crate) fn tick_rounds(&mut self, cluster: &Cluster, now: Now, out: &mut Outbox) {
        if self.rounds.due.is_some_and(|due| due <= now.moment) {
            self.write_rounds(cluster, out);
        }
    }

    pub(crate) fn write_rounds(&mut self, cluster: &Cluster, out: &mut Outbox) {
        if cluster.room() != Room::Enough || self.rounds.due.take().is_none() {
            return;
        }
        let mut all = std::mem::take(&mut self.rounds.unwritten);
        all.retain(|job, _| cluster.state().job(job).is_some_and(|it| !it.removed));
        if !all.is_empty() {
            out.append(all.values().cloned().map(Record::Round).map(Entry::Fact).collect());
        }
        self.rounds.written = all;
    }
}
