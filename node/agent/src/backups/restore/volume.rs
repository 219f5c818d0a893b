//! Restores one volume, one path of a project, or one file in either.

use std::path::{Component, Path};

use gossip_core::id::NodeId;
use gossip_core::mirror::Replication;
use gossip_core::volume::VolumeCopy;
use starling_api::types::Complaint;
use starling_api::volumes::backups::VolumeRestore;
use starling_api::volumes::{CopyRole, VolumeView};

use super::{Restore, VISIBLE_WITHIN, no_data};
use crate::backups::failed;
use crate::backups::manifest::{Content, Item, Manifest, Source, name_of};
use crate::backups::moves::Moves;
use crate::backups::unpack::{Destination, Root};
use crate::error::ServiceError;
use crate::host::clock::wall_now;
use crate::volumes::Name;
use crate::volumes::fill::Target;

impl Restore {
    /// Does nothing if an earlier attempt has restored it.
    pub(super) async fn new_volume(
        &mut self,
        node: NodeId,
        copy: VolumeCopy,
        replication: Option<Replication>,
        content: Content,
    ) -> Result<(), ServiceError> {
        let (name, id, volumes) = (name_of(&copy), copy.id, self.backups.volumes.clone());
        let reference = gossip_core::spec::reference(&name.0, &name.1);
        let is_there = |volume: &VolumeView| {
            volume.replication.is_some()
                || volume
                    .copies
                    .iter()
                    .any(|copy| copy.key() == id && copy.state != CopyRole::Moving)
        };
        let able = Vec::from_iter(
            self.cards.iter().filter(|(_, card)| card.mirror_port.is_some()).map(|(node, _)| *node),
        );
        let target = match replication.filter(|wanted| wanted.copies > 1) {
            Some(wanted) if able.contains(&node) => {
                let min_copies = wanted.min_copies.min(able.len().try_into().unwrap_or(u8::MAX));
                self.report.notices.extend((min_copies < wanted.min_copies).then(|| format!("volume {reference} now has --min-copies {min_copies}, because there are too few nodes")));
                Target::Replicated(name.clone(), Replication { min_copies, ..wanted })
            }
            wanted => {
                self.report.notices.extend(wanted.map(|_| format!("volume {reference} is no longer replicated, because its node cannot do that")));
                Target::Plain(copy.clone().into())
            }
        };
        if !volumes.find_volume(&name).await?.as_ref().is_some_and(is_there) {
            let is_replicated = matches!(target, Target::Replicated(..));
            match self
                .unpack(node, content.clone(), Destination::Volume(reference.clone(), target))
                .await
            {
                // The new disk may be too small for the image, and restic 0.14 fills the holes of sparse files.
                Err(error) if is_replicated && error.code() == "no_space" => {
                    self.unpack(
                        node,
                        content,
                        Destination::Volume(reference.clone(), Target::Plain(copy.into())),
                    )
                    .await?;
                    self.report.notices.push(format!("volume {reference} is no longer replicated; run `starling volume update --copies` with another size: {}", error.one_line()));
                }
                result => result?,
            }
        }
        volumes.await_volume_within(&name, VISIBLE_WITHIN, is_there).await;
        self.report.volumes.push(reference);
        volumes.find_volume(&name).await?.filter(is_there).map(drop).ok_or_else(|| {
            failed("a node has not reported its restored volume").hint("run the restore again")
        })
    }

    pub(super) async fn one_volume(
        &mut self,
        manifest: &Manifest,
        wanted: VolumeRestore,
    ) -> Result<(), ServiceError> {
        for (item, content) in select(manifest, &wanted)? {
            match is_in_place(&wanted) {
                true => self.in_place(item, content, &wanted).await?,
                false => self.whole(item, content, &wanted).await?,
            }
        }
        self.report.notices.dedup();
        Ok(())
    }

