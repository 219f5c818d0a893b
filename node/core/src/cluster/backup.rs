//! A host that came back from a backup is no witness until the others have taken it in.
//!
//! It may have voted since the backup, and the host that the backup is of may live behind a cut.
//! Most of a panel know of the vote, and keep a second agent with one key out.
//!
//! Must never count this node itself among those.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::moment::Moment;
use gossip_core::volume::Copies;

use super::Cluster;
use crate::outbox::Outbox;

/// In so long a member has said what it knows of this node.
const TOLD_WITHIN: Duration = Duration::from_secs(5);

/// When each member was heard first, and last.
#[derive(Debug, Default)]
pub(crate) struct Restored(BTreeMap<NodeId, (Moment, Moment)>);

impl Restored {
    pub(super) fn hear(&mut self, node: NodeId, now: Moment) {
        self.0.entry(node).or_insert((now, now)).1 = now;
    }

    pub(crate) fn has_met(&self, node: &NodeId) -> bool {
        self.0.get(node).is_some_and(|(first, last)| *first + TOLD_WITHIN <= *last)
    }
}

impl Cluster {
    /// Whether this node came from a backup, and has yet to be taken in.
    pub(crate) fn is_restored(&self) -> bool {
        self.restored.is_some()
    }

    /// Remembers a newer card of one of this node's earlier starts. Returns the volumes on the
    /// previous one, or `None` if it is no such card.
    pub(crate) fn replace_former_card(&mut self, log: LogId, card: &NodeCard) -> Option<Copies> {
        let is_former = log.node == self.me && Some(log) < self.state.log_of(&self.me);
        let former =
            self.former_volumes.as_mut().filter(|(known, _)| is_former && *known <= log)?;
        Some(std::mem::replace(former, (log, card.volumes.clone())).1)
    }

    /// Declares the card's volumes complete, once a member has had time to send the earlier cards.
    pub(crate) fn finish_recall(&mut self, out: &mut Outbox) {
        let is_informed = |restored: &Restored| self.others().any(|node| restored.has_met(&node));
        if self.card.restoring && self.restored.as_ref().is_none_or(is_informed) {
            self.card.restoring = false;
            self.publish_card(out);
        }
    }

    /// Lets this node act as a witness again.
    pub(crate) fn finish_restore(&mut self) {
        self.restored = None;
    }
}
