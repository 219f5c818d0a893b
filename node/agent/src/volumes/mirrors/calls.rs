//! The operations on a replicated volume that one particular node must perform.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use gossip_core::id::NodeId;
use gossip_core::mirror::{Mirror, Replication};
use gossip_core::resources::show_bytes;
use mirror::{Client, VolumeStatus};
use serde::{Deserialize, Serialize};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::view::mirror_views::Addition;

use super::admission::{self, Ticket};
use super::convert::{self, Content};
use super::{checkpoints, repair, spread};
use crate::error::ServiceError;
use crate::peer;
use crate::volumes::fill::RESERVE_BYTES;
use crate::volumes::{Name, VolumeManager, no_copy, on_disk};

pub(crate) const PATH: &str = "/v1/local/mirrors";
/// A primary that was heard this many milliseconds ago is alive.
const ALIVE_MS: u64 = 3000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Fails unless the node can store this many more bytes.
    Probe(u64),
    /// With the plain copy to convert.
    Create(Name, Replication, Option<u64>),
    Dissolve(Mirror),
    Promote {
        id: u64,
        force: bool,
    },
    Discard(u64),
    Verify(u64),
    Repair {
        id: u64,
        force: bool,
    },
    Checkpoints(u64, checkpoints::Request),
    Admit(Ticket, Addition),
    /// With whether the change was made.
    Release(Ticket, bool),
    /// Fails unless the node can connect to that one's daemon.
    Reach(NodeId),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Primary(NodeId),
    Notices(Vec<String>),
    Checkpoints(Vec<mirror::CheckpointStatus>),
}

pub(super) fn cannot_replicate(why: impl std::fmt::Display) -> ServiceError {
    let complaint = Complaint::new("cannot_replicate", "cannot replicate the volume").because(why);
    ServiceError::conflict(complaint.hint(
        "each copy needs a reachable node with root, FUSE, loop devices and enough disk space",
    ))
}

pub(super) fn client(manager: &VolumeManager) -> Result<Client, ServiceError> {
    manager.mirrors.client.clone().map_err(cannot_replicate)
}

pub(super) async fn call(
    manager: &VolumeManager,
    node: NodeId,
    call: Call,
) -> Result<Option<Reply>, ServiceError> {
    match node == manager.agent.facts.node {
        true => perform(manager, call).await,
        false => peer::lasting::call(&manager.agent, node, PATH, &call).await,
    }
}

pub(crate) async fn called(
    State(manager): State<VolumeManager>,
    Json(call): Json<Call>,
) -> Result<Json<Option<Reply>>, ServiceError> {
    perform(&manager, call).await.map(Json)
}

async fn perform(manager: &VolumeManager, call: Call) -> Result<Option<Reply>, ServiceError> {
    let client = client(manager);
    let result = match call {
        Call::Admit(ticket, new) => {
            return Ok(admission::decide(manager, ticket, new).await?.map(Reply::Primary));
        }
        Call::Release(ticket, is_done) => {
            admission::release(manager, ticket, is_done).await;
            Ok(())
        }
        Call::Repair { id, force } => {
            return Ok(Some(Reply::Notices(repair::perform(manager, id, force).await?)));
        }
        Call::Checkpoints(id, request) => return checkpoints::perform(manager, id, request).await,
        Call::Reach(node) => spread::reach(manager, node).await,
        Call::Probe(bytes) => {
            client?;
            let is_witness =
                |core: &Core, _| core.state().node(&core.me()).is_some_and(|card| card.witness);
            if bytes > 0 && manager.agent.store.look(is_witness).await? {
                return Err(cannot_replicate("it is a witness, which keeps no copies"));
            }
            let free = rustix::fs::statvfs(manager.agent.runtime.directory())
                .map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
                .saturating_sub(RESERVE_BYTES);
            (free >= gossip_core::mirror::disk_bytes(bytes)).then_some(()).ok_or_else(|| {
                cannot_replicate(format!("its disk has only {} to spare", show_bytes(free)))
            })
        }
        Call::Create(name, replication, from) => {
            Box::pin(convert::build(
                manager,
                name,
                replication,
                from.map_or_else(|| Content::New(Box::new(|_| Ok(()))), Content::Converted),
            ))
            .await
        }
        Call::Dissolve(mirror) => Box::pin(convert::dissolve(manager, mirror)).await,
        Call::Promote { id, force } => {
            let (client, status) = (client?, status(manager, id).await?);
            if !status.may_serve {
                check_promotion(manager.agent.facts.node, &status, force)
                    .map_err(ServiceError::conflict)?;
                on_disk(manager, move || client.promote(id)).await?;
            }
            Ok(())
        }
        Call::Discard(id) => {
            let client = client?;
            on_disk(manager, move || client.discard(id).map(drop)).await
        }
        Call::Verify(id) => {
            let client = client?;
            let links = on_disk(manager, move || client.verify(id))
                .await?
                .volumes
                .remove(&id)
                .unwrap_or_default()
                .links;
            let replicas: Vec<_> = links
                .into_iter()
                .filter(|(_, link)| link.is_current)
                .map(|(node, _)| node)
                .collect();
            await_verification(manager, id, &replicas).await
        }
    };
    result.map(|()| None)
}

