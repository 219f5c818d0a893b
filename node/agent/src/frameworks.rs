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
mod reservations;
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
use tokio::sync::mpsc;

pub use self::executors::{Executor, ExecutorStream};

pub use self::queue::Receiver;
pub use self::subscriptions::{Gateway, NotSubscribed, Subscription};

use crate::agent::Agent;
use crate::images::ImageManager;
use crate::jobs::JobManager;
use crate::tasks::Launcher;
use crate::volumes::VolumeManager;

/// This agent's side of Mesos frameworks and Marathon apps.
#[derive(Clone, Debug)]
pub(crate) struct Frameworks {
    agent: Agent,
    images: ImageManager,
    jobs: JobManager,
    volumes: VolumeManager,
    launcher: Launcher,
    hub: Arc<Hub>,
}

impl Frameworks {
    pub(crate) fn new(
        agent: &Agent,
        images: &ImageManager,
        jobs: &JobManager,
        volumes: &VolumeManager,
        launcher: &Launcher,
        hub: Arc<Hub>,
    ) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            jobs: jobs.clone(),
            volumes: volumes.clone(),
            launcher: launcher.clone(),
            hub,
        }
    }

    pub(crate) fn perform(&self, effect: FrameworkEffect) {
        self.hub.perform(effect);
    }
}

/// The connections of schedulers, gateways and executors to this agent.
#[derive(Debug)]
pub(crate) struct Hub {
    /// It holds what the core emits while the store writes, which the tasks on this node bound.
    effects: mpsc::UnboundedSender<FrameworkEffect>,
    links: Shared<BTreeMap<Link, queue::Sender<Event>>>,
    executors: Shared<BTreeMap<JobId, queue::Sender<ExecutorEvent>>>,
    gateways: Shared<BTreeMap<String, Arc<Gateway>>>,
    reserving: Shared<reservations::Reserving>,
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
    pub(crate) fn new() -> (Arc<Self>, Effects) {
        let (effects, receiver) = mpsc::unbounded_channel();
        let (links, executors, gateways, reserving) = Default::default();
        (Arc::new(Self { effects, links, executors, gateways, reserving }), receiver)
    }

    pub(crate) fn perform(&self, effect: FrameworkEffect) {
        let _shutting_down = self.effects.send(effect);
    }
}

/// Starts the background work, and returns the core's first framework input.
pub(crate) fn start(
    frameworks: &Frameworks,
    core: &starling_core::Core,
    effects: Effects,
) -> starling_core::effect::Input {
    let exists = |job: &JobId| core.state().job(job).is_some_and(|it| !it.removed);
    let (store, restore) = store::Store::open(&frameworks.agent.facts.data, exists);
    frameworks.agent.tasks.spawn(node::perform_effects(frameworks.clone(), store, effects));
    frameworks.agent.tasks.spawn(
        frameworks
            .agent
            .stop
            .clone()
            .run_until_cancelled_owned(apps::stop_duplicates(frameworks.clone())),
    );
    frameworks.agent.tasks.spawn(reaper::run(frameworks.clone()));
    frameworks.agent.tasks.spawn(executors::resume(frameworks.clone()));
    starling_core::effect::Input::Framework(Box::new(restore))
}

/// What other members may ask.
pub(crate) fn routes() -> Router<Frameworks> {
    Router::new()
        .route("/v1/local/frameworks/link", get(node::accept_link))
        .route("/v1/local/frameworks/offers", get(views::local_offers))
        .route(reservations::PATH, post(reservations::local))
        .route("/v1/local/frameworks/sandboxes/{job}", post(sandbox::local))
}
