//! What people say of a node: its labels, and whether it takes new work.
//!
//! ```text
//! POST /v1/nodes/{node} ──▶ that node: POST /v1/local/node ──▶ its card, on its disk
//! ```
//!
//! The node itself writes it down, so that nobody can be of another mind about it; one that
//! cannot be reached finds a note when it is back.

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use gossip_core::id::NodeId;
use gossip_core::spec::JobKind;
use starling_api::access::Role;
use starling_api::member_types::Described;
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Description, Reply};

use super::Service;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError, refusal};
use crate::jobs::Completion;
use crate::peer;
use crate::peer::http::decode_reply;

fn said(body: Result<Json<Description>, JsonRejection>) -> Result<Description, ServiceError> {
    body.map(|Json(said)| said).map_err(|error| {
        let complaint = Complaint::new("bad_request", "invalid node update");
        ServiceError::new(ErrorKind::Malformed, complaint.because(error.body_text()))
    })
}

impl Service {
    /// `POST /v1/nodes/{node}`.
    pub async fn update_node(
        &self,
        principal: &Principal,
        text: String,
        said: Description,
    ) -> Result<(Completion, Described), ServiceError> {
        principal.authorize_cluster(Role::Admin, "update_node")?;
        let view = self
            .parts
            .agent
            .store
            .look(move |core, now| crate::peer::members::find(core, now.moment, &text))
            .await??;
        let audit = |_: &_| self.parts.agent.audit(principal, "update_node", &view.name);
        if view.me {
            return own(self, said)
                .await
                .inspect(audit)
                .map(|described| (Completion::Done, described));
        }
        let unreachable = |why: &dyn std::fmt::Display| {
            let message = format!("cannot update {}", view.name);
            let complaint =
                Complaint::new("unreachable_node", message).because(format!("it {why}"));
            let hint = "each node stores its own settings; try again when it is reachable";
            ServiceError::new(ErrorKind::Upstream, complaint.hint(hint))
        };
        let asked = peer::tell(&self.parts.agent, view.id, "/v1/local/node", &said).await;
        let (status, body) = match asked {
            Ok(answer) => answer,
            Err(error) if said == Description::default() => return Err(unreachable(&error)),
            Err(_) => {
                return Ok((
                    Completion::Accepted,
                    noted(self, view.id, said).await.inspect(audit)?,
                ));
            }
        };
        if matches!(status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) {
            return Err(unreachable(&format!(
                "runs version {}, which has no labels",
                view.version
            )));
        }
        Ok((Completion::Done, decode_reply(status, &body).inspect(audit)?))
    }
}

/// `POST /v1/local/node`.
pub(crate) async fn local(
    State(service): State<Service>,
    body: Result<Json<Description>, JsonRejection>,
) -> Result<Json<Described>, ServiceError> {
    own(&service, said(body)?).await.map(Json)
}

async fn own(service: &Service, said: Description) -> Result<Described, ServiceError> {
    let drain = said.drain;
    match service.parts.agent.store.ask(Ask::Describe(said), Ack::Local).await? {
        Reply::Described => {}
        other => return Err(refusal(&other)),
    }
    let described = move |core: &Core, _| {
        let notices = drain
            .map(|drain| staying(core, drain.leaves_files, drain.moves_volumes))
            .unwrap_or_default();
        Described { notices, ..as_known(core, core.me()) }
    };
    Ok(service.parts.agent.store.look(described).await?)
}

async fn noted(
    service: &Service,
    node: NodeId,
    said: Description,
) -> Result<Described, ServiceError> {
    let kept = match service.parts.agent.store.ask(Ask::Note(node, said), Ack::Replicated).await? {
        Reply::Noted { kept } => kept,
        other => return Err(refusal(&other)),
    };
    let alone = || "not replicated: only the host that received the request has it".to_owned();
    let known = service.parts.agent.store.look(move |core, _| as_known(core, node)).await?;
    Ok(Described { pending: true, notices: Vec::from_iter((!kept.is_enough).then(alone)), ..known })
}

fn as_known(core: &Core, node: NodeId) -> Described {
    let card = core.state().node(&node);
    let (labels, pools, cordoned) = card
        .map(|card| (card.labels.clone(), card.pools.clone(), card.cordoned))
        .unwrap_or_default();
    let (name, notices) = (core.node_name(&node), Vec::new());
    Described { node, name, labels, pools, cordoned, pending: false, notices }
}

/// What goes on although the node is emptied.
fn staying(core: &Core, leaves_files: bool, moves_volumes: bool) -> Vec<String> {
    let (mut keeping, mut batches) = (Vec::new(), Vec::new());
    let (mut tied, mut stopping, mut once) = (Vec::new(), Vec::new(), Vec::new());
    for it in core.allocations().values().filter(|it| it.stop.is_none()) {
        let slot = &it.claim.slot;
        let Some(spec) = core.state().spec(&it.generation.spec) else { continue };
        let name = format!("{}.{}", spec.reference(), slot.index);
        if core.path_home(slot) == Some(core.me()) {
            if core.keeps_files(it) && !leaves_files { &mut tied } else { &mut stopping }
                .push(name);
        } else if core.keeps_files(it)
            && !core.has_only_mirrors(spec, slot)
            && !(leaves_files || moves_volumes)
        {
            keeping.push(name);
        } else if starling_core::policy::once::is_irreplaceable(spec) && !leaves_files {
            once.push(name);
        } else if spec.kind == JobKind::Batch {
            batches.push(name);
        }
    }
    let mut notices = Vec::new();
    if !keeping.is_empty() {
        notices.push(format!(
            "tasks with volumes stay on the node ({}); --move-volumes moves them with their data, --leave-files without",
            few(keeping).join(", ")
        ));
    }
    for (tasks, fate) in [(tied, "keep running here"), (stopping, "stop at the deadline")] {
        if !tasks.is_empty() {
            let tasks = few(tasks).join(", ");
            notices.push(format!(
                "tasks that mount a path of the node cannot move, and {fate} ({tasks})"
            ));
        }
    }
    if !once.is_empty() {
        notices.push(format!(
            "Compose services without `restart` would not start again, and keep running here ({})",
            few(once).join(", ")
        ));
    }
    if !batches.is_empty() {
        notices.push(format!("{} may keep running until the deadline", few(batches).join(", ")));
    }
    notices
}
