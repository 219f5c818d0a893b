//! HTTP requests to servers outside the cluster: registries, alert receivers, ACME and downloads.
//!
//! Every reqwest client is built here, for one server, with that server's proxy already chosen.
//! reqwest follows no redirect: each hop needs its own proxy, credentials and address check.
//!
//! Invariant: no error contains a URL, because its login, path or query may be a secret.

mod client;
mod error;
mod proxy;
mod trust;

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{ClientBuilder, StatusCode, Url};
use rustls::ClientConfig;

pub use client::{Client, Forwarded};
pub use error::HttpError;
pub(crate) use error::{find_cause, proxy_failure, root_cause};
pub use proxy::Proxies;
pub use trust::Trust;

const USER_AGENT: &str = concat!("starling/", env!("CARGO_PKG_VERSION"));

/// How long to resolve a name that the proxy would resolve too. Behind one, DNS may not answer.
const PROXIED_LOOKUP: Duration = Duration::from_secs(2);

/// The kernel closes a connection whose peer accepts no data for this long. It is longer than the
/// callers' own timeouts, which give better errors.
const STALLED_AFTER: Duration = Duration::from_secs(120);

/// How long a server that answered 429 or 503 asks its client to wait.
pub fn retry_after(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    if !matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        return None;
    }
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    value.parse().ok().map(Duration::from_secs).or_else(|| {
        let date = httpdate::parse_http_date(value).ok()?;
        Some(date.duration_since(SystemTime::now()).unwrap_or_default())
    })
}

/// A client that keeps no idle connection, follows no redirect and ignores the environment.
pub(crate) fn builder(
    mut tls: ClientConfig,
    proxy: Option<&Url>,
) -> reqwest::Result<ClientBuilder> {
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let builder = ClientBuilder::new()
        .tls_backend_preconfigured(tls)
        .user_agent(USER_AGENT)
        .redirect(reqwest::redirect::Policy::none())
        .pool_max_idle_per_host(0)
        .tcp_user_timeout(STALLED_AFTER)
        .no_proxy();
    Ok(match proxy {
        Some(proxy) => builder.proxy(reqwest::Proxy::all(proxy.clone())?),
        None => builder,
    })
}

/// The URL's host, if it is an address. Parsing has normalized forms such as `0x7f.1`.
pub(crate) fn literal_address(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok()
}

/// The addresses of a server that would be proxied. Empty if its name does not resolve here.
pub(crate) async fn proxied_addresses(url: &Url) -> Vec<IpAddr> {
    if let Some(address) = literal_address(url) {
        return vec![address];
    }
    let lookup = tokio::net::lookup_host((url.host_str().unwrap_or_default(), 0));
    match tokio::time::timeout(PROXIED_LOOKUP, lookup).await {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let wait = |status, value: &str| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().expect("a value"))]);
            retry_after(status, &headers).map(|wait| wait.as_secs())
        };
        let busy = StatusCode::TOO_MANY_REQUESTS;
        assert_eq!(wait(busy, " 7 "), Some(7));
        assert_eq!(wait(busy, "Thu, 01 Jan 2015 00:00:00 GMT"), Some(0));
        let later = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(3600));
        assert!(matches!(wait(StatusCode::SERVICE_UNAVAILABLE, &later), Some(3000..=3600)));
        for odd in ["-1", "soon", ""] {
            assert_eq!(wait(busy, odd), None, "{odd}");
        }
        assert_eq!(wait(StatusCode::NOT_FOUND, "7"), None);
        assert_eq!(retry_after(busy, &HeaderMap::new()), None);
    }
}
