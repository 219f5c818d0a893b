//! Sends the requests of one pull or push, with timeouts and size limits.
//!
//! Invariant: no connection is made to an address that is not [`Allowed`]. Names are checked in
//! the resolver, so the address that was checked is the one that is used. Literal addresses never
//! reach a resolver, and are checked before it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Frame;
use hyper::{HeaderMap, Method, StatusCode};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, Response};
use rustls::ClientConfig;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::timeout;

use super::url::{Allowed, Reach, Server, Url, reach};
use super::{Patience, RegistryError, RegistryOptions, Speak, verifier};
use crate::http::{self, Proxies, Trust, find_cause, proxy_failure, root_cause};

/// Idle connections to one server: one more than a pull uses at a time.
const IDLE_MAX: usize = 4;

/// How many addresses of one name are tried. They share the time for a connection.
const ADDRESSES_MAX: usize = 16;

/// The time for a whole document, which has a few MiB at most.
const WHOLE_WITHIN: Duration = Duration::from_secs(60);

/// The pieces of an upload, or the reason why there are no more.
pub(super) type Pieces = mpsc::Receiver<io::Result<Bytes>>;

/// The body of a request.
#[derive(Debug)]
pub(super) enum Content {
    Whole(Bytes),
    /// It can be sent only once, and ends with the channel.
    Stream(Pieces),
}

/// The connections of one pull or push.
#[derive(Debug)]
pub(super) struct Transport {
    patience: Patience,
    authorities: Vec<PathBuf>,
    certificates: String,
    proxies: Proxies,
    /// Read before the first TLS connection.
    tls: OnceCell<ClientConfig>,
    pools: Mutex<BTreeMap<(Server, Allowed), Client>>,
    /// Where each server was at its first response. Later DNS answers cannot change this.
    reached: Mutex<BTreeMap<Server, Reach>>,
}

/// Where one request goes.
struct Target<'a> {
    server: &'a Server,
    url: reqwest::Url,
    proxy: Option<reqwest::Url>,
    allowed: Allowed,
}

impl Transport {
    pub(super) fn new(options: &RegistryOptions) -> Self {
        Self {
            patience: options.patience.clone(),
            authorities: options.authorities.clone(),
            certificates: options.certificates.clone(),
            proxies: options.proxies.clone(),
            tls: OnceCell::new(),
            pools: Mutex::default(),
            reached: Mutex::default(),
        }
    }

    /// The reach of a server that has responded. A proxied one is [`Reach::Wide`].
    pub(super) fn reach_of(&self, server: &Server) -> Option<Reach> {
        locked(&self.reached).get(server).copied()
    }

    /// Sends a request and waits for the head of its response.
    pub(super) async fn send(
        &self,
        method: &Method,
        url: &Url,
        allowed: Allowed,
        headers: HeaderMap,
        content: Content,
    ) -> Result<(StatusCode, HeaderMap, Body), RegistryError> {
        let target = self.target(url, allowed)?;
        let request = |client: Client, body: reqwest::Body| {
            let request = client.request(method.clone(), target.url.clone());
            request.headers(headers.clone()).body(body).send()
        };
        let (head, mut upload) = (self.patience.head, None);
        let outcome = match content {
            Content::Whole(bytes) => {
                let may_reuse = self.reach_of(target.server).is_some();
                let client = self.pool(&target).await?;
                match timeout(head, request(client, bytes.clone().into())).await.ok() {
                    // The server may have closed an idle connection just now.
                    Some(Err(error)) if may_reuse && !error.is_connect() => {
                        let client = self.client(&target, 0).await?;
                        timeout(head, request(client, bytes.into())).await.ok()
                    }
                    outcome => outcome,
                }
            }
            Content::Stream(pieces) => {
                let own = Arc::new(Upload { pieces: Mutex::new(pieces), sent: AtomicU64::new(0) });
                let client = self.client(&target, 0).await?;
                let body = reqwest::Body::wrap(UploadBody(Arc::downgrade(&own)));
                let outcome = own.while_progressing(head, request(client, body)).await;
                upload = Some(own);
                outcome
            }
        };
        let host = target.server.authority();
        let Some(outcome) = outcome else {
            return Err(RegistryError::TimedOut { host, what: "answer", after: head });
        };
        let mut response = outcome.map_err(|error| self.explain(error, &target))?;
        let peer = response.remote_addr().filter(|_| target.proxy.is_none());
        let found = peer.map_or(Reach::Wide, |peer| reach(peer.ip()));
        locked(&self.reached).entry(target.server.clone()).or_insert(found);
        let (status, headers) = (response.status(), std::mem::take(response.headers_mut()));
        let upload = upload.filter(|_| !status.is_success());
        let body = Body { response, host, silence: self.patience.silence, _upload: upload };
        Ok((status, headers, body))
    }

