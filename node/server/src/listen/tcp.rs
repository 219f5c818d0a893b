//! The optional TCP listeners: HTTPS for `/v1` and the dashboard, Kubernetes, Mesos,
//! Marathon and ZooKeeper. The Docker socket is opened with them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware::from_fn_with_state;
use rustix::net::sockopt;
use starling_agent::event_loop::{TcpListeners, TcpRequest};
use starling_agent::peer::http::{HEADERS_FOR, serve, serve_with};
use starling_agent::service::Service;
use starling_api::types::Complaint;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::CancellationToken;

use super::connection::{Connection, Stream};
use crate::auth::certificate::Certificates;
use crate::auth::token::{Gate, authenticate};
use crate::kubernetes::{self, Audience};

/// Per listener.
const CONNECTIONS_MAX: usize = 1024;
/// A silent peer is probed after this long, and dropped if it has not answered after three times that.
const PROBE_AFTER: Duration = Duration::from_secs(10);

/// The two ends of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ends {
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
}

/// A socket that accepts connections until the token is cancelled.
pub(crate) struct Port(TcpListener, CancellationToken);

impl Port {
    /// One that is open as long as the agent runs.
    pub(crate) fn of(service: &Service, listener: TcpListener) -> Self {
        Self(listener, service.shutdown().clone())
    }
}

pub(super) fn bind(request: &TcpRequest) -> Result<TcpListeners, Complaint> {
    let options = &request.options;
    let (mut bound, mut addresses) = (BTreeMap::new(), BTreeMap::new());
    for (name, address) in options.listeners.iter().filter_map(|(name, it)| Some((name, (*it)?))) {
        let open = || {
            let listener = std::net::TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            std::io::Result::Ok((listener.local_addr()?, TcpListener::from_std(listener)?))
        };
        let (address, listener) = open().map_err(|error| {
            Complaint::new("listen", format!("cannot listen on {address}"))
                .because(error)
                .hint(format!("choose another address with --{name}-listen"))
        })?;
        addresses.insert(name.clone(), address);
        bound.insert(name.clone(), listener);
    }
    let mesos = addresses.get("mesos").or(request.open.get("mesos")).copied();
    if bound.contains_key("zk") && mesos.is_none() {
        let complaint =
            Complaint::new("listen", "--zk-listen has no Mesos listener to point clients to");
        return Err(complaint.hint("add --mesos-listen ADDR"));
    }
    let secured: Vec<_> =
        ["http", "kube"].iter().filter_map(|it| Some(addresses.get(*it)?.ip())).collect();
    let (tls, certificate) =
        (!secured.is_empty()).then(|| Certificates::open(request, &secured)).transpose()?.unzip();
    let docker = options.docker_socket.as_deref().filter(|it| it.as_os_str() != "off");
    let docker = docker
        .map(super::unix::bind)
        .transpose()
        .map_err(|it| it.hint("choose another path with --docker-socket"))?;
    let allows_anonymous = options.allow_anonymous.unwrap_or(false);
    let start = move |service: &Service, stop: &CancellationToken| {
        let mut take = |name: &str| Some(Port(bound.remove(name)?, stop.clone()));
        let gate = Gate { service: service.clone(), has_pages: false, allows_anonymous };
        if let Some((listener, tls)) = take("http").zip(tls.clone()) {
            let gate = Gate { service: service.clone(), has_pages: true, allows_anonymous: false };
            let api = crate::v1::router(service.clone(), Router::new())
                .layer(from_fn_with_state(gate, authenticate));
            serve_https(service, listener, tls, crate::dashboard::files().fallback_service(api));
        }
        if let Some((listener, tls)) = take("kube").zip(tls) {
            serve_https(service, listener, tls, kubernetes::router(service, Audience::Users));
        }
        docker.into_iter().for_each(|it| crate::docker::serve(service, it, None));
        take("mesos")
            .into_iter()
            .for_each(|it| serve_http(service, it, crate::mesos::router(&gate)));
        take("marathon")
            .into_iter()
            .for_each(|it| serve_http(service, it, crate::marathon::router(&gate)));
        if let Some((listener, mesos)) = take("zk").zip(mesos) {
            accept(service, listener, move |service, stream, ends| {
                crate::zookeeper::serve(service, stream, ends, mesos)
            });
        }
    };
    Ok(TcpListeners { addresses, certificate, start: Box::new(start) })
}

/// Serves the Kubernetes API to this node's pods. `pem` holds the certificate and its key.
pub(super) fn serve_pods(service: &Service, listener: TcpListener, pem: &str) {
    match Certificates::fixed(pem) {
        Ok(tls) => serve_https(
            service,
            Port::of(service, listener),
            tls,
            kubernetes::router(service, Audience::Pods),
        ),
        Err(error) => tracing::error!(%error, "cannot use the certificate of the API for pods"),
    }
}

fn serve_https(service: &Service, listener: Port, tls: Arc<Certificates>, router: Router) {
    accept(service, listener, move |service, stream, ends| {
        let connection = stream.supervise(&service, Duration::MAX);
        let (tls, router) = (tls.clone(), with_connection(&router, connection));
        async move {
            let handshake = async {
                let start =
                    LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
                let name = start.client_hello().server_name().map(str::to_lowercase);
                start.into_stream(tls.config(&service, ends.local.ip(), name).await).await
            };
            if let Ok(Ok(stream)) = tokio::time::timeout(HEADERS_FOR, handshake).await {
                serve(stream, router, ends, service.shutdown().clone()).await;
            }
        }
    });
}

/// Mesos clients keep an idle connection for their calls, and fail if it is closed. So only a
/// connection that has had no request admitted is closed.
pub(crate) fn serve_http(service: &Service, listener: Port, router: Router) {
    accept(service, listener, move |service, stream, ends| {
        let router = with_connection(&router, stream.supervise(&service, HEADERS_FOR));
        serve_with(stream, router, ends, service.shutdown().clone(), None)
    });
}

/// A layer on `router` itself would copy all of its routes.
fn with_connection(router: &Router, connection: Connection) -> Router {
    Router::new().fallback_service(router.clone()).layer(axum::Extension(connection))
}

fn accept<F: Future<Output = ()> + Send + 'static>(
    service: &Service,
    Port(listener, stop): Port,
    connect: impl Fn(Service, Stream, Ends) -> F + Send + Sync + 'static,
) {
    let (owner, room) = (service.clone(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    service.tracker().spawn(stop.run_until_cancelled_owned(async move {
        while let Ok(permit) = room.clone().acquire_owned().await {
            match listener
                .accept()
                .await
                .and_then(|(stream, peer)| Ok((configure(&stream, peer)?, stream)))
            {
                Ok((ends, stream)) => {
                    owner.tracker().spawn(connect(
                        owner.clone(),
                        Stream::new(stream, permit),
                        ends,
                    ));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }));
}

fn configure(stream: &TcpStream, peer: SocketAddr) -> std::io::Result<Ends> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, PROBE_AFTER)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_AFTER)?;
    sockopt::set_tcp_user_timeout(stream, 3 * PROBE_AFTER.as_millis() as u32)?;
    let plain = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
    Ok(Ends { local: plain(stream.local_addr()?), peer: plain(peer) })
}
