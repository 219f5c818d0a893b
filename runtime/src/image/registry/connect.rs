//! Makes connections: names to addresses, addresses to a stream, the stream to TLS.
//!
//! Addresses are tried one after the other, each next one a little after the one before it,
//! so that a machine whose IPv6 leads nowhere does not wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::proxy::{self, Proxies, Proxy};
use super::url::{Allowed, Reach, Server, reach};
use super::verifier::Verifier;
use super::{RegistryError, RegistryOptions, Speak};

/// Addresses of one name that are tried.
const ADDRESSES_MAX: usize = 16;

/// How long one address is ahead of the next.
const AHEAD: Duration = Duration::from_millis(250);

/// How long to resolve a name that the proxy will resolve too. Behind one, DNS may not answer.
const PROXIED_LOOKUP: Duration = Duration::from_secs(2);

/// What both kinds of connection are.
pub(super) trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// Makes connections as one set of options wants them.
#[derive(Debug)]
pub(super) struct Connector {
    within: Duration,
    authorities: Vec<PathBuf>,
    pub(super) proxies: Proxies,
    /// Where each server was at its first connection. Later DNS answers cannot change this.
    reached: Mutex<BTreeMap<Server, Reach>>,
    /// Read when the first TLS connection is made, once.
    tls: OnceCell<Arc<ClientConfig>>,
}

impl Connector {
    pub(super) fn new(options: &RegistryOptions) -> Self {
        let authorities = options.authorities.clone();
        Self {
            within: options.patience.connect,
            authorities,
            proxies: options.proxies.clone(),
            reached: Mutex::default(),
            tls: OnceCell::new(),
        }
    }

    /// The reach of the address at which a server was first connected to directly.
    pub(super) fn reach_of(&self, server: &Server) -> Option<Reach> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner).get(server).copied()
    }

    /// A connection, over TLS if the server is to be spoken with so. Addresses that are not
    /// allowed are not connected to.
    pub(super) async fn connect(
        &self,
        server: &Server,
        allowed: Allowed,
    ) -> Result<Box<dyn Wire>, RegistryError> {
        let wire = match self.proxies.select(server)? {
            None => self.direct(server, allowed).await?,
            Some(proxy) => {
                check_proxied(server, allowed).await?;
                self.through(&proxy, server).await?
            }
        };
        self.secure(wire, server).await
    }

    fn timed_out(&self, server: &Server, what: &'static str) -> RegistryError {
        RegistryError::TimedOut { host: server.authority(), what, after: self.within }
    }

    async fn direct(
        &self,
        server: &Server,
        allowed: Allowed,
    ) -> Result<Box<dyn Wire>, RegistryError> {
        let stream = timeout(self.within, dial(server, allowed)).await;
        let stream = stream.map_err(|_elapsed| self.timed_out(server, "accept a connection"))??;
        let found = stream.peer_addr().map_or(Reach::Wide, |address| reach(address.ip()));
        let mut reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        reached.entry(server.clone()).or_insert(found);
        Ok(Box::new(stream))
    }

    async fn through(
        &self,
        proxy: &Proxy,
        server: &Server,
    ) -> Result<Box<dyn Wire>, RegistryError> {
        let failed = |error: RegistryError| proxy::failed(server, error);
        let wire = self.direct(&proxy.server, Allowed::Any).await.map_err(failed)?;
        let wire = self.secure(wire, &proxy.server).await.map_err(failed)?;
        if server.speak == Speak::Plain {
            return Ok(wire);
        }
        match timeout(self.within, proxy.tunnel(wire, server)).await {
            Ok(tunnel) => tunnel.map_err(|error| proxy::failed(server, error)),
            Err(_elapsed) => Err(failed(self.timed_out(&proxy.server, "answer CONNECT"))),
        }
    }

    /// Adds TLS, unless the server uses plain HTTP.
    async fn secure(
        &self,
        stream: Box<dyn Wire>,
        server: &Server,
    ) -> Result<Box<dyn Wire>, RegistryError> {
        if server.speak == Speak::Plain {
            return Ok(stream);
        }
        let config = self.tls.get_or_try_init(|| self.trusted(server)).await?;
        let bad = |source: io::Error| refused_tls(server, source);
        let name = ServerName::try_from(server.host.clone());
        let name = name.map_err(|error| bad(io::Error::other(error)))?;
        let shaking = TlsConnector::from(Arc::clone(config)).connect(name, stream);
        let shaken = timeout(self.within, shaking).await;
        let shaken = shaken.map_err(|_elapsed| self.timed_out(server, "speak TLS"))?;
        Ok(Box::new(shaken.map_err(bad)?))
    }

    async fn trusted(&self, server: &Server) -> Result<Arc<ClientConfig>, RegistryError> {
        let (files, host) = (self.authorities.clone(), server.authority());
        let reading = tokio::task::spawn_blocking(move || read_trusted(&files, &host));
        match reading.await {
            Ok(config) => config,
            Err(error) => Err(refused_tls(server, error.into())),
        }
    }
}

