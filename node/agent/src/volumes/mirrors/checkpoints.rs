//! Makes, lists, removes and restores the checkpoints of a replicated volume. Its daemons keep them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use gossip_core::id::NodeId;
use gossip_core::mirror::directory;
use gossip_core::moment::WallTime;
use mirror::{CheckpointLabel, CheckpointStatus, NewCheckpoint, Rollback, mounts};
use serde::{Deserialize, Serialize};
use starling_api::file::revision::{AWAITED_FOR, Stage};
use starling_api::types::Complaint;
use starling_api::volumes::VolumeView;
use starling_api::volumes::checkpoints::{
    CheckpointList, CheckpointView, CreateCheckpoint, KEPT_S, MANUAL_MAX,
};
use starling_core::Core;

use super::calls::{Call, Reply, call, client};
use super::commands::primary;
use super::offline::Work;
use crate::access::Principal;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::peer::majority;
use crate::store::Reader;
use crate::store::layouts::ProjectName;
use crate::volumes::{Name, VolumeManager, blocking, summary};

/// The code of a failure that a later attempt would have too.
pub(crate) const REFUSED: &str = "checkpoint_refused";
const WRITTEN_WITHIN: Duration = Duration::from_secs(60);

/// Who wants a rollback. A node that has lost its rollout must not undo what clients have written since.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Requester {
    Command,
    Rollout(ProjectName, u32),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    List,
    Add(NewCheckpoint),
    Remove(u64),
    RollBack(Rollback, Requester),
}

fn refused(what: &str, why: impl std::fmt::Display) -> ServiceError {
    ServiceError::conflict(Complaint::new(REFUSED, what).because(why))
}

fn unavailable(why: impl std::fmt::Display) -> ServiceError {
    let complaint = Complaint::new("no_primary", "the volume is not available").because(why);
    ServiceError::conflict(complaint.hint("see `starling status`, and try again"))
}

pub(super) async fn perform(
    manager: &VolumeManager,
    id: u64,
    request: Request,
) -> Result<Option<Reply>, ServiceError> {
    let client = client(manager)?;
    let what = "cannot make a checkpoint";
    if manager.mirror_daemon().is_old() {
        let old = refused("the volume has no checkpoints yet", "a mirror daemon is too old");
        return Err(old.hint("run `starling upgrade --daemons`"));
    }
    match request {
        Request::List => {
            let all = blocking(move || client.checkpoints(id)).await.map_err(unavailable)?;
            return Ok(Some(Reply::Checkpoints(all)));
        }
        Request::Remove(checkpoint) => {
            blocking(move || client.remove_checkpoint(id, checkpoint))
                .await
                .map_err(unavailable)?;
        }
        Request::Add(new) => {
            let (own, deadline) = (client.clone(), Instant::now() + WRITTEN_WITHIN);
            let mut statuses = manager.mirrors.status.subscribe();
            tokio::select! {
                biased;
                _ = statuses.wait_for(|all| all.get(&id).is_some_and(super::holds_flushes)) => {
                    return Err(unavailable("its primary has no lease, or too few copies are in sync"));
                }
                written = blocking(move || mounts::write_back_by(&own.store, id, deadline)) => {
                    written.map_err(unavailable)?;
                }
            }
            if let Err(error) = blocking(move || client.add_checkpoint(id, new)).await {
                manager.mirrors.refresh().await;
                let is_lost = super::is_held(manager, id);
                return Err(if is_lost { unavailable(error) } else { refused(what, error) });
            }
        }
        Request::RollBack(rollback, requester) => {
            roll_back(manager, id, rollback, requester).await?
        }
    }
    Ok(None)
}

/// Runs on the primary, which also has the newest record of the volume's project.
async fn roll_back(
    manager: &VolumeManager,
    id: u64,
    rollback: Rollback,
    requester: Requester,
) -> Result<(), ServiceError> {
    let is_wanted = async || {
        let Requester::Rollout(project, rollout) = &requester else { return true };
        manager.agent.project(project).await.is_ok_and(|record| {
            let own = record.history.cutover().filter(|(own, _)| own.id == *rollout);
            own.is_some_and(|(_, cutover)| cutover.stage == Stage::Restore)
        })
    };
    let withdrawn = async {
        while is_wanted().await {
            manager.mirrors.next_pass().await;
        }
    };
    if !is_wanted().await {
        return Err(unavailable("another command has changed the project"));
    }
    let outcome = tokio::select! {
        outcome = manager.mirrors.await_offline(id, Work::RollBack(rollback)) => outcome,
        () = withdrawn => None,
    };
    match outcome.ok_or_else(|| unavailable("its primary has no lease, or is busy"))? {
        Ok(()) => Ok(()),
        Err(failure) if failure.is_final => Err(refused("the data stays as it is", failure.why)),
        Err(failure) => Err(unavailable(failure.why)),
    }
}

