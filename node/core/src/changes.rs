//! What one input changed in the replicated state, for those who watch it.

use std::collections::BTreeSet;

use gossip_core::fact::{Claim, ClaimState, Outcome, TaskEnd, Update};
use gossip_core::health::HealthState;
use gossip_core::id::{JobId, NodeId};
use gossip_core::object::ObjectId;
use gossip_core::slot::{Epoch, SlotId};
use gossip_core::state::{State, Touched};

#[derive(Debug, Default)]
pub struct Changed {
    pub jobs: BTreeSet<JobId>,
    pub objects: BTreeSet<ObjectId>,
    pub nodes: BTreeSet<NodeId>,
    /// In the order in which they were recorded.
    pub steps: Vec<(SlotId, Step)>,
}

/// A step in the life of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Created,
    Started,
    Checked(HealthState),
    Exited(i32),
    /// It precedes the exit.
    OutOfMemory,
    Removed,
}

impl Changed {
    /// `state` includes the update.
    pub(crate) fn add(&mut self, state: &State, touched: &Touched) {
        match touched {
            Touched::Node(node, jobs) => {
                self.nodes.insert(*node);
                self.jobs.extend(jobs.iter().chain(state.global_jobs()));
            }
            Touched::Job(job) => _ = self.jobs.insert(*job),
            Touched::Buried(jobs) => self.jobs.extend(jobs),
            Touched::Spec(hash) => self.jobs.extend(state.jobs_of_spec(hash)),
            Touched::Members { gone, back } => {
                gone.union(back).for_each(|node| self.add_node(state, *node))
            }
            Touched::Object { id, .. } => _ = self.objects.insert(*id),
            Touched::Nothing => {}
        }
    }

    /// A node was lost or removed, or has returned. That changes the state of its tasks.
    pub(crate) fn add_node(&mut self, state: &State, node: NodeId) {
        self.nodes.insert(node);
        self.jobs.extend(state.held_by(&node).map(|claim| claim.slot.job));
    }

    /// `state` does not include the update yet.
    pub(crate) fn add_steps(&mut self, state: &State, author: NodeId, update: &Update) {
        let exists = |job: &JobId| state.job(job).is_some_and(|intent| !intent.removed);
        match update {
            Update::Claim(claim) if exists(&claim.slot.job) => self.add_claim(state, author, claim),
            Update::Outcome(outcome) if exists(&outcome.slot.job) => {
                self.add_outcome(state, author, outcome)
            }
            Update::Intent { job, intent } if intent.removed && exists(job) => {
                self.add_removal(state, job)
            }
            _ => {}
        }
    }

    /// The claim that a record replaces. The first record of a slot creates the replica.
    fn earlier<'a>(
        &mut self,
        state: &'a State,
        node: NodeId,
        slot: &'a SlotId,
        epoch: Epoch,
    ) -> Option<&'a Claim> {
        if state.ranks(slot).next().is_none() && state.origin(&slot.job) == slot.job {
            self.steps.push((slot.clone(), Step::Created));
        }
        Some(state.claims(slot).find(|(holder, claim)| **holder == node && claim.epoch == epoch)?.1)
    }

    fn add_claim(&mut self, state: &State, node: NodeId, claim: &Claim) {
        let earlier = self.earlier(state, node, &claim.slot, claim.epoch);
        let same_start = earlier.filter(|earlier| earlier.restarts == claim.restarts);
        match &claim.state {
            ClaimState::Running => {
                let health = |claim: &Claim| Some(claim.health.as_ref()?.state);
                let started = (!same_start.is_some_and(is_running)).then_some(Step::Started);
                let checked = health(claim).filter(|now| {
                    *now != HealthState::Starting && Some(*now) != same_start.and_then(health)
                });
                let steps = started.into_iter().chain(checked.map(Step::Checked));
                self.steps.extend(steps.map(|step| (claim.slot.clone(), step)));
            }
            ClaimState::Waiting { last }
                if same_start.is_none_or(|earlier| earlier.state != claim.state) =>
            {
                self.add_end(&claim.slot, earlier, last)
            }
            ClaimState::Waiting { .. } | ClaimState::Starting | ClaimState::Stopping => {}
        }
    }

    fn add_outcome(&mut self, state: &State, node: NodeId, outcome: &Outcome) {
        if state.outcomes(&outcome.slot).all(|(rank, _)| rank.epoch != outcome.epoch) {
            let earlier = self.earlier(state, node, &outcome.slot, outcome.epoch);
            // A replica that waits for its restart has exited already.
            if !outcome.end.is_final()
                && earlier.is_some_and(|claim| matches!(claim.state, ClaimState::Waiting { .. }))
            {
                return;
            }
            self.add_end(&outcome.slot, earlier, &outcome.end);
            // Its replacement started first, and is the same replica.
            if earlier.is_some()
                && state
                    .claims(&outcome.slot)
                    .any(|(_, other)| other.epoch > outcome.epoch && is_running(other))
            {
                self.steps.push((outcome.slot.clone(), Step::Started));
            }
        }
    }

    fn add_end(&mut self, slot: &SlotId, earlier: Option<&Claim>, end: &TaskEnd) {
        // The start of a short task is never recorded.
        if end.is_final() && end.has_run() && !earlier.is_some_and(is_running) {
            self.steps.push((slot.clone(), Step::Started));
        }
        if end.is_out_of_memory() {
            self.steps.push((slot.clone(), Step::OutOfMemory));
        }
        self.steps.push((slot.clone(), Step::Exited(end.exit_code())));
    }

    fn add_removal(&mut self, state: &State, job: &JobId) {
        let last = state.spec_of(job).filter(|_| state.job(&State::successor(job)).is_none());
        for slot in last.into_iter().flat_map(|(_, spec)| spec.slots(job)) {
            if state.claims(&slot).any(|(_, claim)| is_running(claim)) {
                self.steps.push((slot.clone(), Step::Exited(TaskEnd::Stopped.exit_code())));
            }
            if state.ranks(&slot).next().is_some() {
                self.steps.push((slot, Step::Removed));
            }
        }
    }
}

fn is_running(claim: &Claim) -> bool {
    matches!(claim.state, ClaimState::Running | ClaimState::Stopping)
}
