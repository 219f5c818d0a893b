//! Commits a request as the next revision of its project.

mod cutover;
pub(super) mod entrances;
pub(crate) mod follow;
mod observed;
mod reading;
pub(crate) mod resume;
pub(super) mod rollback;
pub(super) mod rollout;
pub(crate) mod safeguards;
mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::spec::reference;
use starling_api::file::checkout::Origin;
use starling_api::file::project::{ProjectJob, ProjectRecord, Replace, ServiceRequest, UpRequest};
use starling_api::file::revision::{
    Author, Content, Definition, Guard, GuardChange, History, RevisionView, Rollout, SavedData,
    Source, Stage, Step, fingerprint,
};
use starling_api::objects::Base64;
use starling_api::types::Complaint;
use starling_core::effect::Ack;

use self::observed::{Observed, ServiceJob};
use self::safeguards::Safeguards;
use super::Projects;
use super::conversion::Conversion;
use super::inventory::{Member, ProjectName};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::projects::{Proposal, changed_before, contents};
use crate::store::Retries;

/// What a request is for.
#[derive(Debug)]
pub(super) enum Purpose {
    Up,
    /// The request was made from a definition that the cluster has.
    Stored(Box<Stored>),
}

#[derive(Debug)]
pub(super) struct Stored {
    pub(super) source: Source,
    pub(super) target: Definition,
    pub(super) restores: Option<SavedData>,
    /// The rollout whose cutover it undoes.
    pub(super) reverts: Option<u32>,
}

impl Purpose {
    fn stored(&self) -> Option<&Stored> {
        if let Self::Stored(stored) = self { Some(stored) } else { None }
    }

    fn source(&self, request: &UpRequest) -> Source {
        match (self, request.origin.clone()) {
            (Self::Stored(stored), _) => stored.source.clone(),
            (Self::Up, Some(Origin { url: Some(url), commit: Some(commit), .. })) => {
                Source::Git { url, commit }
            }
            (Self::Up, Some(Origin { checkout, commit, .. })) => {
                Source::Checkout { directory: checkout.directory, commit }
            }
            (Self::Up, None) => Source::Api,
        }
    }

    /// Whether it stops the project whatever it changes.
    fn needs_cutover(&self) -> bool {
        self.stored().is_some_and(|stored| stored.restores.is_some() || stored.reverts.is_some())
    }

    /// The guard under which its revision is tried. A rollback has none.
    fn guard(&self, record: &ProjectRecord, request: &UpRequest) -> Option<Guard> {
        let guard = match request.guard {
            Some(GuardChange::On(guard)) => Some(guard),
            Some(GuardChange::Off) => None,
            None => record.guard,
        };
        match self.source(request) {
            Source::Rollback { .. } | Source::Guard { .. } => None,
            Source::Git { .. } | Source::Images => Some(guard.unwrap_or_default()),
            _ => guard,
        }
    }
}

/// A request against one state of its project.
pub(super) struct Draft {
    record: Arc<ProjectRecord>,
    observed: Observed,
    current: Definition,
    next: Definition,
    is_change: bool,
}

impl Draft {
    /// Whether only the text of its file differs, as after a new comment. That restarts nothing.
    fn is_rewording(&self) -> bool {
        !self.is_change && self.next.file.is_some() && self.next.file != self.current.file
    }

    fn makes_revision(&self) -> bool {
        self.is_change || self.is_rewording()
    }

    pub(super) fn changes(&self) -> Vec<String> {
        self.next.changes_since(&self.current)
    }

    /// Refuses a request that was made without knowing of another source's revision.
    fn check_parent(
        &self,
        project: &ProjectName,
        request: &UpRequest,
        own: &Source,
    ) -> Result<(), ServiceError> {
        let revisions = self.record.history.revisions.iter();
        let mut later =
            revisions.filter(|each| request.parent.is_some_and(|parent| each.number > parent));
        let conflicts = |other: &Source| match (own, other) {
            (Source::Rollback { .. } | Source::Guard { .. } | Source::Images | Source::Api, _) => {
                true
            }
            (_, Source::Commands | Source::DockerCompose | Source::Existing) => false,
            // One checkout may deploy its services in parallel.
            _ => own != other || self.current.copies != self.next.copies,
        };
        match later
            .rfind(|revision| conflicts(&revision.author.source))
            .filter(|_| self.makes_revision())
        {
            Some(other) => Err(changed_before(project).because(format!(
                "revision {} came from {} meanwhile",
                other.number, other.author.source
            ))),
            None => Ok(()),
        }
    }

