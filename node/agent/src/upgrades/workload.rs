//! Whether the tasks that were healthy before a step of an upgrade are healthy after it.
//!
//! A task that has finished, or that was stopped, updated or moved, does not count against a release.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, TaskEnd};
use gossip_core::health::HealthState;
use gossip_core::slot::SlotId;
use starling_core::Core;
use starling_core::effect::Now;
use starling_core::worker::allocation::{Allocation, streak_of};
use tokio::time::{Instant, sleep};

use super::Upgrades;
use crate::error::Gone;

const RETURN_WITHIN: Duration = Duration::from_secs(120);
/// A task that crashes at its start also runs for a moment.
const STABLE_FOR: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(250);

/// Tasks of this node, each with the auction that placed it.
pub(super) type Placements = BTreeSet<(SlotId, u64)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Healthy,
    /// Its checks have no result yet, or it is about to run again after a success.
    Undecided,
    Broken,
}

impl Status {
    fn of(claim: &Claim) -> Self {
        let mut checks = claim.health.iter().chain(claim.readiness.as_deref());
        let has_failed_check = checks.any(|check| check.state == HealthState::Unhealthy);
        match &claim.state {
            ClaimState::Running if claim.paused || claim.is_ready() => Self::Healthy,
            ClaimState::Running if has_failed_check || claim.ailing.is_some() => Self::Broken,
            ClaimState::Running | ClaimState::Stopping => Self::Undecided,
            ClaimState::Waiting { last } if last.is_success() => Self::Undecided,
            ClaimState::Waiting { .. } | ClaimState::Starting => Self::Broken,
        }
    }
}

/// `None` if the task is no longer expected on this node.
fn status(core: &Core, (slot, tender): &(SlotId, u64)) -> Option<Status> {
    let state = core.state();
    state.job(&slot.job).filter(|intent| intent.is_live())?;
    let is_same = |own: &&Allocation| own.claim.slot == *slot && own.claim.epoch.tender == *tender;
    if let Some(own) = core.allocations().values().find(is_same) {
        let is_current = state.spec_of(&slot.job).is_some_and(|(now, _)| now == own.generation);
        return (is_current && own.stop.is_none()).then(|| Status::of(&own.claim));
    }
    // A node gives back a task that it cannot run.
    let is_given_back = state.outcomes(slot).any(|(rank, outcome)| {
        rank.epoch.tender == *tender && matches!(outcome.end, TaskEnd::GivenBack { .. })
    });
    is_given_back.then_some(Status::Broken)
}

impl Upgrades {
    /// Leaves out the tasks that have failed recently.
    pub(super) async fn healthy_tasks(&self) -> Result<Placements, Gone> {
        let look = |core: &Core, now: Now| {
            let claims = core.allocations().values().map(|own| &own.claim);
            claims
                .filter(|claim| claim.is_ready() && streak_of(claim, now.wall) == 0)
                .map(|claim| (claim.slot.clone(), claim.epoch.tender))
                .collect::<Placements>()
        };
        self.agent.store.look(look).await
    }

    /// The names of the broken ones among these tasks, and whether all of them are healthy.
    pub(super) async fn broken_tasks(
        &self,
        tasks: Placements,
    ) -> Result<(Vec<String>, bool), Gone> {
        let look = move |core: &Core, _| {
            let (mut broken, mut are_healthy) = (Vec::new(), true);
            for task in &tasks {
                let Some(status) = status(core, task) else { continue };
                are_healthy &= status == Status::Healthy;
                let spec = core.state().spec_of(&task.0.job).filter(|_| status == Status::Broken);
                broken.extend(spec.map(|(_, spec)| spec.task_name(&task.0)));
            }
            (broken, are_healthy)
        };
        self.agent.store.look(look).await
    }

    /// Waits until these tasks are healthy. Returns the names of those that stay broken.
    pub(super) async fn await_tasks(&self, tasks: Placements) -> Result<Vec<String>, Gone> {
        let (began, mut healthy_since) = (Instant::now(), Instant::now());
        let mut last_broken = (Vec::new(), began);
        while began.elapsed() < RETURN_WITHIN {
            let (broken, are_healthy) = self.broken_tasks(tasks.clone()).await?;
            if !are_healthy {
                healthy_since = Instant::now();
            } else if tasks.is_empty() || healthy_since.elapsed() >= STABLE_FOR {
                return Ok(Vec::new());
            }
            if !broken.is_empty() {
                last_broken = (broken, Instant::now());
            }
            sleep(POLL).await;
        }
        let (broken, at) = last_broken;
        Ok(if at.elapsed() < STABLE_FOR { broken } else { Vec::new() })
    }
}
