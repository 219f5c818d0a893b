//! Tracks how long each node of a replicated volume has not worked, so that the primary can replace it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use gossip_core::mirror::MirrorCopy;
use starling_core::view::mirror_views::MirrorPlacement;

/// The delay for a node without a copy that is worth waiting for.
pub(super) const REPLACE_AFTER: Duration = Duration::from_secs(30);
/// How long a replaced node is passed over.
const AVOIDED_FOR: Duration = Duration::from_secs(300);

#[derive(Debug)]
struct Fault {
    first_seen: Instant,
    last_seen: Instant,
    /// When it outlasted its delay.
    failed: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Faults(BTreeMap<NodeId, Fault>);

impl Faults {
    pub(super) fn failing(&self) -> BTreeSet<NodeId> {
        self.0.iter().filter(|(_, fault)| fault.failed.is_some()).map(|(node, _)| *node).collect()
    }

    pub(super) fn age(&self, node: &NodeId) -> Duration {
        self.0.get(node).map(|fault| fault.first_seen.elapsed()).unwrap_or_default()
    }

    /// `unfit` are the nodes that do not work, although they may reply.
    pub(super) fn update(
        &mut self,
        placement: Option<&MirrorPlacement>,
        report: &MirrorCopy,
        unfit: &BTreeSet<NodeId>,
        delay: impl Fn(&NodeId) -> Duration,
    ) {
        let (Some(wanted), now) = (placement, Instant::now()) else { return self.0.clear() };
        for node in wanted.holders.union(&wanted.voters) {
            let new = Fault { first_seen: now, last_seen: now, failed: None };
            let fault = self.0.entry(*node).or_insert(new);
            fault.last_seen = now;
            fault.failed = fault.failed.or((now >= fault.first_seen + delay(node)).then_some(now));
        }
        self.0.retain(|node, fault| {
            let replies = report.primary == Some(*node)
                || report.connected.contains(node)
                || report.syncing.contains_key(node);
            let works = replies && !unfit.contains(node);
            // A node whose copy failed may still vote, and that does not clear it.
            let is_avoided = !report.holders.contains(node)
                && fault.failed.is_some_and(|at| at.elapsed() <= AVOIDED_FOR);
            fault.last_seen.elapsed() < AVOIDED_FOR && (is_avoided || !works)
        });
    }
}
