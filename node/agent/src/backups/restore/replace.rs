//! Gives a dead node's data, labels and jobs to another node.
//!
//! ```text
//! images, paths ─▶ volumes recorded as missing ─▶ labels, jobs ─▶ the node is removed ─▶ volumes filled
//! ```
//!
//! Invariant: after any step, a task waits for its data instead of starting empty.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use gossip_core::fact::Grants;
use gossip_core::id::NodeId;
use gossip_core::spec::JobKind;
use gossip_core::state::State;
use runtime::image::Digest;
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_api::volumes::backups::{ReplaceReport, ReplaceRequest, ReplacedData};
use starling_api::volumes::{CopyRole, VolumeView};
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Description, JobEdit, Reply};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::replacement::{Replacement, find_old};
use super::{Restore, VISIBLE_WITHIN};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::backups::manifest::{Item, Job, Source, name_of};
use crate::backups::moves::Record;
use crate::backups::operation::{Call, Progress};
use crate::backups::repository::locks::Processes;
use crate::backups::repository::{Backup, Repository};
use crate::backups::restic::Site;
use crate::backups::unpack::Destination;
use crate::backups::{Backups, Configured, cause, failed};
use crate::error::{ServiceError, refusal};
use crate::host::clock::wall_now;
use crate::peer::members::find;
use crate::store::{Commit, Reader};
use crate::volumes::fill::Target;

const STOPPED_WITHIN: Duration = Duration::from_secs(90);
const LOST_WITHIN: Duration = Duration::from_secs(40);
/// A node that has just joined may not know all members yet.
const JOINED_WITHIN_MS: u64 = 15_000;
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

impl Backups {
    pub(crate) fn replace_node(
        &self,
        principal: &Principal,
        old: String,
        request: ReplaceRequest,
    ) -> ByteStream {
        let principal = principal.clone();
        self.stream(|backups, progress| async move {
            Box::pin(backups.replace_here(principal, old, request, &progress)).await
        })
    }

    async fn replace_here(
        &self,
        principal: Principal,
        text: String,
        request: ReplaceRequest,
        progress: &Progress,
    ) -> Result<ReplaceReport, ServiceError> {
        let (old, _alone) = (self.await_loss(&text, progress).await?, self.turn(progress).await);
        let site = match self.site(&principal, request.repository).await {
            Err(error) if error.code() == "no_repository" => None,
            site => Some(site?),
        };
        let (history, has_gaps) = match &site {
            Some(site) => self.history(site, progress).await?,
            None => Default::default(),
        };
        let (new, backups) = (request.new, Arc::clone(&history));
        let mut plan = self
            .agent
            .store
            .read(move |reader| Replacement::plan(reader, old, new.as_deref(), &backups))
            .await??;
        let mut report = plan.report();
        let unknown = "the data of an unreadable snapshot, which may be newer";
        report.data.extend(has_gaps.then(|| ReplacedData::lost(unknown.to_owned())));
        if request.dry_run {
            return Ok(report);
        }
        let lost = Vec::from_iter(
            report.data.iter().filter(|data| data.backup.is_none()).map(|data| data.name.clone()),
        );
        if !lost.is_empty() && !request.accept_loss {
            let message = format!("no backup would restore {}", few(lost).join(", "));
            let complaint = Complaint::new("no_backup", message);
            return Err(ServiceError::conflict(
                complaint
                    .hint("--yes accepts that loss; a job that gets no data at all does not start"),
            ));
        }
        self.agent.audit(&principal, "replace_node", &report.old);
        let mut restore = Restore::new(self, principal, site.unwrap_or_default(), progress).await?;
        progress.while_attended(Box::pin(restore.images(&history))).await?;
        let replaced = restore.replace(&mut plan, text).await;
        replaced.map_err(|error| {
            error.hint_first(&format!("`starling node replace {}` continues from here", report.old))
        })?;
        report.notices.extend(restore.report.notices);
        Ok(report)
    }

