//! Admits new and larger replicated volumes against the cluster's limit and the quotas.
//!
//! The reachable member with the lowest id decides, and remembers what it has admitted until the state
//! shows that. Simultaneous requests therefore see each other, unless a partition separates them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use gossip_core::fact::ELASTIC_LEVEL;
use gossip_core::id::NodeId;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::view::mirror_views::{Addition, MIRRORS_MAX, Refusal};

use super::calls::{Call, Reply, call, cannot_replicate};
use crate::error::ServiceError;
use crate::volumes::VolumeManager;

/// A requester that has died holds its share for this long, or until it is lost.
const HELD_FOR: Duration = Duration::from_secs(600);
/// A member that takes longer is passed over.
const DECIDE_WITHIN: Duration = Duration::from_secs(3);

/// The requester, and its random number for the request.
pub(crate) type Ticket = (NodeId, u64);

#[derive(Clone, Debug, Default)]
pub(super) struct Admitted(Arc<Mutex<BTreeMap<Ticket, (Instant, Addition)>>>);

/// Runs on the member that decides. Returns the primary of a new volume.
pub(super) async fn decide(
    manager: &VolumeManager,
    ticket: Ticket,
    mut new: Addition,
) -> Result<Option<NodeId>, ServiceError> {
    let (admitted, namespace) = (manager.mirrors.admitted.clone(), new.namespace.clone());
    let decide = move |core: &Core, _| {
        let mut all = admitted.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(node, _), (at, _)| at.elapsed() < HELD_FOR && !core.is_lost(node));
        let pending = Vec::from_iter(all.values().map(|(_, addition)| addition.clone()));
        let primary = core.admit_mirror(&pending, &new)?;
        new.primaries = primary.into_iter().collect();
        all.insert(ticket, (Instant::now(), new));
        Ok(primary)
    };
    manager.agent.store.look(decide).await?.map_err(|refusal| refused(&namespace, refusal))
}

/// What `decide` would answer now, by the name of the node. It holds nothing.
pub(super) async fn predict(
    manager: &VolumeManager,
    new: Addition,
) -> Result<Option<String>, ServiceError> {
    let decide = move |core: &Core, _| {
        let primary = core.admit_mirror(&[], &new).map_err(|own| refused(&new.namespace, own))?;
        Ok(primary.map(|node| core.node_name(&node)))
    };
    manager.agent.store.look(decide).await?
}

fn refused(namespace: &str, refusal: Refusal) -> ServiceError {
    match refusal {
        Refusal::ClusterLimit => {
            cannot_replicate(format!("a cluster has at most {MIRRORS_MAX} replicated volumes")).hint("remove one first")
        }
        Refusal::Quota(why) => ServiceError::conflict(
            Complaint::new("quota_exceeded", format!("the quota of {namespace} is used up"))
                .because(why)
                .hint("remove a replicated volume, or have an admin raise it with `starling quota set`"),
        ),
    }
}

/// Runs on the member that decided. With `is_done`, it first waits until its state shows the change.
pub(super) async fn release(manager: &VolumeManager, ticket: Ticket, is_done: bool) {
    let all = || manager.mirrors.admitted.0.lock().unwrap_or_else(PoisonError::into_inner);
    let done = all().get(&ticket).map(|(_, addition)| addition.clone()).filter(|_| is_done);
    if let Some(Addition { namespace, name, size, .. }) = done {
        let is_shown = |volume: &starling_api::volumes::VolumeView| {
            volume
                .replication
                .as_ref()
                .is_some_and(|own| own.settings.is_elastic || own.settings.size >= size)
        };
        manager.await_volume_within(&(namespace, name), DECIDE_WITHIN, is_shown).await;
    }
    all().remove(&ticket);
}

/// Dropping it frees the share.
pub(super) struct Admission {
    manager: VolumeManager,
    member: NodeId,
    ticket: Ticket,
    pub(super) primary: Option<NodeId>,
    /// Set it once the change is committed.
    pub(super) is_done: bool,
}

impl Drop for Admission {
    fn drop(&mut self) {
        let (manager, member, release) =
            (self.manager.clone(), self.member, Call::Release(self.ticket, self.is_done));
        tokio::spawn(async move { call(&manager, member, release).await });
    }
}

pub(super) async fn admit(
    manager: &VolumeManager,
    new: Addition,
) -> Result<Admission, ServiceError> {
    let me = manager.agent.facts.node;
    let members = move |core: &Core, _| {
        let able = core.state().nodes().filter(|(node, card)| {
            **node < me && card.level >= ELASTIC_LEVEL && !core.is_lost(node)
        });
        able.map(|(node, _)| *node).min()
    };
    let mut member = manager.agent.store.look(members).await?.unwrap_or(me);
    loop {
        let ticket = (me, rand::random());
        let mut admission =
            Admission { manager: manager.clone(), member, ticket, primary: None, is_done: false };
        let decision = call(manager, member, Call::Admit(ticket, new.clone()));
        match tokio::time::timeout(DECIDE_WITHIN, decision).await {
            Ok(Ok(reply)) => {
                if let Some(Reply::Primary(node)) = reply {
                    admission.primary = Some(node);
                }
                return Ok(admission);
            }
            Ok(Err(error))
                if member == me
                    || matches!(error.code(), "quota_exceeded" | "cannot_replicate") =>
            {
                return Err(error);
            }
            _ => member = me,
        }
    }
}
