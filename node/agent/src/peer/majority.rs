//! Confirms that this node reaches the majority of a replicated volume's voters.
//!
//! The voters choose the primary, but a project's jobs and records merge by "the later one wins". A change
//! from behind a partition would overrule the side that has the live data. A lease outlasts the start of
//! a partition, so the voters are asked each time.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use gossip_core::id::NodeId;
use hyper::Method;
use starling_api::types::Complaint;
use starling_core::Core;

use crate::agent::Agent;
use crate::error::ServiceError;

const REPLY_WITHIN: Duration = Duration::from_secs(8);
/// An agent that has just started is still connecting.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Those of the newest record that are still members, with their names.
fn voters(core: &Core, (namespace, name): &(String, String)) -> Option<Vec<(NodeId, String)>> {
    let state = core.state();
    let directory = gossip_core::mirror::directory(state.mirror_named(namespace, name)?.id);
    let reports = state
        .nodes()
        .filter_map(|(node, card)| Some((node, card.volumes.get(&directory)?.mirror.as_ref()?)));
    let (_, newest) =
        reports.max_by_key(|(node, report)| (report.term, report.primary == Some(**node)))?;
    let members = newest.voters.iter().filter(|node| !state.is_out(node));
    Some(members.map(|node| (*node, core.node_name(node))).collect())
}

async fn replies(agent: &Agent, node: NodeId) -> bool {
    if node == agent.facts.node {
        return true;
    }
    while let Ok(false) = agent.store.look(move |core, _| core.is_lost(&node)).await {
        // Any status will do.
        if super::ask(agent, node, Method::GET, "/").await.is_ok() {
            return true;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    false
}

/// `volume` is a namespace and a name. One that is not replicated needs no majority.
pub(crate) async fn confirm(agent: &Agent, volume: (String, String)) -> Result<(), ServiceError> {
    let name = gossip_core::spec::reference(&volume.0, &volume.1);
    let all = agent.store.look(move |core, _| voters(core, &volume)).await?.unwrap_or_default();
    if all.is_empty() {
        return Ok(());
    }
    let ask = async |(node, name): (NodeId, String)| {
        let has_replied = tokio::time::timeout(REPLY_WITHIN, replies(agent, node)).await;
        (name, has_replied == Ok(true))
    };
    let (mut needed, mut unreachable) = (all.len() / 2 + 1, Vec::new());
    let mut pending = FuturesUnordered::from_iter(all.into_iter().map(ask));
    while let Some((voter, has_replied)) = pending.next().await {
        needed -= usize::from(has_replied);
        if needed == 0 {
            return Ok(());
        }
        unreachable.extend((!has_replied).then_some(voter));
    }
    unreachable.sort();
    let message = format!("{} does not reach the majority of the volume {name}", agent.facts.name);
    let complaint = Complaint::new("no_majority", message)
        .because(format!(
            "the project may be running with newer data on {}",
            unreachable.join(" or ")
        ))
        .hint(format!(
            "run this there, or wait for the connection; if those nodes are gone, see `starling volume promote {name}` and `starling node rm`"
        ));
    Err(ServiceError::conflict(complaint))
}