    fn target<'a>(&self, url: &'a Url, allowed: Allowed) -> Result<Target<'a>, RegistryError> {
        let server = &url.server;
        let url = url.normalized().ok_or_else(|| RegistryError::NoHost {
            host: server.host.clone(),
            source: io::ErrorKind::InvalidInput.into(),
        })?;
        if http::literal_address(&url).is_some_and(|address| !allowed.has(address)) {
            return Err(forbidden(server));
        }
        let proxy = self.proxies.select(&url).map_err(|error| RegistryError::Proxy {
            host: server.authority(),
            source: io::Error::other(error),
        })?;
        Ok(Target { server, url, proxy, allowed })
    }

    /// The client that keeps idle connections to the target.
    async fn pool(&self, target: &Target<'_>) -> Result<Client, RegistryError> {
        let key = (target.server.clone(), target.allowed);
        let known = locked(&self.pools).get(&key).cloned();
        if let Some(client) = known {
            return Ok(client);
        }
        let client = self.client(target, IDLE_MAX).await?;
        Ok(locked(&self.pools).entry(key).or_insert(client).clone())
    }

    /// A new client, whose first request therefore gets a new connection.
    async fn client(&self, target: &Target<'_>, idle_max: usize) -> Result<Client, RegistryError> {
        let (proxy, allowed) = (target.proxy.as_ref(), target.allowed);
        // The proxy resolves the name itself, so the rules apply only as far as it resolves here.
        if proxy.is_some() && allowed != Allowed::Any {
            let addresses = http::proxied_addresses(&target.url).await;
            if !addresses.into_iter().all(|address| allowed.has(address)) {
                return Err(forbidden(target.server));
            }
        }
        let resolver = Resolver(if proxy.is_some() { Allowed::Any } else { allowed });
        let tls = self.tls_config(target).await?;
        let client = http::builder(tls, proxy).and_then(|builder| {
            let builder = builder.dns_resolver(resolver).pool_max_idle_per_host(idle_max);
            builder.connect_timeout(self.patience.connect).build()
        });
        client.map_err(|error| self.explain(error, target))
    }

    /// Plain HTTP works on a host that has no certificates.
    async fn tls_config(&self, target: &Target<'_>) -> Result<ClientConfig, RegistryError> {
        let failed = |source| RegistryError::Tls { host: target.server.authority(), source };
        let is_proxy_secure = target.proxy.as_ref().is_some_and(|url| url.scheme() == "https");
        if target.server.speak == Speak::Plain && !is_proxy_secure {
            return Trust::empty().client_config().map_err(|error| failed(io::Error::other(error)));
        }
        let (files, pem, host) =
            (self.authorities.clone(), self.certificates.clone(), target.server.authority());
        let read = async move {
            let read =
                tokio::task::spawn_blocking(move || verifier::client_config(&files, &pem, &host));
            read.await.unwrap_or_else(|error| Err(failed(io::Error::from(error))))
        };
        self.tls.get_or_try_init(|| read).await.cloned()
    }

    fn explain(&self, error: reqwest::Error, target: &Target<'_>) -> RegistryError {
        let (server, host) = (target.server, target.server.authority());
        if let Some(failure) = proxy_failure(&error, &target.url, target.proxy.as_ref()) {
            return RegistryError::Proxy { host, source: io::Error::other(failure) };
        }
        if !error.is_connect() {
            return broke(host, error);
        }
        match find_cause::<rustls::Error>(&error) {
            Some(rustls::Error::InvalidMessage(_)) => RegistryError::NoTls { host },
            Some(_) => RegistryError::Tls { host, source: source_of(error) },
            None if find_cause::<NoAllowedAddress>(&error).is_some() => forbidden(server),
            None if error.is_dns() => {
                RegistryError::NoHost { host: server.host.clone(), source: source_of(error) }
            }
            None if error.is_timeout() => {
                let (what, after) = ("accept a connection", self.patience.connect);
                RegistryError::TimedOut { host, what, after }
            }
            None => RegistryError::Unreachable { host, source: source_of(error) },
        }
    }
}

/// Resolves a name to those of its addresses that are allowed.
struct Resolver(Allowed);

#[derive(Debug, thiserror::Error)]
#[error("the name has no allowed address")]
struct NoAllowedAddress;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(resolve(name, self.0))
    }
}

