//! A task that is never to run again is started once, whatever is lost.

use std::collections::BTreeSet;

use gossip_core::slot::{Generation, SlotId};

use super::super::tasks::TaskName;
use super::{Bench, Judge};

/// Those that were.
#[derive(Debug, Default)]
pub(super) struct Once(BTreeSet<(SlotId, Generation)>);

impl Bench {
    pub(super) fn judge_once(&mut self, at: u64, host: usize, name @ (id, _): &TaskName) {
        let Some(generation) = self.sight.runs_once(id) else { return };
        if !self.once.0.insert((id.slot.clone(), generation)) {
            self.complain(Judge::Once, at, format!("h{} starts {name:?}, which ran", host + 1));
        }
    }
}
