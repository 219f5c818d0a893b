//! Restores a whole cluster, or one volume.
//!
//! Invariant: jobs are stored last, once all data is on disk. An interrupted restore has therefore
//! started nothing, and the same command resumes it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use gossip_core::fact::{NodeCard, RETENTION};
use gossip_core::id::NodeId;
use gossip_core::mirror::Replication;
use gossip_core::object::Kind;
use gossip_core::volume::{Creator, VolumeCopy};
use starling_api::times::timestamp;
use starling_api::types::Complaint;
use starling_api::volumes::backups::{
    BackupSettings, BackupState, BackupSummary, RestoreReport, RestoreRequest, VolumeRestore,
};
use starling_api::volumes::{CopyRole, VolumeView};
use starling_core::Core;
use starling_core::effect::{Ack, Description};

use super::catalog::Catalog;
use super::manifest::{Content, Item, Manifest, Outcome, Source, name_of};
use super::node_map::NodeMap;
use super::operation::{Call, Progress};
use super::restic::{Restic, Site};
use super::unpack::{self, Destination};
use super::{Backups, Configured, blocking, failed, restore_jobs};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::volumes::Name;
use crate::volumes::fill::Target;

/// How long another node's record of a restored volume may take to arrive.
const VISIBLE_WITHIN: Duration = Duration::from_secs(30);

struct Restore {
    backups: Backups,
    principal: Principal,
    site: Site,
    progress: Progress,
    /// The nodes that can take data.
    cards: BTreeMap<NodeId, NodeCard>,
    report: RestoreReport,
}

fn not_empty(why: String) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("not_empty", "this cluster is not empty")
            .because(why)
            .hint("restore into a new cluster, or restore one volume with --volume"),
    )
}

/// Two clusters have written at the same time, as after a drill. The newest backup may then have old data.
fn check_one_cluster(
    all: &[BackupSummary],
    chosen: &BackupSummary,
    own: &str,
) -> Result<(), ServiceError> {
    let mut since_first = all.iter().skip_while(|backup| backup.cluster != chosen.cluster);
    let Some(other) =
        since_first.find(|backup| backup.cluster != chosen.cluster && backup.cluster != own)
    else {
        return Ok(());
    };
    let complaint = Complaint::new("ambiguous", "several clusters back up into this repository")
        .because(format!("{:.12} and {:.12}", chosen.cluster, other.cluster));
    Err(ServiceError::conflict(
        complaint.hint("choose an id from `starling backup ls --repository`"),
    ))
}

fn leave_out(manifest: &mut Manifest, name: &str) -> Result<(), ServiceError> {
    let mut items = manifest.items.iter_mut().filter(|item| item.source.name() == name).peekable();
    items.peek().ok_or_else(|| no_data(name))?;
    items.for_each(|item| item.outcome = Outcome::Omitted(String::new()));
    Ok(())
}

fn no_data(name: &str) -> ServiceError {
    let complaint = Complaint::new("no_such_volume", format!("the backup has no data of {name}"));
    ServiceError::new(
        ErrorKind::NotFound,
        complaint
            .hint("an earlier one may; see `starling backup ls` and `starling backup inspect ID`"),
    )
}

fn available(core: &Core) -> BTreeMap<NodeId, NodeCard> {
    let nodes = core.state().nodes().filter(|(node, card)| {
        **node == core.me() || (card.level >= RETENTION && !card.cordoned && !core.is_lost(node))
    });
    nodes.map(|(node, card)| (*node, card.clone())).collect()
}

