//! `volume repair`: the primary stops the volume's tasks, and checks and corrects its file system.

use mirror::{Change, check_space_to_keep, kept_image, mounts};
use starling_api::types::Complaint;
use starling_api::volumes::replication::RepairQuery;
use starling_api::volumes::{MirrorState, VolumeReport};

use super::calls::{Call, Reply, call, client};
use super::offline::{Work, is_blocked};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::volumes::{VolumeManager, blocking, on_disk};

fn not_repaired(why: impl std::fmt::Display, hint: &str) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("not_repaired", "the volume was not repaired").because(why).hint(hint),
    )
}

/// Runs on the primary. Returns notices.
pub(super) async fn perform(
    manager: &VolumeManager,
    id: u64,
    force: bool,
) -> Result<Vec<String>, ServiceError> {
    if manager.mirror_daemon().is_old() {
        return Err(not_repaired(
            "its mirror daemon is too old",
            "run `starling upgrade --daemons`",
        ));
    }
    let (mirrors, store, node) =
        (&manager.mirrors, client(manager)?.store, &manager.agent.facts.name);
    let unavailable = || {
        not_repaired(
            "its primary has no lease, too few copies are in sync, or it is being rolled back",
            "see `starling status`",
        )
    };
    if is_blocked(mirrors.status.borrow().get(&id)) {
        return Err(unavailable());
    }
    let own = store.clone();
    let keeps_image = match blocking(move || check_space_to_keep(&own, id)).await {
        Err(error) if !force => {
            let hint = format!(
                "free disk space on {node}, or add --force to repair it without a way back"
            );
            return Err(not_repaired(format!("cannot keep the old state: {error}"), &hint));
        }
        space => space.is_ok(),
    };
    let result = mirrors.await_offline(id, Work::Repair(Change::Repair { keeps_image })).await;
    let hint = "remove the cause and run this again, or restore the volume from a backup";
    result.ok_or_else(unavailable)?.map_err(|failure| not_repaired(failure.why, hint))?;
    let kept = kept_image(&store, id);
    let (count, lost) = on_disk(manager, move || Ok(mounts::lost_files(&store, id))).await?;
    let kept = format!("the old state is in {} on {node} until you delete it", kept.display());
    let lost = format!(
        "{} on {node} has {count} files or directories whose names were lost",
        lost.display()
    );
    Ok(keeps_image.then_some(kept).into_iter().chain((count > 0).then_some(lost)).collect())
}

impl VolumeManager {
    pub(crate) async fn repair_volume(
        &self,
        principal: &Principal,
        text: &str,
        query: RepairQuery,
    ) -> Result<VolumeReport, ServiceError> {
        let (name, volume, mirror) = self.replicated(principal, text).await?;
        let primary = volume.copies.iter().find(|copy| {
            copy.reachable
                && copy.mirror.as_ref().is_some_and(|own| own.state == MirrorState::Primary)
        });
        let primary = primary
            .ok_or_else(|| not_repaired("its primary is unreachable", "see `starling status`"))?;
        let Some(Reply::Notices(mut notices)) =
            call(self, primary.node_id, Call::Repair { id: mirror.id, force: query.force }).await?
        else {
            return Err(crate::error::Gone.into());
        };
        notices.extend(self.await_healthy(&name, false).await?);
        Ok(VolumeReport { notices, ..self.changed(principal, "repair_volume", &name) })
    }
}
