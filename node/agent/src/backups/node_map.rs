//! Which new node stands for each node of a backup. Several may share one.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::constraint::Constraint;
use gossip_core::container::{Use, is_guarded};
use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use starling_core::effect::Description;

use super::inventory::binds;
use super::manifest::{Manifest, Source};

pub(super) struct NodeMap {
    me: NodeId,
    pub(super) cards: BTreeMap<NodeId, NodeCard>,
    pub(super) successors: BTreeMap<NodeId, NodeId>,
}

impl NodeMap {
    /// A node of the same name is preferred. Guarded paths go to `me`, where the caller can allow them.
    pub(super) fn new(manifest: &Manifest, me: NodeId, cards: BTreeMap<NodeId, NodeCard>) -> Self {
        let granted = manifest.jobs.iter().filter(|job| {
            binds(&job.spec)
                .any(|(path, writes)| is_guarded(path, if writes { Use::Write } else { Use::Read }))
        });
        let guarded: BTreeSet<_> =
            granted.filter(|job| !job.spec.global).flat_map(|job| &job.nodes).collect();
        let mut successors = BTreeMap::new();
        for (old, node) in &manifest.nodes {
            let same = cards.iter().find(|(_, card)| {
                card.name == node.name && (card.trusts_jobs || !guarded.contains(old))
            });
            successors.extend(
                same.map(|(new, _)| *new)
                    .or(guarded.contains(old).then_some(me))
                    .map(|new| (*old, new)),
            );
        }
        let weight = |old: &NodeId| {
            manifest
                .items
                .iter()
                .filter(|item| item.node == *old && !matches!(item.source, Source::Image { .. }))
                .count()
        };
        let mut rest =
            Vec::from_iter(manifest.nodes.keys().filter(|old| !successors.contains_key(old)));
        rest.sort_by_key(|old| std::cmp::Reverse(weight(old)));
        for old in rest {
            let load = |new: &NodeId| {
                successors
                    .iter()
                    .filter(|(_, to)| *to == new)
                    .map(|(from, _)| 1 + weight(from))
                    .sum::<usize>()
            };
            successors.insert(*old, cards.keys().copied().min_by_key(load).unwrap_or(me));
        }
        Self { me, cards, successors }
    }

    pub(super) fn get(&self, old: &NodeId) -> NodeId {
        self.successors.get(old).copied().unwrap_or(self.me)
    }

    pub(super) fn name(&self, old: &NodeId) -> &str {
        self.cards.get(&self.get(old)).map_or("", |card| &card.name)
    }

    /// The labels and resources that a new node takes over. Its own stay.
    pub(super) fn description(
        &self,
        manifest: &Manifest,
        new: &NodeId,
        card: &NodeCard,
    ) -> Description {
        let former =
            manifest.nodes.iter().filter(|(old, _)| self.get(old) == *new).map(|(_, node)| node);
        let labels = former
            .clone()
            .flat_map(|node| node.labels.clone())
            .filter(|(name, _)| !card.labels.contains_key(name));
        let pools = former
            .flat_map(|node| node.pools.clone())
            .filter(|(name, _)| !card.pools.contains_key(name));
        Description {
            labels: labels.map(|(name, value)| (name, Some(value))).collect(),
            pools: pools.map(|(name, pool)| (name, Some(pool))).collect(),
            ..Description::default()
        }
    }

    /// The new form of a constraint that names one old node.
    pub(super) fn constraint(
        &self,
        manifest: &Manifest,
        constraint: &Constraint,
    ) -> Option<Constraint> {
        match constraint.to_string().to_lowercase().split_once("==")? {
            ("node.id", id) => Some(Constraint::on(
                self.get(manifest.nodes.keys().find(|old| old.to_string().starts_with(id))?),
            )),
            ("node.hostname", name) => format!(
                "node.hostname=={}",
                self.name(
                    manifest.nodes.iter().find(|(_, node)| node.name.to_lowercase() == name)?.0
                )
            )
            .parse()
            .ok(),
            _ => None,
        }
    }
}
