//! The public read-only interface of `Core`. Each query delegates to an owner or a view.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::advert::{Advert, Details};
use gossip_core::condition::NodeCondition;
use gossip_core::fact::{Claim, NodeCard};
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Answer;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::quota::Usage;
use gossip_core::removal::Removal;
use gossip_core::room::Room;
use gossip_core::round::Round;
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobSpec};
use gossip_core::state::State;
use gossip_core::twin::Twin;

use super::Core;
use crate::cluster::verdicts::Judged;
use crate::effect::Reply;
use crate::jobs::cron;
use crate::policy::promise::Promise;
use crate::policy::rollout::rollback;
use crate::policy::volumes::{self, host_paths};
use crate::policy::{admission, job_status, quota};
use crate::problems::Condition;
use crate::view::{
    Ended, Freshness, JobOutline, JobView, NodeView, Opinion, Presence, Question, TaskView,
};
use crate::worker::allocation::Allocation;
use crate::worker::ledger::{AllocationId, Ledger};

impl Core {
    /// Whether the journal was damaged and is still being recovered from peers.
    pub fn is_rescued(&self) -> bool {
        self.cluster.is_rescued()
    }

    /// Another agent that has this node's key.
    pub fn twin(&self) -> Option<Twin> {
        self.cluster.twin()
    }

    /// The merged state, for views.
    pub fn state(&self) -> &State {
        self.cluster.state()
    }

    /// What the last input changed in the state.
    pub fn changed(&self) -> &crate::changes::Changed {
        &self.changed
    }

    /// The node this is.
    pub fn me(&self) -> NodeId {
        self.cluster.me()
    }

    /// This node's resources, for views and judges.
    pub fn ledger(&self) -> &Ledger {
        &self.worker.bidding.bidder().ledger
    }

    /// What is placed on this node.
    pub fn allocations(&self) -> &BTreeMap<AllocationId, Allocation> {
        self.worker.allocations.all()
    }

    /// Whether nothing of this node's work is left after a drain.
    pub fn is_drained(&self) -> bool {
        self.cluster.draining() && self.worker.allocations.all().is_empty()
    }

    /// What the disk has for this node's log.
    pub fn room(&self) -> Room {
        self.cluster.room()
    }

    /// Of how many others this node knows that they answer, and what they have free.
    pub fn told_free(&self, now: Moment) -> usize {
        self.cluster.told_free(now)
    }

    /// What this node's advert says beside [`crate::effect::Effect::Publish`].
    pub fn details(&self) -> Details {
        self.worker.bidding.details(&self.cluster)
    }

    /// What a job would be as it is written, or why it cannot be so, whoever has room for it.
    pub fn vetted(&self, job: &JobId, spec: &JobSpec) -> Result<JobSpec, Reply> {
        admission::vetted(self.view(), job, spec)
    }

    /// What a job may count on with the present members.
    pub fn promise(&self, spec: &JobSpec) -> Promise {
        let settings = self.state().cluster_settings();
        let promise = Promise::of(spec, &settings);
        if self.view().has_mixed_builds() {
            promise.among_mixed_builds(spec, &settings)
        } else {
            promise
        }
    }

    /// Whether nothing of a job is wanted any more: all slots of a batch have ended, or it was
    /// stopped.
    pub fn is_over(&self, job: &JobId) -> bool {
        job_status::is_over(&self.cluster, job)
    }

    /// What the jobs of each namespace have, as far as it is known here.
    pub fn usage(&self) -> BTreeMap<String, Usage> {
        let mut all = quota::usage(self.view());
        for mirror in self.state().mirrors() {
            let used = all.entry(mirror.namespace.clone()).or_default();
            used.volumes += 1;
            used.volume_bytes += self.mirror_size(mirror);
        }
        all
    }

    /// The images to fetch in advance, in case another node's service fails over to this one.
    pub fn standby_images(&self) -> Vec<gossip_core::container::ImageSpec> {
        crate::policy::standby::missing_images(self.view())
    }

