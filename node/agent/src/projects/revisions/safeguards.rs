//! Decides how a revision can be undone: by a checkpoint before it, or by a cutover.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::spec::{JobSpec, reference};
use starling_api::file::project::{Condition, Replace};
use starling_api::file::revision::{
    AWAITED_FOR, Cutover, Guard, History, Rollout, SavedData, Source, Stage, Step, bypass,
    unsaved_data,
};
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_core::problems::{self, Code};
use tokio::time::{Instant, sleep};

use super::observed::Observed;
use super::{Draft, Purpose};
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::projects::changed_before;
use crate::projects::Projects;
use crate::projects::conversion::Conversion;
use crate::projects::inventory::ProjectName;
use crate::store::Reader;
use crate::store::projects::is_ordered;
use crate::volumes::mirrors::checkpoints::REFUSED;

/// A cutover that takes longer is a problem.
const SLOW_AFTER: Duration = Duration::from_secs(180);
/// A rejected revision is a problem for this many milliseconds, unless another replaces it.
const REJECTION_LISTED_MS: u64 = 24 * 3600 * 1000;
const CONVERTS: &str =
    "this update converts the project, so the guard cannot undo it; it guards the next ones";

#[derive(Debug, Default)]
pub(in crate::projects) struct Safeguards {
    /// The revision against which they were chosen.
    leaves: u64,
    saved: Option<SavedData>,
    pub(super) cutover: Option<Cutover>,
    /// The guard of a revision that has nothing to return to.
    pub(in crate::projects) watch: Option<Guard>,
    /// Whether live data enters or leaves the project volume, so that no earlier checkpoint fits.
    converts: bool,
    pub(in crate::projects) warnings: Vec<String>,
}

impl Safeguards {
    /// Call it before the next revision is added.
    pub(super) fn apply(
        &self,
        project: &ProjectName,
        history: &mut History,
    ) -> Result<(), ServiceError> {
        if self.cutover.is_some() && history.number() != self.leaves {
            return Err(changed_before(project).because("it has another revision by now"));
        }
        if self.converts {
            history.revisions.iter_mut().for_each(|revision| revision.data = None);
        } else if let Some(saved) = self.saved.clone().filter(|_| history.number() == self.leaves) {
            history.save_data(self.leaves, saved);
        }
        Ok(())
    }
}

/// Makes a rollout the project's only one, and adds the services that it stops without changing them.
pub(super) fn begin(
    cutover: Cutover,
    rollout: &mut Rollout,
    history: &mut History,
    observed: &Observed,
) {
    let unfinished = history.rollouts.drain(..).flat_map(|other| other.steps.into_keys());
    let others = BTreeSet::from_iter(unfinished.chain(cutover.running.keys().cloned()));
    for name in others.into_iter().filter(|name| !rollout.orphans.contains(name)) {
        let Some(job) = observed.services.get(&name) else { continue };
        let (before, replaces) = (Some(job.generation), Some(job.fingerprint));
        let step = Step { replace: Replace::Never, until: Condition::Started, before, replaces };
        rollout.steps.entry(name).or_insert(step);
    }
    // The trial decides whether they work.
    rollout.steps.values_mut().for_each(|step| step.until = Condition::Started);
    rollout.cutover = Some(cutover);
}

fn cannot_guard(why: impl std::fmt::Display, hint: &str) -> ServiceError {
    let complaint = Complaint::new("cannot_guard", "cannot guard the update");
    ServiceError::conflict(complaint.because(why).hint(hint))
}

fn list(all: BTreeSet<String>) -> String {
    few(all.into_iter().collect()).join(", ")
}

impl Draft {
    /// Warns of the data that a failed trial leaves as it is.
    fn unrestored(&self, bypass: Option<&String>) -> Vec<String> {
        let open = bypass.filter(|_| self.next.copies > 1).map(|why| {
            format!("a failed trial will restore only the code, because not all clients can be held: {why}")
        });
        let unsaved = BTreeSet::from_iter(self.specs().flat_map(unsaved_data));
        let unsaved = (!unsaved.is_empty())
            .then(|| format!("a failed trial will not restore {}", list(unsaved)));
        open.into_iter().chain(unsaved).collect()
    }

    /// The specs before and after it.
    fn specs(&self) -> impl Iterator<Item = &JobSpec> {
        self.current.services.values().chain(self.next.services.values()).map(|own| &own.spec)
    }
}

impl Projects {
    /// Waits until the project has no cutover. It fails if this node cannot learn of the end.
    pub(in crate::projects) async fn await_cutover(
        &self,
        project: &ProjectName,
    ) -> Result<(), ServiceError> {
        let deadline = Instant::now() + AWAITED_FOR;
        while self.agent.project(project).await?.history.cutover().is_some() {
            if Instant::now() > deadline {
                return self.check_no_cutover(project).await;
            }
            sleep(Duration::from_millis(200)).await;
            self.agent.current_project(project, false).await?;
        }
        Ok(())
    }

