//! Passes on to the daemon which members this agent hears, so that the tunnel rarely probes them.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::NodeId;
use runtime::net::Subnet;
use tokio::sync::watch;

use super::NetworkManager;

/// The blocks of the members whose daemons answer a probe, and so need not send their own.
pub(super) type Blocks = watch::Sender<BTreeMap<NodeId, Subnet>>;

/// Runs beside the updates of the plan, which may take long.
pub(super) async fn run(manager: NetworkManager) -> Option<()> {
    let mut blocks = manager.hub.blocks.subscribe();
    blocks.wait_for(|blocks| !blocks.is_empty()).await.ok()?;
    let mut heard = manager.agent.gossip.heard().await?;
    loop {
        let vouched: BTreeSet<_> = {
            let (heard, blocks) = (heard.borrow_and_update(), blocks.borrow_and_update());
            heard.iter().filter_map(|node| blocks.get(node).copied()).collect()
        };
        manager.agent.runtime.vouch_for(vouched).await;
        tokio::select! {
            changed = heard.changed() => changed.ok()?,
            changed = blocks.changed() => changed.ok()?,
        }
    }
}
