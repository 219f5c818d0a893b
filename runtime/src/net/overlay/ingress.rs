//! The listeners of the HTTP proxy. Its threads start with the first route or held port.
//!
//! Invariant: connections, their buffers and their idle time are bounded, whatever a client does.

mod hold;
mod idle;
mod limit;
mod proxy;
mod routes;
mod upstream;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper::{Version, header};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use self::hold::HeldPorts;
use self::idle::Idle;
use self::limit::Slots;
use self::proxy::{Client, Proxy};
pub use self::routes::check_certificate;
use self::routes::{Certificates, Routes};
use super::handover::Sockets;
use super::plan::Plan;
use super::pools::{Pools, Unreachable};

const BUFFER_BYTES: usize = 64 << 10;
const STREAMS_MAX: u32 = 128;
/// For the TLS handshake, and again for the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// For each later request's header, including the wait for it.
const KEEP_ALIVE: Duration = Duration::from_secs(75);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// After a handover the routes are no longer updated, so idle connections stay only this long.
const IDLE_AFTER_HANDOVER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Serving,
    /// A connection closes after its next response. Closing it sooner could lose a request in transit.
    Draining,
    Closing,
}

pub(super) struct Listeners {
    phase: watch::Sender<Phase>,
    runtime: Option<Runtime>,
    routes: watch::Sender<Arc<Routes>>,
    unreachable: watch::Sender<Unreachable>,
    slots: Slots,
    /// By port, and whether it speaks TLS.
    open: BTreeMap<(u16, bool), AbortHandle>,
    held: HeldPorts,
}

impl Listeners {
    pub(super) fn new() -> Self {
        let (routes, slots) = (watch::Sender::default(), Slots::default());
        Self {
            phase: watch::Sender::default(),
            runtime: None,
            routes,
            unreachable: watch::Sender::default(),
            slots,
            open: BTreeMap::new(),
            held: HeldPorts::default(),
        }
    }

    /// Call it before the packet rules stop leading to the replicas of a held service.
    pub(super) fn hold(&mut self, plan: &Plan) {
        self.held.update(plan, &Pools::default());
        for port in self.held.unserved() {
            // Its clients are then refused, as they are without a replica.
            let _is_taken = self.runtime().and_then(|runtime| self.held.listen(port, &runtime));
        }
    }

    /// Requests in progress are not affected. Returns warnings.
    pub(super) fn update(
        &mut self,
        plan: &Plan,
        pools: &Pools,
        down: Unreachable,
        sockets: &mut Sockets,
    ) -> Vec<String> {
        self.unreachable.send_if_modified(|known| std::mem::replace(known, down) != *known);
        let (routes, mut warnings) = Routes::new(&plan.ingress, pools, &self.routes.borrow());
        self.routes.send_replace(Arc::new(routes));
        self.held.update(plan, pools);
        let wanted = plan.ingress.listeners();
        for ((port, _), task) in self.open.extract_if(.., |key, _| !wanted.contains(key)) {
            task.abort();
            sockets.close(port);
        }
        for (port, is_tls) in wanted {
            if !self.open.contains_key(&(port, is_tls))
                && let Err(error) = self.listen(port, is_tls, sockets)
            {
                warnings.push(format!("routes cannot listen on port {port}: {error}"));
            }
        }
        warnings
    }

    pub(super) fn stop_accepting(&mut self) {
        std::mem::take(&mut self.open).values().for_each(AbortHandle::abort);
        self.held.stop_accepting();
        self.phase.send_replace(Phase::Draining);
    }

    pub(super) async fn close_idle(&self) {
        sleep(IDLE_AFTER_HANDOVER).await;
        self.phase.send_replace(Phase::Closing);
    }

    pub(super) fn has_connections(&self) -> bool {
        !self.slots.is_empty() || self.held.has_connections()
    }

    fn runtime(&mut self) -> io::Result<Handle> {
        let runtime = match &mut self.runtime {
            Some(runtime) => runtime,
            none => none.insert(
                tokio::runtime::Builder::new_multi_thread()
                    .thread_name("ingress")
                    .enable_all()
                    .build()?,
            ),
        };
        Ok(runtime.handle().clone())
    }

    fn listen(&mut self, port: u16, is_tls: bool, sockets: &mut Sockets) -> io::Result<()> {
        let runtime = self.runtime()?;
        let _entered = runtime.enter();
        let listener = sockets
            .tcp((Ipv6Addr::UNSPECIFIED, port).into())
            .or_else(|_| sockets.tcp((Ipv4Addr::UNSPECIFIED, port).into()))?;
        let tls = is_tls
            .then(|| acceptor(self.routes.subscribe()))
            .transpose()
            .map_err(io::Error::other)?;
        let proxy = Arc::new(Proxy::new(self.routes.subscribe(), self.unreachable.subscribe()));
        let task =
            runtime.spawn(accept(listener, tls, proxy, self.slots.clone(), self.phase.subscribe()));
        self.open.insert((port, is_tls), task.abort_handle());
        Ok(())
    }
}

fn acceptor(routes: watch::Receiver<Arc<Routes>>) -> Result<TlsAcceptor, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config =
        builder.with_no_client_auth().with_cert_resolver(Arc::new(Certificates(routes)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}

async fn accept(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    proxy: Arc<Proxy>,
    slots: Slots,
    phase: watch::Receiver<Phase>,
) {
    loop {
        // New connections wait in the backlog meanwhile.
        while slots.is_full() {
            sleep(ACCEPT_PAUSE).await;
        }
        let Ok((stream, from)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let client = Client { address: from.ip().to_canonical(), is_tls: tls.is_some() };
        let Some(slot) = slots.take(client.address) else { continue };
        // A connection outlives its listener; the slots bound their number.
        tokio::spawn(handshake(
            Idle::new(stream, slot),
            tls.clone(),
            Arc::clone(&proxy),
            client,
            phase.clone(),
        ));
    }
}

async fn handshake(
    stream: Idle<TcpStream>,
    tls: Option<TlsAcceptor>,
    proxy: Arc<Proxy>,
    client: Client,
    phase: watch::Receiver<Phase>,
) {
    let Some(tls) = tls else { return serve(stream, proxy, client, phase).await };
    if let Ok(Ok(stream)) = timeout(FIRST_REQUEST_TIMEOUT, tls.accept(stream)).await {
        serve(stream, proxy, client, phase).await;
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    proxy: Arc<Proxy>,
    client: Client,
    phase: watch::Receiver<Phase>,
) {
    let (requested, mut closing) = (Notify::new(), phase.clone());
    let service = service_fn(|request| {
        requested.notify_one();
        let (proxy, is_last) = (Arc::clone(&proxy), *phase.borrow() != Phase::Serving);
        async move {
            let mut reply = proxy.answer(client, request).await;
            if is_last && reply.version() < Version::HTTP_2 && !reply.status().is_informational() {
                reply
                    .headers_mut()
                    .insert(header::CONNECTION, header::HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(reply)
        }
    });
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(KEEP_ALIVE)
        .max_buf_size(BUFFER_BYTES);
    server
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_send_buf_size(BUFFER_BYTES);
    let mut connection =
        std::pin::pin!(server.serve_connection_with_upgrades(TokioIo::new(stream), service));
    tokio::select! {
        _ = &mut connection => return,
        first = timeout(FIRST_REQUEST_TIMEOUT, requested.notified()) => if first.is_err() {
            return;
        }
    }
    tokio::select! {
        _ = &mut connection => return,
        _ = closing.wait_for(|phase| *phase == Phase::Closing) => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = connection.await;
}