    pub(in crate::projects) async fn check_no_cutover(
        &self,
        project: &ProjectName,
    ) -> Result<(), ServiceError> {
        if self.agent.project(project).await?.history.cutover().is_none() {
            return Ok(());
        }
        let message = format!("the project {} is being updated or rolled back", project.name);
        let hint =
            "wait for that; to reject a release on trial, run `starling stop` for one of its jobs";
        Err(ServiceError::conflict(Complaint::new("busy", message).hint(hint)))
    }

    /// How a client can reach the project although it is held.
    async fn bypass(&self, project: &ProjectName, draft: &Draft) -> Result<Option<String>, Gone> {
        let specs = Vec::from_iter(draft.specs().cloned());
        let on_lan = move |core: &starling_core::Core, _| {
            let spec = specs.iter().find(|spec| crate::network::is_on_lan(core, spec))?;
            Some(format!("{} has an address on the LAN", spec.reference()))
        };
        let other = self.other_writer(project).await?.or(self.agent.store.look(on_lan).await?);
        Ok(draft.specs().find_map(bypass).or(other))
    }

    /// What the guard of an `up` would not undo.
    pub(in crate::projects) async fn guard_warnings(
        &self,
        project: &ProjectName,
        draft: &Draft,
        request: &starling_api::file::project::UpRequest,
    ) -> Result<Vec<String>, Gone> {
        let is_update = draft.is_change && draft.record.history.number() > 0;
        Ok(match Purpose::Up.guard(&draft.record, request).filter(|_| is_update) {
            None => Vec::new(),
            Some(_) if draft.current.copies != draft.next.copies => vec![CONVERTS.to_owned()],
            Some(_) => draft.unrestored(self.bypass(project, draft).await?.as_ref()),
        })
    }

    /// Refuses a request whose guard could not undo it.
    pub(in crate::projects) async fn check_guard(
        &self,
        (draft, purpose): (&Draft, &Purpose),
        request: &starling_api::file::project::UpRequest,
    ) -> Result<(), ServiceError> {
        let Some(guard) = purpose.guard(&draft.record, request) else { return Ok(()) };
        if guard.trial_s.max(guard.start_s) > Guard::SECONDS_MAX {
            return Err(cannot_guard(
                "its trial and its time to start are at most 1 h",
                "choose a shorter time",
            ));
        }
        if !self.agent.store.look(|core, _| is_ordered(core.state())).await? {
            return Err(cannot_guard(
                "a node runs an earlier release",
                "finish `starling upgrade` first",
            ));
        }
        let unsaved = BTreeSet::from_iter(
            draft.next.services.values().flat_map(|own| unsaved_data(&own.spec)),
        );
        let is_unattended = matches!(purpose.source(request), Source::Git { .. } | Source::Images);
        if draft.next.copies < 2 && !unsaved.is_empty() {
            let why = format!(
                "only a project with copies has checkpoints, and this one writes to {}",
                list(unsaved)
            );
            let other = if is_unattended { "" } else { ", or use `up --no-guard`" };
            return Err(cannot_guard(why, &format!("add --copies 2{other}")));
        }
        let version = draft.next.version();
        let last = draft.record.history.revisions.iter().rfind(|own| own.version == version);
        let rejected = last.filter(|own| own.rejection.is_some() && !own.was_interrupted);
        match rejected.filter(|_| is_unattended && !request.has_files) {
            Some(own) if draft.is_change => {
                let message =
                    format!("this version has failed its trial as revision {}", own.number);
                Err(ServiceError::conflict(Complaint::new("newer_revision", message)))
            }
            _ => Ok(()),
        }
    }

    /// Makes the checkpoint that a revision gets by default.
    pub(super) async fn save_data(
        &self,
        project: &ProjectName,
        leaves: u64,
    ) -> Result<Option<SavedData>, ServiceError> {
        let (record, layout) = (self.agent.project(project).await?, self.layout(project).await?);
        if layout.is_empty() || self.volumes.mirror(&project.volume()).await?.is_none() {
            return Ok(None);
        }
        let (name, keeps) = (format!("revision-{leaves}"), record.history.kept_checkpoints());
        let id = self.volumes.save(&project.volume(), name, Some(keeps)).await?;
        Ok(Some(SavedData { id, time: wall_now(), layout }))
    }

    /// How a job that is no service of the project can write its data.
    pub(super) async fn other_writer(&self, project: &ProjectName) -> Result<Option<String>, Gone> {
        let users = self.volumes.live_users(&project.volume()).await?;
        let other = users
            .iter()
            .find(|spec| spec.project_service().is_none_or(|(own, _)| own != project.name));
        Ok(other.map(|spec| format!("{} uses its volume", spec.reference())))
    }