    /// Whether applying the request may change a job.
    fn has_work(&self, request: &UpRequest) -> bool {
        let is_running = |job: &ServiceJob, name: &String| {
            job.is_live
                && job.fingerprint == fingerprint(&request.services[name].spec, request.home.node)
        };
        let is_done = |(name, own): (&String, &ServiceRequest)| {
            own.replace != Replace::Always
                && self.observed.services.get(name).is_some_and(|job| is_running(job, name))
        };
        self.is_change
            || request.has_files
            || !request.orphans.is_empty()
            || !request.services.iter().all(is_done)
            || self.record.history.current().is_some_and(|current| current.has_failed)
    }
}

/// What a commit has stored.
pub(super) struct Committed {
    pub(super) revision: Option<RevisionView>,
    /// Whether the record has a rollout for the request.
    pub(super) is_tracked: bool,
    /// The services of a cutover, which starts again all that it stops.
    pub(super) services: Option<BTreeMap<String, ServiceRequest>>,
}

/// Adds the next revision to a history. Returns its content, and what it changes.
pub(super) async fn push(
    history: &mut History,
    author: Author,
    (current, next): (&Definition, &Definition),
) -> Result<(Vec<Base64>, Vec<String>), ServiceError> {
    let changes = next.changes_since(current);
    let content =
        Content { salt: rand::random(), changes: changes.clone(), definition: next.clone() };
    let (stored, chunks) = contents::encode(history, content).await?;
    if history.revisions.is_empty() {
        history.id = rand::random();
    }
    history.push(author, next, stored);
    Ok((chunks, changes))
}

impl Projects {
    /// The definition of the current revision.
    pub(super) async fn definition(
        &self,
        project: &ProjectName,
        record: &ProjectRecord,
    ) -> Result<Option<Definition>, ServiceError> {
        let Some(current) = record.history.current() else { return Ok(None) };
        Ok(Some(contents::read(&self.agent, project, current).await?.definition))
    }

    /// Refuses a request whose revision must not follow the current one. Its images are pinned.
    pub(super) async fn draft(
        &self,
        project: &ProjectName,
        request: &UpRequest,
        purpose: &Purpose,
    ) -> Result<Draft, ServiceError> {
        let (record, observed) = self.observe(project).await?;
        let reverts = purpose.stored().and_then(|stored| stored.reverts);
        let cutover = record.history.cutover().map(|(rollout, own)| {
            let is_due = matches!(own.stage, Stage::Revert { .. });
            (is_due && rollout.node == self.agent.facts.node).then_some(rollout.id)
        });
        if cutover != reverts.map(Some) {
            return Err(changed_before(project));
        }
        let current = match self.definition(project, &record).await {
            // Otherwise a lost revision would keep the project from ever being deployed again.
            Err(error) if request.force && error.code() == "unreadable_revision" => None,
            Err(error) => {
                return Err(error.hint("try again, or replace that revision with `up --force`"));
            }
            Ok(current) => current,
        };
        let mut current = current.unwrap_or_else(|| Definition::empty(request.home.clone()));
        // What a job command has changed ends with its job.
        for (name, service) in &mut current.services {
            service.release.take_if(|_| service.is_edited && !observed.services.contains_key(name));
        }
        let next = match purpose {
            Purpose::Up => current.after(request, &observed.services.keys().cloned().collect()),
            Purpose::Stored(stored) => stored.target.restored(request, &current),
        };
        let is_guarded = purpose.guard(&record, request).is_some();
        // Another trial of what the guard has undone undoes nobody's release.
        let is_retry = record.history.rejected().is_some_and(|own| own.version == next.version());
        if !(is_guarded && is_retry)
            && let Err(refusal) = record.history.check_release(request, &current, &next)
        {
            // Anyone may replace a failed revision, but not the release before it.
            let good = record.history.revisions.iter().rfind(|revision| !revision.has_failed);
            let Some(good) = good.filter(|good| good.number != record.history.number()) else {
                return Err(ServiceError::conflict(refusal));
            };
            let earlier = contents::read(&self.agent, project, good).await?.definition;
            record
                .history
                .check_release(request, &earlier, &next)
                .map_err(|_same| ServiceError::conflict(refusal))?;
        }
        // Under a guard, edited files are a release of their own.
        let has_release = request.has_files && is_guarded;
        let is_change = (!current.is_same(&next) || has_release || purpose.needs_cutover())
            && (record.history.number() > 0 || !next.services.is_empty());
        let draft = Draft { record, observed, current, next, is_change };
        draft.check_parent(project, request, &purpose.source(request))?;
        super::checkouts::check_origin(project, &draft.record, request.origin.as_ref())
            .map(|()| draft)
    }

