//! How far an update of a service is, and what it waits for, in words.

use gossip_core::fact::{Claim, ClaimState};
use gossip_core::health::{Concern, Health, HealthState};
use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::{Generation, SlotId};
use gossip_core::spec::{JobKind, TaskSpec};
use serde::{Deserialize, Serialize};

use super::{View, probes};
use crate::policy::rollout::does_the_same;
use crate::policy::{feasibility, placer, replacement, surge, volumes};
use crate::worker::allocation::STUCK_AFTER;
use crate::worker::sidecar::KEEPS_ENDING;

/// An update that is not over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Updating {
    /// Copies that run the newest version, and are ready.
    pub updated: u32,
    /// What the next copies wait for; empty for a moment between two steps.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waits_for: String,
    /// Whether that failed again and again. The others go on as they are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stuck: bool,
    /// Whether no node has taken the copy that it waits for.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unplaced: bool,
    /// Whether the others stay as they are until somebody lets the update go on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
}

impl View<'_> {
    /// How far the update of a service is; `None` once it is over, and where there was none.
    pub(super) fn updating(self, job: &JobId) -> Option<Updating> {
        let intent = self.cluster.state().job(job).filter(|intent| intent.is_live())?;
        let roll = replacement::roll(self.cluster, job)?;
        let (newest, spec) = self.cluster.state().spec_of(job)?;
        if spec.kind != JobKind::Service || intent.generations.len() < 2 {
            return None;
        }
        let (mut told, mut all) = (Updating::default(), 0);
        told.held = spec.update.canaries.is_some();
        let runs_nowhere = spec.slots(job).all(|slot| roll.is_vacant(&slot));
        for slot in spec.slots(job).filter(|slot| runs_nowhere || !roll.is_vacant(slot)) {
            let claims = self
                .cluster
                .state()
                .claims(&slot)
                .filter(|(node, claim)| !self.cluster.is_claim_lost(node, claim));
            // Of several the one that is to stay.
            let best = claims.max_by_key(|(node, claim)| claim.rank(**node));
            all += 1;
            let is_new =
                |it: &Generation| does_the_same(self.cluster.state(), &slot.group, it, &newest);
            let surge = surge::of(self.cluster.state(), &slot, |node| self.cluster.is_lost(node));
            let is_waiting =
                |(_, claim): (_, &Claim)| !is_new(&claim.generation) || claim.is_ready();
            let best = surge.filter(|_| best.is_some_and(is_waiting)).or(best);
            if surge.is_none()
                && best.is_some_and(|(_, claim)| is_new(&claim.generation) && claim.is_ready())
            {
                told.updated += 1;
            } else if is_new(&roll.generation(&slot)) {
                told.held = false;
                let (waits_for, stuck) = self.what_keeps(&slot, best, &newest);
                if !told.stuck && (stuck || told.waits_for.is_empty()) {
                    (told.waits_for, told.stuck) = (waits_for, stuck);
                    told.unplaced = surge.is_none()
                        && best
                            .is_none_or(|(_, claim)| replacement::serves_on(self.cluster, claim));
                }
            }
        }
        (told.updated < all).then_some(told)
    }

    /// Why a slot whose turn it is does not run the newest version, and whether that will last.
    fn what_keeps(
        self,
        slot: &SlotId,
        best: Option<(&NodeId, &Claim)>,
        newest: &Generation,
    ) -> (String, bool) {
        let index = best.map_or(slot.index, |(_, claim)| claim.slot.index);
        let Some((node, claim)) = best else {
            return (format!("replica {index}, which is not scheduled yet"), false);
        };
        let copy = format!("replica {index} on {}", self.cluster.node_name(node));
        if !does_the_same(self.cluster.state(), &slot.group, &claim.generation, newest) {
            if replacement::serves_on(self.cluster, claim) {
                let waits = "which keeps running until another node can run its replacement, or its own node two of them (start-first)";
                return (format!("{copy}, {waits}"), false);
            }
            let blocker = placer::update_blocker(self.cluster, &slot.job);
            if let Some(why) = blocker.or_else(|| volumes::unavailable(self.cluster, slot)) {
                return (format!("{copy}, which keeps running: {why}"), true);
            }
            let is_told = self.cluster.state().node(node).is_some_and(|card| card.cordoned);
            let gives_way = is_told && feasibility::is_left(self, node, slot, &claim.generation);
            let declines = self.cluster.declines(node) && !gives_way;
            let is_in_vain =
                !feasibility::has_successor(self, node, slot, (&claim.generation, newest));
            let waits = match (is_in_vain, declines) {
                (_, true) => "which is not accepting work; see `starling node ls`",
                (true, _) if volumes::required_home(self.cluster, slot).is_some() => {
                    "which keeps running because the node with its data cannot run the new version"
                }
                (true, _) => "which keeps running because no node has capacity for its replacement",
                (_, false) => "whose replacement is being prepared",
            };
            return (format!("{copy}, {waits}"), declines || is_in_vain);
        }
        let health = claim.health.as_ref().map(|health| health.state);
        let group =
            self.cluster.state().spec(&newest.spec).and_then(|spec| spec.group(&slot.group));
        let spares = group.iter().flat_map(|group| &group.tasks).any(TaskSpec::is_spared);
        let is_late = claim.readiness.as_ref().is_some_and(|it| it.state == HealthState::Unhealthy);
        let stuck = is_late
            || claim.restarts >= STUCK_AFTER
            || claim.ailing.as_ref().is_some_and(|it| it.contains(KEEPS_ENDING))
            || (spares && health == Some(HealthState::Unhealthy));
        let task = group.and_then(|group| group.tasks.first());
        let probe = probes::name(task, Concern::Health);
        let what = match (&claim.state, health) {
            (ClaimState::Waiting { last }, _) => last.to_string(),
            (_, Some(HealthState::Unhealthy)) => format!("health check failed (probe: {probe})"),
            (_, Some(HealthState::Starting)) => {
                format!("no health check has passed yet (probe: {probe})")
            }
            (ClaimState::Running, _) => unready(task, claim)
                .unwrap_or_else(|| "running, still in its monitoring period".to_owned()),
            _ => "starting".to_owned(),
        };
        let again = match claim.restarts {
            0 => String::new(),
            times => format!(", restarted {times} times"),
        };
        (format!("{copy}: {what}{again}"), stuck)
    }
}

/// What keeps a copy that runs from being ready, beside its health.
pub(super) fn unready(task: Option<&TaskSpec>, claim: &Claim) -> Option<String> {
    match claim.readiness.as_deref() {
        Some(Health { state: HealthState::Starting, .. }) => Some("not ready yet".to_owned()),
        Some(Health { state: HealthState::Unhealthy, output })
            if task.is_some_and(|task| !task.post_start().is_empty()) =>
        {
            Some(format!("not ready: {output}"))
        }
        Some(Health { state: HealthState::Unhealthy, output }) => {
            Some(format!("not ready: {}", probes::failure(task, Concern::Readiness, output)))
        }
        _ => claim.ailing.as_deref().map(str::to_owned),
    }
}
