//! The routes that members call on each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use axum::extract::{Request, State};

use axum::Router;
use axum::http::Method;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use gossip::PeerStream;
use gossip_core::id::NodeId;
use starling_api::types::Complaint;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::Instrument as _;

use super::{Parts, Service, describing, forward, local, sessions};
use crate::error::{ErrorKind, ServiceError};
use crate::images::{chunks, fetching, manage, stretches};
use crate::jobs::{forecast, grants, host_needs, host_paths, tasks};
use crate::peer::host_ports;
use crate::peer::http::{BODY_BYTES_MAX, Member, no_such_method, no_such_route, serve};

/// The most connections of one member at once: two of its users following the output of
/// as many tasks here as one may.
const MEMBER_CONNECTIONS_MAX: usize = 128;

/// Turns of members, each with its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns(Arc<Mutex<BTreeMap<NodeId, Arc<Semaphore>>>>);

impl Turns {
    fn take(&self, member: NodeId) -> Option<OwnedSemaphorePermit> {
        let mut members = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = || Arc::new(Semaphore::new(MEMBER_CONNECTIONS_MAX));
        Arc::clone(members.entry(member).or_insert_with(fresh)).try_acquire_owned().ok()
    }
}

/// The routers, each made when it is first needed: that takes longer than most requests do.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    service: Service,
    turns: Turns,
    of_members: Arc<OnceLock<Router>>,
}

impl Routes {
    pub(crate) fn new(service: Service) -> Self {
        Self { service, turns: Turns::default(), of_members: Arc::default() }
    }
}

/// Serves one stream that a member opened: only what members may ask.
pub(crate) async fn member(from: NodeId, stream: PeerStream, routes: Routes) {
    let Routes { service, turns, of_members } = routes;
    let Some(_permit) = turns.take(from) else {
        tracing::warn!(peer = %from.short(), "too many concurrent requests from a member");
        return;
    };
    let stop = service.parts.agent.stop.clone();
    let router = of_members.get_or_init(|| member_router(service));
    serve(stream, router.clone(), Member(from), stop).await;
}

/// What other members may ask.
fn member_router(service: Service) -> Router {
    local_routes(&service)
        .layer(from_fn_with_state(service.clone(), finish))
        .fallback(no_such_route)
        .method_not_allowed_fallback(no_such_method)
        .layer(axum::extract::DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(service)
}

pub fn local_routes(service: &Service) -> Router<Service> {
    let Parts {
        agent, images, volumes, network, jobs, frameworks, backups, problems, alerts, ..
    } = &*service.parts;
    Router::new()
        .route("/v1/local/opinion/{job}", get(local::opinion))
        .route("/v1/local/estimate", post(forecast::local).with_state(jobs.clone()))
        .route("/v1/local/node", post(describing::local))
        .route(super::certificates::PATH, get(super::certificates::local))
        .route("/v1/local/fetches", get(fetching::local).with_state(images.clone()))
        .route("/v1/local/logs/{tender}/{index}", get(local::logs))
        .route("/v1/local/tasks/{tender}/{index}/session", get(sessions::local))
        .route(
            "/v1/local/tasks/{tender}/{index}/{verb}",
            get(tasks::local_look).post(tasks::local_act).with_state(jobs.clone()),
        )
        .route(
            crate::usage::confirm::PATH,
            post(crate::usage::confirm::answer).with_state(agent.clone()),
        )
        .route(host_needs::PATH, post(host_needs::local).with_state(agent.clone()))
        .route(host_paths::PATH, post(host_paths::local))
        .route(crate::projects::docker::PATH, post(crate::projects::docker::local))
        .route(grants::PATH, post(grants::local).with_state(agent.clone()))
        .route(
            "/v1/local/tasks/{tender}/{index}/limits",
            post(tasks::local_limits).with_state(jobs.clone()),
        )
        .route(
            "/v1/local/tasks/{tender}/{index}/pre-stop",
            post(tasks::local_pre_stop).with_state(jobs.clone()),
        )
        .route(host_ports::PATH, post(host_ports::local))
        .merge(manage::local_routes().with_state(images.clone()))
        .merge(chunks::local_routes().with_state(images.clone()))
        .merge(stretches::local_routes().with_state(images.clone()))
        .merge(crate::objects::projects::sequencer::routes().with_state(agent.clone()))
        .merge(crate::volumes::routes().with_state(volumes.clone()))
        .merge(crate::maintenance::routes().with_state(agent.clone()))
        .route(
            crate::volumes::mirrors::tiebreaker::PATH,
            post(crate::volumes::mirrors::tiebreaker::called),
        )
        .merge(crate::upgrades::routes().with_state(service.parts.upgrades.clone()))
        .merge(crate::backups::routes().with_state(backups.clone()))
        .merge(crate::frameworks::routes().with_state(frameworks.clone()))
        .merge(crate::monitoring::routes(agent, problems, alerts))
        .merge(crate::network::routes().with_state(network.clone()))
        .route("/v1/local/network/forward/{tender}/{index}", get(forward::local))
}

/// Does what changes something to its end, though whoever asked may leave: half of a change
/// is worse than all or nothing of it. What only looks ends with whoever looks.
pub async fn finish(State(service): State<Service>, request: Request, next: Next) -> Response {
    if request.method() == Method::GET {
        return next.run(request).await;
    }
    let done = service.parts.agent.tasks.spawn(next.run(request).in_current_span()).await;
    done.unwrap_or_else(|died| {
        let complaint = Complaint::new("internal", "the operation did not complete").because(died);
        ServiceError::new(ErrorKind::Internal, complaint).into_response()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_cannot_take_the_turns_of_another() {
        let (greedy, modest) = (NodeId::new([1; 32]), NodeId::new([2; 32]));
        let turns = Turns::default();
        let held: Vec<_> = std::iter::from_fn(|| turns.take(greedy)).collect();
        assert_eq!(held.len(), MEMBER_CONNECTIONS_MAX);
        assert!(turns.take(modest).is_some());
        drop(held);
        assert!(turns.take(greedy).is_some());
    }
}
