//! Restoring: a host that came back from a backup is no witness until the others have taken it in.
//!
//! It may have voted since the backup, and the host that the backup is of may live behind a cut.
//! Most of a panel know of the vote, and keep a second agent with one key out.
//!
//! Must never count this node itself among those.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::Moment;

use super::Core;

/// In so long a member has said what it knows of this node.
const TOLD_WITHIN: Duration = Duration::from_secs(5);

/// When each member was heard first, and last.
#[derive(Debug, Default)]
pub(super) struct Restored(BTreeMap<NodeId, (Moment, Moment)>);

impl Restored {
    pub(super) fn hear(&mut self, node: NodeId, now: Moment) {
        self.0.entry(node).or_insert((now, now)).1 = now;
    }

    fn has_met(&self, node: &NodeId) -> bool {
        self.0.get(node).is_some_and(|(first, last)| *first + TOLD_WITHIN <= *last)
    }
}

impl Core {
    /// Whether this node came from a backup, and has yet to be taken in.
    pub fn is_restored(&self) -> bool {
        self.restored.is_some()
    }

    /// That is over once half of the others have told it of their jobs, and none of those lacks a word.
    pub(super) fn tick_restored(&mut self) {
        let Some(restored) = self.restored.as_ref().filter(|_| self.twin.is_none()) else { return };
        let met = self.others().filter(|node| restored.has_met(node)).count();
        let sits = |job: &&JobId| self.panel(job).is_some_and(|it| it.witnesses.contains(&self.me));
        let mut jobs = self.state.jobs().map(|(job, _)| job).filter(sits);
        if met * 2 >= self.others().count()
            && jobs.all(|it| self.is_over(it) || self.is_taken_in(it))
        {
            self.restored = None;
        }
    }

    /// Whether it may witness for a job, as far as backups go.
    pub(super) fn is_taken_in(&self, job: &JobId) -> bool {
        let Some(restored) = &self.restored else { return true };
        self.panel(job).is_some_and(|panel| {
            let others: Vec<_> = self.members_of(&panel).filter(|it| **it != self.me).collect();
            let met = others.iter().filter(|it| restored.has_met(it)).count();
            met >= panel.most(others.len() + 1).min(others.len())
        })
    }
}