    /// The images to fetch in advance, in case a replicated volume fails over to this node.
    pub fn volume_standby_images(&self) -> Vec<gossip_core::container::ImageSpec> {
        crate::policy::standby::missing_volume_images(self.view())
    }

    /// The only node that may run a slot, if its host paths decide that.
    pub fn path_home(&self, slot: &SlotId) -> Option<NodeId> {
        host_paths::home(&self.cluster, slot)
    }

    /// Where a slot without a source node begins.
    pub fn first_node(&self, slot: &SlotId) -> Option<NodeId> {
        host_paths::first_node(&self.cluster, slot)
    }

    /// The nodes on which the replicas of a group last ran.
    pub fn used_nodes(&self, job: JobId, group: &GroupSpec) -> BTreeSet<NodeId> {
        host_paths::used_nodes(&self.cluster, job, group)
    }

    /// Whether a copy leaves files here for the next one.
    pub fn keeps_files(&self, it: &Allocation) -> bool {
        self.worker.allocations.keeps_files(&self.cluster, it)
    }

    /// For how long tasks of this node ran beside a better claim's, as far as this start found that out.
    pub fn ran_twice(&self) -> Duration {
        self.worker.allocations.ran_twice()
    }

    /// What the watch ring has against a node.
    pub fn judged_of(&self, node: &NodeId) -> Option<Judged> {
        self.cluster.judged_of(node)
    }

    /// The removal that ended this node's own membership.
    pub fn own_removal(&self) -> Option<&Removal> {
        self.cluster.own_removal()
    }

    /// Who placed something of a job last, and who bid what then.
    pub fn round(&self, job: &JobId) -> Option<(&Round, NodeId)> {
        self.scheduler.round(&self.cluster, job)
    }

    /// The same for people: those that are members.
    pub fn witness_names(&self, job: &JobId) -> Vec<String> {
        self.leases.witness_names(&self.cluster, job)
    }

    /// Live jobs of which fewer witnesses would be most once that node is removed. Should it live
    /// behind a cut, most of the others and most of these need not have one in common.
    pub fn relying_on(&self, node: &NodeId) -> Vec<String> {
        self.leases.relying_on(&self.cluster, node)
    }

    /// Whether a replica of this node may answer at its LAN addresses.
    pub fn may_use_lan(&self, spec: &JobSpec, group: &GroupSpec) -> bool {
        crate::policy::network::may_use_lan(&self.cluster, spec, group)
    }

    /// Whether the job is not placed, because an unreachable node may still run its work.
    pub fn awaits_node(&self, job: &JobId) -> bool {
        crate::policy::once::awaited_node(&self.cluster, job).is_some()
    }

