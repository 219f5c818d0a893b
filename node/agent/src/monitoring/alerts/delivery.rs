//! Sends notifications and heartbeats over HTTP. Redirects are not followed.

use std::time::Duration;

use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Method};
use runtime::http::{Client, Forwarded, HttpError, Proxies, retry_after};
use starling_api::text::chain;
use starling_api::types::monitoring::{AlertFormat, Receiver};

use super::payload::{self, Origin, Payload};
use super::queue::Notification;
use crate::host::tls;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Why a delivery failed. No variant holds the URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("cannot set up TLS: {0}")]
    Tls(String),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("no answer within 10 s")]
    Timeout,
    #[error("it answered with status {status}{}", through(proxy.as_deref()))]
    Status { status: u16, proxy: Option<String>, retry_after: Option<Duration> },
    #[error("the notification is not valid in an HTTP header")]
    BadHeader,
}

impl DeliveryError {
    /// How long the receiver asked the sender to wait.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Status { retry_after, .. } => *retry_after,
            _ => None,
        }
    }
}

fn through(proxy: Option<&str>) -> String {
    let hint = "to bypass it, add the host to NO_PROXY";
    proxy.map(|proxy| format!(" through the proxy {proxy}; {hint}")).unwrap_or_default()
}

#[derive(Clone, Debug)]
pub(super) struct Http(Client);

impl Http {
    /// It reads the host's CAs, and so blocks.
    pub(super) fn new(proxies: Proxies) -> Result<Self, DeliveryError> {
        let tls = tls::client_config(None).map_err(|error| DeliveryError::Tls(chain(&*error)))?;
        Ok(Self(Client::new(tls, proxies).bypassing_local()))
    }

    pub(super) async fn deliver(
        &self,
        receiver: &Receiver,
        origin: &Origin,
        notifications: &[Notification],
    ) -> Result<(), DeliveryError> {
        let format = receiver.format;
        let heartbeat = (format == AlertFormat::Heartbeat).then_some(&[][..]);
        for batch in notifications.chunks(payload::batch_size(format)).chain(heartbeat) {
            self.send(receiver, payload::of(format, origin, batch)).await?;
        }
        Ok(())
    }

    async fn send(&self, receiver: &Receiver, payload: Payload) -> Result<(), DeliveryError> {
        let method =
            if receiver.format == AlertFormat::Heartbeat { Method::GET } else { Method::POST };
        let headers = header_map(payload.headers).ok_or(DeliveryError::BadHeader)?;
        let request = self.0.send(method, &receiver.url, headers, payload.body.into());
        let response = tokio::time::timeout(ANSWER_WITHIN, request)
            .await
            .map_err(|_elapsed| DeliveryError::Timeout)??;
        if response.status().is_success() {
            return Ok(());
        }
        Err(DeliveryError::Status {
            status: response.status().as_u16(),
            proxy: response.extensions().get::<Forwarded>().map(|proxy| proxy.0.clone()),
            retry_after: retry_after(response.status(), response.headers()),
        })
    }
}

fn header_map(headers: Vec<(&'static str, String)>) -> Option<HeaderMap> {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?);
    }
    Some(map)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::mock_server;

    fn behind(proxy: &str, no_proxy: &str) -> Http {
        let (proxy, no_proxy) = (Some(proxy.to_owned()), Some(no_proxy.to_owned()));
        Http::new(Proxies { http_proxy: proxy.clone(), https_proxy: proxy, no_proxy })
            .expect("a client")
    }

    async fn failure(http: &Http, url: &str) -> DeliveryError {
        let (name, url) = ("hook".to_owned(), url.parse().expect("a URL"));
        let receiver = Receiver { name, url, format: AlertFormat::Heartbeat, interval_s: Some(60) };
        let payload = Payload { headers: Vec::new(), body: String::new() };
        http.send(&receiver, payload).await.expect_err("the server is busy")
    }

    #[tokio::test]
    async fn a_proxy_is_used_and_its_refusal_names_no_secret() {
        for (url, request) in [
            ("https://u:secret@203.0.113.7/secret", "CONNECT 203.0.113.7:443 "),
            ("http://u:secret@203.0.113.7/secret", "GET http://203.0.113.7/secret "),
        ] {
            let (proxy, serve) = mock_server::busy().await;
            let http = behind(&proxy.replace("//", "//me:secret@"), "");
            let (error, head) = tokio::join!(failure(&http, url), serve);
            assert!(head.starts_with(request), "{head}");
            assert!(error.to_string().contains("NO_PROXY"), "{error}");
            assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");
        }
    }

    #[tokio::test]
    async fn no_proxy_entries_and_private_addresses_are_reached_directly() {
        let http = behind("http://127.0.0.1:1", "203.0.113.7");
        for url in ["https://203.0.113.7/", "http://10.0.0.7/"] {
            let proxy = http.0.proxy_for(&url.parse().expect("a URL")).await;
            assert!(matches!(proxy, Ok(None)), "{url}");
        }
    }

    #[tokio::test]
    async fn a_loopback_receiver_gets_its_login_directly_and_may_ask_for_a_pause() {
        let (url, serve) = mock_server::busy().await;
        let (http, url) = (behind("http://127.0.0.1:1", ""), url.replace("//", "//u:p%40@"));
        let (error, head) = tokio::join!(failure(&http, &url), serve);
        assert!(head.starts_with("GET / ") && head.contains("Basic dTpwQA=="), "{head}");
        assert_eq!(error.to_string(), "it answered with status 429");
        assert_eq!(error.retry_after(), Some(Duration::from_secs(120)));
    }
}
