//! `Service`: every operation that a front end can request.
//!
//! Methods take a `Principal` and typed requests, and return `ServiceError`. Front ends never
//! see the core, gossip or the runtime.

pub mod certificates;
mod cluster;
mod describing;
mod forward;
mod local;
pub mod members;
mod parts;
mod tokens;

mod invitations;
mod logs;
mod metrics;
mod namespaces;
mod nodes;

mod operators;
mod quotas;
pub mod sessions;
mod settings;

use std::sync::Arc;

use gossip_core::grant::Chain;
use gossip_core::id::NodeId;
use gossip_core::wire::gate;
use starling_api::access::Role;
use starling_core::event::Event;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::ServiceError;
use crate::store::{Interest, Transitions, Watch};

pub(crate) use self::parts::Parts;
pub use crate::access::Principal;
pub use crate::agent::stream::ByteStream;
pub use crate::jobs::Completion;

/// What every front end is given.
#[derive(Clone, Debug)]
pub struct Service {
    parts: Arc<Parts>,
}

impl Service {
    pub(crate) fn new(parts: Arc<Parts>) -> Self {
        Self { parts }
    }

    /// Returns the retained events and a subscription to the later ones.
    pub fn follow_events(&self, principal: &Principal) -> Result<EventFeed, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "follow_events")?;
        Ok(self.parts.agent.events.follow())
    }

    /// The transitions of all namespaces. A front end passes on those that [`Principal::sees`].
    pub fn follow_transitions(&self, principal: &Principal) -> Result<Transitions, ServiceError> {
        principal.authorize(Role::Viewer, "follow_transitions")?;
        Ok(self.parts.agent.store.transitions())
    }

    /// Tracks background tasks. The agent waits for them before it exits.
    pub fn tracker(&self) -> &TaskTracker {
        &self.parts.agent.tasks
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.parts.agent.facts.node
    }

    /// The address at which this node's containers reach its published ports.
    pub fn bridge_address(&self) -> Option<std::net::Ipv4Addr> {
        self.parts.agent.runtime.gateway()
    }

    /// Cancelled when the agent shuts down.
    pub fn shutdown(&self) -> &CancellationToken {
        &self.parts.agent.stop
    }

    /// Yields the ids of what changes from now on.
    pub fn watch(&self) -> Watch {
        self.parts.agent.store.watch(Interest::Everything)
    }

    /// Checks an operator's grant or invitation.
    pub async fn admit_operator(&self, key: NodeId, hello: gate::Hello) -> gate::Reply {
        self.parts.agent.gossip.admit_operator(key, hello).await
    }

    /// Whether an admitted operator's grant is still valid.
    pub fn still_holds(&self, chain: &Chain) -> bool {
        self.parts.agent.gossip.still_holds(chain)
    }
}

/// The recent events, and those that follow them.
pub type EventFeed = (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>);
