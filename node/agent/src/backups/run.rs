//! Coordinates one backup of the whole cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use data_encoding::BASE64;
use futures::StreamExt as _;
use gossip_core::id::NodeId;
use starling_api::volumes::backups::{BackupReport, BackupSettings, BackupState, BackupSummary};
use starling_core::Core;
use tokio::time::Instant;

use super::catalog;
use super::manifest::{DELETED, DataId, Item, Manifest, Outcome, Source};
use super::operation::{Call, Progress};
use super::repository::{Depth, Repository, Sweep};
use super::restic_errors::{NO_SPACE, NO_SPACE_HINT};
use super::{Backups, Configured, capture, cause, failed, inventory, status};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::host::clock::wall_now;

/// They share the repository's link and disk.
const NODES_AT_ONCE: usize = 4;
/// `configure` waits this long, and as long again for the pause.
const ESTIMATE_WITHIN: Duration = Duration::from_secs(30);
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(15);

impl Backups {
    /// Has the coordinator run a backup now.
    pub(crate) async fn run(&self, principal: &Principal) -> Result<ByteStream, ServiceError> {
        super::refuse_in_drill(&self.agent, "writes nothing to the repository").await?;
        self.configured().await?;
        let node = self.agent.store.look(|core, _| status::coordinator(core)).await?;
        self.agent.audit(principal, "run_backup", "");
        Ok(self.stream(move |backups, progress| async move {
            match backups.call::<BackupReport>(node, Call::Coordinate, &progress).await {
                // It has died, and this node did not know yet.
                Err(error)
                    if error.code() == "unreachable_node" && node != backups.agent.facts.node =>
                {
                    backups.coordinate(&progress).await
                }
                result => result,
            }
        }))
    }

    pub(super) async fn coordinate(
        &self,
        progress: &Progress,
    ) -> Result<BackupReport, ServiceError> {
        let (_alone, configured) = (self.turn(progress).await, self.configured().await?);
        status::note_start(&self.agent).await;
        let (result, problem) = match Box::pin(self.back_up(&configured, progress)).await {
            Ok((report, _)) if report.summary.state == BackupState::Partial => {
                let problem = format!("is partial: {}", report.failures.join("; "));
                (Ok(report), Some(problem))
            }
            Ok((report, not_expired)) => (
                Ok(report),
                not_expired.map(|why| format!("is complete, but its maintenance failed: {why}")),
            ),
            Err(error) => {
                let complaint = error.complaint();
                (
                    Err(ServiceError::conflict(complaint.clone())),
                    Some(format!("failed: {}", cause(ServiceError::conflict(complaint)))),
                )
            }
        };
        let complete = result
            .as_ref()
            .ok()
            .filter(|report| report.failures.is_empty())
            .map(|report| report.summary.time);
        status::note_end(&self.agent, complete, problem).await;
        result
    }

    /// Also returns why the check or the retention failed.
    async fn back_up(
        &self,
        configured: &Configured,
        progress: &Progress,
    ) -> Result<(BackupReport, Option<String>), ServiceError> {
        let mut repository = Repository::open_to_write(self, configured.site(), progress).await?;
        let all = repository.summaries();
        repository.health.fork =
            super::history::live_fork(&all, &repository.cluster, &repository.origin)
                .map(str::to_owned);
        let summary = BackupSummary {
            id: format!("{:012x}", rand::random::<u64>() >> 16),
            time: wall_now(),
            cluster: repository.cluster.clone(),
            state: BackupState::Complete,
            restored_from: repository.origin.ancestors.clone(),
            damaged: false,
            last_copy_of: Vec::new(),
        };
        let (parents, images) = (repository.parents().await, self.images.list_images().await?);
        // A release on trial may yet be undone.
        let _fails_its_volume = self.volumes.await_idle(None).await;
        let mut manifest = self.desired_state(&configured.settings).await?;
        manifest.verify_schedule.clone_from(&repository.health.verify_schedule);
        inventory::add_images(
            &mut manifest,
            self.agent.facts.node,
            images,
            &repository.catalog.images(&summary.cluster),
        );
        let mut run =
            Run { backups: self, configured, progress, repository, summary, manifest, parents };
        let result = run.steps().await;
        run.repository.close().await;
        result.map(|failure| (run.manifest.report(run.summary), failure))
    }