fn label(name: Option<String>, is_automatic: bool, keep_s: u64) -> CheckpointLabel {
    // JSON clients read it as a number.
    let (id, created_s) = (rand::random::<u64>() >> 16, wall_now().0 / 1000);
    let name = name.unwrap_or_else(|| format!("{id:012x}"));
    CheckpointLabel { id, name, is_automatic, created_s, expires_s: created_s + keep_s }
}

/// A checkpoint, with the reachable nodes that have it.
struct Found {
    status: CheckpointStatus,
    nodes: BTreeMap<NodeId, String>,
}

impl Found {
    fn view(&self) -> CheckpointView {
        let CheckpointLabel { id, name, is_automatic, created_s, expires_s } =
            self.status.label.clone();
        let mut nodes = Vec::from_iter(self.nodes.values().cloned());
        nodes.sort();
        CheckpointView {
            id: format!("{id:012x}"),
            name,
            is_automatic,
            created: WallTime(created_s * 1000),
            expires: WallTime(expires_s * 1000),
            bytes: self.status.bytes,
            nodes,
        }
    }
}

impl VolumeManager {
    /// The volume's id and its primary.
    async fn primary(&self, name: &Name) -> Result<(u64, NodeId), ServiceError> {
        let name = name.clone();
        let look = move |core: &Core, _| {
            let (id, report) = majority::newest_report(core, &name)?;
            Some((id, report.primary.filter(|node| !core.is_lost(node))?))
        };
        self.agent.store.look(look).await?.ok_or_else(|| unavailable("its primary is unreachable"))
    }

    async fn ask_primary(&self, name: &Name, request: Request) -> Result<(), ServiceError> {
        let (id, primary) = self.primary(name).await?;
        call(self, primary, Call::Checkpoints(id, request)).await.map(drop)
    }

    /// Oldest first, with a warning for each copy that did not answer.
    async fn checkpoints(&self, id: u64) -> Result<(Vec<Found>, Vec<String>), Gone> {
        let holders = move |core: &Core, _| {
            let all =
                core.state().nodes().filter(|(_, card)| card.volumes.contains_key(&directory(id)));
            Vec::from_iter(all.map(|(node, card)| (*node, card.name.clone(), core.is_lost(node))))
        };
        let holders = self.agent.store.look(holders).await?;
        let ask = async |(node, _, is_lost): &(NodeId, String, bool)| match is_lost {
            true => Err("it is unreachable".to_owned()),
            false => call(self, *node, Call::Checkpoints(id, Request::List)).await.map_err(summary),
        };
        let replies = join_all(Vec::from_iter(holders.iter().map(ask))).await;
        let (mut all, mut warnings) = (BTreeMap::<_, Found>::new(), Vec::new());
        for ((node, name, _), reply) in holders.into_iter().zip(replies) {
            match reply {
                Ok(Some(Reply::Checkpoints(own))) => {
                    for status in own {
                        let (key, bytes) =
                            ((status.label.created_s, status.label.id), status.bytes);
                        let found =
                            all.entry(key).or_insert(Found { status, nodes: BTreeMap::new() });
                        found.status.bytes = found.status.bytes.max(bytes);
                        found.nodes.insert(node, name.clone());
                    }
                }
                Ok(_) => {}
                Err(why) => warnings.push(format!("the copy on {name} was not asked: {why}")),
            }
        }
        Ok((all.into_values().collect(), warnings))
    }

    /// Makes a checkpoint in place of the automatic ones that are not in `keeps`. Returns its id.
    pub(crate) async fn save(
        &self,
        volume: &Name,
        name: String,
        keeps: Option<BTreeSet<u64>>,
    ) -> Result<u64, ServiceError> {
        let label = label(Some(name), true, KEPT_S);
        let id = label.id;
        self.ask_primary(volume, Request::Add(NewCheckpoint { label, keeps })).await.map(|()| id)
    }

