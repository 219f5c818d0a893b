//! Finds the nodes over which the primaries of new project volumes may be spread.

use std::io::ErrorKind;
use std::time::Duration;

use futures::future::{join, join_all};
use gossip_core::id::NodeId;
use gossip_core::mirror::Mirror;
use gossip_core::spec::GroupSpec;
use starling_core::Core;
use starling_core::effect::Now;
use tokio::net::TcpStream;

use super::calls::{Call, call, cannot_replicate};
use crate::error::ServiceError;
use crate::volumes::VolumeManager;

const CONNECT_WITHIN: Duration = Duration::from_millis(300);
/// The daemons start with the cluster's first volume. Until then their port is closed.
const STARTED_WITHIN_MS: u64 = 5000;

/// Where a new volume's primary should be.
#[derive(Clone, Debug)]
pub(crate) enum Primary {
    On(NodeId),
    /// There, if that node can keep a copy.
    Preferably(NodeId),
    /// On the least loaded node that could run these groups. The first node wins a tie.
    Spread(NodeId, Vec<GroupSpec>),
}

/// Fails unless this host can connect to the mirror daemon of a node.
pub(super) async fn reach(manager: &VolumeManager, node: NodeId) -> Result<(), ServiceError> {
    let connected = manager.agent.gossip.peers();
    let look = move |core: &Core, now: Now| {
        let is_old = |mirror: &Mirror| now.wall.0.abs_diff(mirror.created.0) > STARTED_WITHIN_MS;
        let addresses =
            core.state().node(&node).map(|card| super::endpoints(&node, card, &connected));
        (addresses.unwrap_or_default(), core.state().mirrors().any(is_old))
    };
    let (addresses, has_daemon) = manager.agent.store.look(look).await?;
    match tokio::time::timeout(CONNECT_WITHIN, TcpStream::connect(&addresses[..])).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) if !has_daemon && error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        _ => Err(cannot_replicate("its mirror port is unreachable")),
    }
}

/// The candidates among the `able` nodes, best first. Another one than the first reaches that.
pub(super) async fn candidates(
    manager: &VolumeManager,
    primary: Primary,
    able: &[NodeId],
) -> Result<Vec<NodeId>, ServiceError> {
    let preferred = |node| able.iter().copied().min_by_key(|own| *own != node).unwrap_or(node);
    let (first, groups) = match primary {
        Primary::On(node) => return Ok(vec![node]),
        Primary::Preferably(node) => return Ok(vec![preferred(node)]),
        Primary::Spread(node, groups) => (preferred(node), groups),
    };
    let mut others = able.to_vec();
    let suitable = move |core: &Core, _| {
        let is_possible = super::elastic::is_supported(core);
        others.retain(|node| is_possible && *node != first && core.could_run(node, &groups));
        others
    };
    let linked = async |node| {
        let both =
            join(call(manager, first, Call::Reach(node)), call(manager, node, Call::Reach(first)));
        matches!(both.await, (Ok(_), Ok(_))).then_some(node)
    };
    let others = join_all(manager.agent.store.look(suitable).await?.into_iter().map(linked)).await;
    Ok([first].into_iter().chain(others.into_iter().flatten()).collect())
}
