//! Confirms that this node reaches the majority of a replicated volume's voters, or of the members.
//!
//! The voters choose the primary, but a project's jobs merge by "the later one wins". A change from behind
//! a partition would overrule the side that has the live data. A lease outlasts the start of a partition,
//! so the voters are asked each time.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use gossip_core::id::NodeId;
use gossip_core::mirror::MirrorCopy;
use hyper::Method;
use starling_api::types::Complaint;
use starling_core::Core;
use tokio::time::{Instant, timeout};

use crate::agent::Agent;
use crate::error::{Gone, ServiceError};

const REPLY_WITHIN: Duration = Duration::from_secs(8);
const CATCH_UP_WITHIN: Duration = Duration::from_secs(15);
/// An agent that has just started is still connecting.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The id of a volume's mirror, and the newest record that a node reports of it.
pub(crate) fn newest_report<'a>(
    core: &'a Core,
    (namespace, name): &(String, String),
) -> Option<(u64, &'a MirrorCopy)> {
    let state = core.state();
    let id = state.mirror_named(namespace, name)?.id;
    let directory = gossip_core::mirror::directory(id);
    let reports = state
        .nodes()
        .filter_map(|(node, card)| Some((node, card.volumes.get(&directory)?.mirror.as_ref()?)));
    let (_, newest) =
        reports.max_by_key(|(node, report)| (report.term, report.primary == Some(**node)))?;
    Some((id, newest))
}

/// Those of the newest record that are still members, with their names.
pub(crate) fn voters(core: &Core, volume: &(String, String)) -> Vec<(NodeId, String)> {
    let all = newest_report(core, volume).into_iter().flat_map(|(_, report)| &report.voters);
    let members = all.filter(|node| !core.state().is_out(node));
    members.map(|node| (*node, core.node_name(node))).collect()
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

async fn catch_up(agent: &Agent, node: NodeId) {
    while let Ok(true) = agent.store.look(move |core, now| core.is_behind(&node, now.moment)).await
    {
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// What makes a node count.
#[derive(Clone, Copy, PartialEq)]
enum Proof {
    Reply,
    /// Also that this node has the records that it missed.
    Records,
}

/// Asks the nodes until enough count. Otherwise returns the names of the silent ones.
async fn poll(
    agent: &Agent,
    nodes: Vec<(NodeId, String)>,
    proof: Proof,
    is_enough: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> Result<(), Vec<String>> {
    let ask = async |(node, name): (NodeId, String)| {
        let counts = timeout(REPLY_WITHIN, replies(agent, node)).await == Ok(true)
            && (proof == Proof::Reply
                || timeout(CATCH_UP_WITHIN, catch_up(agent, node)).await.is_ok());
        counts.then_some(node).ok_or(name)
    };
    let (mut replied, mut silent) = (BTreeSet::new(), Vec::new());
    let mut pending = FuturesUnordered::from_iter(nodes.into_iter().map(ask));
    while let Some(result) = pending.next().await {
        match result {
            Ok(node) => _ = replied.insert(node),
            Err(name) => silent.push(name),
        }
        if is_enough(&replied) {
            return Ok(());
        }
    }
    silent.sort();
    Err(silent)
}

/// Only the deciding side of a partition creates a volume, so that its name never has two.
pub(crate) async fn confirm_new_volume(
    agent: &Agent,
    (namespace, name): &(String, String),
) -> Result<(), ServiceError> {
    let named = |core: &Core, _| {
        let all = core.members().into_iter().map(|node| (node, core.node_name(&node)));
        (Vec::from_iter(all), core.sides())
    };
    let (all, sides) = agent.store.look(named).await?;
    let is_enough = |replied: &BTreeSet<NodeId>| sides.is_deciding(|node| replied.contains(node));
    poll(agent, all, Proof::Records, is_enough).await.map_err(|unreachable| {
        let name = gossip_core::spec::reference(namespace, name);
        let message = format!("{} reaches too few nodes to create the volume {name}", agent.facts.name);
        let complaint = Complaint::new("no_majority", message)
            .because(format!("it may also be created on {}", unreachable.join(" or ")))
            .hint("run this there, or wait for the connection; if those nodes are gone for good, run `starling node rm --force NODE`");
        ServiceError::conflict(complaint)
    })
}

/// `volume` is a namespace and a name. One that is not replicated needs no majority.
pub(crate) async fn confirm(agent: &Agent, volume: (String, String)) -> Result<(), ServiceError> {
    let all = current_voters(agent, &volume).await?;
    let (needed, asked) = (all.len() / 2 + 1, all.clone());
    match poll(agent, asked, Proof::Reply, |replied| replied.len() >= needed).await {
        Err(_) if all.is_empty() => Ok(()),
        Err(_) if have_changed(agent, &volume, &all).await? => {
            Box::pin(confirm(agent, volume)).await
        }
        replies => replies.map_err(|unreachable| no_majority(agent, &volume, &unreachable)),
    }
}

async fn current_voters(
    agent: &Agent,
    volume: &(String, String),
) -> Result<Vec<(NodeId, String)>, Gone> {
    let volume = volume.clone();
    agent.store.look(move |core, _| voters(core, &volume)).await
}

/// Whether the volume has other voters than those that were asked. With a tie-breaker, it is about to.
pub(crate) async fn have_changed(
    agent: &Agent,
    volume: &(String, String),
    asked: &[(NodeId, String)],
) -> Result<bool, Gone> {
    let (began, key) = (Instant::now(), volume.clone());
    let is_tied =
        move |core: &Core, _| newest_report(core, &key).is_some_and(|(_, own)| own.has_tiebreaker);
    while agent.store.look(is_tied.clone()).await? && began.elapsed() < REPLY_WITHIN {
        tokio::time::sleep(RETRY_AFTER).await;
    }
    Ok(current_voters(agent, volume).await? != asked)
}

pub(crate) fn no_majority(
    agent: &Agent,
    (namespace, name): &(String, String),
    unreachable: &[String],
) -> ServiceError {
    let name = gossip_core::spec::reference(namespace, name);
    let message = format!("{} does not reach the majority of the volume {name}", agent.facts.name);
    let complaint = Complaint::new("no_majority", message)
        .because(format!(
            "the project may be running with newer data on {}",
            unreachable.join(" or ")
        ))
        .hint(format!(
            "run this there, or wait for the connection; if those nodes are gone, see `starling volume promote {name}` and `starling node rm`"
        ));
    ServiceError::conflict(complaint)
}