    /// The data that is too busy for the pause, as far as its nodes find that out in time.
    pub(super) async fn too_slow(
        &self,
        configured: &Configured,
    ) -> Result<Vec<String>, ServiceError> {
        let excluded = configured.settings.exclude.clone();
        let mut items =
            self.agent.store.read(move |reader| inventory::take(reader, &excluded).0.items).await?;
        let limit = ESTIMATE_WITHIN
            + Duration::from_millis(configured.settings.max_pause_ms).min(ESTIMATE_WITHIN);
        let estimates = planned(&mut items).into_iter().map(|(node, items)| {
            tokio::time::timeout(
                limit,
                self.call::<Vec<String>>(
                    node,
                    Call::Estimate(request(configured, &items)),
                    &Progress::NONE,
                ),
            )
        });
        let estimates = Vec::from_iter(estimates);
        Ok(futures::future::join_all(estimates)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .flatten()
            .collect())
    }

    async fn desired_state(&self, settings: &BackupSettings) -> Result<Manifest, ServiceError> {
        let excluded = settings.exclude.clone();
        let taken = self
            .agent
            .store
            .read(move |reader| {
                (!reader.core.is_rescued()).then(|| inventory::take(reader, &excluded))
            })
            .await?;
        let (mut manifest, values) =
            taken.ok_or_else(|| failed("this node is recovering its journal"))?;
        manifest.settings =
            Some(BackupSettings { repository: Default::default(), ..settings.clone() });
        for value in values {
            let name = value.body.object.clone();
            match inventory::restorable_kind(&name)
                .map(|kind| value.plaintext(kind, &self.agent.facts.key))
            {
                Some(Some(plaintext)) => manifest.objects.push((name, BASE64.encode(&plaintext))),
                Some(None) => manifest
                    .failures
                    .push(format!("{name}: {} has no key for it yet", self.agent.facts.name)),
                None => {}
            }
        }
        Ok(manifest)
    }
}

fn planned(items: &mut [Item]) -> BTreeMap<NodeId, Vec<&mut Item>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    items
        .iter_mut()
        .filter(|item| matches!(item.outcome, Outcome::Planned))
        .for_each(|item| all.entry(item.node).or_default().push(item));
    all
}

fn request(configured: &Configured, items: &[&mut Item]) -> capture::Request {
    capture::Request {
        site: configured.site(),
        tags: Vec::new(),
        max_pause_ms: configured.settings.max_pause_ms,
        sources: items.iter().map(|item| item.source.clone()).collect(),
        parents: BTreeMap::new(),
    }
}

fn lacks_space(item: &Item) -> bool {
    item.failure().is_some_and(|why| why.contains(NO_SPACE))
}

/// One backup.
struct Run<'a> {
    backups: &'a Backups,
    configured: &'a Configured,
    progress: &'a Progress,
    repository: Repository<'a>,
    summary: BackupSummary,
    manifest: Manifest,
    parents: BTreeMap<DataId, String>,
}

