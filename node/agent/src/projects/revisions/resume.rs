//! Keeps the record of each project in step without a command.
//!
//! A node resumes its own rollouts after a crash or a partition. The sequencer takes over those of a lost
//! node, migrates the documents of the previous release, and records the changes that have no revision.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use starling_api::file::project::{ProjectRecord, UpEvent, UpRequest};
use starling_api::file::revision::{Digest, Rollout, Step, fingerprint};
use starling_core::effect::Ack;
use tokio::time::{Instant, sleep};

use super::Purpose;
use super::observed::Observed;
use super::rollout::{Mode, Run};
use crate::access::Principal;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::objects::projects::sequencer::Sequencer;
use crate::projects::Projects;
use crate::projects::conversion::Conversion;
use crate::projects::inventory::ProjectName;
use crate::store::projects::is_ordered;
use crate::store::{Changes, Interest, Reader};

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Changes that follow each other this closely are one revision, such as the containers of Docker Compose.
const SETTLES_WITHIN: Duration = Duration::from_secs(2);
/// The node that took a command knows its caller, so the sequencer lets that one go first.
const SEQUENCER_WAITS: Duration = Duration::from_secs(5);
/// Below the data directory. The previous release kept an unfinished conversion there.
const RELEASED_CONVERSIONS: &str = "conversions";

/// A project that may need something.
#[derive(Default)]
struct Due {
    /// Its unrecorded state, and since when it has that.
    unrecorded: Option<(Digest, Instant)>,
    failed: Option<Instant>,
}

/// What this node is to a project.
struct Duty {
    is_sequencer: bool,
    needs_write: bool,
    /// The rollouts of this node, and those that it may take over.
    rollouts: Vec<Rollout>,
    is_busy: bool,
    /// Whether the last step of `up --copies 1` has begun, and not ended.
    is_dissolving: bool,
}

pub(in crate::projects) fn is_sequencer(reader: Reader<'_>, project: &ProjectName) -> bool {
    let sequencer = Sequencer::of(reader, project);
    match sequencer.is_lost {
        true => sequencer.is_optional && reader.leads(&project.name),
        false => sequencer.node == reader.core.me() && is_ordered(reader.core.state()),
    }
}

impl Duty {
    /// `None` while this node may lack records of a member that has just returned.
    fn of(reader: Reader<'_>, project: &ProjectName) -> Option<Self> {
        let (core, record) = (reader.core, project.record(reader));
        let mut others =
            core.state().nodes().map(|(node, _)| node).filter(|node| **node != core.me());
        if others.any(|node| !core.is_lost(node) && core.is_behind(node, reader.now.moment)) {
            return None;
        }
        let is_sequencer = is_sequencer(reader, project);
        let is_gone = |node| core.state().is_out(node) || core.is_lost(node);
        // Only the home can read the originals of a conversion.
        let waits_for_home = |rollout: &Rollout| {
            !rollout.conversion.users.is_empty()
                && record.storage.layout.plan(&rollout.parts).1 != record.storage.layout
                && project.home(reader).is_some_and(|home| core.is_lost(&home.node))
        };
        let rollouts = record.history.rollouts.iter().filter(|rollout| {
            rollout.node == core.me()
                || (is_sequencer && is_gone(&rollout.node) && !waits_for_home(rollout))
        });
        let needs_migration =
            project.needs_migration(reader) && (is_sequencer || !is_ordered(core.state()));
        let (namespace, volume) = project.volume();
        let mirror = core.state().mirror_named(&namespace, &volume);
        Some(Self {
            is_dissolving: record.storage.copies.is_none()
                && mirror.is_some_and(|own| own.replication.copies == 1),
            is_sequencer,
            needs_write: needs_migration || (is_sequencer && !project.overruled(reader).is_empty()),
            rollouts: rollouts.cloned().collect(),
            is_busy: !record.history.rollouts.is_empty(),
        })
    }
}

fn concerned(reader: Reader<'_>, changes: &Changes, caller: &Principal) -> BTreeSet<ProjectName> {
    let state = reader.core.state();
    if changes.has_lagged {
        let recorded = ProjectName::records(reader).map(|(project, _)| project);
        return recorded.chain(ProjectName::list(reader, caller)).collect();
    }
    let of_jobs = changes.jobs.iter().filter_map(|job| ProjectName::of_job(state.spec_of(job)?.1));
    of_jobs
        .chain(changes.documents.iter().filter_map(|(name, _)| ProjectName::of_document(name)))
        .collect()
}