    /// A node that does not answer counts as lost only after a while, also for an agent that has just started.
    async fn await_loss(&self, text: &str, progress: &Progress) -> Result<NodeId, ServiceError> {
        let deadline = Instant::now() + LOST_WITHIN;
        loop {
            let text = text.to_owned();
            let read = move |reader: Reader<'_>| {
                (find_old(reader, &text), find(reader.core, reader.now.moment, &text))
            };
            let (refusal, node) = match self.agent.store.read(read).await? {
                (Err(error), Ok(node))
                    if error.code() == "node_alive" && Instant::now() < deadline =>
                {
                    (error, node)
                }
                (Err(error), _)
                    if error.code() == "no_such_node"
                        && wall_now().0.abs_diff(self.agent.facts.started.0) < JOINED_WITHIN_MS =>
                {
                    sleep(ANSWER_WITHIN).await;
                    continue;
                }
                (found, _) => return found,
            };
            let next = Instant::now() + ANSWER_WITHIN;
            if let Ok(Ok(Processes { .. })) =
                timeout_at(next, self.call(node.id, Call::Processes, progress)).await
            {
                return Err(refusal);
            }
            progress.say(format!("waiting until {} counts as lost", node.name));
            sleep_until(next).await;
        }
    }

    /// A backup that cannot be read may be the newest that has something. Also returns
    /// whether the listing has gaps.
    async fn history(
        &self,
        site: &Site,
        progress: &Progress,
    ) -> Result<(Arc<[Backup]>, bool), ServiceError> {
        progress.say("reading the backups".to_owned());
        let repository = Repository::open(self, site.clone(), progress).await?;
        let mut all = repository.read_all(repository.own_history()).await;
        for Backup { items, lost, .. } in &mut all {
            let snapshots = items.iter().flatten().filter_map(Item::snapshot);
            lost.extend(snapshots.filter(|id| !repository.catalog.has(id)).map(str::to_owned));
        }
        if let Some(Backup { summary, .. }) =
            all.iter().find(|backup| backup.items.is_none() && !backup.summary.damaged)
        {
            return Err(failed(format!("cannot read backup {}", summary.id))
                .hint("try again, or run `starling backup prune`, which marks damaged backups"));
        }
        Ok((all.into(), repository.catalog.has_gaps))
    }
}

impl Restore {
    /// Restores the jobs' images that no reachable node has.
    async fn images(&mut self, history: &[Backup]) -> Result<(), ServiceError> {
        let used = |core: &Core, _| {
            let specs = core
                .state()
                .jobs()
                .filter(|(_, intent)| !intent.removed)
                .filter_map(|(job, _)| core.state().spec_of(job));
            BTreeSet::from_iter(
                specs
                    .flat_map(|(_, spec)| spec.images())
                    .flat_map(|image| image.ids())
                    .map(|id| Digest::new(*id.as_bytes())),
            )
        };
        let (mut wanted, listed) = (
            self.backups.agent.store.look(used).await?,
            self.backups.images.list_images().await?.items,
        );
        wanted.retain(|id| listed.iter().all(|image| image.id != *id));
        for item in history.iter().flat_map(Backup::items) {
            if let (Source::Image { id, mut names }, Some(content)) =
                (item.source.clone(), item.content())
                && wanted.remove(&id)
            {
                // A name may mean a newer image by now.
                names.retain(|name| listed.iter().all(|image| !image.names.contains(name)));
                let loaded = self
                    .unpack(
                        self.backups.agent.facts.node,
                        content.clone(),
                        Destination::Image(id, names),
                    )
                    .await;
                self.report.notices.extend(
                    loaded
                        .err()
                        .map(|error| format!("{} was not restored: {}", item.source, cause(error))),
                );
            }
        }
        Ok(())
    }

    async fn replace(&mut self, plan: &mut Replacement, text: String) -> Result<(), ServiceError> {
        let (agent, old, items) =
            (self.backups.agent.clone(), plan.old, plan.manifest.items.clone());
        self.commit(plan, Commit::default()).await?;
        for index in 0..items.len() {
            self.place_path(plan, index).await?;
        }
        // It may have returned meanwhile, and nothing has been taken from it yet.
        agent.store.read(move |reader| find_old(reader, &text)).await??;
        for item in &items {
            self.reserve_volume(plan, item).await?;
        }
        if !plan.record.has_moved_jobs {
            self.move_jobs(plan).await?;
        }
        if !agent.store.look(move |core, _| core.state().is_out(&old)).await? {
            match agent
                .store
                .ask(Ask::RemoveNode { node: old, grants: Grants::Keep }, Ack::Replicated)
                .await?
            {
                Reply::NodeRemoved { .. } => {}
                other => return Err(refusal(&other)),
            }
        }
        // One that fails must not keep the others' jobs waiting.
        let mut result = Ok(());
        for item in &items {
            result = result.and(self.fill_volume(plan, item).await);
        }
        result
    }

