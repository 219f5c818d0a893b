//! Asks the reachable members what their hosts use.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use starling_api::types::monitoring::HostUsage;
use starling_core::Core;
use starling_core::effect::Now;
use starling_core::view::Listing;

use super::REPLY_BYTES_MAX;
use crate::agent::Agent;
use crate::error::Gone;
use crate::host::usage::{self, Space};
use crate::peer;

pub(super) const PATH: &str = "/v1/local/usage";
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

pub(super) async fn local(State(agent): State<Agent>) -> Json<HostUsage> {
    let (cpu_used_milli, cpu_milli) = usage::cpu().await.unwrap_or_default();
    let (memory_bytes, available) = usage::memory()
        .map_or((0, 0), |memory| (memory.mem_total, memory.mem_available.unwrap_or(0)));
    let (used, free) =
        Space::under(&agent.facts.data).map_or((0, 0), |disk| (disk.used, disk.free));
    Json(HostUsage {
        node: agent.facts.node,
        name: agent.facts.name.clone(),
        cpu_milli,
        cpu_used_milli,
        memory_bytes,
        memory_used_bytes: memory_bytes.saturating_sub(available),
        disk_bytes: used.saturating_add(free),
        disk_used_bytes: used,
    })
}

/// Members that do not answer are left out.
pub(crate) async fn list(agent: &Agent) -> Result<Listing<HostUsage>, Gone> {
    let members = |core: &Core, now: Now| {
        let nodes = core.state().nodes().map(|(node, _)| *node);
        let reachable: Vec<_> = nodes.filter(|node| !core.is_lost(node)).collect();
        (reachable, now.wall, core.freshness(now.moment))
    };
    let (nodes, as_of, view) = agent.store.look(members).await?;
    let answers = nodes.into_iter().map(async |node| {
        if node == agent.facts.node {
            return Some(local(State(agent.clone())).await.0);
        }
        let answer = peer::document(agent, node, PATH, REPLY_BYTES_MAX);
        tokio::time::timeout(ANSWER_WITHIN, answer).await.ok()?.ok()
    });
    let mut items: Vec<HostUsage> = join_all(answers).await.into_iter().flatten().collect();
    items.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Listing { items, as_of, view })
}
