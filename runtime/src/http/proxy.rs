//! HTTP proxies: which one applies to a server. As in Docker, loopback is never proxied.
//!
//! A proxy's URL may contain a password and is never shown.

use std::fmt;
use std::net::IpAddr;

use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use if_addrs::IfAddr;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::{HttpError, literal_address};

/// Proxy settings, with the keys of `proxies` in Docker's `daemon.json`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Proxies {
    /// The proxy for plain HTTP servers. Empty means none.
    pub http_proxy: Option<String>,
    /// The proxy for HTTPS servers. Empty means none.
    pub https_proxy: Option<String>,
    /// Comma-separated domains, addresses and CIDR ranges that are reached directly, or `*`.
    pub no_proxy: Option<String>,
}

impl fmt::Debug for Proxies {
    fn fmt(&self, to: &mut fmt::Formatter) -> fmt::Result {
        to.debug_struct("Proxies").field("no_proxy", &self.no_proxy).finish_non_exhaustive()
    }
}

impl Proxies {
    /// Fills unset values from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, in either case.
    pub fn or_environment(self) -> Self {
        let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let variable = |name: &str| read(name).or_else(|| read(&name.to_lowercase()));
        self.or(Self {
            http_proxy: variable("HTTP_PROXY"),
            https_proxy: variable("HTTPS_PROXY"),
            no_proxy: variable("NO_PROXY"),
        })
    }

    /// Fills unset values from others.
    pub fn or(self, others: Self) -> Self {
        Self {
            http_proxy: self.http_proxy.or(others.http_proxy),
            https_proxy: self.https_proxy.or(others.https_proxy),
            no_proxy: self.no_proxy.or(others.no_proxy),
        }
    }

    /// The environment variables that give another program these settings.
    pub fn variables(self) -> impl Iterator<Item = (String, String)> {
        let all = [
            ("HTTP_PROXY", self.http_proxy),
            ("HTTPS_PROXY", self.https_proxy),
            ("NO_PROXY", self.no_proxy),
        ];
        let set = all.into_iter().filter_map(|(name, value)| Some((name, value?)));
        set.flat_map(|(name, value)| {
            [(name.to_owned(), value.clone()), (name.to_lowercase(), value)]
        })
    }

    /// The proxy for a URL. An invalid setting is an error, not a direct connection.
    pub(crate) fn select(&self, url: &Url) -> Result<Option<Url>, HttpError> {
        let (variable, setting) = match url.scheme() {
            "https" => ("HTTPS_PROXY", self.https_proxy.as_deref().unwrap_or_default()),
            _ => ("HTTP_PROXY", self.http_proxy.as_deref().unwrap_or_default()),
        };
        if setting.is_empty() || self.bypasses(url) {
            return Ok(None);
        }
        let scheme = if setting.contains("://") { "" } else { "http://" };
        // reqwest would ignore a proxy that is not a valid `Uri` too.
        let proxy = Url::parse(&format!("{scheme}{setting}")).ok().filter(|proxy| {
            matches!(proxy.scheme(), "http" | "https") && proxy.as_str().parse::<Uri>().is_ok()
        });
        proxy.map(Some).ok_or(HttpError::InvalidProxy { variable })
    }

    fn bypasses(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default();
        let is_loopback = host == "localhost"
            || host.ends_with(".localhost")
            || literal_address(url)
                .map(|address| address.to_canonical())
                .is_some_and(|address| address.is_loopback() || address.is_unspecified());
        // Docker accepts entries with a port, and `*.domain`; the matcher accepts neither.
        let port = format!(":{}", url.port_or_known_default().unwrap_or_default());
        let entries = self.no_proxy.as_deref().unwrap_or_default().split(',').map(str::trim);
        let entries: Vec<_> = entries
            .map(|entry| entry.strip_suffix(&port).unwrap_or(entry).trim_start_matches("*."))
            .collect();
        // Only the exclusions matter here, so any valid proxy URL will do.
        let matcher =
            Matcher::builder().all("http://proxy.invalid").no(entries.join(",")).build_lossy();
        let target = format!("http://{host}/").parse::<Uri>();
        is_loopback || target.is_ok_and(|target| matcher.intercept(&target).is_none())
    }
}

/// A proxy's host and port, without its login.
pub(super) fn address_of(proxy: &Url) -> String {
    let port = proxy.port_or_known_default().unwrap_or_default();
    format!("{}:{port}", proxy.host_str().unwrap_or_default())
}

/// Whether an address is private, or in the subnet of one of this host's interfaces.
pub(super) fn is_local(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_private = match address {
        // 100.64.0.0/10 is the shared address space, which VPNs use.
        IpAddr::V4(v4) => {
            v4.is_private() || v4.is_link_local() || matches!(v4.octets(), [100, 64..=127, ..])
        }
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    };
    let contains = |subnet: &IfAddr| match (subnet, address) {
        (IfAddr::V4(own), IpAddr::V4(v4)) => (own.ip & own.netmask) == (v4 & own.netmask),
        (IfAddr::V6(own), IpAddr::V6(v6)) => (own.ip & own.netmask) == (v6 & own.netmask),
        _ => false,
    };
    is_private
        || address.is_loopback()
        || if_addrs::get_if_addrs().is_ok_and(|all| all.iter().any(|one| contains(&one.addr)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(proxy: &str, no_proxy: &str, url: &str) -> Result<Option<String>, HttpError> {
        let (https_proxy, no_proxy) = (Some(proxy.to_owned()), Some(no_proxy.to_owned()));
        let proxies = Proxies { http_proxy: None, https_proxy, no_proxy };
        let selected = proxies.select(&Url::parse(url).expect("a URL"))?;
        Ok(selected.as_ref().map(address_of))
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
