//! The tasks of one job: those that are claimed, those that wait, and those that ended.

use std::collections::BTreeSet;

use gossip_core::id::JobId;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobKind;

use super::{Ended, TaskState, TaskView, View};
use crate::policy::rollout::does_the_same;
use crate::policy::volumes::host_paths;
use crate::policy::{dependencies, network, once, placer, volumes};

impl View<'_> {
    /// For whom an open slot waits, where that keeps it from being placed.
    pub(super) fn waits_for(self, slot: &SlotId) -> Option<String> {
        if let Some(reason) = host_paths::wait_reason(self.cluster, slot) {
            return Some(reason);
        }
        if let Some(home) = volumes::awaited_home(self.cluster, slot) {
            return placer::lacks_placer(self.cluster, &slot.job)
                .or_else(|| Some(volumes::wait_reason(self.cluster, slot, &home)));
        }
        if let Some(doubt) = self
            .scheduler
            .volume_doubt(self.cluster, slot)
            .filter(|_| !placer::leaves_placing(self.cluster, &slot.job))
        {
            return Some(doubt);
        }
        if let Some(reason) = once::wait_reason(self.cluster, &slot.job) {
            return Some(reason);
        }
        if let Some((_, spec)) = self.cluster.state().spec_of(&slot.job)
            && let Some(why) = once::lacks_side(self.cluster)
            && once::is_contested(self.cluster, spec, slot)
        {
            let volume = once::new_volume(self.cluster, spec, slot);
            let what =
                volume.map_or("start this run".to_owned(), |name| format!("create volume {name}"));
            return Some(format!("cannot {what}: {why}"));
        }
        if !placer::waits_for_lost(self.cluster, &slot.job) {
            let starts_together =
                self.cluster.state().spec_of(&slot.job).is_some_and(|(_, spec)| spec.gang);
            let for_all = || "not enough capacity for the whole gang yet".to_owned();
            return self
                .leases
                .lacks_witnesses(self.cluster, &slot.job)
                .or(starts_together.then(for_all));
        }
        if placer::leaves_placing(self.cluster, &slot.job) {
            return placer::lacks_placer(self.cluster, &slot.job);
        }
        let lost = self
            .scheduler
            .doubted(self.cluster, slot)
            .into_iter()
            .filter(|node| self.cluster.is_lost(node));
        let names: Vec<_> = lost.map(|node| self.cluster.node_name(&node)).collect();
        (!names.is_empty())
            .then(|| format!("may still be running on unreachable nodes: {}", names.join(", ")))
    }

    /// The tasks of one job: open slots, live claims and, if `all`, outcomes too.
    pub(crate) fn task_views(self, job: &JobId, all: Ended) -> Vec<TaskView> {
        let Some((generation, spec)) = self.cluster.state().spec_of(job) else { return Vec::new() };
        let Some(intent) = self.cluster.state().job(job) else { return Vec::new() };
        if spec.schedule.is_some() {
            return Vec::new();
        }
        let is_service = spec.kind == JobKind::Service;
        let is_full = self.scheduler.places_left(self, job) == Some(0);
        let others = || "the --max-concurrent limit is reached".to_owned();
        let waits_for_other =
            dependencies::waits_for_other(self, job).or_else(|| is_full.then(others));
        let mut views = Vec::new();
        let beyond = match all {
            Ended::Hidden if !spec.global && !spec.update.starts_first => {
                self.cluster.state().unsettled(job).cloned().collect()
            }
            Ended::Hidden | Ended::Shown => self.former_slots(job),
        };
        for slot in spec.slots(job).chain(beyond.iter().cloned()) {
            let before = views.len();
            let settled = spec.kind == JobKind::Batch
                && self.cluster.state().settled(&slot, &generation).is_some();
            for (node, claim) in self.cluster.state().claims(&slot) {
                // What a lost host once claimed is no news of a slot that ended elsewhere.
                if !settled || !self.cluster.is_lost(node) {
                    let own = self.cluster.state().spec(&claim.generation.spec).unwrap_or(spec);
                    let mut view = self.claim_view(own, &slot, *node, claim);
                    view.older = is_service
                        && !does_the_same(
                            self.cluster.state(),
                            &slot.group,
                            &claim.generation,
                            &generation,
                        );
                    views.push(view);
                }
            }
            let open = views.len() == before && intent.is_live() && !beyond.contains(&slot);
            if all == Ended::Shown {
                for (rank, outcome) in self.cluster.state().outcomes(&slot) {
                    let own = self.cluster.state().spec(&rank.generation.spec).unwrap_or(spec);
                    let mut view = self.blank_view(own, &slot);
                    // Of a node that is gone another one says that it lost its task.
                    let holder =
                        self.cluster.state().claimants(&slot, &rank.generation).remove(&rank.epoch);
                    view.node = holder.or(Some(rank.node));
                    view.node_name = self.cluster.node_name(&holder.unwrap_or(rank.node));
                    view.state = TaskState::of_end(&outcome.end);
                    view.cause = Some((&outcome.end).into());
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

                let other = waits_for_other
                    .clone()
                    .or_else(|| network::alone(self.cluster, &slot, &generation));
                view.detail = other.or_else(|| self.waits_for(&slot)).unwrap_or_default();
                view.since = intent.submitted;
                views.push(view);
            }
        }
        views
    }

    /// Those that other versions of a job have, and this one has not: their logs are still there.
    pub(crate) fn former_slots(self, job: &JobId) -> BTreeSet<SlotId> {
        let Some((intent, (_, now))) =
            self.cluster.state().job(job).zip(self.cluster.state().spec_of(job))
        else {
            return BTreeSet::new();
        };
        let versions =
            intent.generations.iter().filter_map(|it| self.cluster.state().spec(&it.spec));
        let groups = versions.flat_map(|spec| spec.groups.iter().map(move |group| (spec, group)));
        let beyond = groups.flat_map(|(spec, group)| {
            let kept = now.group(&group.name);
            // Surge replicas have slots beyond the count.
            let slots = group.last_index() << u32::from(spec.update.starts_first);
            (1..=slots)
                .filter(move |index| kept.is_none_or(|kept| !kept.has_index(*index)))
                .map(|index| SlotId { job: *job, group: group.name.clone(), index })
        });
        // Of a service on each node no version says how many there were.
        let claimed = now.groups.iter().filter(|_| now.global).flat_map(|group| {
            let slots =
                self.cluster.state().claims_in(*job, &group.name).map(|(_, it)| it.slot.clone());
            slots.filter(|slot| slot.index > group.count)
        });
        beyond.chain(claimed).collect()
    }
}
