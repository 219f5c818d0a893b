//! A client for occasional requests. Each has its own connection, because an idle one would not
//! survive an outage of the uplink. The caller limits the total time.

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{Method, Response, Url};
use rustls::ClientConfig;

use super::proxy::{address_of, is_local};
use super::{HttpError, Proxies, builder, proxied_addresses, retry_after};

/// For name resolution, the proxy's tunnel and the TLS handshake together.
const CONNECT_WITHIN: Duration = Duration::from_secs(30);

/// As many redirects as a registry gets.
const REDIRECTS_MAX: usize = 10;

/// How often and how long a download waits for a busy server. The product stays below the minute
/// after which the fetcher gives up.
const WAITS_MAX: usize = 3;
const WAIT_MAX: Duration = Duration::from_secs(15);

/// Sends requests through the proxy that applies to each.
#[derive(Clone, Debug)]
pub struct Client {
    tls: ClientConfig,
    proxies: Proxies,
    is_https_only: bool,
    bypasses_local: bool,
}

/// An extension of a plain HTTP response that a proxy forwarded or made: the proxy's host and port.
#[derive(Clone, Debug)]
pub struct Forwarded(pub String);

impl Client {
    /// A client for HTTP and HTTPS.
    pub fn new(tls: ClientConfig, proxies: Proxies) -> Self {
        Self { tls, proxies, is_https_only: false, bypasses_local: false }
    }

    /// Refuses plain HTTP.
    pub fn https_only(self) -> Self {
        Self { is_https_only: true, ..self }
    }

    /// Connects directly to private addresses and to this host's subnets. A proxy for the
    /// internet usually cannot reach them, and must not see their secrets.
    pub fn bypassing_local(self) -> Self {
        Self { bypasses_local: true, ..self }
    }

    /// The proxy that a request for this URL uses.
    pub async fn proxy_for(&self, url: &Url) -> Result<Option<Url>, HttpError> {
        let selected = self.proxies.select(url);
        if self.bypasses_local
            && !matches!(selected, Ok(None))
            && proxied_addresses(url).await.into_iter().any(is_local)
        {
            return Ok(None);
        }
        selected
    }

    /// Sends one request and follows no redirect. A login in the URL becomes Basic authentication.
    pub async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response, HttpError> {
        if self.is_https_only && url.scheme() != "https" {
            return Err(HttpError::NotHttps);
        }
        let proxy = self.proxy_for(url).await?;
        let failed = |error| HttpError::new(error, url, proxy.as_ref());
        let client = builder(self.tls.clone(), proxy.as_ref())
            .and_then(|builder| builder.connect_timeout(CONNECT_WITHIN).build())
            .map_err(failed)?;
        let request = client.request(method, url.clone()).headers(headers).body(body);
        let mut response = request.send().await.map_err(failed)?;
        if let Some(proxy) = proxy.as_ref().filter(|_| url.scheme() == "http") {
            response.extensions_mut().insert(Forwarded(address_of(proxy)));
        }
        Ok(response)
    }

    /// Sends a GET, follows redirects, and tries again after a short `Retry-After`.
    pub async fn get(&self, mut url: Url) -> Result<Response, HttpError> {
        let (mut redirects, mut waits) = (0, 0);
        loop {
            let response = self.send(Method::GET, &url, HeaderMap::new(), Bytes::new()).await?;
            let (status, headers) = (response.status(), response.headers());
            let wait = retry_after(status, headers).filter(|wait| *wait <= WAIT_MAX);
            if let Some(location) = headers.get(LOCATION).filter(|_| status.is_redirection()) {
                redirects += 1;
                let next = redirected(&url, &String::from_utf8_lossy(location.as_bytes()));
                url = next.filter(|_| redirects <= REDIRECTS_MAX).ok_or(HttpError::Redirect)?;
            } else if let Some(wait) = wait.filter(|_| waits < WAITS_MAX) {
                waits += 1;
                tokio::time::sleep(wait).await;
            } else {
                return Ok(response);
            }
        }
    }
}

/// The target of a redirect. The login stays on its host, and never moves from HTTPS to HTTP.
fn redirected(from: &Url, location: &str) -> Option<Url> {
    let mut to = from.join(location).ok().filter(|to| matches!(to.scheme(), "http" | "https"))?;
    let is_downgrade = from.scheme() == "https" && to.scheme() == "http";
    if to.host_str() == from.host_str() && !is_downgrade && to.username().is_empty() {
        to.set_username(from.username()).and(to.set_password(from.password())).ok()?;
    }
    Some(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::Trust;

    #[test]
    fn a_login_follows_only_redirects_to_its_own_host() {
        let from = Url::parse("https://u:p%40@a.test/x").expect("a URL");
        for (location, expected) in [
            ("/y", Some("https://u:p%40@a.test/y")),
            ("https://a.test/y", Some("https://u:p%40@a.test/y")),
            ("http://a.test/y", Some("http://a.test/y")),
            ("https://b.test/y", Some("https://b.test/y")),
            ("//b.test/y", Some("https://b.test/y")),
            ("file:///y", None),
        ] {
            let to = redirected(&from, location);
            assert_eq!(to.as_ref().map(Url::as_str), expected, "{location}");
        }
    }

    #[tokio::test]
    async fn local_servers_bypass_even_an_invalid_proxy_if_asked_to() {
        let https_proxy = Some("socks5://p.test".to_owned());
        let tls = Trust::empty().client_config().expect("a configuration");
        let client = Client::new(tls, Proxies { https_proxy, ..Proxies::default() });
        let bypassing = client.clone().bypassing_local();
        for (host, is_direct) in [
            ("10.1.2.3", true),
            ("100.64.0.9", true),
            ("[fd00::1]", true),
            ("[::ffff:192.168.0.1]", true),
            ("203.0.113.7", false),
        ] {
            let url = Url::parse(&format!("https://{host}/")).expect("a URL");
            assert!(client.proxy_for(&url).await.is_err(), "{host}");
            assert_eq!(matches!(bypassing.proxy_for(&url).await, Ok(None)), is_direct, "{host}");
        }
    }
}
