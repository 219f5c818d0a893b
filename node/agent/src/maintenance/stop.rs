//! Stops the tasks and the agent of every member at once.

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use gossip_core::id::NodeId;
use starling_api::types::maintenance::{ClusterStopped, RebootState};
use starling_core::Core;
use starling_core::effect::Now;

use crate::access::Principal;
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::peer::lasting;
use crate::store::How;

pub(super) const PATH: &str = "/v1/local/stop";

/// It answers at once, because the connection ends before the agent does.
pub(super) async fn called(State(agent): State<Agent>) -> Json<()> {
    agent.tasks.clone().spawn(async move { agent.store.down(How::TasksStop).await });
    Json(())
}

fn has_exited(core: &Core, node: &NodeId) -> bool {
    core.judged_of(node).is_some_and(|judged| judged.opinion.is_gone())
}

fn has_tasks(core: &Core, node: &NodeId) -> bool {
    core.state().held_by(node).next().is_some()
}

/// The other members that are reachable and still have tasks.
pub(crate) fn running_peers(core: &Core) -> Vec<NodeId> {
    let others = core.members().into_iter().filter(|node| *node != core.me());
    others
        .filter(|node| !core.is_lost(node) && !has_exited(core, node) && has_tasks(core, node))
        .collect()
}

/// Returns whether the node is stopping its tasks, or has exited without any.
async fn tell(agent: &Agent, node: NodeId) -> bool {
    let is_done = move |core: &Core, _| has_exited(core, &node) && !has_tasks(core, &node);
    lasting::call::<()>(agent, node, PATH, &()).await.is_ok()
        || agent.store.look(is_done).await.unwrap_or(false)
}

/// It also ends a rolling reboot, which would otherwise go on after the next start.
pub(crate) async fn stop_cluster(
    agent: &Agent,
    principal: &Principal,
) -> Result<ClusterStopped, ServiceError> {
    let look = |core: &Core, now: Now| {
        let others = core.state().nodes().filter(|(node, _)| **node != core.me());
        let others = Vec::from_iter(others.map(|(node, card)| (*node, card.name.clone())));
        (others, super::view(core, now.wall).state == RebootState::Running)
    };
    let (others, is_rebooting) = agent.store.look(look).await?;
    if is_rebooting && let Err(error) = super::cancel_reboot(agent, principal).await {
        tracing::warn!(error = error.one_line(), "cannot cancel the reboot");
    }
    let told = join_all(others.iter().map(|(node, _)| tell(agent, *node))).await;
    // A reachable node that was not told would keep its tasks.
    let busy = agent.store.look(|core, _| running_peers(core)).await.unwrap_or_default();
    let has_refusal =
        others.iter().zip(&told).any(|((node, _), told)| !told && busy.contains(node));
    let how = if has_refusal { How::TasksStop } else { How::ClusterStops };
    let running = agent.store.down(how).await?;
    let mut report =
        ClusterStopped { stopped: vec![agent.facts.name.clone()], ..Default::default() };
    for ((node, name), is_told) in others.into_iter().zip(told) {
        match (is_told, running.contains(&node)) {
            (true, false) => report.stopped.push(name),
            (true, true) => {
                report.not_stopped.push(format!("{name}: it is still stopping its tasks"))
            }
            (false, _) => {
                report.not_stopped.push(format!("{name}: it is off, unreachable or not upgraded"))
            }
        }
    }
    report.stopped.sort();
    Ok(report)
}
