//! A context that reaches its cluster through SSH, or with an API token over HTTPS.

use std::sync::Arc;
use std::time::Duration;

use gossip_core::id::ClusterId;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use starling_api::types::{Complaint, Status};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use super::door::Duplex;
use super::ssh::Ssh;
use super::stdio;

const CONNECT_FOR: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Endpoints {
    /// Tried in this order.
    pub(crate) urls: Vec<String>,
    pub(crate) ssh_flags: Vec<String>,
    pub(crate) token: Option<String>,
    /// PEM certificates that replace the system's authorities.
    pub(crate) ca: Option<String>,
}

#[derive(Debug)]
pub(super) enum Endpoint {
    Ssh(Ssh),
    Https(Https),
}

#[derive(Debug)]
pub(super) struct Https {
    url: Url,
    tls: Arc<rustls::ClientConfig>,
    pub(super) headers: HeaderMap,
}

fn bad_url(why: impl ToString) -> Complaint {
    Complaint::new("usage", "the address of the context is invalid")
        .because(why)
        .hint("write ssh://USER@HOST or https://HOST:7829")
}

impl Endpoints {
    /// Returns the first one that answers for `cluster`, with a connection to it.
    pub(super) async fn connect(
        &self,
        cluster: Option<ClusterId>,
    ) -> Result<(Endpoint, Box<dyn Duplex>), Complaint> {
        let mut failure: Option<Complaint> = None;
        for url in &self.urls {
            let endpoint = match url.starts_with("ssh://") {
                true => Endpoint::Ssh(Ssh::new(url.parse().map_err(bad_url)?, &self.ssh_flags)),
                false => Endpoint::Https(Https::new(url, self)?),
            };
            failure = Some(match (endpoint.open_checked(cluster).await, failure) {
                (Ok(stream), failure) => {
                    if failure.is_some() {
                        let _only_slower = super::contexts::prefer(url);
                    }
                    return Ok((endpoint, stream));
                }
                (Err(next), Some(first)) => {
                    first.because(format!("{url}: {}", next.why.join("; ")))
                }
                (Err(first), None) => first,
            });
        }
        Err(failure.unwrap_or_else(|| bad_url("it has none")))
    }
}

impl Endpoint {
    /// A host may have joined another cluster, where its SSH user is an admin too. A token works only in its own.
    async fn open_checked(&self, cluster: Option<ClusterId>) -> Result<Box<dyn Duplex>, Complaint> {
        let mut stream = self.open().await?;
        let (Self::Ssh(ssh), Some(cluster)) = (self, cluster) else { return Ok(stream) };
        let status = tokio::time::timeout(super::ANSWER_TIME_MAX, status(&mut stream)).await;
        let status = status.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
            Complaint::new("unreachable", format!("the agent of {} does not answer", ssh.address))
                .because(error)
                .hint("run `starling status` there")
        })?;
        if status.cluster != cluster || status.removed.is_some() {
            return Err(Complaint::new(
                "other_cluster",
                format!("{} has left the cluster of this context", ssh.address),
            )
            .because(format!("it is no member of {}", cluster.short()))
            .hint("run `starling context add` again with the current nodes"));
        }
        Ok(stream)
    }

    pub(super) async fn open(&self) -> Result<Box<dyn Duplex>, Complaint> {
        match self {
            Self::Ssh(ssh) => stdio::open(ssh).await,
            Self::Https(https) => {
                tokio::time::timeout(CONNECT_FOR, https.open()).await.map_err(|_late| {
                    https.unreachable(format!("no answer within {} s", CONNECT_FOR.as_secs()))
                })?
            }
        }
    }
}

/// Leaves the stream ready for the next request.
async fn status(stream: &mut Box<dyn Duplex>) -> Result<Status, axum::BoxError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request =
        hyper::Request::get("/v1/status").header(header::HOST, "starling").body(String::new())?;
    let read = async {
        let body =
            Limited::new(sender.send_request(request).await?.into_body(), super::ANSWER_BYTES_MAX);
        Ok(serde_json::from_slice(&body.collect().await?.to_bytes())?)
    };
    tokio::select! {
        status = read => status,
        _ = connection => Err("it closed the connection".into()),
    }
}

fn tls_config(ca: Option<&str>) -> Result<rustls::ClientConfig, Box<dyn std::error::Error>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(match ca {
        Some(pem) => CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    if roots.is_empty() {
        return Err("found no PEM certificate of an authority".into());
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

fn untrusted(url: &Url, why: impl ToString) -> Complaint {
    Complaint::new("certificate", format!("cannot verify the certificate of {url}"))
        .because(why)
        .hint("pass the output of `starling token ca` to `starling context add --ca`, and use the node's name or IP address")
}

impl Https {
    fn new(text: &str, saved: &Endpoints) -> Result<Self, Complaint> {
        let url = Url::parse(text).map_err(bad_url)?;
        let authority = &url[Position::BeforeHost..Position::AfterPort];
        if url.as_str() != format!("https://{authority}/") {
            return Err(bad_url("it has another scheme, a user or a path"));
        }
        let bearer = saved
            .token
            .as_ref()
            .and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
        let bearer = bearer.ok_or_else(|| {
            Complaint::new("usage", "an HTTPS context needs an API token")
                .hint("create one with `starling token create`, and pass it in STARLING_TOKEN or --token-file")
        })?;
        let headers = [
            (header::HOST, HeaderValue::from_str(authority).map_err(bad_url)?),
            (header::AUTHORIZATION, bearer),
        ];
        let tls = tls_config(saved.ca.as_deref()).map_err(|error| untrusted(&url, error))?;
        Ok(Self { tls: tls.into(), headers: HeaderMap::from_iter(headers), url })
    }

    fn unreachable(&self, why: impl ToString) -> Complaint {
        Complaint::new("unreachable", format!("cannot connect to {}", self.url))
            .because(why)
            .hint("`starling cluster configure --http-listen 0.0.0.0` serves https://HOST:7829")
    }

    async fn open(&self) -> Result<Box<dyn Duplex>, Complaint> {
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(bad_url)?;
        let connect = async {
            let stream = TcpStream::connect((host, self.url.port().unwrap_or(443))).await?;
            stream.set_nodelay(true)?;
            // A command that follows logs or waits must notice that the node has lost power.
            rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
            rustix::net::sockopt::set_tcp_keepidle(&stream, CONNECT_FOR)?;
            rustix::net::sockopt::set_tcp_keepintvl(&stream, CONNECT_FOR)?;
            rustix::net::sockopt::set_tcp_keepcnt(&stream, 3)?;
            TlsConnector::from(self.tls.clone()).connect(name, stream).await
        };
        match connect.await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => untrusted(&self.url, error),
                _ => self.unreachable(error),
            }),
        }
    }
}
