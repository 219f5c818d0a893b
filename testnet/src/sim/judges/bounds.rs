//! What `starling plan` promises, against what befell a user's jobs in a trial: how long a copy was
//! missing when its host alone was lost, and how long it was there twice once all was healed.

use std::collections::BTreeMap;

use gossip_core::slot::SlotId;
use serde::Serialize;
use starling_core::promise::Promise;

use super::super::HEAL_AT;
use super::super::schedule::LONE_LOSS;
use super::{Bench, Judge};

/// The longest of each, in milliseconds; none where there never was one.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Worst {
    pub gap_ms: Option<u64>,
    pub overlap_ms: Option<u64>,
}

impl Worst {
    pub(crate) fn add(&mut self, other: Self) {
        self.gap_ms = self.gap_ms.max(other.gap_ms);
        self.overlap_ms = self.overlap_ms.max(other.overlap_ms);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Bounds {
    missing_since: BTreeMap<SlotId, u64>,
    /// Of each job that ever ran.
    pub(crate) worst: BTreeMap<String, Worst>,
}

impl Bench {
    pub(super) fn copy_ends(&mut self, at: u64, slot: &SlotId) {
        match self.sight.copies_of(slot) {
            0 if LONE_LOSS.contains(&at) => _ = self.bounds.missing_since.insert(slot.clone(), at),
            0 => {}
            _ => self.befell(at, slot, Worst { gap_ms: None, overlap_ms: at.checked_sub(HEAL_AT) }),
        }
    }

    pub(super) fn gap_ends(&mut self, at: u64, slot: &SlotId) {
        let gap_ms = self.bounds.missing_since.remove(slot).map(|since| at - since);
        self.befell(at, slot, Worst { gap_ms, overlap_ms: None });
    }

    /// Those that are missing still were so until now at least.
    pub(crate) fn end_gaps(&mut self, at: u64) {
        for slot in Vec::from_iter(self.bounds.missing_since.keys().cloned()) {
            // A node may have its copy under another number since.
            if self.sight.spec(&slot.job).is_some_and(|spec| !spec.global) {
                self.gap_ends(at, &slot);
            }
        }
    }

    fn befell(&mut self, at: u64, slot: &SlotId, mut seen: Worst) {
        let Some(spec) = self.sight.spec(&slot.job).filter(|_| self.is_trial) else { return };
        let (name, promise) = (spec.reference(), Promise::of(spec, &Default::default()));
        // Its copies are told apart by their nodes, and not by their numbers.
        seen.overlap_ms.take_if(|_| spec.global);
        self.bounds.worst.entry(name.clone()).or_default().add(seen);
        let both = [
            ("missing", seen.gap_ms, promise.gap_ms),
            ("doubled", seen.overlap_ms, promise.overlap_ms),
        ];
        for (what, seen, most) in both {
            if let Some((seen, most)) = seen.zip(most).filter(|(seen, most)| seen > most) {
                let what =
                    format!("{name}.{} was {what} for {seen} ms, of {most} at most", slot.index);
                self.complain(Judge::Bounds, at, what);
            }
        }
    }
}
