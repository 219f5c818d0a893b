//! Tasks of a batch that may be lost only so often, and then have failed.
//!
//! ```text
//! its holder sees it gone ─▶ says so, and does not start it again ─┐
//! its holder is gone ─▶ whoever would call for it says so, if ─────┴─▶ more than the job allows: failed
//!                       that is one loss too many
//! ```
//!
//! One that never runs again is waited for, too (`pinned`): so its holder is gone only when it was
//! removed. Must never say so of a member's task while it hears no more than half of all: it may
//! be this node that is lost.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::{Entry, Outcome, Record, TaskEnd};
use gossip_core::id::NodeId;
use gossip_core::slot::{Epoch, Generation, SlotId};

use super::Scheduler;
use crate::cluster::Cluster;
use crate::cluster::liveness::LOST_AFTER;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::outbox::Outbox;
use crate::policy::placer;

/// Stands for a tender that there may have been.
const UNHEARD: Epoch = Epoch { counter: 0, tender: 0 };

impl Scheduler {
    /// Takes from the open slots those that were lost once too often, and writes that down.
    pub(super) fn write_off(
        &mut self,
        cluster: &Cluster,
        now: Now,
        open: &mut Vec<(SlotId, Generation)>,
        out: &mut Outbox,
    ) {
        let (mut lost, mut is_most) = (Vec::new(), None);
        open.retain(|(slot, generation)| {
            let unwritten = self.last_losses(cluster, slot, generation);
            for (epoch, node) in &unwritten {
                if cluster.state().is_out(node)
                    || *is_most.get_or_insert_with(|| self.hears_most(cluster))
                {
                    let what = if *epoch == UNHEARD {
                        "may have run the task"
                    } else {
                        "the task has no reruns left"
                    };
                    let reason = format!("{} is gone, and {what}", cluster.node_name(node));
                    let (slot, end) = (slot.clone(), TaskEnd::Lost { reason });
                    let (generation, epoch, at) = (*generation, *epoch, now.wall);
                    lost.push(Outcome {
                        containers: Vec::new(),
                        final_update: None,
                        slot,
                        generation,
                        epoch,
                        end,
                        at,
                        restarts: 0,
                    });
                }
            }
            unwritten.is_empty()
        });
        for Outcome { slot, epoch, end, .. } in lost.iter().cloned() {
            let drive = self.drives.entry(slot.job).or_default();
            drive.pending.insert(slot.clone(), (now.moment + LOST_AFTER, epoch));
            out.push(Effect::Tell(What::Ended { slot, node: cluster.me(), end }));
        }
        if !lost.is_empty() {
            out.append(lost.into_iter().map(Record::Outcome).map(Entry::Fact).collect());
        }
    }

    fn hears_most(&self, cluster: &Cluster) -> bool {
        let (silent, heard): (Vec<_>, Vec<_>) =
            cluster.others().partition(|it| self.has_left_off(cluster, it));
        heard.len() + 1 > silent.len()
    }

    /// Whether a slot that nobody has will not be placed again.
    pub(super) fn is_spent(
        &self,
        cluster: &Cluster,
        slot: &SlotId,
        generation: &Generation,
    ) -> bool {
        !self.last_losses(cluster, slot, generation).is_empty()
    }

    /// The losses of an open slot that nobody wrote down, if with them there are too many.
    fn last_losses(
        &self,
        cluster: &Cluster,
        slot: &SlotId,
        generation: &Generation,
    ) -> BTreeMap<Epoch, NodeId> {
        let Some(most) = cluster.state().spec(&generation.spec).and_then(|spec| spec.reruns) else {
            return BTreeMap::new();
        };
        let written: BTreeSet<_> =
            cluster.state().losses(slot, generation).map(|it| it.epoch).collect();
        let mut gone = cluster.state().claimants(slot, generation);
        gone.extend(self.seated_on_removed(cluster, slot));
        if most == 0 && gone.is_empty() {
            gone.extend(placer::removed_placer(cluster, &slot.job).map(|node| (UNHEARD, node)));
        }
        gone.retain(|epoch, _| !written.contains(epoch));
        if gone.len() + written.len() > most as usize { gone } else { BTreeMap::new() }
    }
}
