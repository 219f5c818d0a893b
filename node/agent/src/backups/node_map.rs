//! Which new node stands for each node of a backup. Several may share one.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::constraint::Constraint;
use gossip_core::container::{Use, is_guarded};
use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::spec::reference;
use starling_core::effect::Description;

use super::manifest::{Manifest, Source};

/// What speaks against a successor because of its architecture, the worse last.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mismatch {
    /// The old node had this other architecture.
    Data(String),
    /// This image uses the old node's data, and does not run on the new one.
    Image(String),
}

impl Mismatch {
    pub(super) fn of(manifest: &Manifest, old: &NodeId, new: Option<&str>) -> Option<Self> {
        let (new, items) = (new?, manifest.items.iter().filter(|item| item.node == *old));
        let volumes = BTreeSet::from_iter(
            items
                .filter(|item| matches!(item.source, Source::Volume { .. }))
                .map(|item| item.source.name()),
        );
        let users = manifest.jobs.iter().filter(|job| {
            let mut named = job.spec.groups.iter().flat_map(|group| group.volumes());
            job.nodes.contains(old)
                || named.any(|(name, _)| volumes.contains(&reference(&job.spec.namespace, name)))
        });
        if let Some(image) =
            users.flat_map(|job| job.spec.images()).find(|image| !image.runs_on(new))
        {
            return Some(Self::Image(image.name.clone()));
        }
        manifest.nodes.get(old)?.architecture.clone().filter(|old| old != new).map(Self::Data)
    }

    pub(super) fn notice(&self, node: &str) -> String {
        match self {
            Self::Data(old) => format!(
                "{node} replaces a node of another architecture ({old}); it may have to pull images, and databases should rebuild their indexes"
            ),
            Self::Image(image) => format!(
                "the saved {image} is not for the architecture of {node}, which gets its data; pull or build it again and redeploy, or move the volume"
            ),
        }
    }
}

pub(super) struct NodeMap {
    me: NodeId,
    pub(super) cards: BTreeMap<NodeId, NodeCard>,
    pub(super) successors: BTreeMap<NodeId, NodeId>,
}

impl NodeMap {
    /// Guarded paths go to `me`, where the caller can allow them. Otherwise a node of the same
    /// architecture is preferred, and among those a free one of the same name.
    pub(super) fn new(
        manifest: &Manifest,
        me: NodeId,
        cards: BTreeMap<NodeId, NodeCard>,
        mismatch: impl Fn(&NodeId, &NodeId) -> Option<Mismatch>,
    ) -> Self {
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
                && cards.keys().all(|other| mismatch(old, other) >= mismatch(old, new))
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
            successors.insert(
                *old,
                cards
                    .keys()
                    .copied()
                    .min_by_key(|new| (mismatch(old, new), load(new)))
                    .unwrap_or(me),
            );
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::manifest::Node;

    #[test]
    fn the_architecture_outranks_the_name() {
        let [old, namesake, other] = [1, 2, 3].map(|number| NodeId::new([number; 32]));
        let (_, chain) =
            gossip_core::grant::Chain::found(&gossip_core::sign::Key::from_seed([1; 32]), 0);
        let capacity = gossip_core::resources::Resources::default();
        let card = |name: &str| {
            let fields = serde_json::json!({
                "name": name, "addresses": [], "capacity": capacity, "chain": chain,
                "version": "", "enforces_limits": true,
            });
            serde_json::from_value::<NodeCard>(fields).expect("a card")
        };
        for (saved, successor) in
            [(Some("amd64"), other), (Some("arm64"), namesake), (None, namesake)]
        {
            let manifest = Manifest {
                nodes: [(old, Node::of(&card("a"), saved))].into(),
                ..Manifest::default()
            };
            let cards = [(namesake, card("a")), (other, card("b"))].into();
            let map = NodeMap::new(&manifest, namesake, cards, |old, new| {
                Mismatch::of(&manifest, old, Some(if *new == namesake { "arm64" } else { "amd64" }))
            });
            assert_eq!(map.get(&old), successor, "{saved:?}");
        }
    }
}