impl Backups {
    pub(crate) async fn restore(
        &self,
        principal: &Principal,
        RestoreRequest { backup: query, volume, exclude }: RestoreRequest,
    ) -> Result<ByteStream, ServiceError> {
        let (site, principal) = (self.site(principal, query.repository).await?, principal.clone());
        Ok(self.stream(|backups, progress| async move {
            let (_alone, restic) =
                (backups.turn(&progress).await, Restic::new(&backups.agent, &site).await?);
            if volume.is_none()
                && backups
                    .agent
                    .store
                    .look(|core, _| core.state().jobs().any(|(_, intent)| !intent.removed))
                    .await?
            {
                return Err(not_empty("it has jobs; `starling ps -a` lists them".to_owned()));
            }
            let (catalog, own) =
                (Catalog::read(&restic).await?, backups.agent.facts.cluster.to_string());
            // A new cluster may already have backed up its empty state.
            let wants_own =
                volume.is_some() && catalog.backups().iter().any(|backup| backup.cluster == own);
            let is_eligible = |backup: &BackupSummary| {
                backup.state == BackupState::Complete && (backup.cluster == own) == wants_own
            };
            let (backup, mut manifest) =
                catalog.load(&restic, query.id.as_deref(), is_eligible).await?;
            if query.id.is_none() && !wants_own {
                check_one_cluster(&catalog.backups(), &backup, &own)?;
            }
            exclude.iter().try_for_each(|name| leave_out(&mut manifest, name))?;
            progress.say(format!(
                "restoring from backup {} of {}",
                backup.id,
                timestamp(backup.time)
            ));
            let newer = catalog
                .backups()
                .pop()
                .filter(|newest| query.id.is_none() && newest.state == BackupState::Partial);
            let notices = Vec::from_iter(newer.map(|newer| {
                format!(
                    "the partial backup {} is newer; see `starling backup inspect {0}`",
                    newer.id
                )
            }));
            let (cards, report) = (
                backups.agent.store.look(|core, _| available(core)).await?,
                RestoreReport { id: backup.id, notices, ..RestoreReport::default() },
            );
            backups.agent.audit(&principal, "restore_backup", &report.id);
            let mut restore = Restore {
                backups: backups.clone(),
                principal,
                site,
                progress: progress.clone(),
                cards,
                report,
            };
            match volume {
                Some(wanted) => Box::pin(restore.one_volume(&manifest, wanted)).await?,
                None => {
                    catalog
                        .check_snapshots(&manifest)
                        .map(|()| Box::pin(restore.cluster(manifest)))?
                        .await?
                }
            }
            Ok(restore.report)
        }))
    }
}

impl Restore {
    async fn unpack(
        &mut self,
        node: NodeId,
        content: Content,
        destination: Destination,
    ) -> Result<(), ServiceError> {
        self.report.notices.extend(match node == self.backups.agent.facts.node {
            true => {
                Box::pin(unpack::run(
                    &self.backups,
                    (&self.site, content),
                    destination,
                    self.principal.host_user,
                    &self.progress,
                ))
                .await?
            }
            false => {
                let call = Call::Unpack(self.site.clone(), content.into(), destination);
                self.progress.while_attended(self.backups.call(node, call, &self.progress)).await?
            }
        });
        Ok(())
    }

