//! Calls to another member that may take hours. They end when that member is lost.

use std::time::Duration;

use gossip_core::id::NodeId;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Request, Response, header};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_api::types::Complaint;

use super::http::decode_reply;
use super::{ANSWER_BYTES_MAX, PeerError, exchange, whole};
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};

const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn post(
    agent: &Agent,
    node: NodeId,
    path: &str,
    body: &impl Serialize,
) -> Result<Response<Incoming>, PeerError> {
    let body = serde_json::to_vec(body).map_err(|_no_json| PeerError::Unreadable)?;
    exchange(
        agent,
        node,
        Request::post(path).header(header::CONTENT_TYPE, "application/json"),
        Full::new(body.into()),
        Duration::MAX,
    )
    .await
}

/// Streams both the request and the reply.
pub(crate) async fn stream(
    agent: &Agent,
    node: NodeId,
    path: &str,
    body: axum::body::Body,
) -> Result<Incoming, ServiceError> {
    let reply = async {
        let response = exchange(agent, node, Request::post(path), body, Duration::MAX).await?;
        Ok(match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            status => Err((status, whole(response, ANSWER_BYTES_MAX).await?)),
        })
    };
    match while_reachable(agent, node, reply).await? {
        Ok(body) => Ok(body),
        Err((status, body)) => {
            decode_reply::<()>(status, &body).and(Err(crate::error::Gone.into()))
        }
    }
}

pub(crate) async fn while_reachable<T>(
    agent: &Agent,
    node: NodeId,
    work: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, ServiceError> {
    let name = agent.store.look(move |core, _| core.node_name(&node)).await?;
    let lost = async {
        while let Ok(false) = agent.store.look(move |core, _| core.is_lost(&node)).await {
            tokio::time::sleep(CHECK_EVERY).await;
        }
    };
    let result = tokio::select! { result = work => result, () = lost => Err(PeerError::Lost) };
    result.map_err(|error| {
        let complaint = Complaint::new("unreachable_node", format!("{name} cannot be reached"))
            .because(format!("it {error}"));
        ServiceError::new(
            ErrorKind::Upstream,
            complaint.hint("try again when `starling node ls` shows it as ready"),
        )
    })
}

pub(crate) async fn call<T: DeserializeOwned>(
    agent: &Agent,
    node: NodeId,
    path: &str,
    body: &impl Serialize,
) -> Result<T, ServiceError> {
    let reply = async {
        let response = post(agent, node, path, body).await?;
        Ok((response.status(), whole(response, ANSWER_BYTES_MAX).await?))
    };
    let (status, body) = while_reachable(agent, node, reply).await?;
    decode_reply(status, &body)
}
