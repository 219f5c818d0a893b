//! Applies a pod's affinity and spreading terms to a node.
//!
//! Each node decides by the claims that it has seen. The replicas of one job are placed in order,
//! so they see each other. Pods of different jobs that are placed at the same moment on different
//! nodes may not.

use std::collections::BTreeMap;

use gossip_core::container::local_architecture;
use gossip_core::id::NodeId;
use gossip_core::pod::affinity::{PodTerm, Relation, node_labels};
use gossip_core::slot::SlotId;
use gossip_core::spec::{JobKind, JobSpec};

use crate::view::View;

/// The price of each point of weight. A weight of 1 outweighs a full node, and 100 no volume.
const WEIGHT_PRICE: u64 = 5000;

/// The pods that count for the placement of one slot.
struct Neighbours<'a> {
    view: View<'a>,
    pods: Vec<(NodeId, &'a JobSpec)>,
}

impl<'a> Neighbours<'a> {
    fn of(view: View<'a>, slot: &SlotId) -> Self {
        let (state, me) = (view.cluster.state(), view.cluster.me());
        let others = state
            .all_claims()
            .filter(|(node, claim)| **node != me && !view.cluster.is_claim_lost(node, claim));
        let own = view.allocations.all().values().map(|allocation| (me, &allocation.claim));
        let claims = others
            .map(|(node, claim)| (*node, claim))
            .chain(own)
            .filter(|(_, claim)| claim.slot != *slot);
        Self {
            view,
            pods: claims
                .filter_map(|(node, claim)| Some((node, state.spec(&claim.generation.spec)?)))
                .collect(),
        }
    }

    fn domain(&self, node: &NodeId, term: &PodTerm) -> Option<String> {
        let card = self.view.cluster.state().node(node)?;
        node_labels(&card.name, &card.labels, local_architecture()).remove(&term.topology)
    }

    /// The number of selected pods in each domain that has one or could run `spec`.
    fn counts(&self, spec: &JobSpec, term: &PodTerm) -> BTreeMap<String, u32> {
        let cluster = self.view.cluster;
        let eligible = cluster.state().nodes().filter(|(node, card)| {
            !cluster.is_lost(node)
                && !card.cordoned
                && spec.groups.iter().all(|group| group.may_be_on(node, card))
        });
        let mut counts: BTreeMap<_, _> =
            eligible.filter_map(|(node, _)| Some((self.domain(node, term)?, 0))).collect();
        for domain in self
            .pods
            .iter()
            .filter(|(_, other)| term.selects(other))
            .filter_map(|(node, _)| self.domain(node, term))
        {
            *counts.entry(domain).or_default() += 1;
        }
        counts
    }

    fn holds(&self, node: &NodeId, spec: &JobSpec, term: &PodTerm) -> bool {
        let Some(domain) = self.domain(node, term) else { return term.relation == Relation::Apart };
        let counts = self.counts(spec, term);
        let here = counts.get(&domain).copied().unwrap_or(0);
        match term.relation {
            Relation::Apart => here == 0,
            // The first of the pods that need each other may go anywhere.
            Relation::Near => {
                here > 0 || (term.selects(spec) && counts.values().all(|count| *count == 0))
            }
            Relation::Spread { max_skew, min_domains } => {
                let least = counts.values().min().filter(|_| counts.len() >= min_domains as usize);
                here + u32::from(term.selects(spec)) <= least.unwrap_or(&0).saturating_add(max_skew)
            }
        }
    }
}

fn required(spec: &JobSpec) -> impl Iterator<Item = &PodTerm> {
    spec.pod().into_iter().flat_map(|pod| &pod.affinity.pods).filter(|term| term.weight.is_none())
}

/// Why the other pods keep this slot off a node.
pub(crate) fn obstacle(
    view: View<'_>,
    node: &NodeId,
    spec: &JobSpec,
    slot: &SlotId,
) -> Option<String> {
    spec.pod()?;
    let neighbours = Neighbours::of(view, slot);
    if let Some(term) = required(spec).find(|term| !neighbours.holds(node, spec, term)) {
        let rule = match term.relation {
            Relation::Near => "pod affinity",
            Relation::Apart => "pod anti-affinity",
            Relation::Spread { .. } => "topology spread constraint",
        };
        return Some(format!("its {rule} for {} excludes this node", term.topology));
    }
    // One team's pod cannot keep those of other namespaces off a node.
    let mut others = neighbours
        .pods
        .iter()
        .filter(|(_, other)| !other.confined || other.namespace == spec.namespace);
    let repels = others.any(|(holder, other)| {
        required(other).filter(|term| term.relation == Relation::Apart && term.selects(spec)).any(
            |term| {
                neighbours
                    .domain(node, term)
                    .is_some_and(|own| Some(own) == neighbours.domain(holder, term))
            },
        )
    });
    repels.then(|| "the anti-affinity of another pod excludes this node".to_owned())
}

/// Whether the placement of one replica limits that of the next.
fn is_sequential(spec: &JobSpec) -> bool {
    !spec.global && required(spec).any(|term| term.selects(spec))
}

pub(crate) fn refuses_award(view: View<'_>, spec: &JobSpec, slot: &SlotId) -> bool {
    let is_open = |index| {
        let earlier = SlotId { index, ..slot.clone() };
        !view
            .allocations
            .is_claimed(view.cluster, &earlier, None, |node| !view.cluster.is_lost(node))
            && (spec.kind == JobKind::Service
                || view.cluster.state().outcomes(&earlier).next().is_none())
    };
    (is_sequential(spec) && (1..slot.index).any(is_open))
        || obstacle(view, &view.cluster.me(), spec, slot).is_some()
}

/// What this node adds to its bid for the preferences that it does not meet.
pub(crate) fn price(view: View<'_>, spec: &JobSpec, slot: &SlotId) -> u64 {
    let Some(pod) = spec.pod() else { return 0 };
    let (card, me, neighbours) =
        (view.cluster.card(), view.cluster.me(), Neighbours::of(view, slot));
    let labels = node_labels(&card.name, &card.labels, local_architecture());
    let nodes = pod
        .affinity
        .preferred_nodes
        .iter()
        .filter(|(_, term)| !term.matches(&labels))
        .map(|(weight, _)| *weight);
    let pods = pod
        .affinity
        .pods
        .iter()
        .filter_map(|term| term.weight.filter(|_| !neighbours.holds(&me, spec, term)));
    nodes.chain(pods).map(|weight| u64::from(weight) * WEIGHT_PRICE).sum()
}
