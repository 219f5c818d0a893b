//! The users' operations on replicated volumes. Any node accepts them.

use std::time::Duration;

use futures::future::join_all;
use gossip_core::id::NodeId;
use gossip_core::mirror::{Mirror, Replication};
use starling_api::types::Complaint;
use starling_api::volumes::VolumesQuery;
use starling_api::volumes::replication::SIZE_MIN;
use starling_api::volumes::replication::{PromoteQuery, ReplicationRequest};
use starling_api::volumes::{
    CopyRole, CopyView, MirrorState, RemoveVolumeQuery, VolumeReport, VolumeView,
};
use starling_core::Core;
use starling_core::view::mirror_views::Addition;

use super::admission::admit;
use super::calls::{Call, call, cannot_replicate};
use super::{Primary, convert, spread};
use crate::access::Principal;
use crate::error::{Gone, ServiceError};
use crate::usage::{Ignoring, Item, Usage, confirm};
use crate::volumes::{Name, VolumeManager, summary};

/// How long a command waits for the volume to become healthy. The work goes on afterwards.
const HEALTHY_WITHIN: Duration = Duration::from_secs(30);

fn state_of(copy: &CopyView) -> Option<MirrorState> {
    copy.mirror.as_ref().map(|mirror| mirror.state)
}

/// The primary, if it is reachable and has the volume mounted.
fn serving(volume: &VolumeView) -> Option<NodeId> {
    volume
        .copies
        .iter()
        .find(|copy| copy.reachable && copy.mirror.as_ref().is_some_and(|mirror| mirror.mounted))
        .map(|copy| copy.node_id)
}

fn refused(message: &str, why: impl std::fmt::Display) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("volume", message)
            .because(why)
            .hint("`starling volume ls` shows its copies"),
    )
}

pub(super) fn primary(volume: &VolumeView) -> Result<NodeId, ServiceError> {
    serving(volume).ok_or_else(|| refused("the volume is unavailable", problems(volume).join("; ")))
}

/// Deleting a mirror deletes all its copies.
fn check_none_diverged(volume: &VolumeView) -> Result<(), ServiceError> {
    let diverged = volume.copies.iter().find(|copy| copy.state == CopyRole::Diverged);
    diverged.map_or(Ok(()), |copy| {
        Err(refused(
            "the volume has a diverged copy",
            format!(
                "delete that first, with `starling volume rm {} --node {}`",
                volume.reference(),
                copy.node
            ),
        ))
    })
}

fn holders(volume: &VolumeView) -> Vec<NodeId> {
    let copies =
        volume.copies.iter().filter(|copy| copy.state != CopyRole::Diverged && copy.reachable);
    copies.map(|copy| copy.node_id).collect()
}

fn copy_size(volume: &VolumeView) -> u64 {
    volume.replication.as_ref().map_or(0, |replication| replication.settings.size)
}

fn problems(volume: &VolumeView) -> Vec<String> {
    volume.replication.iter().flat_map(|replication| replication.problems.clone()).collect()
}

impl VolumeManager {
    pub(crate) async fn mirror(&self, name: &Name) -> Result<Option<Mirror>, ServiceError> {
        let name = name.clone();
        Ok(self
            .agent
            .store
            .look(move |core, _| core.state().mirror_named(&name.0, &name.1).cloned())
            .await?)
    }