    async fn whole(
        &mut self,
        item: &Item,
        content: Content,
        wanted: &VolumeRestore,
    ) -> Result<(), ServiceError> {
        let volumes = self.backups.volumes.clone();
        let text = wanted.new_name.as_ref().unwrap_or(&wanted.name);
        let name = volumes.changeable(&self.principal, text).await.map_err(|error| {
            error.hint("name the new volume with --as NAME, or put a path back with --path PATH")
        })?;
        let has_data = |volume: &VolumeView| {
            volume.replication.is_some()
                || volume.copies.iter().any(|copy| copy.state != CopyRole::Diverged)
        };
        let existing = volumes.find_volume(&name).await?;
        if let Some(volume) = existing.as_ref().filter(|volume| has_data(volume)) {
            return self.existing_volume(&name, volume, wanted, content).await;
        } else if existing.is_none_or(|volume| volume.anonymous) {
            volumes
                .unused_name(&self.principal, text)
                .await
                .map_err(|error| error.hint("name the new volume with --as NAME"))?;
        }
        let node = match &wanted.node {
            Some(node) => volumes.node_named(node).await?,
            None => Some(item.node)
                .filter(|node| self.cards.contains_key(node))
                .unwrap_or(self.backups.agent.facts.node),
        };
        let replication =
            if let Source::Volume { replication, .. } = item.source { replication } else { None };
        self.new_volume(
            node,
            VolumeCopy::new(&node, &name.1, wall_now()).in_namespace(&name.0, 0),
            replication,
            content,
        )
        .await?;
        volumes.edit_settings(&self.principal, &name, |settings| settings.declared = true).await?;
        self.await_mount(&name).await
    }

    /// What is there now gets another name.
    async fn in_place(
        &mut self,
        item: &Item,
        content: Content,
        wanted: &VolumeRestore,
    ) -> Result<(), ServiceError> {
        let (volumes, inner) =
            (self.backups.volumes.clone(), inner_path(item, wanted).unwrap_or_default());
        let (node, destination) = match &item.source {
            Source::Volume { copy, .. } => {
                let mut volume = volumes.volume(&name_of(copy)).await?;
                if wanted.node.is_none()
                    && volume.copies.iter().any(|own| own.key() == copy.id && own.is_needed())
                {
                    volume.copies.retain(|own| own.key() == copy.id);
                }
                let own = volumes.one_copy(&volume, wanted.node.as_deref(), "--node").await?;
                self.report.volumes.push(volume.reference());
                (own.node_id, Destination::Part(Root::Volume(own.key()), inner))
            }
            source => {
                let moves = self.backups.agent.store.look(|core, _| Moves::of(core)).await?;
                let (old, me) = (moves.node_of(item), self.backups.agent.facts.node);
                let is_member = move |core: &starling_core::Core, _| {
                    core.state().nodes().any(|(node, _)| *node == old)
                };
                let node = match &wanted.node {
                    Some(node) => volumes.node_named(node).await?,
                    None if self.backups.agent.store.look(is_member).await? => old,
                    None => me,
                };
                self.check_unshared(node, &source.name()).await?;
                if inner.is_empty() {
                    self.report.notices.push("restart the services that mount it".to_owned());
                    (node, Destination::Path(source.name()))
                } else {
                    (node, Destination::Part(Root::Path(source.name()), inner))
                }
            }
        };
        self.unpack(node, content, destination).await
    }

    async fn existing_volume(
        &mut self,
        name: &Name,
        volume: &VolumeView,
        wanted: &VolumeRestore,
        content: Content,
    ) -> Result<(), ServiceError> {
        let (volumes, node) = (self.backups.volumes.clone(), wanted.node.as_deref());
        if !wanted.replace && volume.copies.iter().all(|copy| copy.state != CopyRole::Missing) {
            let complaint =
                Complaint::new("name_taken", format!("volume {} exists", volume.reference()));
            return Err(ServiceError::conflict(complaint.hint(
                "restore it beside that with --as NAME, or stop its jobs and add --replace",
            )));
        }
        let (node, id) = match volumes.mirror(name).await? {
            Some(mirror) => (volumes.refill_node(volume, node).await?, mirror.id),
            None => volumes
                .one_copy(volume, node, "--node")
                .await
                .map(|copy| (copy.node_id, copy.key()))?,
        };
        let unpacked = self
            .unpack(
                node,
                content,
                Destination::Volume(
                    volume.reference(),
                    Target::Existing { id, replace: wanted.replace },
                ),
            )
            .await;
        let hint = "wait for it, or run `starling node replace` if it is gone";
        unpacked.map_err(|error| {
            if error.code() == "unreachable_node" { error.hint(hint) } else { error }
        })?;
        volumes
            .await_volume(name, |now| {
                now.copies.iter().all(|copy| {
                    copy.key() != id || (copy.mirror.is_none() && copy.state == CopyRole::Current)
                })
            })
            .await;
        self.report.volumes.push(volume.reference());
        self.await_mount(name).await
    }