    async fn commit(&self, plan: &Replacement, mut commit: Commit) -> Result<(), ServiceError> {
        self.backups
            .stage(Record::object(&plan.old), Some(plan.record.clone()), &mut commit)
            .await?;
        commit.replaces_node = true;
        self.backups.agent.commit(&self.principal, commit, Ack::Replicated).await.map(drop)
    }

    async fn place_path(
        &mut self,
        plan: &mut Replacement,
        index: usize,
    ) -> Result<(), ServiceError> {
        let item = plan.manifest.items[index].clone();
        let (Source::Path { path, .. }, Some(content)) = (&item.source, item.content()) else {
            return Ok(());
        };
        if plan.record.has_moved_jobs
            || plan.record.paths.insert(path.clone(), content.snapshot.clone()).as_ref()
                == Some(&content.snapshot)
        {
            return Ok(());
        }
        let placed = &mut plan.manifest.items[index];
        placed.outcome = self.host_path(plan.new, path, content.clone()).await?;
        if placed.content().is_none() {
            plan.record.paths.remove(path);
        }
        self.commit(plan, Commit::default()).await
    }

    /// The new copy has the old one's id and a later epoch, so tasks follow it, and so do the backups.
    async fn reserve_volume(
        &self,
        plan: &mut Replacement,
        item: &Item,
    ) -> Result<(), ServiceError> {
        let Source::Volume { copy, .. } = &item.source else { return Ok(()) };
        let (volumes, name, node) = (&self.backups.volumes, name_of(copy), plan.new);
        let is_reserved = |volume: &VolumeView| {
            volume.copies.iter().any(|own| {
                own.node_id == node && own.key() == copy.id && own.state == CopyRole::Missing
            })
        };
        if !volumes.find_volume(&name).await?.as_ref().is_some_and(is_reserved) {
            self.backups
                .call::<()>(node, Call::RecordMissing(copy.clone()), &self.progress)
                .await?;
            volumes.await_volume_within(&name, VISIBLE_WITHIN, is_reserved).await;
            volumes
                .find_volume(&name)
                .await?
                .filter(is_reserved)
                .ok_or_else(|| failed(format!("the new node has not reported {}", item.source)))?;
        }
        plan.record.copies.insert(copy.id);
        self.commit(plan, Commit::default()).await
    }

    async fn fill_volume(&mut self, plan: &Replacement, item: &Item) -> Result<(), ServiceError> {
        let Source::Volume { copy, .. } = &item.source else { return Ok(()) };
        let (name, id) = (item.source.name(), copy.id);
        let Some(content) = item.content().cloned() else {
            self.report.notices.push(format!("the tasks of volume {name} wait; `starling volume abandon {name}` starts them without its data"));
            return Ok(());
        };
        // A task that has read an empty copy there is still stopping.
        let deadline = Instant::now() + STOPPED_WITHIN;
        let filled = loop {
            let destination =
                Destination::Volume(name.clone(), Target::Existing { id, replace: false });
            match self.unpack(plan.new, content.clone(), destination).await {
                Err(error) if error.code() == "in_use" && Instant::now() < deadline => {
                    sleep(ANSWER_WITHIN).await
                }
                filled => break filled,
            }
        };
        filled.map_err(|error| error.because(format!("while restoring {}", item.source)))?;
        let is_filled = |volume: &VolumeView| {
            volume.copies.iter().any(|own| own.key() == id && own.state == CopyRole::Current)
        };
        self.backups.volumes.await_volume(&name_of(copy), is_filled).await;
        Ok(())
    }