    /// Fails unless a reachable copy has this checkpoint. Returns its node if the primary lacks it.
    pub(crate) async fn check_restorable(
        &self,
        volume: &Name,
        checkpoint: u64,
    ) -> Result<Option<NodeId>, ServiceError> {
        let what = "cannot restore the data";
        self.mirror(volume).await?.ok_or_else(|| refused(what, "the volume is gone"))?;
        let (id, primary) = self.primary(volume).await?;
        let (all, warnings) = self.checkpoints(id).await?;
        match all.iter().find(|found| found.status.label.id == checkpoint) {
            Some(found) if found.nodes.contains_key(&primary) => Ok(None),
            Some(found) => Ok(found.nodes.keys().next().copied()),
            None if warnings.is_empty() => {
                let why = "its checkpoint has expired, was removed, or gave way to a full disk";
                Err(refused(what, why).hint("restore a backup instead"))
            }
            None => {
                let missing = unavailable("no reachable copy has the checkpoint");
                let missing = warnings.into_iter().fold(missing, ServiceError::because);
                Err(missing.hint("bring that node back, or remove it with `starling node rm`"))
            }
        }
    }

    /// Makes a copy that has the checkpoint the primary.
    async fn reach(&self, volume: &Name, checkpoint: u64) -> Result<(), ServiceError> {
        let Some(holder) = self.check_restorable(volume, checkpoint).await? else { return Ok(()) };
        let mirror = self.mirror(volume).await?.ok_or_else(|| unavailable("it is gone"))?;
        self.move_mirror(&self.volume(volume).await?, mirror, holder).await?;
        let has_moved = move |now: &VolumeView| primary(now).is_ok_and(|node| node == holder);
        self.await_volume_within(volume, WRITTEN_WITHIN, has_moved).await;
        let is_there = self.primary(volume).await?.1 == holder;
        is_there
            .then_some(())
            .ok_or_else(|| unavailable("it is moving to the copy that has the checkpoint"))
    }

    /// Its tasks should have ended. After an error other than [`REFUSED`], the data may be in either state.
    pub(crate) async fn restore(
        &self,
        volume: &Name,
        rollback: Rollback,
        requester: Requester,
    ) -> Result<(), ServiceError> {
        self.reach(volume, rollback.to).await?;
        self.ask_primary(volume, Request::RollBack(rollback, requester)).await
    }

