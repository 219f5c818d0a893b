//! The operations on volumes. Any node accepts them and calls the node with the copy.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::reference;
use gossip_core::volume::VolumeSettings;
use starling_api::access::Role;
use starling_api::types::Complaint;
use starling_api::volumes::{
    CopyQuery, CopyRole, CopyView, CreateVolume, ExportVolumeQuery, ImportVolumeQuery, MoveVolume,
    RemoveVolumeQuery, VolumeReport, VolumeView, VolumesQuery,
};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::view::Listing;

use super::holder::{self, Call};
use super::{VolumeManager, problems};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::values;
use crate::store::Reader;
use crate::usage::{Ignoring, Item, Usage};

use super::Name;
use super::lookup::{no_such_volume, parse, views};

impl VolumeManager {
    pub(crate) async fn list_volumes(
        &self,
        principal: &Principal,
        query: VolumesQuery,
    ) -> Result<Listing<VolumeView>, ServiceError> {
        let look = |reader @ Reader { core, now, .. }: Reader<'_>| Listing {
            items: views(reader),
            as_of: wall_now(),
            view: core.freshness(now.moment),
        };
        let mut listing = self.agent.store.read(look).await?;
        listing.items.retain(|it| principal.sees(&it.namespace));
        if query.sizes {
            self.measure(&mut listing.items).await;
        }
        Ok(listing)
    }

    pub(crate) async fn inspect_volume(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<VolumeView, ServiceError> {
        let mut volume = self.volume(&parse(principal, name)?).await?;
        self.measure(std::slice::from_mut(&mut volume)).await;
        Ok(volume)
    }

    pub(crate) async fn create_volume(
        &self,
        principal: &Principal,
        request: CreateVolume,
    ) -> Result<VolumeReport, ServiceError> {
        let name = self.new_name(principal, &request.name).await?;
        let replication = request
            .replication
            .map_or(Ok(None), |wanted| wanted.over(None))
            .map_err(ServiceError::invalid)?;
        if let Some(wanted) = replication {
            if request.cache {
                return Err(ServiceError::invalid(
                    Complaint::new("bad_replication", "a cache cannot be replicated")
                        .hint("leave out --cache or --copies"),
                ));
            }
            let primary = match &request.node {
                Some(node) => super::Primary::On(self.node_named(node).await?),
                None => super::Primary::Preferably(self.agent.facts.node),
            };
            let notices = self.replicate(&name, wanted, primary, None).await?;
            return Ok(VolumeReport { notices, ..self.changed(principal, "create_volume", &name) });
        }
        if let Some(node) = &request.node {
            let call = Call::Create { namespace: name.0.clone(), name: name.1.clone() };
            holder::call(self, self.node_named(node).await?, call).await?;
            self.await_volume(&name, has_current_copy).await;
        }
        self.edit_settings(principal, &name, move |settings| {
            (settings.cache, settings.declared) = (request.cache, true)
        })
        .await?;
        Ok(self.changed(principal, "create_volume", &name))
    }

    /// Deletes a volume, or only its copies on one node. Refuses what has a user.
    pub(crate) async fn remove_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: RemoveVolumeQuery,
    ) -> Result<VolumeReport, ServiceError> {
        let name = self.changeable(principal, name).await?;
        if query.force && query.node.is_none() {
            let retired = self.retired(&name).await?;
            for copy in &retired {
                holder::call(self, copy.holder, Call::Purge(copy.id)).await?;
            }
            if !retired.is_empty() && self.find_volume(&name).await?.is_none() {
                return Ok(self.changed(principal, "remove_volume", &name));
            }
        }
        let volume = self.volume(&name).await?;
        let mut copies = self.copies_on(&volume, query.node.as_deref()).await?;
        // On a node with a diverged and a current copy, the user means the diverged one.
        if query.node.is_some() && copies.iter().any(|it| it.state == CopyRole::Diverged) {
            copies.retain(|it| it.state == CopyRole::Diverged);
        }
        let is_needed =
            query.node.is_none() || copies.iter().any(|it| it.state != CopyRole::Diverged);
        // Tasks fall back to another copy then, and the node refuses a copy that is mounted.
        let is_spare = query.node.is_some()
            && (volume.split
                || (copies.iter().all(|copy| copy.per_node)
                    && volume.copies.iter().any(|copy| copy.is_needed() && !copy.per_node)));
        if is_needed && !is_spare {
            let usage = self.agent.store.read(Usage::of).await?;
            let shown = format!("volume {}", volume.reference());
            usage.check_removal(
                &Item::volume(&name.0, &name.1),
                &shown,
                Ignoring::forced(query.force),
            )?;
        }
        if is_needed
            && volume.replication.is_none()
            && volume.copies.iter().any(|it| it.moving_to.is_some())
        {
            return Err(in_use(&volume, "it is being moved".into(), "wait for the move to end"));
        }
        super::unused::check_scope(&volume, &query)?;
        self.delete_mirrors(&name, &copies, &query).await?;
        copies.retain(|copy| copy.mirror.is_none());
        self.delete(principal, &name, &copies, &query).await?;
        let notices = self.retired(&name).await?.into_iter().map(|copy| copy.notice).collect();
        Ok(VolumeReport { notices, ..self.changed(principal, "remove_volume", &name) })
    }

    /// Starts a move. `inspect_volume` shows its progress.
    pub(crate) async fn move_volume(
        &self,
        principal: &Principal,
        name: &str,
        request: MoveVolume,
    ) -> Result<VolumeView, ServiceError> {
        let name = self.changeable(principal, name).await?;
        let (volume, to) = (self.volume(&name).await?, self.node_named(&request.node).await?);
        if let Some(mirror) = self.mirror(&name).await? {
            self.move_mirror(&volume, mirror, to).await?;
            self.changed(principal, "move_volume", &name);
            return self.volume(&name).await;
        }
        let copy = self.one_copy(&volume, request.from.as_deref(), "--from").await?;
        if copy.node_id != to {
            self.check_copy(&copy).await?;
        }
        if !copy.is_needed() {
            let complaint = Complaint::new("volume", "only a current copy can be moved")
                .hint("use `starling volume export --node` and `import` for a diverged one");
            return Err(ServiceError::conflict(complaint));
        }
        holder::call(self, copy.node_id, Call::Move(copy.key(), to)).await?;
        let is_visible = move |volume: &VolumeView| {
            let source =
                volume.copies.iter().find(|it| it.id == copy.id && it.node_id == copy.node_id);
            source.is_none_or(|it| it.moving_to.is_some() != (it.node_id == to))
        };
        self.await_volume(&name, is_visible).await;
        self.changed(principal, "move_volume", &name);
        self.volume(&name).await
    }

    /// Gives up a copy, so that its tasks start with an empty one. The data stays on its node.
    pub(crate) async fn abandon_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: CopyQuery,
    ) -> Result<VolumeReport, ServiceError> {
        let name = self.changeable(principal, name).await?;
        let mut volume = self.volume(&name).await?;
        if volume.replication.is_some() {
            let complaint = Complaint::new("volume", "a replicated volume cannot be abandoned");
            return Err(ServiceError::conflict(
                complaint.hint("promote another copy, or stop its jobs and restore or remove it"),
            ));
        }
        let is_awaited = |copy: &CopyView| {
            copy.state == CopyRole::Missing || (!copy.reachable && copy.state != CopyRole::Diverged)
        };
        if query.node.is_none() && volume.copies.iter().any(is_awaited) {
            volume.copies.retain(is_awaited);
        }
        let copy = self.one_copy(&volume, query.node.as_deref(), "--node").await?;
        // A copy that this one replaced must not become current again.
        let all = self.volume(&name).await?.copies;
        let older = all.iter().filter(|it| it.state == CopyRole::Diverged).map(CopyView::key);
        let ids: BTreeSet<_> = older.chain([copy.key()]).collect();
        self.edit_settings(principal, &name, move |settings| settings.abandoned.extend(&ids))
            .await?;
        let mut report = self.changed(principal, "abandon_volume", &name);
        if copy.state != CopyRole::Missing {
            report.notices.push(format!("the data stays on {} as a diverged copy", copy.node));
        }
        Ok(report)
    }

    pub(crate) async fn export_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: ExportVolumeQuery,
    ) -> Result<ByteStream, ServiceError> {
        let mut volume = self.volume(&self.changeable(principal, name).await?).await?;
        volume.copies.retain(|it| it.state != CopyRole::Moving || it.moving_to.is_some());
        if let Some(id) = &query.copy {
            volume.copies.retain(|copy| copy.id == *id);
            let unknown = || no_such_volume(format!("{} has no such copy", volume.reference()));
            volume.copies.first().ok_or_else(unknown)?;
        }
        // `rm --node` would delete the diverged one, so the user must know which one is saved.
        let there = self.copies_on(&volume, query.node.as_deref()).await?;
        if query.node.is_some() && there.len() > 1 {
            let ids = there.iter().map(|copy| {
                format!("{} is {}", copy.id, if copy.is_needed() { "in use" } else { "diverged" })
            });
            let complaint =
                Complaint::new("ambiguous", "the node has several copies of the volume")
                    .because(Vec::from_iter(ids).join(", "))
                    .hint("choose one with --copy ID");
            return Err(ServiceError::conflict(complaint));
        }
        let copy = self.one_copy(&volume, query.node.as_deref(), "--node").await?;
        self.check_copy(&copy).await?;
        holder::export(self, copy.node_id, copy.key()).await
    }

    /// Creates a volume from a tar archive, on this node by default, or refills an existing one.
    pub(crate) async fn import_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: ImportVolumeQuery,
        archive: ByteStream,
    ) -> Result<VolumeReport, ServiceError> {
        let archive = holder::drain_on_drop(self, archive);
        principal.authorize(Role::Deployer, "import_volume")?;
        let (text, name) = (name, self.changeable(principal, name).await?);
        let existing = self.find_volume(&name).await?;
        let is_fillable = |copy: &CopyView| match copy.state {
            CopyRole::Missing => true,
            CopyRole::Current => query.replace,
            CopyRole::Diverged | CopyRole::Moving => false,
        };
        let mut notices = Vec::new();
        match existing {
            Some(volume) if query.replace && volume.replication.is_some() => {
                let id = self.mirror(&name).await?.ok_or_else(super::no_copy)?.id;
                holder::refill(
                    self,
                    self.refill_node(&volume, query.node.as_deref()).await?,
                    (id, true),
                    archive,
                )
                .await?;
                self.await_volume(&name, |now| now.copies.iter().all(|copy| copy.key() != id))
                    .await;
                notices = self.await_healthy(&name, false).await?;
            }
            Some(mut volume) if volume.copies.iter().any(is_fillable) => {
                volume.copies.retain(is_fillable);
                notices = self.refill(&volume, query, archive).await?;
            }
            existing => {
                if !query.replace || existing.is_none_or(|volume| volume.anonymous) {
                    self.new_name(principal, text).await?;
                }
                let node = query.node.unwrap_or(self.agent.facts.node.to_string());
                holder::import(self, self.node_named(&node).await?, name.clone(), archive).await?;
                self.await_volume(&name, has_current_copy).await;
                self.edit_settings(principal, &name, |settings| settings.declared = true).await?;
            }
        }
        Ok(VolumeReport { notices, ..self.changed(principal, "import_volume", &name) })
    }

    async fn refill(
        &self,
        volume: &VolumeView,
        query: ImportVolumeQuery,
        archive: ByteStream,
    ) -> Result<Vec<String>, ServiceError> {
        let copy = self.one_copy(volume, query.node.as_deref(), "--node").await?;
        if !copy.reachable {
            let hint =
                "wait for it, or stop the volume's jobs and run `starling volume abandon` first";
            return Err(unreachable(&copy, hint));
        }
        let notices =
            holder::refill(self, copy.node_id, (copy.key(), query.replace), archive).await?;
        let is_back = |now: &VolumeView| {
            now.copies.iter().any(|it| it.id == copy.id && it.state == CopyRole::Current)
        };
        self.await_volume(&(volume.namespace.clone(), volume.name.clone()), is_back).await;
        Ok(notices)
    }

    /// Fails if the copy's node finds it missing.
    async fn check_copy(&self, copy: &CopyView) -> Result<(), ServiceError> {
        holder::call(self, copy.node_id, Call::Check(copy.key())).await?;
        Ok(())
    }

    async fn retired(&self, name: &Name) -> Result<Vec<problems::Retired>, ServiceError> {
        let all = self.agent.store.look(|core, _| problems::retired(core)).await?;
        Ok(all.into_iter().filter(|copy| copy.name == *name).collect())
    }

    async fn delete(
        &self,
        principal: &Principal,
        name: &Name,
        copies: &[CopyView],
        query: &RemoveVolumeQuery,
    ) -> Result<(), ServiceError> {
        if let Some(copy) = copies.iter().find(|it| !it.reachable) {
            return Err(unreachable(copy, "wait for it, or remove the other copies with --node"));
        }
        let is_whole = query.node.is_none();
        for copy in copies {
            let is_final = query.force || !is_whole || !copy.is_needed();
            let call = match is_final {
                true => Call::Purge(copy.key()),
                false => Call::Remove(copy.key()),
            };
            holder::call(self, copy.node_id, call).await?;
        }
        let gone: BTreeSet<_> = copies.iter().map(|it| (it.node_id, it.key())).collect();
        let is_gone = move |it: &VolumeView| {
            it.copies.iter().all(|it| !gone.contains(&(it.node_id, it.key())))
        };
        self.await_volume(name, is_gone).await;
        if is_whole && self.find_volume(name).await?.is_some() {
            values::put(
                &self.agent,
                principal,
                object(name),
                Ack::Replicated,
                None::<VolumeSettings>,
            )
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn edit_settings(
        &self,
        principal: &Principal,
        name: &Name,
        edit: impl Fn(&mut VolumeSettings) + Clone + Send + 'static,
    ) -> Result<(), ServiceError> {
        let (namespace, volume) = name.clone();
        let next = move |core: &Core| {
            let known = core.state().volume_settings(&namespace, &volume);
            let declared = known.is_some_and(VolumeSettings::is_declared);
            let mut settings = VolumeSettings { declared, ..known.cloned().unwrap_or_default() };
            edit(&mut settings);
            Ok(Some(settings))
        };
        values::update(&self.agent, principal, object(name), Ack::Replicated, next).await.map(drop)
    }

    async fn measure(&self, volumes: &mut [VolumeView]) {
        let mut wanted = BTreeMap::<NodeId, Vec<u64>>::new();
        for copy in volumes
            .iter()
            .flat_map(|it| &it.copies)
            .filter(|it| it.reachable && it.mirror.as_ref().is_none_or(|mirror| mirror.mounted))
        {
            wanted.entry(copy.node_id).or_default().push(copy.key());
        }
        let ask = |(node, ids)| async move {
            (node, holder::call(self, node, Call::Measure(ids)).await.unwrap_or_default())
        };
        let sizes = BTreeMap::from_iter(join_all(wanted.into_iter().map(ask)).await);
        for copy in volumes.iter_mut().flat_map(|it| &mut it.copies) {
            copy.bytes = sizes.get(&copy.node_id).and_then(|it| it.get(&copy.key())).copied();
        }
    }

    pub(super) fn changed(
        &self,
        principal: &Principal,
        operation: &str,
        name: &Name,
    ) -> VolumeReport {
        let reference = reference(&name.0, &name.1);
        self.agent.audit(principal, operation, &reference);
        VolumeReport { volumes: vec![reference], notices: Vec::new() }
    }
}

fn object((namespace, name): &Name) -> ObjectName {
    ObjectName::new(Kind::Volume, namespace, name)
}

fn has_current_copy(volume: &VolumeView) -> bool {
    volume.copies.iter().any(|it| it.state == CopyRole::Current)
}

fn unreachable(copy: &CopyView, hint: &str) -> ServiceError {
    let complaint = Complaint::new("unreachable_node", format!("{} is unreachable", copy.node));
    ServiceError::new(
        ErrorKind::Upstream,
        complaint.because("it has a copy of the volume").hint(hint),
    )
}

fn in_use(volume: &VolumeView, why: String, hint: &str) -> ServiceError {
    let message = format!("volume {} is in use", volume.reference());
    ServiceError::conflict(Complaint::new("in_use", message).because(why).hint(hint))
}