    async fn cluster(&mut self, mut manifest: Manifest) -> Result<(), ServiceError> {
        let agent = self.backups.agent.clone();
        let marker = agent.facts.data.join(format!(
            "restoring-{}",
            gossip_core::id::ContentHash::of(self.report.id.as_bytes())
        ));
        self.check_empty(&manifest, marker.exists()).await?;
        let (created, data) = (marker.clone(), agent.facts.data.clone());
        blocking(move || File::create(created).and_then(|_| File::open(data)?.sync_all())).await?;
        let mut nodes = NodeMap::new(&manifest, agent.facts.node, self.cards.clone());
        let renamed = manifest.nodes.iter().filter(|(old, node)| nodes.name(old) != node.name);
        self.report
            .notices
            .extend(renamed.map(|(old, node)| {
                format!("{} takes the place of {}", nodes.name(old), node.name)
            }));
        for (node, card) in &self.cards {
            let description = nodes.description(&manifest, node, card);
            if description != Description::default() {
                nodes.cards.entry(*node).and_modify(|card| {
                    card.labels.extend(
                        description
                            .labels
                            .iter()
                            .filter_map(|(name, value)| Some((name.clone(), value.clone()?))),
                    )
                });
                self.backups.call::<()>(*node, Call::Describe(description), &self.progress).await?;
            }
        }
        self.report.notices.extend(nodes.lost_labels(&manifest));
        let mut items = std::mem::take(&mut manifest.items);
        // Where two old nodes become one, a node keeps its own data.
        items.sort_by_key(|item| (matches!(&item.source, Source::Volume { copy, .. } if copy.creator == Creator::EachNode), nodes.name(&item.node) != manifest.node_name(&item.node)));
        let mut placed = BTreeSet::new();
        for mut item in items {
            if item.content().is_none()
                || placed.insert((nodes.get(&item.node), item.source.name()))
                || matches!(item.source, Source::Image { .. })
            {
                let hint = format!(
                    "nothing was started; fix the cause and run this again, or add --exclude {}",
                    item.source.name()
                );
                self.item(nodes.get(&item.node), &item).await.map_err(|error| {
                    if error.code() == "no_restic" { error } else { error.hint(hint) }
                })?;
            } else {
                let (source, from) = (&item.source, manifest.node_name(&item.node));
                self.report.notices.push(format!("{source} of {from} has no node of its own; `starling backup restore {} --volume {} --from {from} --as NAME` restores it", self.report.id, source.name()));
                if matches!(source, Source::Volume { copy, .. } if copy.creator == Creator::EachNode || copy.unwritten)
                {
                    continue;
                }
                item.outcome = Outcome::Omitted(String::new());
            }
            manifest.items.push(item);
        }
        self.progress.while_attended(self.settle_volumes(&manifest, &nodes)).await?;
        self.progress.say("restoring jobs, secrets and settings".to_owned());
        let mut commit =
            restore_jobs::stage(&agent, &self.principal, (&manifest, &nodes), &mut self.report)
                .await?;
        let monitors = [Kind::Alert, Kind::Syslog].map(Kind::as_str);
        if manifest.objects.iter().any(|(name, _)| monitors.contains(&name.kind.as_str())) {
            let notice = "alerts, heartbeats and logs go to the same receivers; after a drill, run \
                          `starling alert rm` and `starling syslog rm`";
            self.report.notices.push(notice.to_owned());
        }
        if let Some(settings) = manifest.settings
            && self.backups.configured().await.is_err()
        {
            let settings = BackupSettings { repository: self.site.repository.clone(), ..settings };
            self.backups
                .stage_settings(Some(Configured { settings, node: self.site.node }), &mut commit)
                .await?;
            self.report.notices.push("backups continue into this repository; after a drill, run `starling backup disable`".to_owned());
        }
        if !commit.is_empty() {
            agent.commit(&self.principal, commit, Ack::Replicated).await?;
        }
        self.report.volumes = Vec::from_iter(BTreeSet::from_iter(self.report.volumes.drain(..)));
        blocking(move || fs::remove_file(marker)).await
    }

    /// Marks the volumes that were not restored as missing, and waits until the replicated ones are mounted.
    async fn settle_volumes(
        &self,
        manifest: &Manifest,
        nodes: &NodeMap,
    ) -> Result<(), ServiceError> {
        for item in &manifest.items {
            let Source::Volume { copy, .. } = &item.source else { continue };
            let (name, node, volumes) =
                (name_of(copy), nodes.get(&item.node), &self.backups.volumes);
            let is_recorded =
                |volume: &VolumeView| volume.copies.iter().any(|copy| copy.node_id == node);
            if item.content().is_none()
                && !volumes.find_volume(&name).await?.as_ref().is_some_and(is_recorded)
            {
                self.backups
                    .call::<()>(node, Call::RecordMissing(copy.clone()), &self.progress)
                    .await?;
            }
            let is_settled = |volume: &VolumeView| {
                volume
                    .copies
                    .iter()
                    .any(|copy| copy.mirror.as_ref().is_none_or(|mirror| mirror.mounted))
            };
            volumes.await_volume_within(&name, VISIBLE_WITHIN, is_settled).await;
        }
        Ok(())
    }

