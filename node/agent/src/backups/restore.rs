//! Restores a whole cluster, or one volume.
//!
//! Invariant: jobs are stored last, once all data is on disk. An interrupted restore has therefore
//! started nothing, and the same command resumes it.

mod choice;
mod part;
mod path;
mod replace;
mod replacement;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};

use std::time::Duration;

use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::origin::{Ancestor, FormerMember, Origin};
use gossip_core::overlay::FloatingAddress;
use gossip_core::volume::Creator;
use starling_api::text::argument;
use starling_api::types::Complaint;
use starling_api::volumes::VolumeView;
use starling_api::volumes::backups::{
    BackupSettings, BackupSummary, RestoreReport, RestoreRequest,
};
use starling_core::Core;
use starling_core::effect::{Ack, Description};

use super::manifest::{Content, Item, Manifest, Outcome, Source, name_of};
use super::moves::Record;
use super::node_map::{Mismatch, NodeMap};
use super::operation::{Call, Progress};
use super::repository::Repository;
use super::repository::health::{self, Health};
use super::restic::Site;
use super::restic_errors::{DAMAGE, NO_SPACE};
use super::unpack::{self, Destination};
use super::{Backups, Configured, blocking, drill, history, restore_jobs};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::host::paths::Location;

/// How long another node's record of a restored volume may take to arrive.
const VISIBLE_WITHIN: Duration = Duration::from_secs(30);

/// How many restores back a cluster knows its history.
const ANCESTORS_MAX: usize = 32;

struct Restore {
    backups: Backups,
    principal: Principal,
    site: Site,
    progress: Progress,
    /// The nodes that can take data.
    cards: BTreeMap<NodeId, NodeCard>,
    /// Whether the original cluster may be using the same shares.
    is_beside_original: bool,
    /// The directory of a project volume's snapshot that fills a volume, instead of all of it.
    source_part: Option<String>,
    report: RestoreReport,
}

fn not_empty(why: String) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("not_empty", "this cluster is not empty")
            .because(why)
            .hint("restore into a new cluster, or restore one volume with --volume"),
    )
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

/// The command that restores one node's copy of a volume or a path as a new volume.
fn copy_command(backup: Option<&str>, name: &str, node: &str) -> String {
    let backup = backup.map(|id| format!(" {id}")).unwrap_or_default();
    let (name, node) = (argument(name), argument(node));
    format!("starling backup restore{backup} --volume {name} --from {node} --as NAME")
}

fn available(core: &Core) -> BTreeMap<NodeId, NodeCard> {
    let nodes = core
        .state()
        .nodes()
        .filter(|(node, card)| **node == core.me() || (!card.cordoned && !core.is_lost(node)));
    nodes.map(|(node, card)| (*node, card.clone())).collect()
}

impl Backups {
    pub(crate) async fn restore(
        &self,
        principal: &Principal,
        request: RestoreRequest,
    ) -> Result<ByteStream, ServiceError> {
        request.volume.iter().try_for_each(volume::check)?;
        if request.volume.is_some() && (request.drill || request.force) {
            let complaint =
                Complaint::new("bad_request", "`drill` and `force` are for a whole cluster");
            return Err(ServiceError::invalid(
                complaint.hint("restore the volume under a new name instead"),
            ));
        }
        let (site, principal) =
            (self.site(principal, request.backup.repository.clone()).await?, principal.clone());
        Ok(self.stream(|backups, progress| async move {
            let _alone = backups.turn(&progress).await;
            let mut restore = Restore::new(&backups, principal, site, &progress).await?;
            Box::pin(restore.run(request)).await.map(|()| restore.report)
        }))
    }
}

impl Restore {
    async fn new(
        backups: &Backups,
        principal: Principal,
        site: Site,
        progress: &Progress,
    ) -> Result<Self, ServiceError> {
        let (cards, is_beside_original) =
            backups.agent.store.look(|core, _| (available(core), core.state().is_drill())).await?;
        Ok(Self {
            backups: backups.clone(),
            principal,
            site,
            progress: progress.clone(),
            is_beside_original,
            cards,
            source_part: None,
            report: RestoreReport::default(),
        })
    }

