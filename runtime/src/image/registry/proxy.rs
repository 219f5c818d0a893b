//! HTTP proxies: which one applies to a server, and how requests pass through it.
//!
//! TLS passes through a CONNECT tunnel. Plain requests are sent in absolute form, because many
//! proxies allow CONNECT only to port 443. As in Docker, loopback is never proxied.
//!
//! A proxy's URL may contain a password and is never shown.

use std::{fmt, io};

use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use serde::Deserialize;

use super::connect::Wire;
use super::line::Content;
use super::url::{Reach, Server, Url, reach};
use super::{RegistryError, Speak};

/// Proxy settings, with the keys of `proxies` in Docker's `daemon.json`.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Proxies {
    /// The proxy for plain HTTP registries. Empty means none.
    pub http_proxy: Option<String>,
    /// The proxy for TLS registries. Empty means none.
    pub https_proxy: Option<String>,
    /// Comma-separated domains, addresses and CIDR ranges that are reached directly, or `*`.
    pub no_proxy: Option<String>,
}

impl fmt::Debug for Proxies {
    fn fmt(&self, to: &mut fmt::Formatter) -> fmt::Result {
        to.debug_struct("Proxies").field("no_proxy", &self.no_proxy).finish_non_exhaustive()
    }
}

/// The proxy for one server.
pub(super) struct Proxy {
    pub(super) server: Server,
    authorization: Option<HeaderValue>,
}

impl Proxies {
    /// Fills unset values from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, in either case.
    pub fn or_environment(self) -> Self {
        let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let variable = |name: &str| read(name).or_else(|| read(&name.to_lowercase()));
        Self {
            http_proxy: self.http_proxy.or_else(|| variable("HTTP_PROXY")),
            https_proxy: self.https_proxy.or_else(|| variable("HTTPS_PROXY")),
            no_proxy: self.no_proxy.or_else(|| variable("NO_PROXY")),
        }
    }

    /// The proxy for a server. An invalid setting is an error, not a direct connection.
    pub(super) fn select(&self, server: &Server) -> Result<Option<Proxy>, RegistryError> {
        let (variable, url) = match server.speak {
            Speak::Tls => ("HTTPS_PROXY", self.https_proxy.as_deref().unwrap_or_default()),
            Speak::Plain => ("HTTP_PROXY", self.http_proxy.as_deref().unwrap_or_default()),
        };
        if url.is_empty() || self.bypasses(server) {
            return Ok(None);
        }
        let invalid = || failed(server, format!("{variable} is not an http:// or https:// URL"));
        let target = absolute(server, "/")?;
        let proxy = Matcher::builder().all(url).build().intercept(&target).ok_or_else(invalid)?;
        let address = Url::parse(&proxy.uri().to_string()).ok_or_else(invalid)?;
        Ok(Some(Proxy { server: address.server, authorization: proxy.basic_auth().cloned() }))
    }

    fn bypasses(&self, server: &Server) -> bool {
        let host = server.host.to_lowercase();
        let is_loopback = host == "localhost"
            || host.ends_with(".localhost")
            || host.parse().is_ok_and(|address| reach(address) == Reach::Machine);
        // Docker accepts entries with a port, and `*.domain`; the matcher accepts neither.
        let port = format!(":{}", server.port);
        let entries = self.no_proxy.as_deref().unwrap_or_default().split(',').map(str::trim);
        let entries: Vec<_> = entries
            .map(|entry| entry.strip_suffix(&port).unwrap_or(entry).trim_start_matches("*."))
            .collect();
        // Only the exclusions matter here, so any valid proxy URL will do.
        let matcher = Matcher::builder().all("http://proxy.invalid").no(entries.join(",")).build();
        is_loopback
            || entries.contains(&"*")
            || absolute(server, "/").is_ok_and(|target| matcher.intercept(&target).is_none())
    }
}

impl Proxy {
    /// Rewrites a plain HTTP request for `server` so that the proxy forwards it.
    pub(super) fn forward(
        &self,
        server: &Server,
        request: &mut Request<Content>,
    ) -> Result<(), RegistryError> {
        *request.uri_mut() = absolute(server, &request.uri().to_string())?;
        self.authorize(request);
        Ok(())
    }

    /// Turns a connection to the proxy into a tunnel to `server`.
    pub(super) async fn tunnel(
        &self,
        wire: Box<dyn Wire>,
        server: &Server,
    ) -> io::Result<Box<dyn Wire>> {
        let Server { host, port, .. } = server;
        let target =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let request = Request::connect(target.as_str()).header(HOST, target.as_str());
        let mut request = request.body(Content::Whole(None)).map_err(io::Error::other)?;
        self.authorize(&mut request);
        let handshake = hyper::client::conn::http1::handshake::<_, Content>(TokioIo::new(wire));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        let upgrade = async {
            let response = sender.send_request(request).await.map_err(io::Error::other)?;
            if !response.status().is_success() {
                let (proxy, status) = (self.server.authority(), response.status());
                return Err(io::Error::other(format!("{proxy} answered CONNECT with {status}")));
            }
            hyper::upgrade::on(response).await.map_err(io::Error::other)
        };
        // The connection's future ends when it has handed over the stream.
        let drive = async { connection.with_upgrades().await.map_err(io::Error::other) };
        let (upgraded, ()) = tokio::try_join!(upgrade, drive)?;
        Ok(Box::new(TokioIo::new(upgraded)))
    }

    fn authorize(&self, request: &mut Request<Content>) {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(PROXY_AUTHORIZATION, authorization.clone());
        }
    }
}

fn absolute(server: &Server, path: &str) -> Result<Uri, RegistryError> {
    let uri = format!("http://{}{path}", server.authority());
    uri.parse::<Uri>().map_err(|error| failed(server, error))
}

pub(super) fn failed(
    server: &Server,
    cause: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> RegistryError {
    RegistryError::Proxy { host: server.authority(), source: io::Error::other(cause) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(proxy: &str, no_proxy: &str, url: &str) -> Result<Option<String>, RegistryError> {
        let (https_proxy, no_proxy) = (Some(proxy.to_owned()), Some(no_proxy.to_owned()));
        let proxies = Proxies { http_proxy: None, https_proxy, no_proxy };
        let selected = proxies.select(&Url::parse(url).expect("a URL").server)?;
        Ok(selected.map(|proxy| proxy.server.authority()))
    }

    #[test]
    fn loopback_and_no_proxy_entries_are_reached_directly() {
        for (no_proxy, url, is_proxied) in [
            ("", "https://r.test", true),
            ("", "http://r.test", false),
            ("", "https://localhost:5000", false),
            ("", "https://[::1]", false),
            ("x, r.test", "https://a.r.test", false),
            ("r.test", "https://our.test", true),
            ("*.r.test", "https://a.r.test", false),
            ("r.test:5000", "https://r.test:5000", false),
            ("r.test:5000", "https://r.test", true),
            ("192.0.2.0/24", "https://192.0.2.7", false),
            ("*", "https://192.0.2.7", false),
        ] {
            let proxy = select("p.test:3128", no_proxy, url).expect("valid");
            assert_eq!(proxy.as_deref(), is_proxied.then_some("p.test:3128"), "{no_proxy} {url}");
        }
    }

    #[test]
    fn an_invalid_proxy_is_an_error_that_hides_the_password() {
        for proxy in ["socks5://u:secret@p.test", "ftp://u:secret@p.test", "a secret"] {
            let error = select(proxy, "", "https://r.test").expect_err(proxy);
            assert!(!format!("{error:?}").contains("secret"), "{error:?}");
        }
    }
}
