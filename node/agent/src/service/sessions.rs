//! `exec`, `attach` and `cp`: a request that becomes a connection into a task.
//!
//! ```text
//! user ──upgrade──▶ any node ──upgrade──▶ the task's node ──▶ runtime
//!      ◀═══════════ bytes, not looked at ═══════════▶
//! ```
//!
//! The node that is asked only finds the task and passes bytes on. What may be
//! done is the task's node's to say; it writes down who did what.

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use starling_api::access::Role;
use starling_api::session::pass_on;
use starling_api::types::Complaint;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Service;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::jobs::spot;
use crate::peer;
use crate::peer::http::{Path, Query, switching, upgrade};
use crate::tasks::inside;

impl Service {
    /// `GET /v1/tasks/{task}/session`, upgraded.
    pub async fn open_session<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        principal: &Principal,
        text: String,
        connection: impl Future<Output = Option<S>> + Send + 'static,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "open_session")?;
        let service = self.clone();
        let spot = spot::running(&service.parts.jobs, (principal, Role::Deployer), &text).await?;
        self.parts.agent.audit(principal, "open_session", &spot.label);
        if spot.node == service.parts.agent.facts.node {
            let Some(task) = spot::here(&service.parts.jobs, &spot.which).await? else {
                return Err(moved(&text));
            };
            serve(service, connection, task, principal.name.clone());
            return Ok(());
        }
        let path = format!(
            "{}?for={}",
            spot.path("session"),
            starling_api::text::segment(&principal.name)
        );
        let far = peer::upgrade(&service.parts.agent, spot.node, &path).await.map_err(|error| {
            let complaint =
                Complaint::new("unreachable_node", format!("{text:?} cannot be reached"))
                    .because(format!("its node {} {error}", spot.node_name))
                    .hint("starling node ls   shows unreachable nodes");
            ServiceError::new(ErrorKind::Upstream, complaint)
        })?;
        let owner = service.parts.agent.tasks.clone();
        owner.spawn(async move {
            let Some(near) = connection.await else { return };
            tokio::select! {
                () = pass_on(near, TokioIo::new(far)) => {}
                () = service.parts.agent.stop.cancelled() => {}
            }
        });
        Ok(())
    }
}

/// Who asked the node that asks, as that node says: for the record, not for rights.
#[derive(Debug, serde::Deserialize)]
pub(crate) struct For {
    #[serde(default, rename = "for")]
    whom: String,
}

/// `GET /v1/local/tasks/{tender}/{index}/session`, upgraded.
pub(crate) async fn local(
    State(service): State<Service>,
    Path((tender, index)): Path<(String, u32)>,
    Query(For { whom }): Query<For>,
    request: Request,
) -> Result<Response, ServiceError> {
    let upgrade = upgrade(request)?;
    let task = spot::named(&service.parts.jobs, &tender, index).await?;
    serve(service, upgraded(upgrade), task, format!("{whom}, through another member"));
    Ok(switching())
}

fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    service: Service,
    connection: impl Future<Output = Option<S>> + Send + 'static,
    task: runtime::TaskId,
    whom: String,
) {
    let owner = service.parts.agent.tasks.clone();
    owner.spawn(async move {
        let Some(stream) = connection.await else { return };
        tokio::select! {
            () = inside::serve(&service.parts.agent.runtime, &task, &whom, stream) => {}
            () = service.parts.agent.stop.cancelled() => {}
        }
    });
}

pub async fn upgraded(upgrade: OnUpgrade) -> Option<impl AsyncRead + AsyncWrite + Unpin + Send> {
    match upgrade.await {
        Ok(stream) => Some(TokioIo::new(stream)),
        Err(error) => {
            tracing::debug!(%error, "a session ended before it began");
            None
        }
    }
}

fn moved(text: &str) -> ServiceError {
    let complaint = Complaint::new("not_running", format!("{text:?} is no longer running"))
        .because("it has just ended, or moved to another node")
        .hint(format!("`starling ps -a {text}` shows its state"));
    ServiceError::new(ErrorKind::Conflict, complaint)
}