    async fn run(&mut self, request: RestoreRequest) -> Result<(), ServiceError> {
        let (backups, progress) = (self.backups.clone(), self.progress.clone());
        let has_jobs = |core: &Core, _| core.state().jobs().any(|(_, intent)| !intent.removed);
        if request.volume.is_none() && backups.agent.store.look(has_jobs).await? {
            return Err(not_empty("it has jobs; `starling ps -a` lists them".to_owned()));
        }
        let repository = Repository::open(&backups, self.site.clone(), &progress).await?;
        if request.backup.id.is_none() {
            choice::check_listing(&repository)?;
        }
        let part = match &request.volume {
            Some(wanted) => backups.volumes.part(&self.principal, &wanted.name).await?,
            None => None,
        };
        let backup = match (&request.backup.id, &request.volume) {
            (Some(id), _) => repository.catalog.find(Some(id))?,
            (None, Some(wanted)) => {
                let saved =
                    part.as_ref().map_or(wanted.clone(), |part| part::saved_as(part, wanted));
                choice::for_volume(&repository, &saved, request.backup.repository.is_some()).await?
            }
            (None, None) => choice::for_cluster(&repository)?,
        };
        let mut manifest = repository.catalog.load(&repository.restic, &backup).await?;
        request.exclude.iter().try_for_each(|name| leave_out(&mut manifest, name))?;
        progress.say(format!("restoring from {}", history::describe(&backup, wall_now())));
        (self.report.id, self.report.time) = (backup.id.clone(), Some(backup.time));
        backups.agent.audit(&self.principal, "restore_backup", &backup.id);
        if let Some(wanted) = request.volume {
            return match part {
                Some(part) => self.part(&manifest, &part, wanted).await,
                None => self.one_volume(&manifest, wanted).await,
            };
        }
        let earlier = choice::complete_before(&repository, &backup);
        let offer_earlier = |error: ServiceError| match &earlier {
            Some(other) => error.hint_first(&format!(
                "{} may be intact; give its id to restore it",
                history::describe(other, wall_now())
            )),
            None => error,
        };
        repository.catalog.check_snapshots(&manifest.items).map_err(offer_earlier)?;
        let origin = self.origin(backup, &mut manifest, &request).await?;
        (self.report.drill, self.is_beside_original) =
            (origin.is_drill, origin.is_drill || origin.is_fork);
        let complaint = match self.cluster(manifest, origin).await {
            Err(error) if error.code() == "backup_failed" => error.complaint(),
            result => return result,
        };
        let is_damage = complaint.one_line().contains(DAMAGE);
        let error = ServiceError::conflict(complaint);
        Err(if is_damage { offer_earlier(error) } else { error })
    }

    /// Decides whether this cluster becomes production.
    async fn origin(
        &mut self,
        backup: BackupSummary,
        manifest: &mut Manifest,
        request: &RestoreRequest,
    ) -> Result<Origin, ServiceError> {
        let BackupSummary { cluster, id, time, restored_from, .. } = backup;
        let members = manifest.nodes.iter().map(|(id, node)| {
            (*id, FormerMember { name: node.name.clone(), addresses: node.addresses.clone() })
        });
        let ancestors = [Ancestor { cluster, id, time }]
            .into_iter()
            .chain(restored_from)
            .take(ANCESTORS_MAX)
            .collect();
        let drill = Origin {
            ancestors,
            members: members.collect(),
            is_drill: true,
            since: None,
            is_fork: false,
        };
        if request.drill {
            return Ok(drill);
        }
        let own = self
            .backups
            .agent
            .store
            .look(|core, _| {
                Vec::from_iter(
                    core.state().floating_addresses().filter(|_| !core.state().is_drill()),
                )
            })
            .await?;
        let names = manifest.objects.iter().map(|(name, _)| name);
        let addresses = Vec::from_iter(names.filter_map(|name| {
            name.name.parse().ok().filter(|address| {
                FloatingAddress::object(*address) == *name && !own.contains(address)
            })
        }));
        self.progress.say("looking for the original cluster".to_owned());
        let original = self.backups.find_original(&drill, &addresses).await?;
        if original.answers() && !request.force {
            if !addresses.is_empty() {
                return Err(original.refusal("add --drill to test the backup; to replace that cluster, shut it down first; --force runs both"));
            }
            self.report.notices.push(format!("the original cluster still answers ({}), so the restore has stopped short of production", original.signs.join(", ")));
            return Ok(drill);
        }
        manifest.objects.retain(|(name, _)| {
            original.held.iter().all(|address| FloatingAddress::object(*address) != *name)
        });
        self.report.notices.extend(original.notices());

        Ok(Origin {
            is_drill: false,
            since: Some(wall_now()),
            is_fork: original.answers(),
            ..drill
        })
    }

