//! Runs one probe or hook of a container. The error is the reason that users see.
//!
//! Invariant: every connection starts in the pod's network, so it reaches only what the pod can.

use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gossip_core::health::{Check, Probe};
use gossip_core::pod::Action;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::{http1, http2};
use hyper::{Request, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use runtime::{Runtime, TaskId};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use starling_core::worker::health::Answer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::tasks::health;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// How much of a response is read.
const BODY_BYTES_MAX: usize = 10 << 10;

/// A gRPC frame with a `HealthCheckResponse` whose status is `SERVING`.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 8, 1];

/// One start of a container.
#[derive(Clone, Debug)]
pub(crate) struct Subject {
    pub(crate) runtime: Runtime,
    pub(crate) task: TaskId,
    pub(crate) address: Option<Ipv4Addr>,
}

/// Tries `first`, and then the container's localhost.
pub(crate) async fn connect(
    runtime: &Runtime,
    task: &TaskId,
    first: Option<Ipv4Addr>,
    port: u16,
) -> io::Result<TcpStream> {
    let mut failure = None;
    for address in first
        .map(IpAddr::V4)
        .into_iter()
        .chain([Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()])
    {
        match runtime.connect(task, (address, port).into()).await {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => _ = failure.get_or_insert(format!("port {port}: {error}")),
        }
    }
    Err(io::Error::other(failure.unwrap_or_default()))
}

impl Subject {
    pub(super) async fn run(&self, action: &Action, limit: Duration) -> Result<(), String> {
        match tokio::time::timeout(limit, self.attempt(action)).await {
            Ok(outcome) => {
                outcome.map_err(|error| health::shown(&starling_api::text::chain(&*error)))
            }
            Err(_late) => Err(format!("it timed out after {} s", limit.as_secs())),
        }
    }

    async fn connect(&self, host: Option<&str>, port: u16) -> io::Result<TcpStream> {
        match host.and_then(|host| host.parse::<IpAddr>().ok()) {
            Some(address) => self.runtime.connect(&self.task, (address, port).into()).await,
            None => {
                connect(&self.runtime, &self.task, self.address.filter(|_| host.is_none()), port)
                    .await
            }
        }
    }

    async fn attempt(&self, action: &Action) -> Outcome {
        match action {
            Action::Sleep { seconds } => {
                tokio::time::sleep(Duration::from_secs((*seconds).into())).await
            }
            Action::Tcp { host, port } => _ = self.connect(host.as_deref(), *port).await?,
            Action::Grpc { port, service } => {
                grpc(self.connect(None, *port).await?, service).await?
            }
            Action::Exec(argv) => {
                let check = Check {
                    probe: Probe::Program(argv.clone()),
                    interval_ms: 0,
                    timeout_ms: gossip_core::health::TIME_MS_MAX,
                    start_period_ms: 0,
                    start_interval_ms: 0,
                    retries: 1,
                };
                if let Answer::Badly { output } =
                    health::ask(&self.runtime, &self.task, &check).await
                {
                    return Err(output.into());
                }
            }
            Action::Http { host, port, tls, path, headers } => {
                let stream = self.connect(host.as_deref(), *port).await?;
                let peer = stream.peer_addr()?;
                let request = headers
                    .iter()
                    .fold(Request::get(path), |request, (name, value)| request.header(name, value));
                let mut request = request.body(Full::default())?;
                for (name, value) in [
                    (header::HOST, &*peer.to_string()),
                    (header::USER_AGENT, "kube-probe/1.34"),
                    (header::ACCEPT, "*/*"),
                    (header::CONNECTION, "close"),
                ] {
                    request.headers_mut().entry(name).or_insert(value.parse()?);
                }
                send(stream, *tls, request, &[]).await?;
            }
        }
        Ok(())
    }

    /// The check of a Mesos task or a Marathon app.
    pub(crate) async fn get(&self, test: &gossip_core::health::HttpTest) -> Outcome {
        let request = Request::get(&test.path)
            .header(header::HOST, format!("localhost:{}", test.port))
            .header(header::CONNECTION, "close");
        send(
            self.connect(None, test.port).await?,
            test.tls,
            request.body(Full::default())?,
            &test.statuses,
        )
        .await
    }
}

/// Without `statuses`, 200 to 399 pass.
async fn send(
    stream: TcpStream,
    tls: bool,
    request: Request<Full<Bytes>>,
    statuses: &[u16],
) -> Outcome {
    if !tls {
        return http(stream, request, statuses).await;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier =
        Arc::new(AnyServer(provider.signature_verification_algorithms.supported_schemes()));
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(stream.peer_addr()?.ip().into(), stream)
        .await?;
    http(stream, request, statuses).await
}

/// Drives a connection until its exchange has an outcome.
async fn beside(connection: impl Future, exchange: impl Future<Output = Outcome>) -> Outcome {
    tokio::pin!(exchange);
    tokio::select! {
        outcome = &mut exchange => return outcome,
        _closed = connection => {}
    }
    exchange.await
}

async fn http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
    statuses: &[u16],
) -> Outcome {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    beside(connection, async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        // Servers log an error if their response is not read.
        let _too_long = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
        if statuses.contains(&status.as_u16())
            || (statuses.is_empty() && (200..400).contains(&status.as_u16()))
        {
            Ok(())
        } else {
            Err(format!("HTTP status {status}").into())
        }
    })
    .await
}

async fn grpc(stream: TcpStream, service: &str) -> Outcome {
    // The request has one field. A length below 128 takes one byte.
    let length = i8::try_from(service.len())?.cast_unsigned();
    let body = [&[0, 0, 0, 0, length + 2, 10, length], service.as_bytes()].concat();
    let request =
        Request::post(format!("http://{}/grpc.health.v1.Health/Check", stream.peer_addr()?))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(Full::new(Bytes::from(body)))?;
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    beside(connection, async {
        let body = Limited::new(sender.send_request(request).await?.into_body(), BODY_BYTES_MAX);
        if body.collect().await?.to_bytes() == SERVING[..] {
            Ok(())
        } else {
            Err("the gRPC service is not serving".into())
        }
    })
    .await
}

/// As in Kubernetes, a probe does not verify the certificate.
#[derive(Debug)]
struct AnyServer(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
