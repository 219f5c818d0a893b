//! Invariant 11: a task starts only where its volume's data is, unless the user gave that up.
//!
//! The data is where a task first ran. Only what ran before the faults is judged, because two
//! sides of a partition cannot know that they are both creating a volume.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::slot::SlotId;

use super::{Bench, Judge};
use crate::sim::WARM_UP;
use crate::sim::situation::Situation;

/// A replica's volume, or one that jobs share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Volume {
    OfReplica(SlotId),
    Shared(String),
}

#[derive(Debug, Default)]
pub(crate) struct Homes {
    of: BTreeMap<Volume, usize>,
    /// The hosts that were removed, or drained with `--leave-files`.
    pub(crate) abandoned: BTreeSet<usize>,
}

impl Bench {
    fn volume_of(&self, slot: &SlotId) -> Option<Volume> {
        let spec = self.sight.spec(&slot.job)?;
        let group = spec.group(&slot.group)?;
        match group.volumes().next() {
            Some((name, _)) if name != spec.name && slot.index == 1 => {
                Some(Volume::Shared(name.to_owned()))
            }
            named => (named.is_some() || group.has_anonymous_volumes())
                .then(|| Volume::OfReplica(slot.clone())),
        }
    }

    pub(super) fn judge_home(&mut self, at: u64, host: usize, slot: &SlotId) {
        let Some(volume) = self.volume_of(slot) else { return };
        match self.homes.of.get(&volume) {
            None if at < WARM_UP - 1000 => _ = self.homes.of.insert(volume, host),
            Some(home) if *home != host && !self.homes.abandoned.contains(home) => {
                let what =
                    format!("{slot:?} starts on h{}, and its data is on h{}", host + 1, home + 1);
                self.complain(Judge::Data, at, what);
            }
            Some(home) if *home != host => self.reach(Situation::VolumeAbandoned),
            _ => {}
        }
    }
}
