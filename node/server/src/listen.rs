//! The listeners: a Unix socket for local users, QUIC for operators, and TCP for token holders.

pub(crate) mod connection;
mod quic;
pub(crate) mod tcp;
pub(crate) mod unix;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use starling_agent::event_loop::Frontend;
use starling_agent::peer::http::serve;
use starling_agent::service::members::local_routes;
use starling_agent::service::{Principal, Service};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixListener;

/// How often the credential of an open connection is checked. The manual promises 2 s.
const RECHECK_EVERY: Duration = Duration::from_millis(500);

/// Serves the `/v1` API on both listeners.
pub const FRONTEND: Frontend = Frontend {
    bind_local: unix::bind,
    bind_operators: quic::bind,
    start,
    bind_tcp: tcp::bind,
    serve_executors: crate::mesos::executor::serve,
    serve_pods: tcp::serve_pods,
    serve_api,
    serve_docker: |service, socket, principal| {
        crate::docker::serve(service, socket, Some(principal))
    },
};

fn start(service: &Service, socket: UnixListener, operators: quinn::Endpoint) {
    service.tracker().spawn(unix::unix(socket, Routes::new(service.clone())));
    service.tracker().spawn(quic::serve(operators, service.clone()));
}

fn serve_api(service: &Service, socket: UnixListener, caller: Principal) {
    let (own, routes) = (service.clone(), Routes::new(service.clone()));
    service.tracker().spawn(async move {
        unix::accept(socket, &own, true, |stream, _| {
            connect(stream, routes.clone(), caller.clone())
        })
        .await;
    });
}

/// The router, built on first use so that an idle agent does not hold it in memory.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    service: Service,
    router: Arc<OnceLock<Router>>,
}

impl Routes {
    fn new(service: Service) -> Self {
        Self { service, router: Arc::default() }
    }
}

/// Serves one connection of an identified caller.
async fn connect(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    Routes { service, router }: Routes,
    principal: Principal,
) {
    let stop = service.shutdown().clone();
    let router =
        router.get_or_init(|| crate::v1::router(service.clone(), local_routes(&service))).clone();
    serve(stream, router, principal, stop).await;
}
