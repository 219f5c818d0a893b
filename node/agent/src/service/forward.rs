//! Carries one TCP connection from a client to a port inside a task, over the members' own streams.
//! It needs no overlay, so it also reaches nodes behind NAT and rootless ones.

use axum::extract::{Request, State};
use axum::response::Response;
use hyper_util::rt::TokioIo;
use starling_api::access::Role;
use starling_api::network::ForwardQuery;
use starling_api::types::Complaint;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::TcpStream;

use super::Service;
use super::sessions::upgraded;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::jobs::spot;
use crate::peer::http::{Path, Query, switching, upgrade};
use crate::peer::{self, PeerError};

impl Service {
    /// Connects to a port of a task, or of any running replica of a job. The client's connection
    /// is awaited only after that has succeeded.
    pub async fn forward_port<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        principal: &Principal,
        text: &str,
        query: ForwardQuery,
        connection: impl Future<Output = Option<S>> + Send + 'static,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "forward_port")?;
        let spot = spot::any_running(&self.parts.jobs, (principal, Role::Deployer), text).await?;
        self.parts.agent.audit(
            principal,
            "forward_port",
            &format!("{}:{}", spot.label, query.port),
        );
        if spot.node == self.parts.agent.facts.node {
            let far =
                connect(self, &spot::held(&self.parts.jobs, &spot.which).await?, query).await?;
            splice(self, connection, far);
            return Ok(());
        }
        let path = format!("/v1/local/network/forward/{}?port={}", spot.which.path(), query.port);
        let far =
            peer::upgrade(&self.parts.agent, spot.node, &path).await.map_err(
                |error| match error {
                    PeerError::Status(502) => refused(query, "nothing listens there"),
                    error => {
                        let complaint = Complaint::new(
                            "unreachable_node",
                            format!("{text:?} cannot be reached"),
                        );
                        let why = format!("its node {} {error}", spot.node_name);
                        ServiceError::new(ErrorKind::Upstream, complaint.because(why))
                    }
                },
            )?;
        splice(self, connection, TokioIo::new(far));
        Ok(())
    }
}

pub(super) async fn local(
    State(service): State<Service>,
    Path((tender, index)): Path<(String, u32)>,
    Query(query): Query<ForwardQuery>,
    request: Request,
) -> Result<Response, ServiceError> {
    let near = upgrade(request)?;
    let far =
        connect(&service, &spot::named(&service.parts.jobs, &tender, index).await?, query).await?;
    splice(&service, upgraded(near), far);
    Ok(switching())
}

async fn connect(
    service: &Service,
    task: &runtime::TaskId,
    query: ForwardQuery,
) -> Result<TcpStream, ServiceError> {
    service
        .parts
        .agent
        .runtime
        .connect_to_port(task, query.port.get())
        .await
        .map_err(|error| refused(query, error))
}

fn refused(query: ForwardQuery, why: impl ToString) -> ServiceError {
    let complaint = Complaint::new(
        "connection_refused",
        format!("cannot connect to port {} of the task", query.port),
    )
    .because(why)
    .hint("the program must listen on this port, on localhost or on all addresses");
    ServiceError::new(ErrorKind::Upstream, complaint)
}

fn splice<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    service: &Service,
    near: impl Future<Output = Option<S>> + Send + 'static,
    mut far: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    let copy = async move { copy_bidirectional(&mut near.await?, &mut far).await.ok() };
    service
        .parts
        .agent
        .tasks
        .spawn(service.parts.agent.stop.clone().run_until_cancelled_owned(copy));
}