    async fn check_unshared(&self, node: NodeId, path: &str) -> Result<(), ServiceError> {
        let locate =
            self.backups.call::<Location>(node, Call::Locate(path.to_owned()), &self.progress);
        if self.is_beside_original && locate.await?.is_shared {
            let complaint = Complaint::new(
                "shared_path",
                format!("{path} is on a share, which the original cluster may be using"),
            );
            return Err(ServiceError::conflict(
                complaint.hint(format!("restore it with --volume {} --as NAME", argument(path))),
            ));
        }
        Ok(())
    }

    /// It records a snapshot that turns out damaged, so that the next attempt offers an earlier one.
    async fn unpack(
        &mut self,
        node: NodeId,
        content: Content,
        destination: Destination,
    ) -> Result<(), ServiceError> {
        let snapshot = content.snapshot.clone();
        let destination = match &self.source_part {
            Some(part) => Destination::Inner(part.clone(), destination.into()),
            None => destination,
        };
        let complaint = match self.unpack_on(node, content, destination).await {
            Err(error) if error.code() == "backup_failed" => error.complaint(),
            result => return result,
        };
        if [NO_SPACE, "No space left"].iter().any(|text| complaint.one_line().contains(text)) {
            let name = self.backups.agent.store.look(move |core, _| core.node_name(&node)).await?;
            return Err(ServiceError::conflict(
                complaint.hint(format!("free space on {name}, and repeat the command")),
            ));
        }
        if !complaint.one_line().contains(DAMAGE) || !self.backups.is_configured(&self.site).await {
            return Err(ServiceError::conflict(complaint));
        }
        let note = move |mut health: Health| {
            health.lost.extend(snapshot.clone());
            health.damage.get_or_insert_with(|| "a restore could not read its data".to_owned());
            Health { needs_full_read: true, ..health }
        };
        health::edit(&self.backups.agent, note).await;
        Err(ServiceError::conflict(complaint.hint("without an id, the next attempt offers an earlier backup of this data, if there is one")))
    }