    async fn move_jobs(&mut self, plan: &mut Replacement) -> Result<(), ServiceError> {
        self.progress.say("moving labels and jobs".to_owned());
        let description =
            plan.nodes.description(&plan.manifest, &plan.new, &plan.nodes.cards[&plan.new]);
        if description != Description::default() {
            plan.nodes.apply(plan.new, &description);
            self.backups.call::<()>(plan.new, Call::Describe(description), &self.progress).await?;
        }
        self.report.notices.extend(plan.nodes.lost_labels(&plan.manifest));

        // Only a service or a schedule can change. Any other job is stopped and continued.
        let can_update = |job: &Job| {
            (job.spec.schedule.is_some()
                || (job.spec.kind == JobKind::Service && !job.spec.runs_once()))
                && plan.lacking(job).is_none()
        };
        let stopping = Vec::from_iter(
            plan.manifest
                .jobs
                .iter()
                .filter(|job| !job.is_over && !can_update(job))
                .map(|job| job.last),
        );
        let mut commit = Commit::default();
        stopping.iter().for_each(|job| commit.edit(JobEdit::Stop(*job)));
        plan.record.stopped.extend(stopping);
        self.commit(plan, commit).await?;

        let mut commit = Commit::default();
        let documents = self
            .backups
            .agent
            .store
            .read(|reader: Reader<'_>| Vec::from_iter(reader.documents.iter().cloned()))
            .await?;
        for document in documents {
            let text = document.record().map_or_else(
                || document.value.to_string(),
                |record| serde_json::json!(**record).to_string(),
            );
            let renamed = plan.nodes.rename(&plan.manifest, &text);
            if renamed != text {
                commit
                    .replace(&document, Some(&serde_json::from_str(&renamed).map_err(failed)?))?;
            }
        }
        for job in &plan.manifest.jobs {
            commit.edit(self.edit(plan, job).await?);
        }
        if let Ok(Configured { mut settings, node }) = self.backups.configured().await
            && node == Some(plan.old)
        {
            settings.verify_schedule =
                self.backups.settings().await?.verify_schedule.or(Some("off".to_owned()));
            settings.repository = self.site.repository.clone();
            self.backups
                .stage_settings(
                    Some((Configured { settings, node: self.site.node }, Vec::new())),
                    &mut commit,
                )
                .await?;
        }
        plan.record.has_moved_jobs = true;
        self.commit(plan, commit).await
    }

    async fn edit(&mut self, plan: &Replacement, job: &Job) -> Result<JobEdit, ServiceError> {
        let (agent, last, name) = (&self.backups.agent, job.last, job.spec.reference());
        let (mut spec, was_running) = (plan.moved(job), plan.record.stopped.contains(&last));
        let denial = crate::jobs::grants::settle(agent, &self.principal, None, &mut spec)
            .await
            .err()
            .map(cause);
        if !job.is_over && !was_running {
            self.report.notices.extend(denial);
            let over =
                agent.store.look(move |core, _| core.state().job(&last)?.generation()).await?;
            return Ok(JobEdit::Update {
                job: last,
                spec: spec.into(),
                over: over.ok_or_else(|| ServiceError::no_such_job(&name))?,
            });
        }
        let is_single_run =
            spec.runs_once() && spec.kind != JobKind::Service && spec.project_service().is_none();
        let obstacle = plan
            .lacking(job)
            .map(|path| format!("{path} was not restored"))
            .or(denial)
            .or_else(|| is_single_run.then(|| "it must not run twice".to_owned()));
        let starts = was_running && obstacle.is_none();
        self.report.notices.extend(obstacle.map(|why| {
            format!("{name} is stopped, because {why}; resolve that before `starling start {name}`")
        }));
        crate::jobs::take(&mut spec, None);
        spec.tasks_mut().for_each(|task| task.attached = false);
        (spec.resumes, spec.update.canaries) = (Some(job.origin), None);
        let (job, spec) =
            (State::successor(&last), crate::objects::versions::pin(agent, spec).await?.into());
        Ok(if starts {
            JobEdit::Submit { job, spec }
        } else {
            JobEdit::SubmitStopped { job, spec }
        })
    }
}
