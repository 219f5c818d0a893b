//! Finds the members that this agent reaches but its tunnel does not, as behind a firewall.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::NodeId;
use runtime::net::overlay::Status;
use starling_core::problems::{Code, Condition};
use tokio::time::Instant;

use super::NetworkManager;
use super::directory::Directory;

/// Longer than a tunnel takes to come up, and than it takes to detect a lost node.
const REPORTED_AFTER: Duration = Duration::from_secs(10);

/// Since when each has been in that state.
#[derive(Debug, Default)]
pub(super) struct Blocked(BTreeMap<NodeId, Instant>);

impl Blocked {
    /// Returns a condition for each member that has been blocked for a while.
    pub(super) fn update(
        &mut self,
        manager: &NetworkManager,
        directory: &Directory,
        status: &Status,
    ) -> Vec<Condition> {
        let (before, connected) = (std::mem::take(&mut self.0), manager.agent.gossip.peers());
        let mut warnings = Vec::new();
        for peer in &directory.peers {
            let has_no_path = status
                .links
                .iter()
                .any(|it| it.via.is_none() && it.block == directory.block(peer.block));
            if !has_no_path || connected.iter().all(|it| it.node != peer.id) {
                continue;
            }
            let since = before.get(&peer.id).copied().unwrap_or_else(Instant::now);
            self.0.insert(peer.id, since);
            warnings.extend((since.elapsed() >= REPORTED_AFTER).then(|| {
                let (own, name) = (&manager.agent.facts.name, &peer.name);
                let warning = format!(
                    "containers cannot reach those of node {name}, because the tunnel gets no \
                     reply; fix: allow UDP port {} to {name}, and {} to {own}",
                    peer.port, status.port
                );
                Condition::of_warning(Code::TunnelDown, own, warning, "")
            }));
        }
        warnings
    }
}
