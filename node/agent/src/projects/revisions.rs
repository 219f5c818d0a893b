//! Commits a request as the next revision of its project, and reads the history.

pub(super) mod entrances;
mod observed;
pub(crate) mod resume;
mod rollback;
pub(super) mod rollout;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::spec::reference;
use starling_api::file::project::{ProjectJob, ProjectRecord, Replace, UpRequest};
use starling_api::file::revision::{
    Author, Content, Definition, DeployedConfig, History, RevisionList, RevisionView, Rollout,
    Source, Step, fingerprint,
};
use starling_api::objects::Base64;
use starling_api::types::Complaint;
use starling_core::effect::Ack;

use self::observed::{Observed, ServiceJob};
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
    /// With the definition of that revision.
    Rollback(u64, Box<Definition>),
}

impl Purpose {
    fn source(&self, request: &UpRequest) -> Source {
        match (self, &request.origin) {
            (Self::Rollback(to, _), _) => Source::Rollback { to: *to },
            (Self::Up, Some(origin)) => Source::Checkout {
                directory: origin.checkout.directory.clone(),
                commit: origin.commit.clone(),
            },
            (Self::Up, None) => Source::Api,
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
            (Source::Rollback { .. }, _) => true,
            (_, Source::Commands | Source::DockerCompose | Source::Existing) => false,
            // One checkout may deploy its services in parallel.
            _ => own != other || self.current.copies != self.next.copies,
        };
        match later.rfind(|revision| conflicts(&revision.author.source)).filter(|_| self.is_change)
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
        let is_done = |(name, own): (&String, &starling_api::file::project::ServiceRequest)| {
            own.replace != Replace::Always
                && self.observed.services.get(name).is_some_and(|job| is_running(job, name))
        };
        self.is_change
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
            Purpose::Rollback(_, target) => target.restored(request, &current),
        };
        if let Err(refusal) = record.history.check_release(request, &current, &next) {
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
        let is_change =
            !current.is_same(&next) && (record.history.number() > 0 || !next.services.is_empty());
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
            conversion.begin(self, &mut record.storage);
            let (history, mut chunks, mut changes) = (&mut record.history, Vec::new(), None);
            // An earlier attempt may have been stored without an answer.
            let mut makes = history.rollout(conversion.id).and_then(|own| own.makes);
            if draft.is_change {
                let Draft { current, next, .. } = &draft;
                history.cancel(|service| current.version_of(service) != next.version_of(service));
                if matches!(purpose, Purpose::Rollback(..)) && current.version() != next.version() {
                    history.reject_current();
                }
                let actor = Some(self.agent.actor(principal));
                let author = Author { time: wall_now(), actor, source: purpose.source(request) };
                let (content, lines) = push(history, author, (current, next)).await?;
                (chunks, changes, makes) = (content, Some(lines), Some(history.number()));
            }
            request.origin.iter().for_each(|origin| history.remember(origin, request, &draft.next));
            let is_tracked =
                makes.is_some() || conversion.stops_services() || draft.has_work(request);
            if is_tracked {
                history.begin(self.rollout_of(conversion, &draft.observed, makes));
            }
            let revision =
                history.current().zip(changes).map(|(own, changes)| history.view(own, changes));
            if record == *draft.record {
                return Ok(Committed { revision, is_tracked });
            }
            let ack = if chunks.is_empty() { Ack::Local } else { ack };
            let proposal = Proposal { parent: draft.record, record, chunks };
            let result =
                self.agent.propose(principal, project, proposal, (ack, request.moves_home)).await;
            if !retries.again(&result).await {
                return result.map(|()| Committed { revision, is_tracked });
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
        }
    }

    /// The record with all changes so far, or else as this node has it, with a warning.
    async fn latest(
        &self,
        project: &ProjectName,
    ) -> Result<(Arc<ProjectRecord>, Vec<String>), ServiceError> {
        let warning = self.catch_up(project, false).await.err().map(|error| {
            format!(
                "{} may lack later revisions: {}",
                self.agent.facts.name,
                error.complaint().message
            )
        });
        Ok((self.agent.project(project).await?, Vec::from_iter(warning)))
    }

    pub(crate) async fn project_history(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<RevisionList, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        let (record, mut warnings) = self.latest(&project).await?;
        let (history, mut items) = (&record.history, Vec::new());
        let all = history
            .revisions
            .iter()
            .map(|revision| contents::read(&self.agent, &project, revision));
        for (revision, content) in
            history.revisions.iter().zip(futures::future::join_all(all).await)
        {
            let changes =
                content.map_err(|error| warnings.push(error.one_line())).map(|own| own.changes);
            items.push(history.view(revision, changes.unwrap_or_default()));
        }
        let id = history.current().map(|_| format!("{:08x}", history.id));
        Ok(RevisionList { id, items, warnings })
    }

    pub(crate) async fn deployed_config(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<DeployedConfig, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        let (record, mut warnings) = self.latest(&project).await?;
        let mut definition =
            self.definition(&project, &record).await?.ok_or_else(|| not_deployed(&project))?;
        // A rollout that has failed, or is under way, has left some services at an earlier revision.
        let (_, Observed { services, .. }) = self.observe(&project).await?;
        let runs = |definition: &Definition, name: &String| {
            let own = definition.services.get(name);
            own.is_some_and(|own| {
                fingerprint(&own.spec, definition.home.node) == services[name].fingerprint
            })
        };
        let mut behind =
            BTreeSet::from_iter(services.keys().filter(|name| !runs(&definition, name)));
        for revision in record.history.revisions.iter().rev().skip(1) {
            if behind.is_empty() {
                break;
            }
            let mut earlier = contents::read(&self.agent, &project, revision).await?.definition;
            for name in Vec::from_iter(behind.extract_if(.., |name| runs(&earlier, name))) {
                definition.services.extend(earlier.services.remove_entry(name));
                warnings.push(format!(
                    "{name} still runs revision {}, and is shown so",
                    revision.number
                ));
            }
        }
        let mut config = definition.deployed(&project.name, record.history.number());
        config.warnings.extend(warnings);
        Ok(config)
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
