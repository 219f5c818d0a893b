//! Writes the unencrypted objects that hold a typed value: volumes, quotas, tokens and others.

use gossip_core::object::ObjectName;
use serde::Serialize;
use starling_api::types::Accepted;
use starling_core::Core;
use starling_core::effect::Ack;

use crate::access::Principal;
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::store::{Commit, Retries};

/// Stores a value, or deletes the object.
pub(crate) async fn put<T: Clone + Serialize + Send + 'static>(
    agent: &Agent,
    principal: &Principal,
    name: ObjectName,
    ack: Ack,
    value: Option<T>,
) -> Result<Accepted, ServiceError> {
    update(agent, principal, name, ack, move |_| Ok(value.clone())).await
}

/// Stores what `next` computes from the current state. It runs again after a concurrent write.
pub(crate) async fn update<T: Serialize>(
    agent: &Agent,
    principal: &Principal,
    name: ObjectName,
    ack: Ack,
    next: impl Fn(&Core) -> Result<Option<T>, ServiceError> + Clone + Send + 'static,
) -> Result<Accepted, ServiceError> {
    let mut retries = Retries::default();
    loop {
        let (name, next) = (name.clone(), next.clone());
        let stage = move |core: &Core, _| {
            let (mut commit, expected) = (Commit::default(), core.state().version_of(&name));
            commit.put(name, expected, next(core)?).map(|()| commit)
        };
        let result = agent.commit(principal, agent.store.look(stage).await??, ack).await;
        if !retries.again(&result).await {
            return result;
        }
    }
}