/// Runs until the agent stops.
pub(crate) async fn run(projects: Projects) -> Result<(), Gone> {
    let (store, mut was_ordered) = (&projects.agent.store, None);
    let (mut watch, mut due) = (store.watch(Interest::Everything), BTreeMap::<_, Due>::new());
    let mut changes = Changes::default();
    loop {
        let caller = projects.agent.own_principal();
        let read = move |reader: Reader<'_>| {
            let is_ordered = Some(is_ordered(reader.core.state()));
            changes.has_lagged |= is_ordered != was_ordered;
            (concerned(reader, &changes, &caller), is_ordered)
        };
        let concerned;
        (concerned, was_ordered) = store.read(read).await?;
        concerned.into_iter().for_each(|project| _ = due.entry(project).or_default());
        let tend = async |(project, mut state): (ProjectName, Due)| {
            let is_done = state.failed.is_none_or(|at| at.elapsed() > RETRY_AFTER)
                && projects.tend(&project, &mut state).await.unwrap_or_else(|error| {
                    tracing::debug!(
                        project = project.name,
                        error = error.one_line(),
                        "cannot update the project"
                    );
                    state.failed = Some(Instant::now());
                    false
                });
            (!is_done).then_some((project, state))
        };
        due = join_all(Vec::from_iter(due.into_iter().map(tend)))
            .await
            .into_iter()
            .flatten()
            .collect();
        sleep(INTERVAL).await;
        changes = match due.is_empty() {
            true => watch.next().await?,
            false => watch.next().now_or_never().transpose()?.unwrap_or_default(),
        };
    }
}

impl Projects {
    /// Returns whether nothing is left to do.
    async fn tend(&self, project: &ProjectName, due: &mut Due) -> Result<bool, ServiceError> {
        let key = project.clone();
        let Some(duty) = self.agent.store.read(move |reader| Duty::of(reader, &key)).await? else {
            return Ok(false);
        };
        if duty.needs_write {
            self.catch_up(project, false).await?;
            return Ok(false);
        }
        for rollout in duty.rollouts.iter().filter(|rollout| !self.running.has(rollout.id)) {
            Box::pin(self.resume(project, rollout.id)).await?;
        }
        if duty.is_dissolving && duty.is_sequencer && !duty.is_busy {
            Box::pin(self.end_replication(&self.agent.own_principal(), project)).await?;
        }
        let has_actor = self.last_actor(project).is_some();
        if duty.is_busy || !(duty.is_sequencer || has_actor) {
            return Ok(!duty.is_busy);
        }
        let (record, observed) = self.observe(project).await?;
        if observed.is_recorded(&record) {
            self.forget_actor(project);
            return Ok(true);
        }
        let state = Digest::of(&observed.digests());
        due.unrecorded.take_if(|(known, _)| *known != state);
        let (_, since) = due.unrecorded.get_or_insert((state, Instant::now()));
        if since.elapsed() >= if has_actor { SETTLES_WITHIN } else { SEQUENCER_WAITS } {
            *since = Instant::now();
            self.catch_up(project, false).await?;
        }
        Ok(false)
    }

    /// The services that a job command or an agent of the previous release has changed since the commit.
    async fn superseded(
        &self,
        project: &ProjectName,
        rollout: &Rollout,
    ) -> Result<BTreeSet<String>, ServiceError> {
        let (record, observed) = self.observe(project).await?;
        let Some(current) = self.definition(project, &record).await? else {
            return Ok(BTreeSet::new());
        };
        let is_other = |(name, step): &(&String, &Step)| {
            let wanted =
                current.services.get(*name).map(|own| fingerprint(&own.spec, current.home.node));
            let running = observed.services.get(*name).map(|job| job.fingerprint);
            running.is_some() && running != step.replaces && running != wanted
        };
        Ok(rollout.steps.iter().filter(is_other).map(|(name, _)| name.clone()).collect())
    }