    async fn await_mount(&mut self, name: &Name) -> Result<(), ServiceError> {
        if self.backups.volumes.mirror(name).await?.is_some() {
            self.report.notices.extend(self.backups.volumes.await_healthy(name, false).await?);
        }
        Ok(())
    }
}

pub(super) fn shown(wanted: &VolumeRestore) -> String {
    wanted.path.clone().filter(|_| wanted.name == "/").unwrap_or_else(|| wanted.name.clone())
}

fn is_in_place(wanted: &VolumeRestore) -> bool {
    wanted.path.is_some()
        || (wanted.name.starts_with('/') && wanted.new_name.is_none() && wanted.replace)
}

pub(super) fn check(wanted: &VolumeRestore) -> Result<(), ServiceError> {
    let Some(path) = wanted.path.as_deref().map(Path::new) else { return Ok(()) };
    if wanted.new_name.is_some()
        || path.file_name().is_none()
        || path.components().any(|part| part == Component::ParentDir)
    {
        let complaint = Complaint::new("bad_request", "invalid path")
            .hint("name a file or directory of the volume, without `..` and without a new name");
        return Err(ServiceError::invalid(complaint));
    }
    Ok(())
}

/// What is wanted of the item, relative to it. `None` if it is not the one.
pub(super) fn inner_path(item: &Item, wanted: &VolumeRestore) -> Option<String> {
    let (name, own) = (
        Path::new(wanted.name.strip_prefix("default/").unwrap_or(&wanted.name)),
        item.source.name(),
    );
    let whole = name.join(wanted.path.as_deref().unwrap_or_default().trim_start_matches('/'));
    if is_in_place(wanted)
        && matches!(item.source, Source::Path { .. })
        && Path::new(&own).starts_with(&whole)
    {
        return Some(String::new());
    }
    let inner = std::path::PathBuf::from_iter(whole.strip_prefix(&own).ok()?.components());
    let is_meant = match item.source {
        Source::Image { .. } => false,
        Source::Path { .. } if is_in_place(wanted) => true,
        _ => name == Path::new(&own),
    };
    is_meant.then(|| inner.to_string_lossy().into_owned())
}

/// There are several only below a project's directory.
pub(super) fn select<'a>(
    manifest: &'a Manifest,
    wanted: &VolumeRestore,
) -> Result<Vec<(&'a Item, Content)>, ServiceError> {
    let name = &shown(wanted);
    let is_meant = |item: &&Item| {
        inner_path(item, wanted).is_some()
            && wanted.from.as_ref().is_none_or(|from| from == manifest.node_name(&item.node))
    };
    let found = Vec::from_iter(manifest.items.iter().filter(is_meant));

    if found
        .iter()
        .skip(1)
        .any(|item| item.node != found[0].node || item.source.name() == found[0].source.name())
    {
        let nodes =
            Vec::from_iter(found.iter().map(|item| manifest.node_name(&item.node))).join(", ");
        return Err(ServiceError::conflict(
            Complaint::new("ambiguous", format!("the backup has copies of {name} from {nodes}"))
                .hint("choose one with --from NODE"),
        ));
    }
    let saved =
        Vec::from_iter(found.into_iter().filter_map(|item| Some((item, item.content()?.clone()))));
    Some(saved).filter(|all| !all.is_empty()).ok_or_else(|| no_data(name))
}
