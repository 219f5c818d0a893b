//! Finds the members whose tunnel listens although no container needs it.
//!
//! Such a port ignores probes, so `doctor --peers` would take it for closed.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use tokio::time::timeout;

use super::directory::Member;
use super::{NetworkManager, locked};
use crate::peer;

pub(super) const PATH: &str = "/v1/local/network/listens";

const ANSWER_WITHIN: Duration = Duration::from_millis(500);
const ANSWER_BYTES_MAX: usize = 16;

/// The names of those that say so. It opens no new connection.
pub(super) async fn among(manager: &NetworkManager, members: &[Member]) -> Vec<String> {
    let (connected, mut questions) = (manager.agent.gossip.peers(), Vec::new());
    for member in members {
        if connected.iter().any(|peer| peer.node == member.id) {
            questions.push(ask(manager, member));
        }
    }
    join_all(questions).await.into_iter().flatten().collect()
}

async fn ask(manager: &NetworkManager, member: &Member) -> Option<String> {
    let listens = peer::document::<bool>(&manager.agent, member.id, PATH, ANSWER_BYTES_MAX);
    timeout(ANSWER_WITHIN, listens).await.ok()?.ok()?.then(|| member.name.clone())
}

pub(super) async fn local(State(manager): State<NetworkManager>) -> Json<bool> {
    Json(locked(&manager.hub.seen).status.as_ref().is_some_and(Result::is_ok))
}