    pub(crate) async fn list_checkpoints(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<CheckpointList, ServiceError> {
        let volume = self.inspect_volume(principal, text).await?;
        let Some(mirror) = self.mirror(&(volume.namespace, volume.name)).await? else {
            return Ok(CheckpointList::default());
        };
        let (all, warnings) = self.checkpoints(mirror.id).await?;
        Ok(CheckpointList { items: all.iter().map(Found::view).collect(), warnings })
    }

    pub(crate) async fn create_checkpoint(
        &self,
        principal: &Principal,
        text: &str,
        wanted: CreateCheckpoint,
    ) -> Result<CheckpointList, ServiceError> {
        wanted.check().map_err(ServiceError::invalid)?;
        let (volume, _, mirror) = self.replicated(principal, text).await?;
        self.await_idle(Some(&volume)).await?;
        let label = label(wanted.name, false, wanted.keep_s.unwrap_or(KEPT_S));
        let (id, what) = (label.id, "cannot make a checkpoint");
        let known = Vec::from_iter(self.checkpoints(mirror.id).await?.0.iter().map(Found::view));
        let hint = "remove one with `starling volume checkpoint rm`";
        if known.iter().any(|other| other.name == label.name) {
            return Err(
                refused(what, format!("the volume has one named {}", label.name)).hint(hint)
            );
        } else if known.iter().filter(|other| !other.is_automatic).count() >= MANUAL_MAX {
            return Err(
                refused(what, format!("a volume has at most {MANUAL_MAX} of your own")).hint(hint)
            );
        }
        self.ask_primary(&volume, Request::Add(NewCheckpoint { label, keeps: None })).await?;
        self.changed(principal, "create_checkpoint", &volume);
        let (mut all, mut warnings) = self.checkpoints(mirror.id).await?;
        all.retain(|found| found.status.label.id == id);
        if all.iter().any(|found| found.nodes.len() < mirror.replication.copies.into()) {
            warnings.push("not every copy has it, so a failover may lose it".to_owned());
        }
        Ok(CheckpointList { items: all.iter().map(Found::view).collect(), warnings })
    }

    /// Takes a name or an id. A name stands for the newest that has it. Returns warnings too.
    async fn find_checkpoint(
        &self,
        id: u64,
        text: &str,
    ) -> Result<(Found, Vec<String>), ServiceError> {
        let (all, warnings) = self.checkpoints(id).await?;
        let is_meant =
            |found: &Found| [found.view().name, found.view().id].iter().any(|own| own == text);
        let found = all.into_iter().rfind(is_meant).ok_or_else(|| {
            let message = format!("the volume has no checkpoint {text:.100}");
            let complaint = Complaint::new("no_such_checkpoint", message);
            ServiceError::new(
                ErrorKind::NotFound,
                complaint.hint("`starling volume checkpoint ls` lists them"),
            )
        })?;
        Ok((found, warnings))
    }

    /// Waits until no guarded update or rollback uses this volume, or without a name any volume.
    pub(crate) async fn await_idle(&self, volume: Option<&Name>) -> Result<(), ServiceError> {
        let (volume, deadline) = (volume.cloned(), Instant::now() + AWAITED_FOR);
        let is_busy = move |reader: Reader<'_>| {
            let mut all = ProjectName::in_cutover(reader);
            all.any(|project| volume.as_ref().is_none_or(|own| *own == project.volume()))
        };
        while self.agent.store.read(is_busy.clone()).await? {
            if Instant::now() > deadline {
                return Err(unavailable("its project is being updated or rolled back"));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    pub(crate) async fn remove_checkpoint(
        &self,
        principal: &Principal,
        text: &str,
        checkpoint: &str,
    ) -> Result<CheckpointList, ServiceError> {
        let (volume, _, mirror) = self.replicated(principal, text).await?;
        self.await_idle(Some(&volume)).await?;
        let (found, warnings) = self.find_checkpoint(mirror.id, checkpoint).await?;
        for node in found.nodes.keys() {
            let request = Request::Remove(found.status.label.id);
            call(self, *node, Call::Checkpoints(mirror.id, request)).await?;
        }
        self.changed(principal, "remove_checkpoint", &volume);
        Ok(CheckpointList { items: vec![found.view()], warnings })
    }

    /// Returns the checkpoint that has the replaced data.
    pub(crate) async fn restore_checkpoint(
        &self,
        principal: &Principal,
        text: &str,
        checkpoint: &str,
    ) -> Result<CheckpointList, ServiceError> {
        let (volume, _, mirror) = self.replicated(principal, text).await?;
        self.await_idle(Some(&volume)).await?;
        let to = self.find_checkpoint(mirror.id, checkpoint).await?.0.status.label.id;
        self.check_restorable(&volume, to).await?;
        if let Some(user) = self.live_users(&volume).await?.first() {
            let in_use =
                refused("cannot restore the data", format!("{} uses the volume", user.reference()));
            return Err(
                in_use.hint("stop its users first, or use `starling compose rollback --with-data`")
            );
        }
        let (all, _) = self.checkpoints(mirror.id).await?;
        let newest =
            all.iter().rev().map(|found| &found.status.label).filter(|own| own.is_automatic);
        let keeps = newest.take(2).map(|label| label.id).chain([to]).collect();
        let kept = self.save(&volume, "before-restore".to_owned(), Some(keeps)).await?;
        self.restore(&volume, Rollback { to, keeps: Some(kept) }, Requester::Command).await?;
        self.changed(principal, "restore_checkpoint", &volume);
        self.await_volume_within(&volume, WRITTEN_WITHIN, |now| primary(now).is_ok()).await;
        let (found, warnings) = self.find_checkpoint(mirror.id, &format!("{kept:012x}")).await?;
        Ok(CheckpointList { items: vec![found.view()], warnings })
    }

    /// The jobs that mount the volume, and have not ended.
    pub(crate) async fn live_users(
        &self,
        volume: &Name,
    ) -> Result<Vec<gossip_core::spec::JobSpec>, Gone> {
        let (namespace, name) = volume.clone();
        let look = move |core: &Core, _| {
            let live = core.state().unfinished_jobs().filter(|(job, _)| !core.is_over(job));
            let specs = live.filter_map(|(job, _)| Some(core.state().spec_of(job)?.1));
            specs.filter(|spec| spec.mounts_volume(&namespace, &name)).cloned().collect()
        };
        self.agent.store.look(look).await
    }
}
