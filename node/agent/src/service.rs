//! `Service`: every operation that a front end can request.
//!
//! Methods take a `Principal` and typed requests, and return `ServiceError`. Front ends never
//! see the core, gossip or the runtime.

mod cluster;
pub(crate) mod describing;
pub mod error;

mod invitations;
pub(crate) mod jobs;
pub(crate) mod logs;
mod metrics;
pub(crate) mod nodes;
pub(crate) mod objects;

pub(crate) mod quotas;
pub mod sessions;
pub(crate) mod spot;
pub(crate) mod tasks;

use std::sync::Arc;

use gossip::Gossip;
use gossip_core::grant::Chain;
use gossip_core::id::NodeId;
use gossip_core::wire::gate;
use runtime::Runtime;
use starling_api::access::Role;
use starling_core::event::Event;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::event_loop::flaws::Flaws;
use crate::event_loop::handle::{Events, Facts};
use crate::images::Supply;
use crate::images::download::Shares;
use crate::peer::http::Turns;
use crate::store::{Interest, Store, Transitions, Watch};

pub use crate::access::Principal;

/// What every door is given.
#[derive(Clone, Debug)]
pub struct Service {
    pub(crate) store: Store,
    pub(crate) containers: Arc<crate::containers::Hub>,
    /// To reach other members.
    pub(crate) gossip: Gossip,
    /// To read logs.
    pub(crate) runtime: Runtime,
    /// What happened.
    pub(crate) events: Events,
    /// What members wrote that nobody heeds.
    pub(crate) flaws: Flaws,
    /// What does not change.
    pub(crate) facts: Arc<Facts>,
    /// Owns what outlives a request handler's return, such as a log being followed.
    pub(crate) tasks: TaskTracker,
    /// Images that are brought here.
    pub(crate) supply: Supply,
    /// What goes over the links of layers.
    pub(crate) shares: Shares,
    /// How much members may ask at once.
    pub(crate) member_turns: Turns,
    /// The volume copies that a transfer is writing.
    pub(crate) busy_copies: crate::volumes::BusyCopies,
    /// The connections of frameworks.
    pub(crate) frameworks: Arc<crate::frameworks::Hub>,
    /// The agent is going down.
    pub(crate) stop: CancellationToken,
    pub(crate) network: Arc<crate::network::Hub>,
    /// The Docker API sockets that tasks mount.
    pub(crate) task_sockets: Arc<crate::tasks::provided::Sockets>,
    /// Held while Kubernetes objects are changed, so that each change sees the one before.
    pub(crate) manifests: Arc<tokio::sync::Mutex<()>>,
}

impl Service {
    /// Returns the retained events and a subscription to the later ones.
    pub fn follow_events(&self, principal: &Principal) -> Result<EventFeed, error::ServiceError> {
        principal.authorize_cluster(Role::Viewer, "follow_events")?;
        Ok(self.events.follow())
    }

    /// The transitions of all namespaces. A front end passes on those that [`Principal::sees`].
    pub fn follow_transitions(
        &self,
        principal: &Principal,
    ) -> Result<Transitions, error::ServiceError> {
        principal.authorize(Role::Viewer, "follow_transitions")?;
        Ok(self.store.transitions())
    }

    /// The certificate chain of the HTTPS listeners.
    pub fn certificate(&self, principal: &Principal) -> Result<Option<&str>, error::ServiceError> {
        principal.authorize(Role::Viewer, "certificate")?;
        Ok(self.facts.certificate.as_deref())
    }

    /// Tracks background tasks. The agent waits for them before it exits.
    pub fn tracker(&self) -> &TaskTracker {
        &self.tasks
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.facts.node
    }

    /// Cancelled when the agent shuts down.
    pub fn shutdown(&self) -> &CancellationToken {
        &self.stop
    }

    /// Yields the ids of what changes from now on.
    pub fn watch(&self) -> Watch {
        self.store.watch(Interest::Everything)
    }

    /// Checks an operator's grant or invitation.
    pub async fn admit_operator(&self, key: NodeId, hello: gate::Hello) -> gate::Reply {
        self.gossip.admit_operator(key, hello).await
    }

    /// Whether an admitted operator's grant is still valid.
    pub fn still_holds(&self, chain: &Chain) -> bool {
        self.gossip.still_holds(chain)
    }
}

/// Whether work continues after a method returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The change is stored, and the cluster is carrying it out.
    Accepted,
    /// Nothing is left to do.
    Done,
}

/// An archive or a sequence of records, produced as the reader consumes it.
pub type ByteStream = futures::stream::BoxStream<'static, std::io::Result<bytes::Bytes>>;

/// The recent events, and those that follow them.
pub type EventFeed = (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>);
