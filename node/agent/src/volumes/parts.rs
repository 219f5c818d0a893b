//! Serves a project's named volume under its own name while its data is in the project volume.
//!
//! The volume from which it was converted has the same name, and appears as a diverged copy.
//!
//! Invariant: a request reaches that outdated copy only by naming it, and then never the live data.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::JobId;
use gossip_core::intent::JobIntent;
use gossip_core::spec::reference;
use starling_api::access::Role;
use starling_api::file::project::ProjectRecord;
use starling_api::file::storage::{volume_name, volume_part};
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_api::volumes::{
    CopyRole, CopyView, ExportVolumeQuery, ImportVolumeQuery, RemoveVolumeQuery, VolumeReport,
    VolumeView,
};

use super::lookup::{no_such_volume, parse};
use super::subtrees::{Operation, Tree};
use super::{Name, VolumeManager, holder};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::error::validation::bad;
use crate::store::Reader;
use crate::store::layouts::{ProjectName, mounts_part, moved_volumes};
use crate::usage::Ignoring;

/// A named volume in a project volume.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    manager: VolumeManager,
    principal: Principal,
    name: Name,
    pub(crate) project: ProjectName,
    /// In the project volume.
    pub(crate) path: String,
}

/// The jobs that mount this path of a project volume.
fn users(reader: Reader<'_>, volume: &Name, path: &str, ignoring: Ignoring) -> BTreeSet<String> {
    let (core, state) = (reader.core, reader.core.state());
    let is_stopping = |job| state.all_claims().any(|(_, claim)| claim.slot.job == job);
    let user = |(job, intent): (&JobId, &JobIntent)| {
        let spec = state.spec_of(job)?.1;
        let is_user = spec.mounts_volume(&volume.0, &volume.1)
            && mounts_part(spec, path)
            && ((ignoring != Ignoring::Inactive && !intent.removed)
                || !core.is_over(job)
                || is_stopping(*job));
        is_user.then(|| spec.reference())
    };
    state.jobs().filter_map(user).collect()
}

impl VolumeManager {
    /// `None` for any other name, also an invalid one.
    pub(crate) async fn part(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<Option<Part>, ServiceError> {
        let Ok(name) = parse(principal, text) else { return Ok(None) };
        let project = self.agent.store.read(moved_volumes).await?.remove(&name);
        Ok(project.map(|project| Part {
            manager: self.clone(),
            principal: principal.clone(),
            project: ProjectName { namespace: name.0.clone(), name: project },
            path: volume_part(&name.1),
            name,
        }))
    }

    /// Gives each part of a listed project volume an entry with that volume's copies.
    pub(crate) async fn add_parts(&self, all: &mut Vec<VolumeView>) -> Result<(), ServiceError> {
        let read = |reader: Reader<'_>| {
            let with_users = |(name, project): (Name, String)| {
                let volume = (name.0.clone(), volume_name(&project));
                let users = users(reader, &volume, &volume_part(&name.1), Ignoring::Nothing);
                (name, (volume.1, users))
            };
            BTreeMap::from_iter(moved_volumes(reader).into_iter().map(with_users))
        };
        let parts = self.agent.store.read(read).await?;
        if parts.is_empty() {
            return Ok(());
        }
        let mut named = BTreeMap::from_iter(
            all.drain(..).map(|view| ((view.namespace.clone(), view.name.clone()), view)),
        );
        for (name, (volume, used_by)) in parts {
            let Some(mut view) = named.get(&(name.0.clone(), volume.clone())).cloned() else {
                continue;
            };
            view.copies.iter_mut().for_each(|copy| copy.bytes = None);
            let outdated = named.remove(&name).into_iter().flat_map(|original| original.copies);
            view.copies.extend(outdated.map(|copy| CopyView { state: CopyRole::Diverged, ..copy }));
            let view =
                VolumeView { name: name.1.clone(), replaced_by: Some(volume), used_by, ..view };
            named.insert(name, view);
        }
        all.extend(named.into_values());
        Ok(())
    }

    /// Fails if a job mounts this path of a project volume.
    pub(super) async fn check_part_unused(
        &self,
        volume: Name,
        path: String,
        ignoring: Ignoring,
    ) -> Result<(), ServiceError> {
        let users = move |reader: Reader<'_>| users(reader, &volume, &path, ignoring);
        let users = Vec::from_iter(self.agent.store.read(users).await?);
        if users.is_empty() {
            return Ok(());
        }
        let more = if ignoring == Ignoring::Inactive { "" } else { ", and add --force" };
        let complaint = Complaint::new("in_use", "the volume is in use")
            .because(format!("it is mounted by {}", few(users).join(", ")))
            .hint(format!("stop them{more}"));
        Err(ServiceError::conflict(complaint))
    }
}

impl Part {
    fn reference(&self) -> String {
        reference(&self.name.0, &self.name.1)
    }

    fn qualified(&self) -> String {
        format!("{}/{}", self.name.0, self.name.1)
    }

