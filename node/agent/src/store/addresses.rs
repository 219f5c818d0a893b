//! The overlay addresses of tasks, as derived from the nodes' cards.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use gossip_core::fact::Claim;
use gossip_core::id::NodeId;
use gossip_core::overlay::{OverlaySettings, block_owners};
use starling_core::Core;

/// Finds the overlay addresses of tasks.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) settings: OverlaySettings,
    pub(crate) blocks: BTreeMap<NodeId, u32>,
}

impl Addresses {
    pub(crate) fn of(core: &Core) -> Self {
        let settings = core.state().overlay_settings();
        let owners = block_owners(settings.subnet, core.state().overlay_cards());
        Self { blocks: owners.into_iter().map(|(block, node)| (node, block)).collect(), settings }
    }

    pub(crate) fn of_task(&self, node: &NodeId, claim: &Claim) -> Option<Ipv4Addr> {
        Some(self.settings.subnet.address(*self.blocks.get(node)?, claim.address?))
    }
}
