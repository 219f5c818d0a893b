//! The `Service` methods for volumes. Any node accepts them and calls the node with the copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use gossip_core::fact::OBJECTS;
use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::reference;
use gossip_core::volume::VolumeSettings;
use starling_api::access::Role;
use starling_api::types::Complaint;
use starling_api::volumes::{
    self, CopyQuery, CopyRole, CopyView, CreateVolume, MoveVolume, VolumeReport, VolumeView,
    VolumesQuery,
};
use starling_core::Core;
use starling_core::effect::{Ack, Now};
use starling_core::view::Listing;

use super::holder::{self, Call};
use super::summary;
use crate::event_loop::handle::wall_now;
use crate::objects::values;
use crate::service::error::{ErrorKind, ServiceError};
use crate::service::{ByteStream, Principal, Service, nodes};

/// How long a reply waits until this node has the holder's record of the change.
const VISIBLE_WITHIN: Duration = Duration::from_secs(2);

type Name = (String, String);

impl Service {
    pub async fn list_volumes(
        &self,
        principal: &Principal,
        query: VolumesQuery,
    ) -> Result<Listing<VolumeView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_volumes")?;
        let look = |core: &Core, now: Now| Listing {
            items: core.volume_views(),
            as_of: wall_now(),
            view: core.freshness(now.moment),
        };
        let mut listing = self.agent.look(look).await?;
        listing.items.retain(|it| principal.sees(&it.namespace));
        if query.sizes {
            self.measure(&mut listing.items).await;
        }
        Ok(listing)
    }

    pub async fn inspect_volume(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<VolumeView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_volume")?;
        let mut volume = self.volume(&parse(principal, name)?).await?;
        self.measure(std::slice::from_mut(&mut volume)).await;
        Ok(volume)
    }

    pub async fn create_volume(
        &self,
        principal: &Principal,
        request: CreateVolume,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "create_volume")?;
        let name = self.unused_name(principal, &request.name).await?;
        if let Some(node) = &request.node {
            let call = Call::Create { namespace: name.0.clone(), name: name.1.clone() };
            holder::call(self, self.holder_named(node).await?, call).await?;
            self.await_volume(&name, has_current_copy).await;
        }
        self.edit_settings(&name, move |settings| settings.cache = request.cache).await?;
        Ok(self.changed(principal, "create_volume", &name))
    }

    /// Deletes a volume, or only its copies on one node. Refuses what an active job needs.
    pub async fn remove_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: CopyQuery,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "remove_volume")?;
        let name = parse(principal, name)?;
        let volume = self.volume(&name).await?;
        let mut copies = self.copies_on(&volume, query.node.as_deref()).await?;
        // On a node with a diverged and a current copy, the user means the diverged one.
        if query.node.is_some() && copies.iter().any(|it| it.state == CopyRole::Diverged) {
            copies.retain(|it| it.state == CopyRole::Diverged);
        }
        let is_needed =
            query.node.is_none() || copies.iter().any(|it| it.state != CopyRole::Diverged);
        if is_needed && !volume.used_by.is_empty() {
            let jobs = Vec::from_iter(volume.used_by.iter().map(String::as_str)).join(", ");
            return Err(in_use(&volume, format!("used by {jobs}"), "remove these jobs first"));
        }
        if is_needed && volume.copies.iter().any(|it| it.moving_to.is_some()) {
            return Err(in_use(&volume, "it is being moved".into(), "wait for the move to end"));
        }
        self.delete(&name, &copies, query.node.is_none()).await?;
        Ok(self.changed(principal, "remove_volume", &name))
    }

    /// Deletes, or only lists, the unused volumes that have no diverged or moving copy.
    pub async fn prune_volumes(
        &self,
        principal: &Principal,
        force: bool,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "prune_volumes")?;
        let mut report = VolumeReport::default();
        for volume in self.list_volumes(principal, VolumesQuery::default()).await?.items {
            let name = (volume.namespace.clone(), volume.name.clone());
            let is_plain = |it: &CopyView| it.state == CopyRole::Current && it.moving_to.is_none();
            if !volume.used_by.is_empty() {
                continue;
            } else if !volume.copies.iter().all(is_plain) {
                report
                    .notices
                    .push(format!("kept {}: a copy has diverged or is moving", volume.reference()));
            } else if !force {
                report.volumes.push(volume.reference());
            } else if let Err(error) = self.delete(&name, &volume.copies, true).await {
                report.notices.push(format!("kept {}: {}", volume.reference(), summary(error)));
            } else {
                report.volumes.extend(self.changed(principal, "remove_volume", &name).volumes);
            }
        }
        Ok(report)
    }

    /// Starts a move. `inspect_volume` shows its progress.
    pub async fn move_volume(
        &self,
        principal: &Principal,
        name: &str,
        request: MoveVolume,
    ) -> Result<VolumeView, ServiceError> {
        principal.authorize(Role::Deployer, "move_volume")?;
        let name = parse(principal, name)?;
        let (volume, to) = (self.volume(&name).await?, self.holder_named(&request.node).await?);
        let copy = self.one_copy(&volume, request.from.as_deref(), "--from").await?;
        if copy.state != CopyRole::Current {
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
    pub async fn abandon_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: CopyQuery,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "abandon_volume")?;
        let name = parse(principal, name)?;
        let mut volume = self.volume(&name).await?;
        if query.node.is_none()
            && volume.copies.iter().any(|it| !it.reachable && it.state != CopyRole::Diverged)
        {
            volume.copies.retain(|it| !it.reachable);
        }
        let copy = self.one_copy(&volume, query.node.as_deref(), "--node").await?;
        // A copy that this one replaced must not become current again.
        let all = self.volume(&name).await?.copies;
        let older = all.iter().filter(|it| it.state == CopyRole::Diverged).map(CopyView::key);
        let ids: BTreeSet<_> = older.chain([copy.key()]).collect();
        self.edit_settings(&name, move |settings| settings.abandoned.extend(&ids)).await?;
        let mut report = self.changed(principal, "abandon_volume", &name);
        report.notices.push(format!("the data stays on {} as a diverged copy", copy.node));
        Ok(report)
    }

    pub async fn export_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: CopyQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Deployer, "export_volume")?;
        let mut volume = self.volume(&parse(principal, name)?).await?;
        volume.copies.retain(|it| it.state != CopyRole::Moving);
        let copy = self.one_copy(&volume, query.node.as_deref(), "--node").await?;
        holder::export(self, copy.node_id, copy.key()).await
    }

    /// Creates a volume from a tar archive, on this node by default.
    pub async fn import_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: CopyQuery,
        archive: ByteStream,
    ) -> Result<VolumeReport, ServiceError> {
        let archive = holder::drain_on_drop(self, archive);
        principal.authorize(Role::Deployer, "import_volume")?;
        let name = self.unused_name(principal, name).await?;
        let node = self.holder_named(&query.node.unwrap_or(self.facts.node.to_string())).await?;
        holder::import(self, node, name.clone(), archive).await?;
        self.await_volume(&name, has_current_copy).await;
        Ok(self.changed(principal, "import_volume", &name))
    }

    async fn find_volume(
        &self,
        (namespace, name): &Name,
    ) -> Result<Option<VolumeView>, ServiceError> {
        let mut all = self.agent.look(|core, _| core.volume_views()).await?.into_iter();
        Ok(all.find(|it| it.namespace == *namespace && it.name == *name))
    }

    async fn volume(&self, name: &Name) -> Result<VolumeView, ServiceError> {
        self.find_volume(name).await?.ok_or_else(|| {
            no_such_volume(format!("there is no volume {}", reference(&name.0, &name.1)))
        })
    }

    async fn unused_name(&self, principal: &Principal, text: &str) -> Result<Name, ServiceError> {
        let name = parse(principal, text)?;
        if name.1.len() > volumes::NAME_BYTES_MAX {
            return Err(ServiceError::invalid(volumes::invalid_name()));
        }
        let Some(volume) = self.find_volume(&name).await? else { return Ok(name) };
        let complaint =
            Complaint::new("name_taken", format!("volume {} exists", volume.reference()))
                .hint("choose another name, or remove it with `starling volume rm`");
        Err(ServiceError::conflict(complaint))
    }

    async fn node_named(&self, text: &str) -> Result<(NodeId, u32), ServiceError> {
        let text = text.to_owned();
        let find = move |core: &Core, now: Now| {
            let id = nodes::find(core, now.moment, &text)?.id;
            Ok((id, core.state().node(&id).map_or(0, |card| card.level)))
        };
        self.agent.look(find).await?
    }

    async fn holder_named(&self, text: &str) -> Result<NodeId, ServiceError> {
        let (node, level) = self.node_named(text).await?;
        let old =
            || Complaint::new("volume", format!("{text} runs an older version")).hint("upgrade it");
        (level >= OBJECTS).then_some(node).ok_or_else(|| ServiceError::conflict(old()))
    }

    /// The copies on a node, or all.
    async fn copies_on(
        &self,
        volume: &VolumeView,
        node: Option<&str>,
    ) -> Result<Vec<CopyView>, ServiceError> {
        let Some(text) = node else { return Ok(volume.copies.clone()) };
        let (node, _) = self.node_named(text).await?;
        let copies: Vec<_> =
            volume.copies.iter().filter(|it| it.node_id == node).cloned().collect();
        let missing = || no_such_volume(format!("{text} has no copy of {}", volume.reference()));
        Some(copies).filter(|it| !it.is_empty()).ok_or_else(missing)
    }

    /// The only copy that fits, or the only current one.
    async fn one_copy(
        &self,
        volume: &VolumeView,
        node: Option<&str>,
        flag: &str,
    ) -> Result<CopyView, ServiceError> {
        let mut copies = self.copies_on(volume, node).await?;
        if has_current(&copies) {
            copies.retain(|it| it.state == CopyRole::Current);
        }
        if copies.len() > 1 {
            let nodes = Vec::from_iter(copies.iter().map(|it| it.node.as_str())).join(", ");
            let complaint =
                Complaint::new("ambiguous", format!("{} has several copies", volume.reference()))
                    .because(format!("they are on {nodes}"))
                    .hint(format!("choose one with {flag} NODE"));
            return Err(ServiceError::conflict(complaint));
        }
        copies
            .pop()
            .ok_or_else(|| no_such_volume(format!("{} has no data yet", volume.reference())))
    }

    async fn delete(
        &self,
        name: &Name,
        copies: &[CopyView],
        is_whole: bool,
    ) -> Result<(), ServiceError> {
        if let Some(copy) = copies.iter().find(|it| !it.reachable) {
            let complaint =
                Complaint::new("unreachable_node", format!("{} is unreachable", copy.node))
                    .because("it has a copy of the volume")
                    .hint("wait for it, or remove the other copies with --node");
            return Err(ServiceError::new(ErrorKind::Upstream, complaint));
        }
        for copy in copies {
            holder::call(self, copy.node_id, Call::Remove(copy.key())).await?;
        }
        let gone: BTreeSet<_> = copies.iter().map(|it| (it.node_id, it.key())).collect();
        let is_gone = move |it: &VolumeView| {
            it.copies.iter().all(|it| !gone.contains(&(it.node_id, it.key())))
        };
        self.await_volume(name, is_gone).await;
        if is_whole && self.find_volume(name).await?.is_some() {
            values::put(self, object(name), Ack::Replicated, None::<VolumeSettings>).await?;
        }
        Ok(())
    }

    async fn edit_settings(
        &self,
        name: &Name,
        edit: impl Fn(&mut VolumeSettings) + Clone + Send + 'static,
    ) -> Result<(), ServiceError> {
        let (namespace, volume) = name.clone();
        let next = move |core: &Core| {
            let mut settings =
                core.state().volume_settings(&namespace, &volume).cloned().unwrap_or_default();
            edit(&mut settings);
            Ok(Some(settings))
        };
        values::update(self, object(name), Ack::Replicated, next).await.map(drop)
    }

    async fn await_volume(&self, name: &Name, is_visible: impl Fn(&VolumeView) -> bool) {
        let mut changes = self.agent.changes();
        let (namespace, name) = name;
        let visible = async {
            while let Ok(all) = self.agent.look(|core, _| core.volume_views()).await {
                let found =
                    all.into_iter().find(|it| it.namespace == *namespace && it.name == *name);
                if is_visible(&found.unwrap_or_default()) || changes.changed().await.is_err() {
                    return;
                }
            }
        };
        let _late = tokio::time::timeout(VISIBLE_WITHIN, visible).await;
    }

    async fn measure(&self, volumes: &mut [VolumeView]) {
        let mut wanted = BTreeMap::<NodeId, Vec<u64>>::new();
        for copy in volumes.iter().flat_map(|it| &it.copies).filter(|it| it.reachable) {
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

    fn changed(&self, principal: &Principal, operation: &str, name: &Name) -> VolumeReport {
        let reference = reference(&name.0, &name.1);
        self.audit(principal, operation, &reference);
        VolumeReport { volumes: vec![reference], notices: Vec::new() }
    }
}

fn parse(principal: &Principal, text: &str) -> Result<Name, ServiceError> {
    let name = volumes::parse_name(&principal.qualify(text)).map_err(ServiceError::invalid)?;
    principal.check_namespace(&name.0).map(|()| name)
}

fn object((namespace, name): &Name) -> ObjectName {
    ObjectName::new(Kind::Volume, namespace, name)
}

fn has_current(copies: &[CopyView]) -> bool {
    copies.iter().any(|it| it.state == CopyRole::Current)
}

fn has_current_copy(volume: &VolumeView) -> bool {
    has_current(&volume.copies)
}

fn no_such_volume(message: String) -> ServiceError {
    let complaint =
        Complaint::new("no_such_volume", message).hint("`starling volume ls` lists them");
    ServiceError::new(ErrorKind::NotFound, complaint)
}

fn in_use(volume: &VolumeView, why: String, hint: &str) -> ServiceError {
    let message = format!("volume {} is in use", volume.reference());
    ServiceError::conflict(Complaint::new("in_use", message).because(why).hint(hint))
}