    /// This node and all other members.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.cluster.members()
    }

    /// Whether this agent is stopping its tasks in order to exit.
    pub fn is_exiting(&self) -> bool {
        self.cluster.draining()
    }

    /// Whether a reachable node other than this one accepts work, and could run the group.
    pub fn has_other_node_for(&self, group: &gossip_core::spec::GroupSpec) -> bool {
        self.cluster.alive().iter().any(|node| {
            *node != self.me()
                && !self.cluster.declines(node)
                && crate::policy::feasibility::could_run(self.view(), node, group)
        })
    }

    pub fn sides(&self) -> crate::Sides {
        crate::Sides::of(&self.cluster)
    }

    /// Whether this node goes on while the other of two is lost. `None` unless a tie-breaker decides.
    pub fn has_won_tie(&self) -> Option<bool> {
        crate::policy::once::has_won(&self.cluster)
    }

    /// Whether this node came from a backup, and has yet to be taken in.
    pub fn is_restored(&self) -> bool {
        self.cluster.is_restored()
    }

    /// What a job can go back to: what most of its other copies run, while an update is under way or
    /// held; else the last version whose tasks do something else, or elsewhere.
    pub fn before(&self, job: &JobId) -> Option<JobSpec> {
        rollback::before(&self.cluster, job)
    }

    /// The last run of a job with a schedule, whether it goes on or not.
    pub fn last_run(&self, job: &JobId) -> Option<JobId> {
        cron::last_run(&self.cluster, job)
    }

    /// How far most members' clocks are ahead of this one, in milliseconds, where that is odd.
    pub fn clock_is_off(&self) -> Option<i64> {
        self.cluster.clock_is_off()
    }

    /// The other node of two, and how far its clock is ahead, if they disagree.
    pub fn clock_disagreement(&self) -> Option<(NodeId, i64)> {
        self.cluster.clock_disagreement()
    }

    /// What is wrong with jobs and their tasks.
    pub fn job_conditions(&self, now: WallTime) -> Vec<Condition> {
        self.view().job_conditions(now)
    }

    /// The jobs that have a task whose volume cannot be used now, each with the cause.
    pub fn jobs_without_volumes(&self) -> impl Iterator<Item = (JobId, String)> {
        self.state().all_claims().filter_map(|(_, Claim { slot, .. })| {
            Some((slot.job, volumes::unavailable(&self.cluster, slot)?))
        })
    }

    /// The runs of a schedule that were not removed.
    pub fn runs_of(&self, job: &JobId) -> Vec<JobId> {
        cron::runs_of(&self.cluster, job).map(|(_, run)| run).collect()
    }

    /// Whether a node is thought to be gone.
    pub fn is_lost(&self, node: &NodeId) -> bool {
        self.cluster.is_lost(node)
    }

    /// Whether a node is lost, or overdue.
    pub fn is_silent(&self, node: &NodeId, now: Moment) -> bool {
        self.view().is_silent(node, now)
    }

    /// Whether a peer may have records from a time when this node was off or cut off from it.
    pub fn is_behind(&self, node: &NodeId, now: Moment) -> bool {
        self.cluster.contact().is_behind(node, now)
    }

    /// Whether a node is lost, and this node may take over its work and its roles.
    pub fn is_given_up(&self, node: &NodeId) -> bool {
        self.cluster.is_given_up(node)
    }

    /// Whether a majority has been in contact since a node fell silent. Peers that are cut off at the
    /// same time are declared lost one after the other, and must not count for each other.
    pub fn is_outlasted(&self, node: &NodeId) -> bool {
        self.cluster.is_majority(|other| {
            !self.is_lost(other) && self.cluster.liveness().outlasted(other, node)
        })
    }

    /// Whether this node suspects its own link.
    pub fn is_isolated(&self) -> bool {
        self.cluster.liveness().is_isolated()
    }

    /// What the loss of a node would do to the jobs, once the `planned` ones are applied.
    pub fn impact(
        &self,
        node: NodeId,
        planned: &crate::view::impact::Planned,
    ) -> Vec<crate::view::impact::JobImpact> {
        self.view().impact(node, planned)
    }

    pub fn node_conditions(&self, node: &NodeId) -> impl Iterator<Item = NodeCondition> + use<'_> {
        self.cluster.conditions(node)
    }

    pub(crate) fn may_be_stale(&self, node: &NodeId) -> bool {
        self.cluster.may_be_stale(node)
    }

    /// The fit ones of these nodes, or all if none is fit.
    pub fn fittest(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        self.cluster.fittest(nodes)
    }

    /// The members among which to choose for a role that one node has at a time, by id.
    pub fn role_candidates(&self, is_able: impl Fn(&NodeCard) -> bool) -> Vec<NodeId> {
        let members = self.state().nodes().filter(|(_, card)| !card.is_outdated());
        let able = members.filter(|(node, card)| is_able(card) && !self.is_given_up(node));
        let mut nodes: Vec<_> = able.map(|(node, _)| *node).collect();
        nodes.sort_unstable();
        self.fittest(nodes)
    }

    /// How many recent outages a node's link had.
    pub fn flaps(&self, node: &NodeId, now: Moment) -> usize {
        self.cluster.liveness().flaps(node, now)
    }

    /// Whether a task no longer counts.
    pub fn is_claim_lost(&self, node: &NodeId, claim: &gossip_core::fact::Claim) -> bool {
        self.cluster.is_claim_lost(node, claim)
    }

    /// The tasks that may still run on unreachable nodes. One that has lost its lease or its
    /// replicated volume to another node has stopped by itself.
    pub fn unreachable_claims(&self) -> impl Iterator<Item = (&NodeId, &gossip_core::fact::Claim)> {
        let state = self.cluster.state();
        state.all_claims().filter(move |(node, claim)| {
            let has_lost_lease = || {
                job_status::is_leased(&self.cluster, &claim.slot.job)
                    && state.epoch_counter(&claim.slot) > claim.epoch.counter
            };
            self.is_lost(node) && !self.cluster.is_superseded(node, claim) && !has_lost_lease()
        })
    }

    /// How long a node has been silent.
    pub fn silence(&self, node: &NodeId, now: Moment) -> Option<Duration> {
        self.cluster.silence(node, now)
    }

    /// The newest advert of a node.
    pub fn advert_of(&self, node: &NodeId) -> Option<&Advert> {
        self.cluster.advert_of(node)
    }

    /// Why no call at all is answered with bids, where that is so.
    pub fn declines_all(&self) -> Option<&'static str> {
        self.cluster.declines_all()
    }

    /// How fresh this node's view is.
    pub fn freshness(&self, now: Moment) -> Freshness {
        self.view().freshness(now)
    }

    /// A node's name, or its id's first digits.
    pub fn node_name(&self, node: &NodeId) -> String {
        self.cluster.node_name(node)
    }

    /// All nodes, by name.
    pub fn node_views(&self, now: Moment) -> Vec<NodeView> {
        self.view().node_views(now)
    }

    /// The same with only what a request to all members needs.
    pub fn presences(&self, now: Moment) -> Vec<Presence> {
        self.view().presences(now)
    }

    /// All that are no members any more, by name.
    pub fn former_node_views(&self, now: Moment) -> Vec<NodeView> {
        self.view().former_node_views(now)
    }

    /// All jobs that were not removed, newest last.
    pub fn job_views(&self) -> Vec<JobView> {
        self.view().job_views()
    }

    /// One job.
    pub fn job_view(&self, job: &JobId) -> Option<JobView> {
        self.view().job_view(job)
    }

    /// A job's images, ports and nodes.
    pub fn job_outline(&self, job: &JobId) -> Option<JobOutline> {
        self.view().job_outline(job)
    }

    /// What this node would bid.
    pub fn estimate(&self, now: Moment, question: &Question) -> Answer {
        self.view().estimate(now, question)
    }

    /// How many copies each node would get, by what all of them answered. The others find no room.
    pub fn forecast(
        &self,
        now: Moment,
        question: &Question,
        answers: BTreeMap<NodeId, Answer>,
    ) -> BTreeMap<NodeId, u32> {
        self.view().forecast(now, question, answers)
    }

    /// What this node says to one more copy of each group of a job.
    pub fn opinion_on(&self, now: Moment, job: &JobId) -> Option<Opinion> {
        self.view().opinion_on(now, job)
    }

    /// Why no reachable node may start the runs of a schedule.
    pub fn schedule_obstacle(&self, job: &JobId) -> Option<String> {
        self.view().schedule_obstacle(job)
    }

    /// The tasks of one job: open slots, live claims and, if `all`, outcomes too.
    pub fn task_views(&self, job: &JobId, all: Ended) -> Vec<TaskView> {
        self.view().task_views(job, all)
    }

    /// Those that other versions of a job have, and this one has not: their logs are still there.
    pub fn former_slots(&self, job: &JobId) -> BTreeSet<SlotId> {
        self.view().former_slots(job)
    }
}