/// Whom to trust: the system's authorities, and those in these files. Blocks.
fn read_trusted(files: &[PathBuf], host: &str) -> Result<Arc<ClientConfig>, RegistryError> {
    let mut roots = RootCertStore::empty();
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    // A system may keep certificates that nobody can read; those that can be are enough.
    roots.add_parsable_certificates(trusted.iter().cloned());
    for path in files {
        let bad = |source| RegistryError::Authorities { path: path.clone(), source };
        let certificates = CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .map_err(|error| bad(io::Error::other(error)))?;
        trusted.extend_from_slice(&certificates);
        let (added, _) = roots.add_parsable_certificates(certificates);
        if added == 0 {
            return Err(bad(io::Error::other("it holds no certificate")));
        }
    }
    if roots.is_empty() {
        return Err(RegistryError::NoAuthorities { host: host.to_owned() });
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let standard =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()
            .map_err(|error| RegistryError::Tls {
                host: host.to_owned(),
                source: io::Error::other(error),
            })?;
    let verifier = Arc::new(Verifier { standard, trusted });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| RegistryError::Tls {
            host: host.to_owned(),
            source: io::Error::other(error),
        })?;
    let mut config =
        config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn refused_tls(server: &Server, source: io::Error) -> RegistryError {
    let cause = source.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    let host = server.authority();
    match cause {
        Some(rustls::Error::InvalidMessage(_)) => RegistryError::NoTls { host },
        _ => RegistryError::Tls { host, source },
    }
}

fn forbidden_address(server: &Server) -> RegistryError {
    RegistryError::Forbidden {
        host: server.host.clone(),
        to: server.authority(),
        why: "which is a loopback or link-local address",
    }
}

/// Applies the address rules to a proxied server, as far as its name resolves here.
async fn check_proxied(server: &Server, allowed: Allowed) -> Result<(), RegistryError> {
    if allowed == Allowed::Any {
        return Ok(());
    }
    let lookup = tokio::net::lookup_host((server.host.as_str(), server.port));
    let Ok(Ok(mut found)) = timeout(PROXIED_LOOKUP, lookup).await else { return Ok(()) };
    if found.all(|address| allowed.has(address.ip())) {
        Ok(())
    } else {
        Err(forbidden_address(server))
    }
}

async fn dial(server: &Server, allowed: Allowed) -> Result<TcpStream, RegistryError> {
    let host = &server.host;
    let found = tokio::net::lookup_host((host.as_str(), server.port)).await;
    let found = found.map_err(|source| RegistryError::NoHost { host: host.clone(), source })?;
    let found: BTreeSet<SocketAddr> = found.take(ADDRESSES_MAX).collect();
    let mut forbidden = false;
    let mut left = interleave(found.into_iter().filter(|address| {
        let has = allowed.has(address.ip());
        forbidden |= !has;
        has
    }))
    .into_iter();
    let mut tries = JoinSet::new();
    let mut last = None;
    loop {
        if let Some(address) = left.next() {
            tries.spawn(TcpStream::connect(address));
        }
        let more = left.len() > 0;
        let done = tokio::select! {
            done = tries.join_next() => done,
            () = sleep(AHEAD), if more => continue,
        };
        match done {
            Some(Ok(Ok(stream))) => {
                // Requests are whole when they are written.
                let _ = stream.set_nodelay(true);
                return Ok(stream);
            }
            Some(Ok(Err(error))) => last = Some(error),
            Some(Err(error)) => last = Some(error.into()),
            None if more => {}
            None => break,
        }
    }
    Err(match last {
        None if forbidden => forbidden_address(server),
        last => RegistryError::Unreachable {
            host: server.authority(),
            source: last.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()),
        },
    })
}

/// Both families in turns, the newer first.
fn interleave(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let (old, new): (Vec<_>, Vec<_>) = addresses.partition(SocketAddr::is_ipv4);
    let mut turns = Vec::with_capacity(old.len() + new.len());
    let (mut old, mut new) = (old.into_iter(), new.into_iter());
    loop {
        match (new.next(), old.next()) {
            (None, None) => return turns,
            (six, four) => turns.extend(six.into_iter().chain(four)),
        }
    }
}