async fn resolve(
    name: Name,
    allowed: Allowed,
) -> Result<Addrs, Box<dyn std::error::Error + Send + Sync>> {
    let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
    let found: Vec<SocketAddr> =
        found.filter(|address| allowed.has(address.ip())).take(ADDRESSES_MAX).collect();
    if found.is_empty() {
        return Err(NoAllowedAddress.into());
    }
    Ok(Box::new(found.into_iter()))
}

/// A streamed request body. Dropping it stops the packer, even if the connection is stalled.
#[derive(Debug)]
struct Upload {
    pieces: Mutex<Pieces>,
    sent: AtomicU64,
}

impl Upload {
    /// Waits for `work`, but no longer than `limit` without a piece being sent.
    async fn while_progressing<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let before = self.sent.load(Ordering::Relaxed);
            let outcome = timeout(limit, work.as_mut()).await.ok();
            if outcome.is_some() || self.sent.load(Ordering::Relaxed) == before {
                return outcome;
            }
        }
    }
}

/// The connection's handle on an [`Upload`]. The connection's task can outlive the request.
struct UploadBody(Weak<Upload>);

impl hyper::body::Body for UploadBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(upload) = self.0.upgrade() else {
            return Poll::Ready(Some(Err(io::ErrorKind::BrokenPipe.into())));
        };
        let piece = ready!(locked(&upload.pieces).poll_recv(context));
        upload.sent.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(piece.map(|piece| piece.map(Frame::data)))
    }
}

/// The body of a response.
#[derive(Debug)]
pub(super) struct Body {
    response: Response,
    host: String,
    silence: Duration,
    /// A refused upload. Ending it closes the connection, so it lasts until the refusal is read.
    _upload: Option<Arc<Upload>>,
}

impl Body {
    /// The next bytes, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, RegistryError> {
        let next = timeout(self.silence, self.response.chunk()).await;
        let (what, after) = ("send more data", self.silence);
        next.map_err(|_elapsed| RegistryError::TimedOut { host: self.host.clone(), what, after })?
            .map_err(|error| broke(self.host.clone(), error))
    }

    /// A whole document, which must have at most `max` bytes and arrive in time.
    pub(super) async fn whole(
        mut self,
        what: &'static str,
        max: usize,
    ) -> Result<Vec<u8>, RegistryError> {
        let read = timeout(WHOLE_WITHIN, self.collect(what, max)).await;
        let (host, what) = (self.host, "complete the response");
        read.map_err(|_elapsed| RegistryError::TimedOut { host, what, after: WHOLE_WITHIN })?
    }

    async fn collect(&mut self, what: &'static str, max: usize) -> Result<Vec<u8>, RegistryError> {
        let mut bytes = Vec::new();
        while let Some(piece) = self.next().await? {
            if bytes.len() + piece.len() > max {
                let host = self.host.clone();
                return Err(RegistryError::TooLong { host, what, max: max as u64 });
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// An optional body, which is empty if it is long or slow. Reading it frees the connection.
    pub(super) async fn little(self, max: usize) -> Vec<u8> {
        let soon = self.silence;
        match timeout(soon, self.whole("an answer", max)).await {
            Ok(Ok(bytes)) => bytes,
            _ => Vec::new(),
        }
    }

    /// The length, if the server announced it.
    pub(super) fn length(&self) -> Option<u64> {
        self.response.content_length()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn source_of(error: reqwest::Error) -> io::Error {
    io::Error::other(root_cause(error))
}

fn broke(host: String, error: reqwest::Error) -> RegistryError {
    if find_cause::<hyper::Error>(&error).is_some_and(hyper::Error::is_parse) {
        return RegistryError::NotARegistry { host, why: "its response is not HTTP".to_owned() };
    }
    RegistryError::Broke { host, source: source_of(error) }
}

fn forbidden(server: &Server) -> RegistryError {
    RegistryError::Forbidden {
        host: server.host.clone(),
        to: server.authority(),
        why: "which is a loopback or link-local address",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_remote_registry_cannot_lead_to_loopback_by_any_spelling() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("set");
        let port = listener.local_addr().expect("an address").port();
        let transport = Transport::new(&RegistryOptions::default());
        for host in ["localhost", "127.0.0.1", "0x7f.1", "2130706433", "[::ffff:127.0.0.1]"] {
            let url = Url::parse(&format!("http://{host}:{port}/")).expect(host);
            let (allowed, content) = (Allowed::As(Reach::Wide), Content::Whole(Bytes::new()));
            let sent = transport.send(&Method::GET, &url, allowed, HeaderMap::new(), content).await;
            assert!(matches!(sent, Err(RegistryError::Forbidden { .. })), "{host}: {sent:?}");
        }
        assert!(listener.accept().is_err());
    }
}