    pub(super) async fn replicated(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<(Name, VolumeView, Mirror), ServiceError> {
        let name = self.changeable(principal, text).await?;
        let volume = self.volume(&name).await?;
        let mirror = self.mirror(&name).await?.ok_or_else(|| {
            refused("the volume is not replicated", "`starling volume update --copies` converts it")
        })?;
        Ok((name, volume, mirror))
    }

    async fn refusal_of(&self, node: NodeId, error: ServiceError) -> Result<ServiceError, Gone> {
        let name = self.agent.store.look(move |core, _| core.node_name(&node)).await?;
        Ok(cannot_replicate(format!("{name}: {}", summary(error))))
    }

    async fn probe(&self, node: NodeId, bytes: u64) -> Result<(), ServiceError> {
        match call(self, node, Call::Probe(bytes)).await {
            Err(error) => Err(self.refusal_of(node, error).await?),
            Ok(_) => Ok(()),
        }
    }

    /// Fails unless each reachable copy's disk has this many more bytes.
    pub(crate) async fn check_space(
        &self,
        volume: &VolumeView,
        bytes: u64,
    ) -> Result<(), ServiceError> {
        for node in holders(volume) {
            // A replica that has just been lost grows when it returns.
            if let Err(error) = call(self, node, Call::Probe(bytes)).await
                && error.code() == "cannot_replicate"
            {
                return Err(self.refusal_of(node, error).await?);
            }
        }
        Ok(())
    }

    /// The nodes that have a copy or space for one. Fails if they are too few.
    async fn able_nodes(
        &self,
        wanted: Replication,
        holders: &[NodeId],
    ) -> Result<Vec<NodeId>, ServiceError> {
        let look = |core: &Core, _| {
            Vec::from_iter(core.state().nodes().map(|(node, card)| (*node, card.emptied)))
        };
        let mut nodes = self.agent.store.look(look).await?;
        nodes.retain(|(node, _)| !holders.contains(node));
        let (mut able, mut reasons) = (holders.to_vec(), Vec::new());
        let drained = nodes.extract_if(.., |(_, drain)| drain.is_some()).count();
        reasons.extend((drained > 0).then(|| format!("drained nodes: {drained}")));
        for ((node, _), result) in nodes
            .iter()
            .zip(join_all(nodes.iter().map(|(node, _)| self.probe(*node, wanted.size))).await)
        {
            result.map_or_else(|error| reasons.push(summary(error)), |()| able.push(*node));
        }
        reasons.insert(
            0,
            format!("it needs {} nodes, and {} can keep a copy", wanted.copies, able.len()),
        );
        Some(able)
            .filter(|able| able.len() >= wanted.copies.into())
            .ok_or_else(|| cannot_replicate(reasons.join("; ")))
    }

    /// The name of the node on which `replicate` would create a volume now.
    pub(crate) async fn predict_primary(
        &self,
        (namespace, name): Name,
        wanted: Replication,
        primary: Primary,
    ) -> Result<Option<String>, ServiceError> {
        let primaries =
            spread::candidates(self, primary, &self.able_nodes(wanted, &[]).await?).await?;
        super::admission::predict(self, Addition { namespace, name, size: wanted.size, primaries })
            .await
    }

    /// Creates a replicated volume, or converts a plain copy.
    pub(in crate::volumes) async fn replicate(
        &self,
        name: &Name,
        wanted: Replication,
        primary: Primary,
        from: Option<u64>,
    ) -> Result<Vec<String>, ServiceError> {
        let able = self.able_nodes(wanted, &[]).await?;
        let primaries = spread::candidates(self, primary, &able).await?;
        let (namespace, own) = name.clone();
        let mut admission =
            admit(self, Addition { namespace, name: own, size: wanted.size, primaries }).await?;
        let node = admission.primary.ok_or(Gone)?;
        self.probe(node, wanted.size).await?;
        // A plain volume is converted where it is.
        if from.is_none() && !able.contains(&node) {
            return Err(cannot_replicate("that node is drained")
                .hint("choose another one, or run `starling node uncordon`"));
        }
        call(self, node, Call::Create(name.clone(), wanted, from)).await?;
        admission.is_done = true;
        let voters = |core: &Core, _| core.state().voters_among(|node| !core.is_lost(node));
        self.await_healthy(name, self.agent.store.look(voters).await? > 2).await
    }

    /// Returns the problems that remain.
    pub(crate) async fn await_healthy(
        &self,
        name: &Name,
        expects_failover: bool,
    ) -> Result<Vec<String>, ServiceError> {
        let is_ready = |volume: &VolumeView| {
            volume.replication.as_ref().is_some_and(|now| {
                now.healthy
                    && (now.automatic_failover || now.has_immovable_jobs || !expects_failover)
            })
        };
        self.await_volume_within(name, HEALTHY_WITHIN, is_ready).await;
        let volume = self.volume(name).await?;
        match volume.copies.iter().any(|copy| copy.is_needed() && copy.reachable) {
            true => Ok(problems(&volume)),
            false => primary(&volume).map(|_| Vec::new()),
        }
    }

    /// Makes a volume match a file. One that is larger already stays so.
    pub(crate) async fn declare_replication(
        &self,
        principal: &Principal,
        text: &str,
        mut request: ReplicationRequest,
        primary: Primary,
    ) -> Result<(), ServiceError> {
        let name = self.changeable(principal, text).await?;
        if let Some(volume) = self.find_volume(&name).await? {
            let min_copies = *request.min_copies.get_or_insert(1);
            if let Some(now) = volume.replication {
                request.size = request.size.map(|size| size.max(now.settings.size));
                // A restore or an operator has lowered it, so that a degraded volume accepts writes.
                request
                    .min_copies
                    .take_if(|_| !now.healthy && min_copies > now.settings.min_copies);
            }
            self.update_volume(principal, text, request).await?;
        } else if let Some(wanted) = request.over(None).map_err(ServiceError::invalid)? {
            self.replicate(&self.new_name(principal, text).await?, wanted, primary, None).await?;
            self.changed(principal, "create_volume", &name);
        }
        Ok(())
    }

    /// Converts a volume in either direction, grows it, or changes the number of its copies.
    pub(crate) async fn update_volume(
        &self,
        principal: &Principal,
        text: &str,
        request: ReplicationRequest,
    ) -> Result<VolumeReport, ServiceError> {
        self.set_replication(principal, text, request, false).await
    }

    /// Converts a plain volume to a replicated one that takes the space it needs, as a project volume does.
    pub(crate) async fn convert_to_elastic(
        &self,
        principal: &Principal,
        text: &str,
        copies: u8,
    ) -> Result<VolumeReport, ServiceError> {
        let (namespace, name) = self.changeable(principal, text).await?;
        let all = self.list_volumes(principal, VolumesQuery { sizes: true }).await?.items;
        let own = all.iter().filter(|own| own.namespace == namespace && own.name == name);
        let used = own.flat_map(|own| &own.copies).filter_map(|copy| copy.bytes).max().unwrap_or(0);
        let size = Some(SIZE_MIN + used + used / 8);
        let request = ReplicationRequest { copies: Some(copies), size, ..Default::default() };
        self.set_replication(principal, text, request, true).await
    }

    /// `is_elastic` applies to a volume that is converted.
    async fn set_replication(
        &self,
        principal: &Principal,
        text: &str,
        request: ReplicationRequest,
        is_elastic: bool,
    ) -> Result<VolumeReport, ServiceError> {
        let name = self.changeable(principal, text).await?;
        let (volume, mirror) = (self.volume(&name).await?, self.mirror(&name).await?);
        let old = mirror.as_ref().map(|mirror| mirror.replication);
        let notices = match (mirror, request.over(old).map_err(ServiceError::invalid)?) {
            (None, Some(_))
                if volume.cache
                    || volume.anonymous
                    || volume.copies.iter().filter(|copy| copy.is_needed()).count() > 1 =>
            {
                return Err(refused(
                    "cannot replicate the volume",
                    "it is a cache, is anonymous or has several independent copies; import one under a new name first",
                ));
            }
            (None, Some(wanted)) => {
                let has_data = volume.copies.iter().any(|copy| copy.state != CopyRole::Diverged);
                let copy = if has_data {
                    Some(self.one_copy(&volume, None, "--node").await?)
                } else {
                    None
                };
                self.replicate(
                    &name,
                    Replication { is_elastic, ..wanted },
                    copy.as_ref().map_or(Primary::Preferably(self.agent.facts.node), |copy| {
                        Primary::On(copy.node_id)
                    }),
                    copy.as_ref().map(CopyView::key),
                )
                .await?
            }
            (Some(mirror), Some(wanted)) if mirror.replication != wanted => {
                self.change_replication(&name, &volume, mirror, wanted).await?
            }
            (Some(mirror), None) => {
                check_none_diverged(&volume)?;
                self.edit_settings(principal, &name, |settings| settings.declared = true).await?;
                call(self, primary(&volume)?, Call::Dissolve(mirror)).await?;
                self.await_volume(&name, |volume| volume.replication.is_none()).await;
                Vec::new()
            }
            _ => {
                let is_ignored = request.size.is_some() && old.is_some_and(|old| old.is_elastic);
                let notice =
                    "this volume has no fixed size; it can use what its copies' disks have free";
                let notices = Vec::from_iter(is_ignored.then(|| notice.to_owned()));
                return Ok(VolumeReport { volumes: vec![volume.reference()], notices });
            }
        };
        Ok(VolumeReport { notices, ..self.changed(principal, "update_volume", &name) })
    }

    async fn change_replication(
        &self,
        name: &Name,
        volume: &VolumeView,
        mirror: Mirror,
        wanted: Replication,
    ) -> Result<Vec<String>, ServiceError> {
        let (old, mut admission) = (mirror.replication, None);
        if wanted.size > old.size {
            self.check_space(volume, wanted.size - old.size).await?;
            let (namespace, name) = name.clone();
            let addition = Addition { namespace, name, size: wanted.size, primaries: Vec::new() };
            admission = Some(admit(self, addition).await?);
        }
        if wanted.copies > old.copies {
            let size = if old.is_elastic { copy_size(volume) } else { wanted.size };
            self.able_nodes(Replication { size, ..wanted }, &holders(volume)).await?;
        }
        convert::edit(self, mirror.id, move |_, mirror| {
            let Replication { size, is_elastic, .. } = mirror.replication;
            mirror.replication = Replication { size: wanted.size.max(size), is_elastic, ..wanted }
        })
        .await?;
        admission.iter_mut().for_each(|admission| admission.is_done = true);
        if wanted.size > old.size || wanted.copies > old.copies {
            self.await_healthy(name, false).await
        } else {
            Ok(problems(&self.volume(name).await?))
        }
    }

    pub(in crate::volumes) async fn move_mirror(
        &self,
        volume: &VolumeView,
        mirror: Mirror,
        to: NodeId,
    ) -> Result<(), ServiceError> {
        let (id, from) = (mirror.id, primary(volume)?);
        if to != from {
            match volume.copies.iter().find(|copy| copy.node_id == to && copy.key() == id) {
                Some(copy) if copy.state == CopyRole::Diverged => {
                    return Err(refused(
                        "cannot move the volume",
                        "the copy on that node has diverged",
                    ));
                }
                Some(_) => {}
                None => self.probe(to, copy_size(volume)).await?,
            }
            if let Some(why) =
                self.agent.store.look(move |core, _| core.mirror_obstacle(&mirror, &to)).await?
            {
                return Err(refused("cannot move the volume", why));
            }
        }
        let term = move |core: &Core| {
            Some(
                core.state()
                    .node(&from)?
                    .volumes
                    .get(&gossip_core::mirror::directory(id))?
                    .mirror
                    .as_ref()?
                    .term,
            )
        };
        convert::edit(self, id, move |core, mirror| {
            mirror.move_to = (to != from).then_some(to).zip(term(core))
        })
        .await
    }

    /// Makes a copy the primary. A primary that still serves hands over instead.
    pub(crate) async fn promote_volume(
        &self,
        principal: &Principal,
        text: &str,
        query: PromoteQuery,
    ) -> Result<VolumeReport, ServiceError> {
        let (name, volume, mirror) = self.replicated(principal, text).await?;
        let mut copies = self.copies_on(&volume, query.node.as_deref()).await?;
        copies.retain(|copy| copy.key() == mirror.id && copy.reachable);
        // The copies are sorted, so the first has the most data as far as this node knows.
        let copy = copies
            .first()
            .ok_or_else(|| refused("no copy can be promoted", "none is reachable"))?;
        let (node, is_forced) = (copy.node_id, query.force && copy.state == CopyRole::Diverged);
        match serving(&volume) {
            Some(from) if !is_forced && self.probe(from, 0).await.is_ok() => {
                self.move_mirror(&volume, mirror, node).await?
            }
            // The primary has just died, and this node did not know.
            Some(from) if from == node && query.node.is_none() && copies.len() > 1 => {
                return Box::pin(self.promote_volume(
                    principal,
                    text,
                    PromoteQuery { node: Some(copies[1].node_id.to_string()), ..query },
                ))
                .await;
            }
            _ => _ = call(self, node, Call::Promote { id: mirror.id, force: query.force }).await?,
        }
        let is_done = |volume: &VolumeView| {
            let must_wait =
                volume.replication.as_ref().is_some_and(|now| now.settings.min_copies > 1);
            serving(volume) == Some(node)
                || (must_wait
                    && volume.copies.iter().any(|copy| {
                        copy.node_id == node && copy.is_needed() && copy.error.is_some()
                    }))
        };
        self.await_volume_within(&name, HEALTHY_WITHIN, is_done).await;
        Ok(VolumeReport {
            notices: problems(&self.volume(&name).await?),
            ..self.changed(principal, "promote_volume", &name)
        })
    }

    /// Checks all blocks of the connected copies, and repairs them.
    pub(crate) async fn verify_volume(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<VolumeReport, ServiceError> {
        let (name, before, mirror) = self.replicated(principal, text).await?;
        let Err(error) = call(self, primary(&before)?, Call::Verify(mirror.id)).await else {
            let now = self.volume(&name).await?;
            let repairs = now.copies.iter().filter_map(|copy| {
                let blocks = copy.mirror.as_ref()?.damage.repaired_blocks;
                (blocks > 0).then(|| format!("blocks recently repaired on {}: {blocks}", copy.node))
            });
            return Ok(VolumeReport {
                notices: repairs.chain(problems(&now)).collect(),
                ..self.changed(principal, "verify_volume", &name)
            });
        };
        if error.code() == "copies_differ" {
            return Err(error);
        }
        // A daemon of 0.2.0 has no checksums, and marks a replica that differs.
        let diverged = |volume: &VolumeView| {
            volume
                .copies
                .iter()
                .filter(|copy| state_of(copy) == Some(MirrorState::Diverged))
                .count()
        };
        self.await_volume(&name, |now| diverged(now) > diverged(&before)).await;
        let now = self.volume(&name).await?;
        let differ = Complaint::new("copies_differ", "the copies differ").because(problems(&now).join("; ")).hint("check both disks; if the primary's is the damaged one, run `starling volume promote --force --node` for the other");
        Err(if diverged(&now) > diverged(&before) { ServiceError::conflict(differ) } else { error })
    }

    /// Deletes the mirrors of a volume, or with a node its diverged copy. Unreachable nodes follow later.
    pub(in crate::volumes) async fn delete_mirrors(
        &self,
        name: &Name,
        copies: &[CopyView],
        query: &RemoveVolumeQuery,
    ) -> Result<(), ServiceError> {
        let Some(mirror) = self.mirror(name).await? else { return Ok(()) };
        if query.node.is_none() {
            let item = Item::volume(&name.0, &name.1);
            if !query.force
                && !confirm::ask(&self.agent, &vec![item.clone()], |_| true)
                    .await?
                    .unconfirmed(&item)
                    .is_empty()
            {
                let volume = gossip_core::spec::reference(&name.0, &name.1);
                let complaint = Complaint::new(
                    "unconfirmed",
                    format!(
                        "volume {volume} stays, because a member has not confirmed that it is unused"
                    ),
                );
                return Err(ServiceError::conflict(complaint.hint(format!(
                    "repeat this once all nodes are ready, or run `starling volume rm --force {volume}`"
                ))));
            }
            while let Some(mirror) = self.mirror(name).await? {
                convert::delete(self, mirror.id).await?;
            }
            return Ok(());
        }
        for copy in copies {
            match state_of(copy) {
                Some(MirrorState::Diverged) if copy.key() == mirror.id => {
                    call(self, copy.node_id, Call::Discard(mirror.id)).await?;
                }
                Some(MirrorState::Diverged) => convert::delete(self, copy.key()).await?,
                Some(_) => {
                    return Err(refused(
                        "only a diverged copy of a replicated volume can be deleted",
                        "use `volume update --copies`, or `node drain --move-volumes`",
                    ));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// The node that builds a mirror's new content. Refuses while a job is using the old.
    pub(crate) async fn refill_node(
        &self,
        volume: &VolumeView,
        node: Option<&str>,
    ) -> Result<NodeId, ServiceError> {
        check_none_diverged(volume)?;
        let usage = self.agent.store.read(Usage::of).await?;
        usage
            .check_removal(
                &Item::volume(&volume.namespace, &volume.name),
                &format!("volume {}", volume.reference()),
                Ignoring::Inactive,
            )
            .map_err(|error| error.hint("stop its jobs first"))?;
        let primary = primary(volume).map_err(|error| {
            error.hint(format!(
                "try again when it is available; `starling volume rm --force {}` deletes its data on all nodes",
                volume.reference()
            ))
        })?;
        match node {
            Some(node) if self.node_named(node).await? != primary => {
                Err(refused("only its primary can replace the volume's data", "leave out --node"))
            }
            _ => Ok(primary),
        }
    }
}
