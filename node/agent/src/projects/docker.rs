//! Asks a project's home node whether its Docker daemon runs the project.

use axum::Json;
use gossip_core::id::NodeId;

use crate::agent::Agent;
use crate::error::ServiceError;
use crate::host::dockerd::{Dockerd, Start};
use crate::peer::lasting;

pub(crate) const PATH: &str = "/v1/local/docker-check";

/// Returns warnings.
pub(super) async fn check(
    agent: &Agent,
    home: NodeId,
    start: Start,
) -> Result<Vec<String>, ServiceError> {
    if home == agent.facts.node {
        return Ok(local(Json(start)).await?.0);
    }
    // Nothing starts on a node that is lost.
    let reply = lasting::call(agent, home, PATH, &start).await;
    reply.or_else(
        |error| if error.code() == "unreachable_node" { Ok(Vec::new()) } else { Err(error) },
    )
}

pub(crate) async fn local(Json(start): Json<Start>) -> Result<Json<Vec<String>>, ServiceError> {
    let Some(docker) = Dockerd::of_host().await else { return Ok(Json(Vec::new())) };
    docker.check(&start).await.map(Json).map_err(ServiceError::conflict)
}