    /// Stores the request's home, revision and rollout in one write of the record.
    pub(super) async fn commit(
        &self,
        conversion: &Conversion,
        (purpose, mut reviewed): (&Purpose, Option<Draft>),
        safeguards: &Safeguards,
        ack: Ack,
    ) -> Result<Committed, ServiceError> {
        let Conversion { principal, project, request, .. } = conversion;
        let data_paths = request.services.values().flat_map(|service| service.spec.written_paths());
        let data_paths = data_paths.map(str::to_owned).collect();
        let home =
            self.home_update(principal, (&request.home, request.origin.as_ref()), data_paths).await;
        let mut retries = Retries::default();
        loop {
            let latest = self.agent.project(project).await?;
            let draft = match reviewed
                .take()
                .filter(|draft| draft.record == latest && !conversion.stops_services())
            {
                Some(draft) => draft,
                None => self.draft(project, request, purpose).await?,
            };
            let mut record = ProjectRecord::clone(&draft.record);
            if matches!(purpose, Purpose::Up) {
                home.apply(&mut record);
                record.profiles.clone_from(&request.profiles);
                record.hostnames.extend(request.hostnames.clone());
            }
            match request.guard {
                Some(GuardChange::On(guard)) => record.guard = Some(guard),
                Some(GuardChange::Off) => record.guard = None,
                None => {}
            }
            if let Source::Git { commit, .. } = purpose.source(request) {
                record.follow.commit = Some(commit);
            }
            conversion.begin(self, &mut record.storage);
            let (history, mut chunks, mut changes) = (&mut record.history, Vec::new(), None);
            // An earlier attempt may have been stored without an answer.
            let mut makes = history.rollout(conversion.id).and_then(|own| own.makes);
            if draft.makes_revision() {
                let (Draft { current, next, .. }, source) = (&draft, purpose.source(request));
                safeguards.apply(project, history)?;
                history.cancel(|service| current.version_of(service) != next.version_of(service));
                if source.target().is_some() && current.version() != next.version() {
                    history.reject_current();
                }
                let actor = Some(self.agent.actor(principal));
                let author = Author { time: wall_now(), actor, source };
                let (content, lines) = push(history, author, (current, next)).await?;
                (chunks, changes, makes) = (content, Some(lines), Some(history.number()));
            }
            request.origin.iter().for_each(|origin| history.remember(origin, request, &draft.next));
            let is_tracked =
                makes.is_some() || conversion.stops_services() || draft.has_work(request);
            let mut rollout = self.rollout_of(conversion, &draft.observed, makes);
            let services = safeguards.cutover.clone().filter(|_| draft.is_change).map(|cutover| {
                safeguards::begin(cutover, &mut rollout, history, &draft.observed);
                rollout.request(request.home.clone(), &draft.next).services
            });
            if is_tracked {
                history.begin(rollout);
            }
            let revision =
                history.current().zip(changes).map(|(own, changes)| history.view(own, changes));
            if record == *draft.record {
                return Ok(Committed { revision, is_tracked, services });
            }
            let ack = if chunks.is_empty() { Ack::Local } else { ack };
            let proposal = Proposal { parent: draft.record, record, chunks };
            let result =
                self.agent.propose(principal, project, proposal, (ack, request.moves_home)).await;
            if !retries.again(&result).await {
                return result.map(|()| Committed { revision, is_tracked, services });
            }
        }
    }

    pub(super) fn rollout_of(
        &self,
        conversion: &Conversion,
        observed: &Observed,
        makes: Option<u64>,
    ) -> Rollout {
        let Conversion { id, principal, request, plan, .. } = conversion;
        let steps = request.services.iter().map(|(name, service)| {
            let job = observed.services.get(name);
            let (before, replaces) = job.map(|job| (job.generation, job.fingerprint)).unzip();
            (
                name.clone(),
                Step { replace: service.replace, until: service.until, before, replaces },
            )
        });
        Rollout {
            id: *id,
            cluster: self.agent.facts.cluster,
            node: self.agent.facts.node,
            caller: principal.identity(),
            host_user: principal.host_user,
            makes,
            steps: steps.collect(),
            orphans: request.orphans.clone(),
            copies: request.copies,
            parts: request.parts.clone(),
            is_imported: request.is_imported,
            wait_timeout_s: request.wait_timeout_s,
            stop_timeout_s: request.stop_timeout_s,
            conversion: plan.clone(),
            cutover: None,
            awaits_files: request.has_files,
        }
    }

    /// The current job of each service that has one.
    pub(super) async fn deployed(
        &self,
        principal: &Principal,
        project: &ProjectName,
    ) -> Result<BTreeMap<String, ProjectJob>, ServiceError> {
        let all = Vec::from_iter(
            self.members(principal, project, None).await?.iter().filter_map(Member::view),
        );
        let current = all.iter().filter_map(|job| ProjectJob::current(&all, &job.service));
        Ok(current.map(|job| (job.service.clone(), job.clone())).collect())
    }
}

pub(super) fn not_deployed(project: &ProjectName) -> ServiceError {
    let name = reference(&project.namespace, &project.name);
    let complaint =
        Complaint::new("no_such_revision", format!("the project {name} has no revision"));
    ServiceError::new(
        ErrorKind::NotFound,
        complaint.hint("`starling compose ls -a` lists the projects"),
    )
}