    pub(crate) async fn tree(&self) -> Result<Tree, ServiceError> {
        self.manager.tree(&self.principal, &self.project.qualified_volume()).await
    }

    async fn has_data(&self, tree: &Tree) -> Result<bool, ServiceError> {
        Ok(tree.measure(&self.path).await?.is_some())
    }

    async fn check_unused(&self, ignoring: Ignoring) -> Result<(), ServiceError> {
        self.manager.check_part_unused(self.project.volume(), self.path.clone(), ignoring).await
    }

    /// The copy to fill with other data. It fails if that would replace data unasked, or under a task.
    pub(crate) async fn refillable(&self, replace: bool) -> Result<Tree, ServiceError> {
        let tree = self.tree().await?;
        if !replace && self.has_data(&tree).await? {
            let complaint =
                Complaint::new("name_taken", format!("volume {} exists", self.reference()));
            let hint = "choose another name, or stop its services and add --replace";
            return Err(ServiceError::conflict(complaint.hint(hint)));
        }
        self.check_unused(Ignoring::Inactive).await.map(|()| tree)
    }

    pub(crate) fn check_no_node(&self, node: Option<&String>) -> Result<(), ServiceError> {
        let volume = self.project.volume().1;
        node.map_or(Ok(()), |_| {
            Err(bad(format!("{} is in the volume {volume}, on its primary", self.reference()))
                .hint("leave out --node"))
        })
    }

    pub(crate) async fn inspect(&self) -> Result<VolumeView, ServiceError> {
        let whole = self.manager.volume(&self.project.volume()).await?;
        let bytes = self.manager.size_of_path(&whole, &self.path).await;
        let mut all = vec![whole];
        all.extend(self.manager.find_volume(&self.name).await?);
        self.manager.add_parts(&mut all).await?;
        let own = all.into_iter().find(|view| view.name == self.name.1);
        let mut own =
            own.ok_or_else(|| no_such_volume(format!("there is no volume {}", self.reference())))?;
        let current = own.copies.iter_mut().filter(|copy| copy.state != CopyRole::Diverged);
        current.for_each(|copy| copy.bytes = bytes);
        Ok(own)
    }

    pub(crate) async fn export(
        &self,
        query: ExportVolumeQuery,
    ) -> Result<ByteStream, ServiceError> {
        if query.copy.is_some() {
            return self.manager.export_volume(&self.principal, &self.qualified(), query).await;
        }
        self.check_no_node(query.node.as_ref())?;
        let tree = self.tree().await?;
        if !self.has_data(&tree).await? {
            return Err(no_such_volume(format!("{} has no data yet", self.reference())));
        }
        tree.run(Operation::Export(self.path.clone())).await
    }

    pub(crate) async fn import(
        &self,
        query: ImportVolumeQuery,
        archive: ByteStream,
    ) -> Result<VolumeReport, ServiceError> {
        let archive = holder::drain_on_drop(&self.manager, archive);
        self.principal.authorize(Role::Deployer, "import_volume")?;
        self.check_no_node(query.node.as_ref())?;
        let tree = self.refillable(query.replace).await?;
        drop(tree.send(Operation::Refill(self.path.clone()), archive).await?);
        Ok(self.manager.changed(&self.principal, "import_volume", &self.name))
    }

    pub(crate) async fn remove(
        &self,
        mut query: RemoveVolumeQuery,
    ) -> Result<VolumeReport, ServiceError> {
        let (manager, name) = (&self.manager, self.qualified());
        let original = manager.find_volume(&self.name).await?;
        let outdated = original.as_ref().map_or(&[][..], |original| &original.copies);
        if let Some(node) = &query.node {
            let node = manager.node_named(node).await?;
            if outdated.iter().all(|copy| copy.node_id != node) {
                let why = format!("{} has no outdated copy on that node", self.reference());
                return Err(no_such_volume(why));
            }
            query.node.take_if(|_| outdated.iter().all(|copy| copy.node_id == node));
            return manager.remove_volume(&self.principal, &name, query).await;
        }
        let (tree, ignoring) = (self.tree().await?, Ignoring::forced(query.force));
        let (has_data, unused) = (self.has_data(&tree).await?, self.check_unused(ignoring).await);
        if let Some(copy) = outdated.first().filter(|_| has_data) {
            let hint = format!("`--node {}` deletes only the outdated copy", copy.node);
            unused.map_err(|error| error.hint_first(&hint))?;
            let why = format!("{} has live data and an outdated copy", self.reference());
            let hint = format!("{hint}; after that, this command deletes the live data");
            return Err(ServiceError::conflict(Complaint::new("ambiguous", why).hint(hint)));
        }
        unused?;
        if original.is_some() {
            manager.remove_volume(&self.principal, &name, query).await?;
        }
        drop(tree.run(Operation::Remove(self.path.clone())).await?);
        let forget = |record: &mut ProjectRecord| _ = record.storage.layout.0.remove(&self.path);
        manager.agent.change_project(&self.principal, &self.project, forget).await?;
        Ok(manager.changed(&self.principal, "remove_volume", &self.name))
    }
}
