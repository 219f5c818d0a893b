//! Mesos frameworks and Marathon apps.
//!
//! ```text
//! scheduler ─▶ session (at its gateway) ─link─▶ node ─▶ core ─effects─▶ store, links, executors
//! ```
//!
//! Every agent is a node. One with a Mesos listener is also a gateway.

mod apps;
mod executors;
mod link;
mod node;
mod queue;
mod reaper;
mod record;
pub(crate) mod sandbox;
mod session;
mod store;
mod subscriptions;
mod views;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::routing::{get, post};
use gossip_core::id::JobId;
use starling_core::worker::frameworks::protocol::{Event, ExecutorEvent, FrameworkEffect, Link};
use tokio::sync::{OnceCell, mpsc};

pub use self::executors::ExecutorStream;
pub(crate) use self::executors::endpoint;
pub use self::queue::Receiver;
pub use self::subscriptions::{Gateway, NotSubscribed, Subscription};
pub(crate) use self::views::node_ip;
use crate::service::Service;

/// The connections of schedulers, gateways and executors to this agent.
#[derive(Debug)]
pub(crate) struct Hub {
    /// It holds what the core emits while the store writes, which the tasks on this node bound.
    effects: mpsc::UnboundedSender<FrameworkEffect>,
    links: Shared<BTreeMap<Link, queue::Sender<Event>>>,
    executors: Shared<BTreeMap<JobId, queue::Sender<ExecutorEvent>>>,
    gateways: Shared<BTreeMap<String, Arc<Gateway>>>,
    endpoint: OnceCell<std::net::SocketAddr>,
    serve_executors: fn(&Service, tokio::net::TcpListener),
}

/// A value behind a lock that is never held across an await.
#[derive(Debug, Default)]
struct Shared<T>(Mutex<T>);

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) type Effects = mpsc::UnboundedReceiver<FrameworkEffect>;

impl Hub {
    pub(crate) fn new(
        serve_executors: fn(&Service, tokio::net::TcpListener),
    ) -> (Arc<Self>, Effects) {
        let (effects, receiver) = mpsc::unbounded_channel();
        let (links, executors, gateways) = Default::default();
        (
            Arc::new(Self {
                effects,
                links,
                executors,
                gateways,
                endpoint: OnceCell::new(),
                serve_executors,
            }),
            receiver,
        )
    }

    pub(crate) fn perform(&self, effect: FrameworkEffect) {
        let _shutting_down = self.effects.send(effect);
    }
}

/// Starts the background work, and returns the core's first framework input.
pub(crate) fn start(
    service: &Service,
    core: &starling_core::Core,
    effects: Effects,
) -> starling_core::effect::Input {
    let exists = |job: &JobId| core.state().job(job).is_some_and(|it| !it.removed);
    let (store, restore) = store::Store::open(&service.facts.data, exists);
    service.tasks.spawn(node::perform_effects(service.clone(), store, effects));
    service.tasks.spawn(
        service.stop.clone().run_until_cancelled_owned(apps::stop_duplicates(service.clone())),
    );
    service.tasks.spawn(reaper::run(service.clone()));
    service.tasks.spawn(executors::resume(service.clone()));
    starling_core::effect::Input::Framework(Box::new(restore))
}

/// What other members may ask.
pub(crate) fn routes() -> Router<Service> {
    Router::new()
        .route("/v1/local/frameworks/link", get(node::accept_link))
        .route("/v1/local/frameworks/offers", get(views::local_offers))
        .route("/v1/local/frameworks/sandboxes/{job}", post(sandbox::local))
}
