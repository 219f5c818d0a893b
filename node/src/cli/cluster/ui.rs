//! `starling ui`: serves the dashboard on loopback, and forwards its API calls to an agent.
//!
//! Other users of this host can reach the port, so every call needs the session's token. The
//! printed link carries a code that is exchanged for the token once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use axum::routing::{any, post};
use axum::{Json, Router};
use clap::Args;
use gossip_core::id::ContentHash;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use starling_agent::error::{ErrorKind, ServiceError};
use starling_api::types::Complaint;
use starling_server::auth::token::{check_origin, presented};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::door::Door;

const CONNECTIONS_MAX: usize = 256;
const LOGIN_BYTES_MAX: usize = 1024;

#[derive(Debug, Args)]
pub(crate) struct UiArgs {
    /// A loopback address to serve on
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = loopback)]
    pub(crate) listen: SocketAddr,
}

fn loopback(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse().ok().filter(|it: &SocketAddr| it.ip().is_loopback());
    address.ok_or_else(|| "use an address such as 127.0.0.1:8000; for other hosts, use `starling cluster configure --http-listen`".to_owned())
}

struct Proxy {
    /// Replaced after a failure, because a connection to a peer does not recover.
    door: tokio::sync::Mutex<Door>,
    address: SocketAddr,
    code: String,
    is_redeemed: AtomicBool,
    token: String,
}

/// Runs until it is interrupted.
pub(crate) async fn run(args: UiArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.get("/v1/status").await?;
    let failed = |error: std::io::Error| {
        let complaint = Complaint::new("listen", format!("cannot listen on {}", args.listen));
        Failed::from(complaint.because(error).hint("choose another port with --listen"))
    };
    let listener = TcpListener::bind(args.listen).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let [code, token] = [(); 2].map(|()| format!("{:032x}", rand::random::<u128>()));
    let url = format!("http://{address}/#code={code}");
    match out.format {
        Format::Json => out.json(json!({ "url": url }).to_string().as_bytes())?,
        Format::Quiet | Format::Human => out.line(&url)?,
    }
    out.note("the link works once; press Ctrl-C to stop");
    let door = client.door().clone().into();
    let proxy = Arc::new(Proxy { door, address, code, is_redeemed: false.into(), token });
    let api = Router::new()
        .route(
            "/ui/session",
            post(log_in).layer(axum::extract::DefaultBodyLimit::max(LOGIN_BYTES_MAX)),
        )
        .route("/v1/{*path}", any(forward));
    let router = starling_server::dashboard::files().merge(api.with_state(proxy));
    let places = Arc::new(tokio::sync::Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = Arc::clone(&places).acquire_owned().await;
        let (stream, _) = listener.accept().await.map_err(failed)?;
        let _optional = stream.set_nodelay(true);
        let served =
            starling_agent::peer::http::serve(stream, router.clone(), (), CancellationToken::new());
        tokio::spawn(async move {
            served.await;
            drop(place);
        });
    }
}

impl Proxy {
    /// A foreign name in Host means that a site has pointed its own name at this address.
    fn check_site(&self, headers: &HeaderMap) -> Result<(), ServiceError> {
        let host = headers.get(header::HOST).and_then(|it| it.to_str().ok()).unwrap_or_default();
        // The port may differ behind an SSH tunnel.
        let name = host.rsplit_once(':').map_or(host, |it| it.0).trim_matches(['[', ']']);
        if name != "localhost" && name.parse() != Ok(self.address.ip()) {
            let complaint =
                Complaint::new("foreign_host", "use the address that `starling ui` printed");
            return Err(ServiceError::new(ErrorKind::Forbidden, complaint));
        }
        check_origin(headers, Some("http"))
    }
}

/// Hashes are compared, so that the time taken says nothing about the secret.
fn is_same(given: Option<&str>, secret: &str) -> bool {
    given.is_some_and(|it| ContentHash::of(it.as_bytes()) == ContentHash::of(secret.as_bytes()))
}

fn unauthenticated() -> ServiceError {
    let complaint = Complaint::new("unauthenticated", "this login is not valid");
    ServiceError::new(
        ErrorKind::Unauthenticated,
        complaint.hint("a link works once; run `starling ui` again"),
    )
}

async fn log_in(
    State(proxy): State<Arc<Proxy>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Value>, ServiceError> {
    proxy.check_site(&headers)?;
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    if !is_same(body["code"].as_str(), &proxy.code)
        || proxy.is_redeemed.swap(true, Ordering::Relaxed)
    {
        return Err(unauthenticated());
    }
    Ok(Json(json!({ "token": proxy.token })))
}

async fn forward(
    State(proxy): State<Arc<Proxy>>,
    mut request: Request,
) -> Result<Response, ServiceError> {
    proxy.check_site(request.headers())?;
    if !is_same(presented(request.headers()).as_deref(), &proxy.token) {
        return Err(unauthenticated());
    }
    request.headers_mut().insert(starling_api::access::RELAYED_HEADER, 1.into());
    let near = hyper::upgrade::on(&mut request);
    let door = proxy.door.lock().await.clone();
    let exchange = async {
        let stream = TokioIo::new(door.open().await.ok()?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.ok()?;
        tokio::spawn(connection.with_upgrades());
        // It was checked here, and would be foreign to an HTTPS listener.
        request.headers_mut().remove(header::ORIGIN);
        sender.send_request(door.authorized(request)).await.ok()
    };
    let Some(mut response) = exchange.await else {
        *proxy.door.lock().await = door.unconnected();
        let complaint = Complaint::new("unreachable", "the agent does not answer")
            .hint("start it with `starling up`");
        return Err(ServiceError::new(ErrorKind::Upstream, complaint));
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let far = hyper::upgrade::on(&mut response);
        tokio::spawn(async move {
            let (mut near, mut far) =
                (TokioIo::new(near.await.ok()?), TokioIo::new(far.await.ok()?));
            tokio::io::copy_bidirectional(&mut near, &mut far).await.ok()
        });
    }
    Ok(response.map(Body::new))
}