impl Run<'_> {
    /// Returns why the maintenance failed. The check comes before the manifest, whose state is then true.
    async fn steps(&mut self) -> Result<Option<String>, ServiceError> {
        let plan = self.manifest.items.clone();
        self.repository.keep_reserve().await;
        self.capture().await;
        self.follow_handovers().await?;
        if self.manifest.items.iter().any(lacks_space) {
            self.make_room().await;
            self.manifest
                .items
                .iter_mut()
                .filter(|item| lacks_space(item))
                .for_each(|item| item.outcome = Outcome::Planned);
            self.capture().await;
        }
        let mut is_intact = self.repository.check(Depth::Structure).await.map_err(cause);
        // Earlier damage also counts if this check could not finish.
        if self.repository.health.damage.is_some()
            && let Err(why) = self.heal(&plan).await.map_err(cause)
        {
            self.manifest.failures.push(format!("the repository is damaged: {why}"));
            self.repository.health.damaged.insert(self.summary.id.clone());
            self.repository
                .health
                .lost
                .extend(self.manifest.items.iter().filter_map(Item::snapshot).map(str::to_owned));
            is_intact = Err(why);
        }
        if is_intact.is_err() {
            self.repository.reload().await?;
        }
        self.publish().await?;
        let failure = match is_intact {
            Ok(is_intact) => self.maintain(is_intact).await.err().map(cause),
            Err(why) => Some(why),
        };
        failure
            .iter()
            .for_each(|why| self.progress.say(format!("cannot maintain the repository: {why}")));
        if self.manifest.items.iter().any(lacks_space) {
            self.progress.say(format!("there is not enough space; {NO_SPACE_HINT}"));
        }
        Ok(failure)
    }

    async fn capture(&mut self) {
        let mut captures = Vec::new();
        for (node, items) in planned(&mut self.manifest.items) {
            let parent = |item: &&mut Item| {
                Some((item.source.name(), self.parents.get(&item.data_id()?)?.clone()))
            };
            let (tags, parents) =
                (catalog::tags(&self.summary), items.iter().filter_map(parent).collect());
            let call = self.backups.call(
                node,
                Call::Capture(capture::Request {
                    tags,
                    parents,
                    ..request(self.configured, &items)
                }),
                self.progress,
            );
            captures.push(async move {
                let outcomes = call
                    .await
                    .unwrap_or_else(|error| vec![Outcome::Failed(cause(error)); items.len()]);
                items.into_iter().zip(outcomes).for_each(|(item, outcome)| item.outcome = outcome);
            });
        }
        futures::stream::iter(captures).buffer_unordered(NODES_AT_ONCE).count().await;
    }

    /// Saves the replicated volumes that have failed because their primary was handing them over.
    async fn follow_handovers(&mut self) -> Result<(), ServiceError> {
        let (store, deadline) = (&self.backups.agent.store, Instant::now() + HANDED_OVER_WITHIN);
        for item in self.manifest.items.iter_mut().filter(|item| item.failure().is_some()) {
            let Source::Volume { copy, replication: Some(_) } = &item.source else { continue };
            let (id, old) = (copy.id, item.node);
            let primary = move |core: &Core, _| {
                let directory = gossip_core::mirror::directory(id);
                let mut nodes = core.state().nodes();
                let mounted = nodes.find(|(_, card)| {
                    card.volumes.get(&directory).is_some_and(|own| own.is_usable())
                });
                let is_gone = core.is_lost(&old) || core.state().mirror(id).is_none();
                if is_gone { Some(old) } else { mounted.map(|(node, _)| *node) }
            };
            while store.look(primary).await?.is_none() && Instant::now() < deadline {
                tokio::time::sleep(HANDED_OVER_WITHIN / 100).await;
            }
            if let Some(node) = store.look(primary).await?.filter(|node| *node != old) {
                (item.node, item.outcome) = (node, Outcome::Planned);
            }
        }
        self.capture().await;
        Ok(())
    }

    async fn make_room(&mut self) {
        let reused = self.manifest.items.iter().filter_map(Item::snapshot);
        self.repository.in_use = reused.map(str::to_owned).collect();
        if let Err(error) =
            self.repository.make_room(self.configured.settings.keep, Some(&self.summary.id)).await
        {
            self.progress.say(format!("cannot free space: {}", cause(error)));
        }
        self.parents.retain(|_, snapshot| self.repository.catalog.has(snapshot));
    }

    /// restic has not saved what its index listed. So it saves the data again after a repair.
    async fn heal(&mut self, plan: &[Item]) -> Result<(), ServiceError> {
        self.parents.clear();
        // Only reading all data shows in which pack a damaged directory is.
        for reads_all in [false, true] {
            if reads_all {
                self.repository.check(Depth::All).await?;
            }
            self.repository.repair().await?;
            if self.manifest.items.iter().all(|item| item.failure().is_none())
                && self.is_whole().await?
            {
                return Ok(());
            }
            self.progress.say("the repository has lost data; saving it again".to_owned());
            self.manifest.items = plan.to_vec();
            for item in &mut self.manifest.items {
                if !self.repository.is_whole(Vec::from_iter(item.snapshot())).await? {
                    item.outcome = Outcome::Planned;
                }
            }
            self.capture().await;
            if self.is_whole().await? {
                return Ok(());
            }
        }
        Err(failed("it also loses what is saved again; configure another one"))
    }

    async fn is_whole(&mut self) -> Result<bool, ServiceError> {
        self.repository.reload().await?;
        let contents = self.manifest.items.iter().filter_map(Item::content);
        let snapshots = Vec::from_iter(
            contents
                .flat_map(|content| [content.snapshot.as_deref(), content.parent.as_deref()])
                .flatten(),
        );
        self.repository.is_whole(snapshots).await
    }

    async fn publish(&mut self) -> Result<(), ServiceError> {
        let is_deleted =
            |item: &Item| matches!(&item.outcome, Outcome::Omitted(why) if why == DELETED);
        // A project need not have every file that it could, but one that it had is missed.
        let earlier = self.repository.read_all(self.repository.own_history()).await;
        let was_saved = |item: &Item| {
            earlier
                .iter()
                .flat_map(|backup| backup.items())
                .any(|old| old.content().is_some() && old.data_id() == item.data_id())
        };
        self.manifest
            .items
            .retain(|item| !(item.source.is_definition() && is_deleted(item)) || was_saved(item));
        // The other side of a partition may have taken its snapshots for abandoned.
        for item in self
            .manifest
            .items
            .iter_mut()
            .filter(|item| item.snapshot().is_some_and(|id| !self.repository.catalog.has(id)))
        {
            item.outcome = Outcome::Failed("its snapshot was deleted meanwhile".to_owned());
        }
        let slow = self
            .manifest
            .items
            .iter()
            .filter(|item| item.failure().is_some_and(|why| why.contains(capture::TOO_SLOW)));
        self.repository.health.slow = slow.map(|item| item.source.to_string()).collect();
        if !self.manifest.report(self.summary.clone()).failures.is_empty() {
            self.summary.state = BackupState::Partial;
        }
        let mut published = self.save_manifest().await.map_err(ServiceError::complaint);
        if published.as_ref().is_err_and(|complaint| complaint.one_line().contains(NO_SPACE)) {
            self.make_room().await;
            published = self.save_manifest().await.map_err(ServiceError::complaint);
        }
        self.repository.catalog.snapshots.push(published.map_err(ServiceError::conflict)?);
        self.backups
            .known_items
            .lock()
            .insert(self.summary.id.clone(), self.manifest.items.clone().into());
        self.repository.in_use.clear();
        Ok(())
    }

    async fn save_manifest(&self) -> Result<catalog::Snapshot, ServiceError> {
        catalog::publish(&self.repository.restic, &self.summary, &self.manifest, self.progress)
            .await
    }

    async fn maintain(&mut self, is_intact: bool) -> Result<(), ServiceError> {
        if self.repository.may_be_pruned() {
            return Ok(());
        }
        if !is_intact {
            self.repository.assess().await?;
        }
        let is_routine = is_intact && !self.manifest.items.iter().any(lacks_space);
        let sweep = if is_routine { Sweep::Routine } else { Sweep::Thorough };
        self.repository
            .expire(self.configured.settings.keep, Some(&self.summary.id), sweep)
            .await
            .map(drop)
    }
}