    async fn check_empty(&self, manifest: &Manifest, resumes: bool) -> Result<(), ServiceError> {
        let jobs = Vec::from_iter(manifest.jobs.iter().map(|job| job.origin));
        let secrets = Vec::from_iter(
            manifest
                .objects
                .iter()
                .map(|(name, _)| name.clone())
                .filter(|name| ["secret", "config"].contains(&&*name.kind)),
        );
        let volumes = BTreeSet::from_iter(
            manifest
                .items
                .iter()
                .filter(|item| !resumes && matches!(item.source, Source::Volume { .. }))
                .map(|item| item.source.name()),
        );
        let clash = move |core: &Core, _| {
            let job = jobs
                .iter()
                .find_map(|job| core.state().job(job))
                .map(|_| "it has had the jobs of this backup".to_owned());
            let volume = core
                .volume_views()
                .iter()
                .map(VolumeView::reference)
                .find(|name| volumes.contains(name))
                .map(|name| format!("it has a volume {name}; if a failed restore left that, delete it with `starling volume rm`"));
            job.or(volume).or_else(|| {
                secrets
                    .iter()
                    .find(|name| core.state().version_of(name).is_some())
                    .map(|name| format!("it has a {name}"))
            })
        };
        self.backups.agent.store.look(clash).await?.map_or(Ok(()), |why| Err(not_empty(why)))
    }

    async fn item(&mut self, node: NodeId, item: &Item) -> Result<(), ServiceError> {
        let Some(content) = item.content().cloned() else {
            self.report.notices.push(format!("{} was not restored", item.source));
            return Ok(());
        };
        match item.source.clone() {
            Source::Image { id, names } => {
                self.unpack(self.backups.agent.facts.node, content, Destination::Image(id, names))
                    .await
            }
            Source::Path { path, .. } => self.unpack(node, content, Destination::Path(path)).await,
            Source::Volume { copy, replication } => {
                self.new_volume(node, *copy, replication, content).await
            }
        }
    }

    /// Does nothing if an earlier attempt has restored it.
    async fn new_volume(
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

    async fn one_volume(
        &mut self,
        manifest: &Manifest,
        wanted: VolumeRestore,
    ) -> Result<(), ServiceError> {
        let (volumes, (item, content)) = (self.backups.volumes.clone(), select(manifest, &wanted)?);
        let text = wanted.new_name.as_ref().unwrap_or(&wanted.name);
        let name = volumes
            .changeable(&self.principal, text)
            .await
            .map_err(|error| error.hint("name the new volume with --as NAME"))?;
        let has_data = |volume: &VolumeView| {
            volume.replication.is_some()
                || volume.copies.iter().any(|copy| copy.state != CopyRole::Diverged)
        };
        let existing = volumes.find_volume(&name).await?;
        if let Some(volume) = existing.as_ref().filter(|volume| has_data(volume)) {
            return self.existing_volume(&name, volume, &wanted, content).await;
        } else if existing.is_none_or(|volume| volume.anonymous) {
            volumes
                .unused_name(&self.principal, text)
                .await
                .map_err(|error| error.hint("name the new volume with --as NAME"))?;
        }
        let node = match &wanted.node {
            Some(node) => volumes.holder_named(node).await?,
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
        unpacked.map_err(|error| if error.code() == "unreachable_node" { error.hint("wait for it, or stop the volume's jobs and run `starling volume abandon` first") } else { error })?;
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

fn select<'a>(
    manifest: &'a Manifest,
    wanted: &VolumeRestore,
) -> Result<(&'a Item, Content), ServiceError> {
    let name = wanted.name.strip_prefix("default/").unwrap_or(&wanted.name);
    let is_meant = |item: &&Item| {
        !matches!(item.source, Source::Image { .. })
            && Path::new(&item.source.name()) == Path::new(name)
            && wanted.from.as_ref().is_none_or(|from| from == manifest.node_name(&item.node))
    };
    let found = Vec::from_iter(manifest.items.iter().filter(is_meant));
    if found.len() > 1 {
        let nodes =
            Vec::from_iter(found.iter().map(|item| manifest.node_name(&item.node))).join(", ");
        return Err(ServiceError::conflict(
            Complaint::new("ambiguous", format!("the backup has copies of {name} from {nodes}"))
                .hint("choose one with --from NODE"),
        ));
    }
    found
        .first()
        .and_then(|item| Some((*item, item.content()?.clone())))
        .ok_or_else(|| no_data(name))
}
