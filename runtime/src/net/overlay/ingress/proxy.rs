//! Passes one HTTP request to a replica and its response back. Bodies are streamed.
//!
//! Invariant: a request goes to a second replica only if the first cannot have acted on it, or if
//! it is idempotent and has no body.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::{Authority, PathAndQuery};
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Uri, Version};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::watch;

use super::BUFFER_BYTES;
use super::hold::HELD_FOR;
use super::limit::{Counted, Slots};
use super::routes::{Routes, Target};
use super::upstream::Connector;
use crate::net::overlay::pools::Unreachable;

const TRIES_MAX: usize = 3;
/// Shorter than the keep-alive timeout of common servers, so that they rarely close first.
const POOL_IDLE: Duration = Duration::from_secs(4);
const POOL_MAX: usize = 256;
const CHALLENGE: &str = "/.well-known/acme-challenge/";

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

type Content = Either<Incoming, Full<Bytes>>;
type Reply = Response<Content>;

#[derive(Clone, Copy)]
pub(super) struct Client {
    pub(super) address: IpAddr,
    pub(super) is_tls: bool,
}

pub(super) struct Proxy {
    requests: Slots,
    routes: watch::Receiver<Arc<Routes>>,
    unreachable: watch::Receiver<Unreachable>,
    http1: legacy::Client<Connector, Resendable>,
    /// For gRPC, which needs HTTP/2 all the way.
    http2: legacy::Client<Connector, Resendable>,
}

impl Proxy {
    pub(super) fn new(
        routes: watch::Receiver<Arc<Routes>>,
        unreachable: watch::Receiver<Unreachable>,
    ) -> Self {
        let connector = Connector::new(unreachable.clone());
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder
            .http1_max_buf_size(BUFFER_BYTES)
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE)
            .pool_max_idle_per_host(POOL_MAX);
        Self {
            requests: Slots::default(),
            routes,
            unreachable,
            http1: builder.build(connector.clone()),
            http2: builder.http2_only(true).build(connector),
        }
    }

    pub(super) async fn answer(
        &self,
        client: Client,
        request: Request<Incoming>,
    ) -> Response<Counted<Content>> {
        let slot = self.requests.take(client.address);
        let reply = if slot.is_some() {
            self.handle(client, request).await
        } else {
            text(StatusCode::SERVICE_UNAVAILABLE, "too many requests are in progress\n")
        };
        reply.map(|body| Counted::new(body, slot))
    }

    async fn handle(&self, client: Client, mut request: Request<Incoming>) -> Reply {
        let routes = Arc::clone(&self.routes.borrow());
        let named = || Authority::try_from(request.headers().get(header::HOST)?.as_bytes()).ok();
        let Some(authority) = request.uri().authority().cloned().or_else(named) else {
            return text(StatusCode::BAD_REQUEST, "the request names no host\n");
        };
        // A replica would read the user name as the host, and a CONNECT has no path to route by.
        if authority.as_str().contains('@') || request.method() == hyper::Method::CONNECT {
            return text(StatusCode::BAD_REQUEST, "invalid request target\n");
        }
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let target = routes.target(&host, request.uri().path());
        // A route without TLS may belong to an application with an ACME client of its own.
        if target.is_none_or(|it| it.requires_tls)
            && let Some(answer) = challenge(&routes, request.uri().path())
        {
            return text(StatusCode::OK, answer);
        }
        let Some(target) = target else {
            return text(StatusCode::NOT_FOUND, "no route for this host and path\n");
        };
        if target.is_forbidden {
            return text(StatusCode::FORBIDDEN, "this route is closed\n");
        }
        if target.requires_tls && !client.is_tls {
            return redirect(&routes, &host, request.uri());
        }
        let upgrade = request.headers().get(header::UPGRADE).cloned().filter(|it| it != "h2c");
        let near = upgrade.as_ref().map(|_| hyper::upgrade::on(&mut request));
        let (mut head, body) = request.into_parts();
        prepare(&mut head.headers, client, &authority, upgrade);
        let mut response = match self.send(&host, &head, body).await {
            Ok(response) => response,
            Err(failure) => return failure,
        };
        match near.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
            // It ends with the client's connection, which holds a slot.
            Some(near) => drop(tokio::spawn(splice(near, hyper::upgrade::on(&mut response)))),
            None => remove_hop_by_hop(response.headers_mut()),
        }
        *response.version_mut() = head.version;
        response.map(Either::Left)
    }

    /// A replica of the current pool that has not failed. A reachable one may be tried again, because
    /// it may only have closed an idle connection.
    async fn choose(&self, host: &str, path: &str, failed: &[Authority]) -> Option<Authority> {
        let mut routes = Arc::clone(&self.routes.borrow());
        if routes.target(host, path)?.is_held {
            let mut changes = self.routes.clone();
            let open = changes.wait_for(|all| all.target(host, path).is_none_or(Target::is_open));
            routes = Arc::clone(&*tokio::time::timeout(HELD_FOR, open).await.ok()?.ok()?);
        }
        let is_reachable = |replica: &Authority| {
            replica.host().parse().is_ok_and(|address| !self.unreachable.borrow().contains(address))
        };
        let replicas = routes.target(host, path)?.replicas();
        let mut usable =
            replicas.filter(|replica| failed.is_empty() || is_reachable(replica)).peekable();
        let first = usable.peek().copied();
        usable.find(|replica| !failed.contains(replica)).or(first).cloned()
    }

    async fn send(
        &self,
        host: &str,
        head: &Parts,
        body: Incoming,
    ) -> Result<Response<Incoming>, Reply> {
        let kind = head.headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
        let is_grpc = head.version == Version::HTTP_2 && kind.is_some_and(is_grpc);
        let path = head.uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/"));
        let is_repeatable = head.method.is_idempotent() && body.is_end_stream();
        let body = Resendable::new(body);
        let mut failure = (StatusCode::SERVICE_UNAVAILABLE, "no replica is ready\n");
        let mut failed = Vec::new();
        while failed.len() < TRIES_MAX
            && let Some(replica) = self.choose(host, head.uri.path(), &failed).await
        {
            let uri = Uri::builder()
                .scheme("http")
                .authority(replica.clone())
                .path_and_query(path.clone());
            let mut request = Request::new(body.share());
            *request.uri_mut() =
                uri.build().map_err(|_invalid| text(StatusCode::BAD_REQUEST, "invalid path\n"))?;
            (*request.method_mut(), *request.headers_mut()) =
                (head.method.clone(), head.headers.clone());
            failure = (StatusCode::BAD_GATEWAY, "the replica did not answer\n");
            match if is_grpc { &self.http2 } else { &self.http1 }.request(request).await {
                Ok(response) => return Ok(response),
                Err(error) if error.is_connect() || is_repeatable => failed.push(replica),
                Err(_) => break,
            }
        }
        Err(text(failure.0, failure.1))
    }
}

