//! The order in which nodes restart during an upgrade. Each node computes it from its own view.
//!
//! The node that finds itself [next](Order::next) marks itself busy, and restarts only if no reachable
//! member sees an [obstacle](Order::obstacle). Views may be stale, but each member knows its own step
//! and each primary its own volumes.
//!
//! Invariant: unless the upgrade is forced, no restart costs a volume its majority or its last in-sync copy.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::mirror::{Mirror, MirrorCopy, directory};
use gossip_core::spec::reference;
use gossip_core::upgrade::{Progress, Step, Upgrade};

use crate::Core;

#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    pub step: Step,
    pub is_reachable: bool,
    /// It has reported why it cannot complete its step, or its disk takes no writes.
    pub is_stuck: bool,
    pub holds_address: bool,
}

#[derive(Clone, Debug)]
pub struct Order {
    pub members: BTreeMap<NodeId, Member>,
    /// The newest report of each replicated volume, by its name.
    pub volumes: BTreeMap<String, MirrorCopy>,
    pub is_forced: bool,
}

pub fn progress(card: &NodeCard, attempt: u32) -> Option<&Progress> {
    card.software.as_ref()?.progress.as_ref().filter(|progress| progress.attempt == attempt)
}

/// Why the node that asks must not restart. `upgrade` is its attempt, if this node follows it.
///
/// A node whose disk takes no writes does not learn how the others go on, so it speaks only of its own
/// step and its volumes. If it has missed the attempt, the other node sees it as `Fetching`.
pub fn objection(core: &Core, upgrade: Option<&Upgrade>, node: &NodeId) -> Option<String> {
    let is_stale = core.may_be_stale(&core.me());
    let Some(upgrade) = upgrade else {
        return (!is_stale).then(|| "it follows another upgrade".to_owned());
    };
    let mut order = Order::of(core, upgrade);
    for (id, member) in &mut order.members {
        if is_stale && id != node && *id != core.me() {
            member.step = Step::Done;
        }
    }
    order.obstacle(node)
}

/// The newest report of each replicated volume, by its name.
pub fn volume_reports(core: &Core) -> BTreeMap<String, MirrorCopy> {
    let volume = |mirror: &Mirror| {
        let key = directory(mirror.id);
        let copies = core.state().nodes().filter_map(|(_, card)| card.volumes.get(&key));
        let newest = copies.chain(core.volume_copies().get(&key)).max_by_key(|copy| copy.epoch)?;
        Some((reference(&mirror.namespace, &mirror.name), *newest.mirror.clone()?))
    };
    core.state().mirrors().filter_map(volume).collect()
}

/// Why a volume cannot do without the node now.
pub fn volume_risk(
    volumes: &BTreeMap<String, MirrorCopy>,
    node: &NodeId,
    is_reachable: impl Fn(&NodeId) -> bool,
) -> Option<String> {
    volumes.iter().find_map(|(name, volume)| {
        volume.holders.get(node).or(volume.voters.get(node))?;
        let remains = |other: &NodeId| {
            other != node && volume.connected.contains(other) && is_reachable(other)
        };
        let risk = if !volume.primary.is_some_and(|primary| is_reachable(&primary)) {
            "has no reachable primary"
        } else if volume.voters.len() > 2 && !volume.has_majority(remains) {
            "would lose its majority"
        } else {
            (!volume.in_sync.iter().any(remains)).then_some("has no other copy in sync")?
        };
        Some(format!("volume {name} {risk}"))
    })
}

impl Order {
    pub fn of(core: &Core, &Upgrade { attempt, is_forced, .. }: &Upgrade) -> Self {
        let member = |(node, card): (&NodeId, &NodeCard)| {
            let unreported = if card.software.is_some() { Step::Fetching } else { Step::Done };
            (
                *node,
                Member {
                    name: card.name.clone(),
                    step: progress(card, attempt).map_or(unreported, |progress| progress.step),
                    is_reachable: !core.is_lost(node),
                    is_stuck: core.may_be_stale(node)
                        || progress(card, attempt).is_some_and(|progress| progress.note.is_some()),
                    holds_address: card
                        .overlay
                        .iter()
                        .flat_map(|own| &own.floating)
                        .any(|address| address.holds),
                },
            )
        };
        Self {
            members: core.state().nodes().map(member).collect(),
            volumes: volume_reports(core),
            is_forced,
        }
    }

    /// The earliest step of any member.
    pub fn slowest(&self) -> Step {
        self.members.values().map(|member| member.step).min().unwrap_or(Step::Fetching)
    }

    fn is_reachable(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.is_reachable)
    }

    /// Why the node must not restart its agent or its mirror daemon now.
    pub fn obstacle(&self, node: &NodeId) -> Option<String> {
        let own = self.members.get(node)?.step;
        let others = || self.members.iter().filter(|(id, _)| *id != node).map(|(_, other)| other);
        let waits_for = |other: &Member| {
            let what = match other.step {
                Step::Failed => "has failed",
                Step::Finalized => "has finalized the upgrade",
                // Even if it is unreachable, because the release may be the cause.
                Step::Trial | Step::Handover => "is being upgraded",
                Step::Fetching if other.is_stuck && self.is_forced => return None,
                Step::Fetching if other.is_reachable => "is not ready",
                // A release that fails anywhere should pause no volume.
                Step::Staged if other.is_reachable && own >= Step::Confirmed => {
                    "is not upgraded yet"
                }
                _ => return None,
            };
            Some(format!("{} {what}", other.name))
        };
        if self.members.len() > 1 && !others().any(|other| other.is_reachable) {
            return Some("its trial needs another reachable node".to_owned());
        }
        others().find_map(waits_for).or_else(|| {
            let is_reachable = |node: &NodeId| self.is_reachable(node);
            volume_risk(&self.volumes, node, is_reachable).filter(|_| !self.is_forced)
        })
    }

    /// Primaries and the holders of floating addresses go last.
    pub fn next(&self) -> Option<NodeId> {
        let primaries =
            BTreeSet::from_iter(self.volumes.values().filter_map(|volume| volume.primary));
        let ready = self.members.iter().filter(|(node, member)| {
            member.is_reachable
                && matches!(member.step, Step::Staged | Step::Confirmed)
                && self.obstacle(node).is_none()
        });
        ready
            .min_by_key(|(node, member)| {
                (primaries.contains(node), member.holds_address, &member.name)
            })
            .map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod simulation;
