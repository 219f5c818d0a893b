//! Sends notifications and heartbeats over HTTP. Redirects are not followed.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use percent_encoding::percent_decode_str;
use starling_api::text::chain;
use starling_api::types::monitoring::{AlertFormat, Receiver};

use super::payload::{self, Origin, Payload};
use super::queue::Notification;
use crate::host::tls;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Why a delivery failed. No variant holds the URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("{0}")]
    Connection(String),
    #[error("no answer within 10 s")]
    Timeout,
    #[error("it answered with status {0}")]
    Status(u16),
    #[error("its URL is not valid in an HTTP request")]
    BadUrl,
}

#[derive(Clone, Debug)]
pub(super) struct Http(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl Http {
    /// It reads the host's CAs, and so blocks.
    pub(super) fn new() -> Result<Self, DeliveryError> {
        let tls =
            tls::client_config(None).map_err(|error| DeliveryError::Connection(chain(&*error)))?;
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .build();
        // An idle connection would not survive an outage of the uplink.
        Ok(Self(Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector)))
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
            let request = request(receiver, payload::of(format, origin, batch))
                .ok_or(DeliveryError::BadUrl)?;
            let response = tokio::time::timeout(ANSWER_WITHIN, self.0.request(request))
                .await
                .map_err(|_elapsed| DeliveryError::Timeout)?
                .map_err(|error| DeliveryError::Connection(chain(&error)))?;
            if !response.status().is_success() {
                return Err(DeliveryError::Status(response.status().as_u16()));
            }
        }
        Ok(())
    }
}

fn request(
    receiver: &Receiver,
    Payload { headers, body }: Payload,
) -> Option<Request<Full<Bytes>>> {
    let method = if receiver.format == AlertFormat::Heartbeat { Method::GET } else { Method::POST };
    let mut url = receiver.url.clone();
    let mut request = Request::builder().method(method).header(header::USER_AGENT, "starling");
    if !url.username().is_empty() || url.password().is_some() {
        let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let pair = data_encoding::BASE64.encode(&percent_decode_str(&pair).collect::<Vec<_>>());
        request = request.header(header::AUTHORIZATION, format!("Basic {pair}"));
        url.set_password(None).and(url.set_username("")).ok()?;
    }
    for (name, value) in headers {
        request = request.header(name, value);
    }
    request.uri(url.as_str()).body(body.into()).ok()
}