async fn status(manager: &VolumeManager, id: u64) -> Result<VolumeStatus, ServiceError> {
    manager.mirrors.refresh().await;
    manager.mirrors.status.borrow().get(&id).cloned().ok_or_else(no_copy)
}

fn check_promotion(me: NodeId, status: &VolumeStatus, force: bool) -> Result<(), Complaint> {
    if status.is_incomplete {
        return Err(Complaint::new("incomplete_copy", "this copy is not a valid file system")
            .because("its resync was interrupted")
            .hint("wait for the primary, or restore the volume from a backup"));
    }
    let record = status.record.as_ref().filter(|_| status.is_in_sync);
    // With one voter and all copies required, the primary cannot have gone on without this copy.
    let is_complete = record.is_some_and(|record| {
        record.voters.len() == 1
            && (record.primary == me || usize::from(record.min_copies) >= record.holders.len())
    });
    let why = match status.record.as_ref().and_then(|record| status.silence.get(&record.primary)) {
        _ if force || is_complete => return Ok(()),
        _ if !status.is_in_sync => "it is not in sync".to_owned(),
        Some(silence) if *silence < ALIVE_MS => "its primary is still running".to_owned(),
        Some(silence) => format!(
            "its last contact with the primary was {:?} ago, and that may have gone on alone",
            Duration::from_secs(silence / 1000)
        ),
        None => "it has had no contact with the other copies since it started".to_owned(),
    };
    Err(Complaint::new("needs_force", "this copy may lack acknowledged writes").because(why).hint("choose the in-sync copy with --node, make sure that the old primary is off, then add --force; its copy is kept if it returns with more data"))
}

async fn await_verification(
    manager: &VolumeManager,
    id: u64,
    replicas: &[NodeId],
) -> Result<(), ServiceError> {
    loop {
        let status = status(manager, id).await?;
        let link = |node| status.links.get(node).filter(|link| link.is_current);
        let Some(links) = replicas.iter().map(link).collect::<Option<Vec<_>>>() else { break };
        if status.is_scrubbing || links.iter().any(|link| link.is_verifying) {
            continue;
        }
        let conflicts: u64 = links.iter().map(|link| link.conflicts).sum();
        let blocks = status.damage.damaged_blocks + conflicts;
        if blocks > 0 {
            return Err(ServiceError::conflict(
                Complaint::new("copies_differ", "the volume is damaged")
                    .because(format!("{blocks} blocks are not known to be right in any copy"))
                    .hint("see `starling status`, and replace the affected files from a backup"),
            ));
        } else if links.is_empty() {
            break;
        }
        return Ok(());
    }
    Err(ServiceError::conflict(
        Complaint::new("volume", "the copies were not compared")
            .because("no replica stayed connected")
            .hint("see `starling status`"),
    ))
}
