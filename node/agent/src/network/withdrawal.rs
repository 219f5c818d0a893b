//! Takes a replica out of every node's pool before it gets its stop signal.
//!
//! The replicated state shows only that a replica has ended, which is too late. So its node tells
//! each reachable member directly and waits, for a bounded time, until they have updated their
//! rules. A member that misses this learns of the end as usual.

pub(super) mod holds;

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use gossip_core::fact::Claim;
use gossip_core::spec::GroupSpec;
use runtime::net::overlay::Readiness;
use serde::{Deserialize, Serialize};
use starling_core::Core;
use starling_core::ledger::AllocationId;
use tokio::time::{sleep, timeout};

use super::{NetworkManager, directory, locked, update};
use crate::error::ServiceError;
use crate::peer;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// For requests that the replica has accepted already.
const FINISH_FOR: Duration = Duration::from_secs(1);

/// One start of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Leaving {
    tender: u64,
    pub(super) index: u32,
    restarts: u32,
}

impl Leaving {
    pub(super) fn of(claim: &Claim) -> Self {
        Self { tender: claim.epoch.tender, index: claim.slot.index, restarts: claim.restarts }
    }

    /// How the runtime's ids of all its tasks begin; see [`crate::host::launch::naming`].
    pub(super) fn task_prefix(self) -> String {
        format!("{:016x}-{}-", self.tender, self.index)
    }

    /// `None` if waiting would help nobody: it gets no connections, or no other replica could.
    pub(crate) fn before_stop(core: &Core, id: &AllocationId) -> Option<Self> {
        let (state, claim) = (core.state(), &core.allocations().get(id)?.claim);
        claim.address.and(state.job(&id.slot.job)).filter(|it| it.is_live())?;
        let spec = state.spec(&claim.generation.spec).filter(|it| !it.is_array())?;
        let networking = spec.group(&id.slot.group).and_then(GroupSpec::networking)?;
        let serves = |it: &Claim| {
            it.address.is_some() && directory::readiness(it, networking) != Readiness::No
        };
        let mut all = state.claims_in(id.slot.job, &id.slot.group);
        let has_other = all
            .any(|(node, it)| !core.is_lost(node) && Self::of(it) != Self::of(claim) && serves(it));
        (serves(claim) && has_other).then(|| Self::of(claim))
    }
}

/// Returns when the replicas may be stopped.
pub(crate) async fn withdraw(manager: &NetworkManager, replicas: Vec<Leaving>) {
    if replicas.is_empty() {
        return;
    }
    let members = |core: &Core, _| {
        let all = core.state().overlay_cards().map(|(node, _)| node);
        all.filter(|node| *node != core.me() && !core.is_lost(node)).collect()
    };
    // When the host shuts down, the event loop has ended, and the connected members are told.
    let connected = || manager.agent.gossip.peers().into_iter().map(|it| it.node).collect();
    let members: Vec<_> =
        manager.agent.store.look(members).await.unwrap_or_else(|_gone| connected());
    let tell = |node| peer::tell(&manager.agent, node, "/v1/local/network/withdraw", &replicas);
    let others = futures::future::join_all(members.into_iter().map(tell));
    let all = async { tokio::join!(remove(manager, replicas.clone()), others) };
    if timeout(ANSWER_TIMEOUT, all).await.is_err() {
        tracing::debug!("a member did not confirm a withdrawal in time");
    }
    sleep(FINISH_FOR).await;
}

async fn remove(manager: &NetworkManager, replicas: Vec<Leaving>) -> Result<(), ServiceError> {
    if manager.hub.obstacle.is_none() {
        locked(&manager.hub.withdrawn).extend(replicas);
    }
    Ok(update(manager).await?)
}

pub(super) async fn local(
    State(manager): State<NetworkManager>,
    Json(replicas): Json<Vec<Leaving>>,
) -> Result<Json<()>, ServiceError> {
    remove(&manager, replicas).await.map(Json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::launch::naming::task_name;

    #[test]
    fn the_task_prefix_matches_the_tasks_of_one_replica() {
        let prefix = Leaving { tender: 7, index: 1, restarts: 0 }.task_prefix();
        let matches = [(1, None), (1, Some("pod-sandbox")), (10, None)].map(|(index, part)| {
            task_name((7, index), part, 3).expect("valid").as_str().starts_with(&prefix)
        });
        assert_eq!(matches, [true, true, false]);
    }
}
