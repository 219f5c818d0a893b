//! What a job asks for where a node is lost or the network splits. Nothing here looks at a node.

use serde::{Deserialize, Serialize};

use super::{BadSpec, CONTAINER_LABEL, JobKind, JobSpec};
use crate::id::NodeId;
use crate::protocol::lease::WITNESSES_MIN;

/// The greatest limit to reruns and to reschedules: they are counted among the last ends that are kept of a slot.
pub const RERUNS_MAX: u32 = 10;

/// What becomes of a copy whose node is lost, which may be dead or merely cut off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnLoss {
    /// Another node runs it: there may be two for a while.
    #[default]
    Replace,
    /// It is waited for: there are never two.
    Wait,
    /// Another node runs it once it is sure to run no more where it was: there are never two. It
    /// is stopped where most of its witnesses cannot be heard.
    NeverTwice,
}

impl OnLoss {
    /// Whether nobody said anything else: then it is not written.
    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde hands it over so")]
    pub(super) fn is_usual(&self) -> bool {
        *self == Self::Replace
    }
}

/// Which of two copies of one slot and version stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Heal {
    /// The one that was placed last.
    #[default]
    Replacement,
    /// The one that was placed first, with all that it has in its memory.
    Original,
}

impl JobSpec {
    /// Names the witnesses of a job that is never to run twice. Where they are too few for one to
    /// fail, its copies wait for their nodes.
    pub fn witnessed_by(&mut self, witnesses: Vec<NodeId>) {
        let are_few = witnesses.len() < WITNESSES_MIN;
        self.on_loss = if are_few { OnLoss::Wait } else { OnLoss::NeverTwice };
        self.witnesses = witnesses;
    }

    /// The policy that is stored when a job sets none: it keeps its original task.
    /// It is stored so that agents of all versions order claims alike.
    pub fn implied_heal(&self) -> Option<Heal> {
        let is_replaced = self.on_loss == OnLoss::Replace;
        (is_replaced && !self.global && self.quota.is_none()).then_some(Heal::Original)
    }

    /// As it was before [`Self::witnessed_by`], and without a policy that goes without saying.
    #[must_use]
    pub fn as_asked(&self) -> Self {
        let on_loss = if self.is_pinned() { OnLoss::NeverTwice } else { self.on_loss };
        let heal = self.heal.filter(|it| *it != self.implied_heal().unwrap_or_default());
        Self { on_loss, heal, witnesses: Vec::new(), ..self.clone() }
    }

    /// Whether it is waited for only because it had too few witnesses.
    pub fn is_pinned(&self) -> bool {
        self.on_loss == OnLoss::Wait && !self.witnesses.is_empty()
    }

    /// Whether the group's replicas run only on the nodes that have their volumes.
    pub fn waits_for_volumes(&self, group: &super::GroupSpec) -> bool {
        !self.global && !self.abandons_volumes && group.writes_volumes()
    }

    /// Whether it has several tasks, or an option that reruns a lost one. Kubernetes has its own rules.
    pub fn asks_for_replacement(&self) -> bool {
        !matches!(self.groups.as_slice(), [group] if group.count == 1)
            || self.heals
            || self.abandons_volumes
            || self.global
            || self.reruns.is_some_and(|most| most > 0)
            || self.pod().is_some()
    }

    /// Whether it is a single batch task, a Docker container, or a Compose service that is meant
    /// for its home node.
    pub fn is_declared_once(&self) -> bool {
        let is_at_home =
            |group: &super::GroupSpec| group.prefers.or_else(|| group.pinned_node()).is_some();
        self.on_loss == OnLoss::Replace
            && !self.asks_for_replacement()
            && !self.wants_failover()
            && (self.kind == JobKind::Batch
                || self.labels.contains_key(CONTAINER_LABEL)
                || (self.project_service().is_some() && self.groups.iter().all(is_at_home)))
    }

    /// Whether it has anonymous volumes that no node records: those of an array or a global service.
    pub fn has_unrecorded_volumes(&self) -> bool {
        self.groups.iter().any(|group| {
            group.has_anonymous_volumes()
                && (self.global || (self.kind == JobKind::Batch && group.count > 1))
        })
    }

    /// Whether it has volumes that are deleted with it: its images' or unnamed ones.
    pub fn has_anonymous_volumes(&self) -> bool {
        self.groups.iter().any(super::GroupSpec::has_anonymous_volumes)
    }

    /// Whether the user chose a policy that moves replicas off healthy nodes.
    pub fn asks_to_move(&self) -> bool {
        self.update.starts_first
            || self.reschedules.is_some()
            || self.groups.iter().any(|it| it.rebalances)
    }

    /// Whether no task of it is ever placed a second time.
    pub fn runs_once(&self) -> bool {
        self.reruns == Some(0)
    }

    pub(super) fn check_loss(&self) -> Result<(), BadSpec> {
        let is_service = self.kind == JobKind::Service;
        let restarts = self.groups.iter().flat_map(|it| &it.tasks).any(|it| it.restart.is_some());
        let can_move = |it: &super::GroupSpec| !it.packs && it.spread.is_empty();
        let mut moving = self.groups.iter().filter(|it| it.rebalances);
        let may_be_retried = self.may_move() && !self.runs_once() && !self.gang;
        match () {
            () if self.heal == Some(Heal::Original) && self.on_loss != OnLoss::Replace => {
                Err(BadSpec::Heal)
            }
            () if self.reruns.is_some_and(|most| is_service || most > RERUNS_MAX) => {
                Err(BadSpec::Reruns)
            }
            () if self.runs_once() && (self.on_loss != OnLoss::Wait || restarts) => {
                Err(BadSpec::RunsOnce)
            }
            () if self
                .reschedules
                .is_some_and(|most| most.get() > RERUNS_MAX || !may_be_retried) =>
            {
                Err(BadSpec::Reschedules)
            }
            () if moving.any(|it| !(is_service && self.may_run_twice() && can_move(it))) => {
                Err(BadSpec::Rebalance)
            }
            () => Ok(()),
        }
    }
}