    pub(in crate::projects) async fn safeguards(
        &self,
        Conversion { project, request, plan, .. }: &Conversion,
        (draft, purpose): (&Draft, &Purpose),
    ) -> Result<Safeguards, ServiceError> {
        let (history, guard) = (&draft.record.history, purpose.guard(&draft.record, request));
        let mut all = Safeguards { leaves: history.number(), ..Safeguards::default() };
        all.converts = !plan.users.is_empty() || !plan.written.is_empty();
        if !draft.is_change {
            return Ok(all);
        }
        let has_way_back = !all.converts
            && draft.current.copies == draft.next.copies
            && history.current().is_some_and(|current| !current.has_containers);
        if !(purpose.needs_cutover() || (guard.is_some() && has_way_back)) {
            all.watch = guard;
            if guard.is_some() && all.leaves > 0 {
                all.warnings.push(CONVERTS.to_owned());
            }
            let has_data = draft.current.copies > 1 && !all.converts;
            if has_data && draft.current.version() != draft.next.version() {
                match self.save_data(project, all.leaves).await {
                    Ok(saved) => all.saved = saved,
                    Err(error) => all.warnings.push(format!(
                        "the data before this revision cannot be restored: {}",
                        error.one_line()
                    )),
                }
            }
            return Ok(all);
        }
        let mut cutover = match history.cutover() {
            Some((_, earlier)) => Cutover { is_revert: true, attempts: 0, ..earlier.clone() },
            None => Cutover {
                bypass: self.bypass(project, draft).await?,
                ..self.survey(project).await?
            },
        };
        (cutover.stage, cutover.leaves, cutover.trial) = (Stage::Stop, all.leaves, guard);
        cutover.restores = purpose.stored().and_then(|stored| stored.restores.clone());
        // A checkpoint that will be refused must not cost an outage, or a good release.
        if !cutover.is_revert
            && cutover.restores.is_none()
            && let Err(error) = self.save_data(project, all.leaves).await
            && error.code() == REFUSED
        {
            return Err(cannot_guard(error.one_line(), "remove the cause, and try again"));
        }
        // A service that has changed must work now.
        for (name, works) in cutover.running.iter_mut().filter(|_| guard.is_some()) {
            *works |= draft.current.version_of(name) != draft.next.version_of(name);
        }
        if guard.is_some() {
            all.warnings.extend(draft.unrestored(cutover.bypass.as_ref()));
        }
        all.cutover = Some(cutover);
        Ok(all)
    }

    /// What runs and answers now.
    async fn survey(&self, project: &ProjectName) -> Result<Cutover, ServiceError> {
        let (mut running, mut entrances) = (BTreeMap::new(), BTreeSet::new());
        let members = self.members(&self.agent.own_principal(), project, None).await?;
        for member in members.iter().filter(|member| member.is_live() && !member.is_one_off()) {
            let Some(job) = &member.job else { continue };
            running.insert(member.service().to_owned(), super::trial::works(job));
            for (entrance, port) in super::entrances::targets(&job.spec) {
                if self.answers(job, port).await {
                    entrances.insert(entrance);
                }
            }
        }
        Ok(Cutover { running, entrances, ..Cutover::default() })
    }
}

/// The problems of updates: a rejected revision, a slow cutover, and a source that cannot be followed.
pub(crate) fn conditions(reader: Reader<'_>) -> Vec<problems::Condition> {
    let mut all = Vec::new();
    for (project, record) in ProjectName::records(reader) {
        let (history, name) = (&record.history, reference(&project.namespace, &project.name));
        let of = |code, cause: String, hint: &str| {
            problems::Condition::new(code, &name, cause, hint)
                .in_namespace(&project.namespace)
                .in_project(Some(&project.name))
        };
        let is_recent = |at: u64| reader.now.wall.0.saturating_sub(at) < REJECTION_LISTED_MS;
        if let Some(own) = history.rejected().filter(|own| is_recent(own.author.time.0)) {
            let why = own.rejection.as_deref().unwrap_or_default();
            let cause =
                format!("revision {} from {} was rejected: {why}", own.number, own.author.source);
            let hint =
                "see `starling compose history` and `starling compose logs`, and deploy a fix";
            all.push(of(Code::UpdateFailed, cause, hint));
        }
        if history.cutover().is_some() {
            let cause = format!("its clients are waiting for revision {}", history.number());
            let hint =
                "see `starling compose logs`; to reject a release on trial, stop one of its jobs";
            all.push(of(Code::RolloutStuck, cause, hint).after(SLOW_AFTER));
        }
        let git = record.follow.git.as_ref().and_then(|own| own.failure.clone());
        let images = record.follow.images.as_ref().and_then(|own| own.failure.clone());
        for (part, cause) in [("git", git), ("images", images)] {
            let hint = "correct the source, or run `starling compose follow --stop`";
            all.extend(
                cause.map(|cause| of(Code::SourceFailed, cause, hint).of_part(part.to_owned())),
            );
        }
    }
    all
}