    /// Goes on with a rollout, unless another command has taken over.
    async fn resume(&self, project: &ProjectName, id: u32) -> Result<(), ServiceError> {
        let (me, own) = (self.agent.facts.node, self.agent.own_principal());
        let Some(claim) = self.running.claim(id) else { return Ok(()) };
        let record = self.agent.current_project(project, false).await?;
        let Some(rollout) = record.history.rollout(id).cloned() else { return Ok(()) };
        let former = rollout.node;
        let is_free = move |core: &starling_core::Core, _| {
            former == me || core.is_lost(&former) || core.state().is_out(&former)
        };
        if !self.agent.store.look(is_free).await? {
            return Ok(());
        }
        if !rollout.parts.is_empty()
            && rollout.cutover.is_none()
            && let Err(error) = self.tree(&own, project).await
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
        let is_foreign = rollout.cluster != self.agent.facts.cluster;
        let superseded = self.superseded(project, &rollout).await?;
        let take_over = |record: &mut ProjectRecord| {
            let is_cancelled =
                !rollout.conversion.users.is_empty() && record.storage.conversion != Some(id);
            record.history.rollouts.retain(|each| each.id != id || !(is_foreign || is_cancelled));
            record.history.cancel(|service| superseded.contains(service));
            let rollouts = record.history.rollouts.iter_mut();
            rollouts
                .filter(|each| each.id == id && each.node != me)
                .for_each(|own| (own.node, own.host_user) = (me, None));
        };
        self.agent.change_project(&own, project, take_over).await?;
        let (record, observed) = self.observe(project).await?;
        let rollout = record.history.rollout(id).filter(|own| own.node == me);
        let (Some(rollout), Some(home)) = (rollout, record.home.clone()) else { return Ok(()) };
        let current = self.definition(project, &record).await?.map(|own| own.on_node(home.clone()));
        let request =
            current.map_or(UpRequest::new(home.clone()), |own| rollout.request(home, &own));
        // A service without a restart policy must not run a second time.
        let is_applied = |name: &&String| {
            observed.services.get(*name).is_some_and(|job| {
                rollout.steps[*name].before != Some(job.generation)
                    && job.fingerprint
                        == fingerprint(&request.services[*name].spec, request.home.node)
            })
        };
        let applied = request.services.keys().filter(is_applied).cloned().collect();
        let principal = Principal::resumed(&rollout.caller, rollout.host_user);
        let (project, plan) = (project.clone(), rollout.conversion.clone());
        tracing::info!(project = project.name, "resuming a rollout");
        let name = project.name.clone();
        let conversion = Conversion { id, principal, project, request, plan };
        let run = Run {
            conversion,
            claim: Some(claim),
            makes: rollout.makes,
            applied,
            ack: Ack::default(),
            mode: rollout
                .cutover
                .as_ref()
                .map_or(Mode::Rolling, |_| Mode::Cutover { is_resumed: true }),
        };
        let mut events = self.roll_out(run, Vec::new());
        self.agent.tasks.spawn(self.agent.stop.clone().run_until_cancelled_owned(async move {
            while let Some(event) = events.recv().await {
                if let UpEvent::Failed { error, .. } = event {
                    tracing::warn!(
                        project = name,
                        error = error.one_line(),
                        "cannot finish the rollout"
                    );
                }
            }
        }));
        Ok(())
    }

    /// Adds a rollout that returns the running services to the current revision, after a former sequencer
    /// has changed them behind a partition.
    pub(in crate::projects) async fn reapply(
        &self,
        project: &ProjectName,
        record: &mut ProjectRecord,
        observed: &Observed,
    ) -> Result<(), ServiceError> {
        // A cutover starts all services itself, and none may start before that.
        let home = record.home.clone().filter(|_| record.history.cutover().is_none());
        let (Some(current), Some(home)) = (self.definition(project, record).await?, home) else {
            return Ok(());
        };
        let is_live = |name: &str| {
            observed.services.get(name).is_some_and(|job| job.is_live)
                && current.services.get(name).is_some_and(|own| !own.is_container())
        };
        let live = current.services.keys().filter(|name| is_live(name));
        let services =
            live.filter_map(|name| Some((name.clone(), current.request(name, |_| false)?)));
        let request = UpRequest { services: services.collect(), ..UpRequest::new(home) };
        let (principal, project) = (self.agent.own_principal(), project.clone());
        let conversion = Conversion {
            id: rand::random(),
            principal,
            project,
            request,
            plan: Default::default(),
        };
        record.history.rollouts.push(self.rollout_of(&conversion, observed, None));
        Ok(())
    }

    /// Makes a rollout of a conversion that an agent of the previous release has begun.
    async fn migrate(&self, mut conversion: Conversion) -> Result<(), ServiceError> {
        let project = conversion.project.clone();
        self.catch_up(&project, false).await?;
        let record = self.agent.project(&project).await?;
        if record.storage.conversion != Some(conversion.id)
            || record.history.rollout(conversion.id).is_some()
        {
            return Ok(());
        }
        // That agent had stored these before it saved the request.
        let current = self.definition(&project, &record).await?;
        conversion.request.prerequisites = current.map(|own| own.prerequisites).unwrap_or_default();
        conversion.request.profiles = record.profiles.clone();
        self.commit(&conversion, (&Purpose::Up, None), &Default::default(), Ack::default())
            .await
            .map(drop)
    }
}

/// Moves the unfinished conversions of the previous release into the records of their projects.
pub(crate) async fn migrate_conversions(projects: Projects) {
    let directory = projects.agent.facts.data.join(RELEASED_CONVERSIONS);
    for path in Vec::from_iter(
        directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()),
    ) {
        let saved =
            fs::read(&path).ok().and_then(|json| serde_json::from_slice::<Conversion>(&json).ok());
        while let Some(conversion) = saved.clone() {
            // After a start, the members first report what has happened since.
            sleep(RETRY_AFTER).await;
            match Box::pin(projects.migrate(conversion)).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::info!(error = error.one_line(), "cannot resume the conversion yet")
                }
            }
        }
        let _absent = fs::remove_file(path);
    }
}
