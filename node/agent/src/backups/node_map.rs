//! Which new node stands for each node of a backup. Several may share one.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::constraint::Constraint;
use gossip_core::container::{Use, is_guarded};
use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use starling_core::effect::Description;

use super::manifest::{Manifest, Source};

pub(super) struct NodeMap {
    me: NodeId,
    pub(super) cards: BTreeMap<NodeId, NodeCard>,
    pub(super) successors: BTreeMap<NodeId, NodeId>,
}

impl NodeMap {
    /// Guarded paths go to `me`, where the caller can allow them. Otherwise a free node of the same name
    /// is preferred.
    pub(super) fn new(manifest: &Manifest, me: NodeId, cards: BTreeMap<NodeId, NodeCard>) -> Self {
        let granted = manifest.jobs.iter().filter(|job| {
            job.spec
                .binds()
                .any(|(path, writes)| is_guarded(path, if writes { Use::Write } else { Use::Read }))
        });
        let saved = manifest.items.iter().filter(|item| {
            matches!(&item.source, Source::Path { path, .. } if is_guarded(path, Use::Write))
                && item.content().is_some()
        });
        let guarded: BTreeSet<_> = granted
            .filter(|job| !job.spec.global)
            .flat_map(|job| &job.nodes)
            .chain(saved.map(|item| &item.node))
            .collect();
        let namesake =
            |old: &NodeId| cards.iter().find(|(_, card)| card.name == manifest.node_name(old));
        let mut successors = BTreeMap::new();
        for old in guarded {
            let trusting = namesake(old).filter(|(_, card)| card.trusts_jobs);
            successors.insert(*old, trusting.map_or(me, |(new, _)| *new));
        }
        for old in manifest.nodes.keys() {
            if let Some((new, _)) = namesake(old)
                && !successors.values().any(|taken| taken == new)
            {
                successors.entry(*old).or_insert(*new);
            }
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

    /// For a cluster in which only one node changes.
    pub(super) fn replacing(old: NodeId, new: NodeId, cards: BTreeMap<NodeId, NodeCard>) -> Self {
        let successors = cards.keys().map(|node| (*node, *node)).chain([(old, new)]).collect();
        Self { me: new, cards, successors }
    }

    /// Replaces the old nodes in the JSON of a document: their ids, and their names in a pod's placement.
    pub(super) fn rename(&self, manifest: &Manifest, text: &str) -> String {
        // In two steps, because a new name may be another node's old one.
        let (mut text, mut replacements) = (text.to_owned(), Vec::new());
        for (old, node) in &manifest.nodes {
            let fields = ["nodeName", "kubernetes.io/hostname"].map(|key| {
                [&*node.name, self.name(old)].map(|name| format!("\"{key}\":\"{name}\""))
            });
            for [from, to] in
                fields.into_iter().chain([[old.to_string(), self.get(old).to_string()]])
            {
                let mark = format!("\0{}\0", replacements.len());
                text = text.replace(&from, &mark);
                replacements.push((mark, to));
            }
        }
        replacements.iter().fold(text, |text, (mark, to)| text.replace(mark, to))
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
        let mut former = Vec::from_iter(
            manifest.nodes.iter().filter(|(old, _)| self.get(old) == *new).map(|(_, node)| node),
        );
        // The last value of a name wins.
        former.sort_by_key(|node| node.name == card.name);
        let labels = former
            .iter()
            .flat_map(|node| node.labels.clone())
            .filter(|(name, _)| !card.labels.contains_key(name));
        let pools = former
            .iter()
            .flat_map(|node| node.pools.clone())
            .filter(|(name, _)| !card.pools.contains_key(name));
        Description {
            labels: labels.map(|(name, value)| (name, Some(value))).collect(),
            pools: pools.map(|(name, pool)| (name, Some(pool))).collect(),
            ..Description::default()
        }
    }

    pub(super) fn apply(&mut self, new: NodeId, description: &Description) {
        let labels = description
            .labels
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
        self.cards.entry(new).and_modify(|card| card.labels.extend(labels));
    }

    /// Notices of the old nodes' labels that their successors lack.
    pub(super) fn lost_labels(&self, manifest: &Manifest) -> Vec<String> {
        let mut notices = Vec::new();
        for (old, node) in &manifest.nodes {
            let Some(card) = self.cards.get(&self.get(old)) else { continue };
            let lost =
                node.labels.iter().filter(|(name, value)| card.labels.get(*name) != Some(value));
            notices.extend(lost.map(|(name, value)| {
                format!(
                    "the label {name}={value} of {} was not restored, because {} has another value",
                    node.name, card.name
                )
            }));
        }
        notices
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
