//! Volumes without a user: a job's removal keeps them, and a prune deletes them.
//!
//! Neither deletes more than Docker's command would, unless the request asks for it.

use std::collections::BTreeSet;

use gossip_core::container::ProjectVolume;
use gossip_core::id::{JobId, NodeId};
use gossip_core::volume::anonymous_owner;
use starling_api::types::Complaint;
use starling_api::volumes::{
    CopyRole, CopyView, PruneVolumesQuery, RemoveVolumeQuery, VolumeReport, VolumeView,
    VolumesQuery,
};
use starling_core::Core;

use super::holder::{self, Call};
use super::{VolumeManager, summary};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};

impl VolumeManager {
    /// Lets the anonymous volumes of a lineage outlive it. Returns their references.
    ///
    /// `is_expected` says that its tasks create some. If none is known, an unreachable node may have them.
    pub(crate) async fn keep_anonymous(
        &self,
        origin: JobId,
        is_expected: bool,
    ) -> Result<Vec<String>, ServiceError> {
        let look = |core: &Core, _| {
            let mut nodes = core.state().nodes();
            let lost = nodes.find(|(node, _)| core.is_lost(node) && !core.state().is_out(node));
            (core.volume_views(), lost.map(|(_, card)| card.name.clone()))
        };
        let (mut volumes, lost) = self.agent.store.look(look).await?;
        volumes.retain(|volume| anonymous_owner(&volume.name) == Some(origin));
        let copies = || volumes.iter().flat_map(|volume| &volume.copies);
        let refusal = |node: &str, why: String| {
            let message = format!("cannot keep the job's anonymous volumes on {node}");
            let hint =
                "try again when that node is ready and upgraded, or delete them with --volumes";
            let complaint = Complaint::new("anonymous_volumes", message).because(why).hint(hint);
            ServiceError::new(ErrorKind::Conflict, complaint)
        };
        if let Some(copy) = copies().find(|copy| !copy.reachable) {
            return Err(refusal(&copy.node, "the node is unreachable".to_owned()));
        }
        if let Some(node) = lost.filter(|_| is_expected && volumes.is_empty()) {
            let why = "the node is unreachable, and may have started the job".to_owned();
            return Err(refusal(&node, why));
        }
        for copy in copies() {
            let kept = holder::call(self, copy.node_id, Call::Keep(copy.key())).await;
            kept.map_err(|error| {
                refusal(
                    &copy.node,
                    format!("the node has failed, or runs an older version ({})", summary(error)),
                )
            })?;
        }
        Ok(volumes.iter().map(VolumeView::reference).collect())
    }

    /// Deletes, or only lists, the unused volumes that the query covers.
    pub(crate) async fn prune_volumes(
        &self,
        principal: &Principal,
        query: PruneVolumesQuery,
    ) -> Result<VolumeReport, ServiceError> {
        let mut report = VolumeReport::default();
        for volume in self.list_volumes(principal, VolumesQuery::default()).await?.items {
            if !volume.used_by.is_empty() {
                continue;
            }
            let (name, reference) =
                (format!("{}/{}", volume.namespace, volume.name), volume.reference());
            if let Some(why) = reason_to_keep(&volume, query, self.agent.facts.node) {
                report.notices.push(format!("kept {reference}: {why}"));
            } else if !query.force {
                report.volumes.push(reference);
            } else {
                // This checks again: a user may have appeared while the others were deleted.
                match self.remove_volume(principal, &name, RemoveVolumeQuery::ALL_COPIES).await {
                    Ok(removed) => {
                        report.volumes.extend(removed.volumes);
                        report.notices.extend(removed.notices);
                    }
                    Err(error) => {
                        report.notices.push(format!("kept {reference}: {}", summary(error)))
                    }
                }
            }
        }
        Ok(report)
    }
}

/// Why a prune on `node` skips an unused volume.
fn reason_to_keep(
    volume: &VolumeView,
    query: PruneVolumesQuery,
    node: NodeId,
) -> Option<&'static str> {
    let is_settled = |copy: &CopyView| copy.state == CopyRole::Current && copy.moving_to.is_none();
    if volume.name.ends_with(ProjectVolume::SUFFIX) {
        Some("it is a project volume; only `volume rm` deletes it")
    } else if volume.replication.is_some() || volume.copies.iter().any(|copy| copy.mirror.is_some())
    {
        Some("it is replicated; only `volume rm` deletes it")
    } else if !volume.copies.iter().all(is_settled) {
        Some("a copy is diverged, missing or moving")
    } else if !volume.anonymous && !query.all {
        Some("it is named; --all includes it")
    } else if !query.all_nodes && volume.copies.iter().any(|copy| copy.node_id != node) {
        Some("it has data on another node; --all-nodes includes it")
    } else {
        None
    }
}

/// Docker deletes the data of one host, so that of several needs a flag.
pub(super) fn check_scope(
    volume: &VolumeView,
    query: &RemoveVolumeQuery,
) -> Result<(), ServiceError> {
    let has_own_data =
        |copy: &&CopyView| matches!(copy.state, CopyRole::Current | CopyRole::Diverged);
    let nodes: BTreeSet<_> =
        volume.copies.iter().filter(has_own_data).map(|copy| copy.node.as_str()).collect();
    if query.all_nodes || query.node.is_some() || volume.cache || nodes.len() <= 1 {
        return Ok(());
    }
    let name = volume.reference();
    let complaint = Complaint::new(
        "ambiguous",
        format!("{name} needs `starling volume rm` with --node or --all-nodes"),
    )
    .because(format!("{} each have their own data in it", Vec::from_iter(nodes).join(", ")))
    .hint(format!("`starling volume inspect {name}` lists the copies"));
    Err(ServiceError::conflict(complaint))
}