/// gRPC-Web, whose type is `application/grpc-web`, is ordinary HTTP.
fn is_grpc(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Either::Right(Full::new(body.into())));
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    reply
}

/// The answer to an HTTP-01 challenge needs only its token and the account's thumbprint.
fn challenge(routes: &Routes, path: &str) -> Option<String> {
    let is_token =
        |it: &&str| it.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let token = path.strip_prefix(CHALLENGE).filter(is_token)?;
    Some(format!("{token}.{}", routes.acme_thumbprint.as_ref()?))
}

fn redirect(routes: &Routes, host: &str, uri: &Uri) -> Reply {
    let port = Some(routes.https_port)
        .filter(|it| *it != 443)
        .map_or(String::new(), |it| format!(":{it}"));
    let location =
        format!("https://{host}{port}{}", uri.path_and_query().map_or("/", PathAndQuery::as_str));
    let Some(location) = routes.certificate(host).and(HeaderValue::try_from(location).ok()) else {
        return text(StatusCode::SERVICE_UNAVAILABLE, "this host has no certificate yet\n");
    };
    let mut reply = text(StatusCode::PERMANENT_REDIRECT, "");
    reply.headers_mut().insert(header::LOCATION, location);
    reply
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed = headers.get_all(header::CONNECTION).iter().filter_map(|it| it.to_str().ok());
    let listed: Vec<HeaderName> =
        listed.flat_map(|it| it.split(',')).filter_map(|it| it.trim().parse().ok()).collect();
    listed.iter().for_each(|name| _ = headers.remove(name));
    HOP_BY_HOP.iter().for_each(|name| _ = headers.remove(*name));
}

/// What a client says of its own origin is replaced, because applications trust these headers.
fn prepare(
    headers: &mut HeaderMap,
    client: Client,
    authority: &Authority,
    upgrade: Option<HeaderValue>,
) {
    remove_hop_by_hop(headers);
    headers.remove(header::FORWARDED);
    headers.remove("x-real-ip");
    if let Some(protocol) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
    // HTTP/2 may split the cookies, and HTTP/1.1 allows only one header.
    if headers.get_all(header::COOKIE).iter().nth(1).is_some() {
        let all: Vec<_> =
            headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&all.join(&b"; "[..])) {
            headers.insert(header::COOKIE, joined);
        }
    }
    let (address, scheme) =
        (client.address.to_string(), if client.is_tls { "https" } else { "http" });
    for (name, value) in [
        (header::HOST, authority.as_str()),
        (FORWARDED_HOST, authority.as_str()),
        (FORWARDED_FOR, &address),
        (FORWARDED_PROTO, scheme),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(name, value);
        }
    }
}

async fn splice(near: OnUpgrade, far: OnUpgrade) {
    if let (Ok(near), Ok(far)) = tokio::join!(near, far) {
        let _ =
            tokio::io::copy_bidirectional(&mut TokioIo::new(near), &mut TokioIo::new(far)).await;
    }
}

/// A request body that another attempt can use, as long as no attempt has read from it.
struct Resendable(Option<Arc<Mutex<Incoming>>>);

impl Resendable {
    fn new(body: Incoming) -> Self {
        Self((!body.is_end_stream()).then(|| Arc::new(Mutex::new(body))))
    }

    fn share(&self) -> Self {
        Self(self.0.clone())
    }

    fn with<T>(&self, read: impl FnOnce(&mut Incoming) -> T) -> Option<T> {
        Some(read(&mut self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

impl Body for Resendable {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.with(|body| Pin::new(body).poll_frame(cx)).unwrap_or(Poll::Ready(None))
    }

    fn is_end_stream(&self) -> bool {
        self.with(|body| body.is_end_stream()).unwrap_or(true)
    }

    fn size_hint(&self) -> SizeHint {
        self.with(|body| body.size_hint()).unwrap_or(SizeHint::with_exact(0))
    }
}
