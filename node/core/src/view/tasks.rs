//! The tasks of one job: those that are claimed, those that wait, and those that ended.

use std::collections::BTreeSet;

use gossip_core::id::JobId;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobKind;

use super::{Ended, TaskView, end_word};
use crate::Core;
use crate::roll::does_the_same;

impl Core {
    /// The tasks of one job: open slots, live claims and, if `all`, outcomes too.
    pub fn task_views(&self, job: &JobId, all: Ended) -> Vec<TaskView> {
        let Some((generation, spec)) = self.state().spec_of(job) else { return Vec::new() };
        let Some(intent) = self.state().job(job) else { return Vec::new() };
        if spec.schedule.is_some() {
            return Vec::new();
        }
        let is_service = spec.kind == JobKind::Service;
        let is_full = self.places_left(job) == Some(0);
        let others = || "as many run as --max-concurrent allows".to_owned();
        let waits_for_other = self.waits_for_other(job).or_else(|| is_full.then(others));
        let mut views = Vec::new();
        let beyond = match all {
            Ended::Hidden if !spec.global => self.state().unsettled(job).cloned().collect(),
            Ended::Hidden | Ended::Shown => self.former_slots(job),
        };
        for slot in spec.slots(job).chain(beyond.iter().cloned()) {
            let before = views.len();
            let settled =
                spec.kind == JobKind::Batch && self.state().settled(&slot, &generation).is_some();
            for (node, claim) in self.state().claims(&slot) {
                // What a lost host once claimed is no news of a slot that ended elsewhere.
                if !settled || !self.is_lost(node) {
                    let own = self.state().spec(&claim.generation.spec).unwrap_or(spec);
                    let mut view = self.claim_view(own, &slot, *node, claim);
                    view.older = is_service
                        && !does_the_same(
                            self.state(),
                            &slot.group,
                            &claim.generation,
                            &generation,
                        );
                    views.push(view);
                }
            }
            let open = views.len() == before && intent.is_live() && !beyond.contains(&slot);
            if all == Ended::Shown {
                for (rank, outcome) in self.state().outcomes(&slot) {
                    let own = self.state().spec(&rank.generation.spec).unwrap_or(spec);
                    let mut view = self.blank_view(own, &slot);
                    // Of a node that is gone another one says that it lost its task.
                    let holder =
                        self.state().claimants(&slot, &rank.generation).remove(&rank.epoch);
                    view.node = holder.or(Some(rank.node));
                    view.node_name = self.node_name(&holder.unwrap_or(rank.node));
                    view.state = end_word(&outcome.end).to_owned();
                    view.detail = outcome.end.to_string();
                    view.exit_code = Some(outcome.end.exit_code());
                    view.since = outcome.at;
                    view.restarts = outcome.restarts;
                    view.epoch = rank.epoch.counter;
                    view.tender = rank.epoch.tender;
                    view.ended = true;
                    views.push(view);
                }
            }
            if open && !settled {
                let mut view = self.blank_view(spec, &slot);
                view.state = "pending".to_owned();
                let other = waits_for_other.clone().or_else(|| self.alone(&slot, &generation));
                view.detail = other.or_else(|| self.waits_for(&slot)).unwrap_or_default();
                view.since = intent.submitted;
                views.push(view);
            }
        }
        views
    }

    /// Those that other versions of a job have, and this one has not: their logs are still there.
    pub fn former_slots(&self, job: &JobId) -> BTreeSet<SlotId> {
        let Some((intent, (_, now))) = self.state().job(job).zip(self.state().spec_of(job)) else {
            return BTreeSet::new();
        };
        let versions = intent.generations.iter().filter_map(|it| self.state().spec(&it.spec));
        let beyond = versions.flat_map(|spec| &spec.groups).flat_map(|group| {
            let kept = now.group(&group.name).map_or(0, |it| it.count);
            (kept + 1..=group.count).map(|index| SlotId {
                job: *job,
                group: group.name.clone(),
                index,
            })
        });
        // Of a service on each node no version says how many there were.
        let claimed = now.groups.iter().filter(|_| now.global).flat_map(|group| {
            let slots = self.state().claims_in(*job, &group.name).map(|(_, it)| it.slot.clone());
            slots.filter(|slot| slot.index > group.count)
        });
        beyond.chain(claimed).collect()
    }
}
