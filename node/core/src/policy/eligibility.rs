//! Whether a node can run a group at all, whatever is free on it.
//!
//! A node's own bids, and every other node's placement of tasks and volumes, use this one test.

use std::cell::LazyCell;

use gossip_core::constraint::Place;
use gossip_core::container::architecture_of;
use gossip_core::id::NodeId;
use gossip_core::market::Decline;
use gossip_core::origin::drill_obstacle;
use gossip_core::spec::{GroupSpec, TaskSpec};

use super::volumes::host_paths;
use crate::view::View;
use crate::worker::decline::{DeclineCause, Declined};

pub(crate) struct Candidate<'a> {
    pub(crate) place: &'a Place,
    /// As in `x86_64`.
    pub(crate) architecture: &'a str,
    pub(crate) trusts_jobs: bool,
}

impl Candidate<'_> {
    /// `emulates` takes the OCI name of an architecture.
    pub(crate) fn obstacle(
        &self,
        group: &GroupSpec,
        emulates: impl Fn(&str) -> bool,
    ) -> Option<Declined> {
        let Self { place, architecture, trusts_jobs } = *self;
        let native = architecture_of(architecture).unwrap_or(architecture);
        let affinity = || {
            let is_allowed = group.pod()?.affinity.allows(&place.name, &place.labels, Some(native));
            (!is_allowed).then(|| "its node affinity excludes this node".to_owned())
        };
        let platform = || {
            let images = group.tasks.iter().filter_map(|task| task.run.image());
            images.filter(|image| !image.runs_on(native)).find_map(|image| {
                let ((needed, _), pins) = image.pin_for(native).zip(image.current_pins())?;
                let (name, platforms) = (&image.name, pins.platforms());
                let reason = format!("this node is linux/{native}, and {name} is for {platforms}");
                (!emulates(needed)).then_some(reason)
            })
        };
        let trust = || {
            let request = group.needs_trust(&place.id).filter(|_| !trusts_jobs)?;
            let reason = format!("{request}, and this node has no --trust-jobs");
            Some(Declined::unfit(DeclineCause::NeedsTrust, reason))
        };
        let paths = || {
            group.path_pin().filter(|pinned| *pinned != place.id)?;
            Some(host_paths::elsewhere(group, "the node where it was submitted"))
        };
        let mut constraints = group.constraints.iter();
        if let Some(reason) = constraints.find_map(|rule| rule.against_on(place, architecture)) {
            return Some(Declined::unfit(DeclineCause::Constraint, reason));
        }
        let other = paths().or_else(affinity).or_else(platform);
        other.map(|reason| Declined::from(Decline::Unfit { reason })).or_else(trust)
    }
}

/// Why this node does not run the group while the cluster is a drill.
pub(crate) fn drill_refusal(view: View<'_>, group: &GroupSpec) -> Option<Decline> {
    let has_filter = view.cluster.card().overlay.is_some();
    let mut tasks = group.tasks.iter().filter(|_| view.cluster.state().is_drill());
    tasks.find_map(|task| drill_obstacle(task, has_filter)).map(|reason| Decline::Unfit { reason })
}

/// Whether the node could run the group if it accepted work and ran nothing else.
pub(crate) fn is_eligible(view: View<'_>, node: &NodeId, group: &GroupSpec) -> bool {
    appears_eligible(view, node, group)
        && (*node != view.cluster.me() || view.bidding.bidder().unfit(group).is_none())
}

/// The same without the kernel features that only this node knows it lacks. Two nodes that each
/// saw just their own lack would pass a volume back and forth.
pub(crate) fn appears_eligible(view: View<'_>, node: &NodeId, group: &GroupSpec) -> bool {
    let Some(card) = view.cluster.state().node(node) else { return false };
    let pools = LazyCell::new(|| card.offered());
    let has = |(name, amount)| pools.get(&name).is_some_and(|pool| pool.size() >= amount);
    if !card.capacity.fits(&group.ask()) || !group.tasks.iter().flat_map(TaskSpec::takes).all(has) {
        return false;
    }
    if *node == view.cluster.me() {
        return view.bidding.bidder().obstacle(group).is_none();
    }
    let details = view.cluster.advert_of(node).and_then(|advert| advert.details.as_deref());
    let Some((_, architecture)) = details.and_then(|own| own.platform.as_ref()?.split_once('/'))
    else {
        // Until its first advert, any architecture is possible.
        return group.may_be_on(node, card)
            && (card.trusts_jobs || group.needs_trust(node).is_none());
    };
    let place = Place { id: *node, name: card.name.clone(), labels: card.labels.clone() };
    let candidate = Candidate { place: &place, architecture, trusts_jobs: card.trusts_jobs };
    candidate.obstacle(group, |_| false).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constraint_is_checked_against_the_candidates_architecture() {
        let mut group = crate::core::tests::spec(100).groups.remove(0);
        group
            .constraints
            .extend("node.platform.arch==arm64".parse::<gossip_core::constraint::Constraint>());
        let place =
            Place { id: NodeId::new([1; 32]), name: "h1".into(), labels: Default::default() };
        let fits = |architecture| {
            let candidate = Candidate { place: &place, architecture, trusts_jobs: false };
            candidate.obstacle(&group, |_| false).is_none()
        };
        assert_eq!(["aarch64", "x86_64"].map(fits), [true, false]);
    }
}