    async fn unpack_on(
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

    async fn cluster(
        &mut self,
        mut manifest: Manifest,
        origin: Origin,
    ) -> Result<(), ServiceError> {
        let agent = self.backups.agent.clone();
        let marker = agent.facts.data.join(format!(
            "restoring-{}",
            gossip_core::id::ContentHash::of(self.report.id.as_bytes())
        ));
        self.check_empty(&manifest, marker.exists()).await?;
        let (created, data) = (marker.clone(), agent.facts.data.clone());
        blocking(move || File::create(created).and_then(|_| File::open(data)?.sync_all())).await?;
        if origin.is_drill {
            self.backups.begin_drill(&self.principal, &origin).await?;
        }
        let known =
            |core: &Core, _| {
                BTreeMap::from_iter(core.state().nodes().filter_map(|(node, _)| {
                    Some((*node, super::manifest::architecture(core, node)?))
                }))
            };
        let architectures = agent.store.look(known).await?;
        let mismatch = |old: &NodeId, new: &NodeId| {
            Mismatch::of(&manifest, old, architectures.get(new).copied())
        };
        let mut nodes = NodeMap::new(&manifest, agent.facts.node, self.cards.clone(), mismatch);
        self.report.notices.extend(
            nodes
                .successors
                .iter()
                .filter_map(|(old, new)| Some(mismatch(old, new)?.notice(nodes.name(old)))),
        );
        let renamed = manifest.nodes.iter().filter(|(old, node)| nodes.name(old) != node.name);
        self.report
            .notices
            .extend(renamed.map(|(old, node)| {
                format!("{} takes the place of {}", nodes.name(old), node.name)
            }));
        for (node, card) in &self.cards {
            let description = nodes.description(&manifest, node, card);
            if description != Description::default() {
                nodes.apply(*node, &description);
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
                    argument(&item.source.name())
                );
                match self.item(nodes.get(&item.node), &item).await {
                    Ok(outcome) => item.outcome = outcome,
                    Err(error) if error.code() == "no_restic" => return Err(error),
                    Err(error)
                        if error.code() == "shared_path"
                            || (item.source.is_definition()
                                && error.code() == "host_path_denied") =>
                    {
                        self.report.notices.push(format!(
                            "{} was not restored: {}",
                            item.source,
                            error.one_line()
                        ));
                        item.outcome = Outcome::Omitted(String::new());
                    }
                    Err(error) => return Err(error.hint(hint)),
                }
            } else {
                let (source, from) = (&item.source, manifest.node_name(&item.node));
                let command = copy_command(Some(&self.report.id), &source.name(), from);
                self.report.notices.push(format!(
                    "{source} of {from} has no node of its own; `{command}` restores it"
                ));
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
        self.report.notices.push(match origin.is_drill {
            true => drill::NOTICE.replace("fix: ", ""),
            false => {
                "this cluster is production: backups, alerts and schedules continue".to_owned()
            }
        });
        for (old, new) in &nodes.successors {
            let restored = manifest.items.iter().filter(|item| {
                item.node == *old
                    && item.content().is_some()
                    && matches!(item.source, Source::Path { .. })
            });
            let paths = restored
                .map(|item| (item.source.name(), item.snapshot().map(str::to_owned)))
                .collect();
            let record =
                Record { new: Some(*new), paths, has_moved_jobs: true, ..Record::default() };
            if old != new && !record.paths.is_empty() {
                self.backups.stage(Record::object(old), Some(record), &mut commit).await?;
            }
        }
        self.backups.stage(Origin::object(), Some(origin), &mut commit).await?;
        if let Some(settings) = manifest.settings
            && self.backups.configured().await.is_err()
        {
            let settings = BackupSettings {
                repository: self.site.repository.clone(),
                verify_schedule: manifest.verify_schedule,
                ..settings
            };
            self.backups
                .stage_settings(
                    Some((Configured { settings, node: self.site.node }, Vec::new())),
                    &mut commit,
                )
                .await?;
        }
        agent.commit(&self.principal, commit, Ack::Replicated).await?;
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

    /// Returns the outcome that the jobs' restore should assume.
    async fn item(&mut self, node: NodeId, item: &Item) -> Result<Outcome, ServiceError> {
        let Some(content) = item.content().cloned() else {
            self.report.notices.push(format!("{} was not restored", item.source));
            return Ok(item.outcome.clone());
        };
        match item.source.clone() {
            Source::Image { id, names } => {
                self.unpack(self.backups.agent.facts.node, content, Destination::Image(id, names))
                    .await?
            }
            Source::Path { path, .. } => {
                self.check_unshared(node, &path).await?;
                return self.host_path(node, &path, content).await;
            }
            Source::Volume { copy, replication } => {
                self.new_volume(node, *copy, replication, content).await?
            }
        }
        Ok(item.outcome.clone())
    }
}
