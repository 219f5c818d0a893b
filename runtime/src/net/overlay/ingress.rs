//! The listeners of the HTTP proxy. Its threads exist only while the cluster has a route.
//!
//! Invariant: connections, their buffers and their idle time are bounded, whatever a client does.

mod idle;
mod limit;
mod proxy;
mod routes;
mod upstream;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use self::idle::Idle;
use self::limit::Slots;
use self::proxy::{Client, Proxy};
pub use self::routes::check_certificate;
use self::routes::{Certificates, Routes};
use super::plan::Ingress;
use super::pools::{Pools, Unreachable};

const BACKLOG: u32 = 1024;
const BUFFER_BYTES: usize = 64 << 10;
const STREAMS_MAX: u32 = 128;
/// For the TLS handshake, and again for the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// For each later request's header, including the wait for it.
const KEEP_ALIVE: Duration = Duration::from_secs(75);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Listeners {
    runtime: Option<Runtime>,
    routes: watch::Sender<Arc<Routes>>,
    unreachable: watch::Sender<Unreachable>,
    slots: Slots,
    /// By port, and whether it speaks TLS.
    open: BTreeMap<(u16, bool), AbortHandle>,
}

impl Listeners {
    pub(super) fn new() -> Self {
        let (routes, slots) = (watch::Sender::default(), Slots::default());
        Self {
            runtime: None,
            routes,
            unreachable: watch::Sender::default(),
            slots,
            open: BTreeMap::new(),
        }
    }

    /// Requests in progress are not affected. Returns warnings.
    pub(super) fn update(
        &mut self,
        ingress: &Ingress,
        pools: &Pools,
        down: Unreachable,
    ) -> Vec<String> {
        self.unreachable.send_if_modified(|known| std::mem::replace(known, down) != *known);
        let (routes, mut warnings) = Routes::new(ingress, pools, &self.routes.borrow());
        self.routes.send_replace(Arc::new(routes));
        let wanted = ingress.listeners();
        self.open.iter().filter(|(it, _)| !wanted.contains(it)).for_each(|(_, it)| it.abort());
        self.open.retain(|it, _| wanted.contains(it));
        for (port, is_tls) in wanted {
            if !self.open.contains_key(&(port, is_tls))
                && let Err(error) = self.listen(port, is_tls)
            {
                warnings.push(format!("routes cannot listen on port {port}: {error}"));
            }
        }
        warnings
    }

    fn listen(&mut self, port: u16, is_tls: bool) -> io::Result<()> {
        let runtime = match &mut self.runtime {
            Some(runtime) => runtime,
            none => none.insert(
                tokio::runtime::Builder::new_multi_thread()
                    .thread_name("ingress")
                    .enable_all()
                    .build()?,
            ),
        };
        let _entered = runtime.enter();
        let listener = bind((Ipv6Addr::UNSPECIFIED, port).into())
            .or_else(|_| bind((Ipv4Addr::UNSPECIFIED, port).into()))?;
        let tls = is_tls
            .then(|| acceptor(self.routes.subscribe()))
            .transpose()
            .map_err(io::Error::other)?;
        let proxy = Arc::new(Proxy::new(self.routes.subscribe(), self.unreachable.subscribe()));
        let task = runtime.spawn(accept(listener, tls, proxy, self.slots.clone()));
        self.open.insert((port, is_tls), task.abort_handle());
        Ok(())
    }
}

fn bind(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = if at.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(at)?;
    socket.listen(BACKLOG)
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

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, proxy: Arc<Proxy>, slots: Slots) {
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
        tokio::spawn(handshake(Idle::new(stream, slot), tls.clone(), Arc::clone(&proxy), client));
    }
}

async fn handshake(
    stream: Idle<TcpStream>,
    tls: Option<TlsAcceptor>,
    proxy: Arc<Proxy>,
    client: Client,
) {
    let Some(tls) = tls else { return serve(stream, proxy, client).await };
    if let Ok(Ok(stream)) = timeout(FIRST_REQUEST_TIMEOUT, tls.accept(stream)).await {
        serve(stream, proxy, client).await;
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    proxy: Arc<Proxy>,
    client: Client,
) {
    let requested = Notify::new();
    let service = service_fn(|request| {
        requested.notify_one();
        let proxy = Arc::clone(&proxy);
        async move { Ok::<_, Infallible>(proxy.answer(client, request).await) }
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
        _ = &mut connection => {}
        first = timeout(FIRST_REQUEST_TIMEOUT, requested.notified()) => if first.is_ok() {
            let _ = connection.await;
        }
    }
}
