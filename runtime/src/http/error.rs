//! Why a request failed. reqwest's errors contain the URL, so only their cause is kept.

use std::error::Error;
use std::io;

use hyper_util::client::legacy;
use reqwest::Url;

use super::proxy::address_of;

/// Why a request got no response. No variant contains a URL or a proxy's password.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// A proxy setting cannot be used.
    #[error("{variable} is not an http:// or https:// URL")]
    InvalidProxy {
        /// The setting's environment variable.
        variable: &'static str,
    },
    /// The proxy is unreachable, or refused the tunnel.
    #[error(
        "the proxy {proxy} failed ({cause}); check its login and access rules, or add the host to NO_PROXY"
    )]
    Proxy {
        /// Its host and port.
        proxy: String,
        /// The innermost error.
        cause: String,
    },
    /// Name resolution, TCP or TLS failed.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The request was invalid, or the connection failed before the response.
    #[error("the request failed: {0}")]
    Request(String),
    /// The URL, or a redirect, is not HTTPS although that is required.
    #[error("refusing a URL that does not start with https://")]
    NotHttps,
    /// A redirect cannot be followed.
    #[error("the server redirects too many times, or to an invalid URL")]
    Redirect,
}

impl HttpError {
    pub(super) fn new(error: reqwest::Error, url: &Url, proxy: Option<&Url>) -> Self {
        match proxy_failure(&error, url, proxy) {
            Some(failure) => failure,
            None if error.is_connect() => Self::Connect(root_cause(error)),
            None => Self::Request(root_cause(error)),
        }
    }
}

/// The error of a connection that failed at the proxy, and not at the server behind it.
pub(crate) fn proxy_failure(
    error: &reqwest::Error,
    url: &Url,
    proxy: Option<&Url>,
) -> Option<HttpError> {
    let proxy = proxy.filter(|_| error.is_connect())?;
    let cause = find_cause::<legacy::Error>(error)?.source()?;
    // The tunnel wraps its own failures. A bare I/O error is from the handshake inside it.
    if url.scheme() == "https" && cause.is::<io::Error>() {
        return None;
    }
    Some(HttpError::Proxy { proxy: address_of(proxy), cause: causes(cause).last()?.to_string() })
}

/// The first cause of this type.
pub(crate) fn find_cause<T: Error + 'static>(error: &reqwest::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref::<T>())
}

/// The innermost error. The outer ones name only the layers of the client.
pub(crate) fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    causes(&error).last().map(ToString::to_string).unwrap_or_default()
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| inner(error))
}

/// Like `source`, which skips the error that an `io::Error` wraps.
fn inner<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => Some(wrapper.get_ref()?),
        None => error.source(),
    }
}
