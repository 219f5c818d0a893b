//! Adds to a project's history what was changed without a revision: by job commands, through Docker's
//! API, or by the previous release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};

use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::{CONTAINER_LABEL, JobSpec, PROJECT_LABEL};
use starling_api::file::project::{Home, NUMBER_LABEL, ProjectJob, ProjectRecord};
use starling_api::file::revision::{Author, Definition, Digest, History, Source, fingerprint};
use starling_api::network::{CreateNetwork, NetworkView};
use starling_core::effect::Ack;

use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::StoredValue;
use crate::objects::projects::{Proposal, contents};
use crate::projects::Projects;
use crate::projects::inventory::{Member, ProjectName};
use crate::store::{Reader, Retries};

/// The job that runs a service, or ran it last.
#[derive(Debug)]
pub(in crate::projects) struct ServiceJob {
    pub(in crate::projects) spec: JobSpec,
    pub(in crate::projects) fingerprint: Digest,
    /// Changes with each update and each start.
    pub(in crate::projects) generation: Digest,
    pub(in crate::projects) is_live: bool,
}

/// What a project has in the cluster at one moment.
#[derive(Debug)]
pub(in crate::projects) struct Observed {
    home: Home,
    pub(in crate::projects) services: BTreeMap<String, ServiceJob>,
    /// The version of each secret and config that they use.
    values: BTreeMap<ObjectName, (Kind, Digest)>,
}

impl Observed {
    /// In the form of [`History::observed`](starling_api::file::revision::History::observed).
    pub(in crate::projects) fn digests(&self) -> BTreeMap<String, Digest> {
        let services = self.services.iter().map(|(name, job)| (name.clone(), job.fingerprint));
        services
            .chain(self.values.iter().map(|(name, (_, version))| (name.to_string(), *version)))
            .collect()
    }

    /// Whether the history has seen all of it.
    pub(in crate::projects) fn is_recorded(&self, record: &ProjectRecord) -> bool {
        self.digests().iter().all(|(key, digest)| record.history.observed.get(key) == Some(digest))
    }
}

/// A container that merely has the labels of its image is no service.
fn is_service(job: &ProjectJob) -> bool {
    let labels = &job.spec.labels;
    !job.is_removed && (labels.contains_key(NUMBER_LABEL) || !labels.contains_key(CONTAINER_LABEL))
}

impl Projects {
    pub(in crate::projects) async fn observe(
        &self,
        project: &ProjectName,
    ) -> Result<(Arc<ProjectRecord>, Observed), Gone> {
        let (project, caller) = (project.clone(), self.agent.own_principal());
        let read = move |reader: Reader<'_>| {
            let (state, record) = (reader.core.state(), project.record(reader));
            let members = project.members(reader, &caller, None);
            let all = Vec::from_iter(members.iter().filter_map(Member::view).filter(is_service));
            let names = BTreeSet::from_iter(all.iter().map(|job| &job.service));
            let jobs = Vec::from_iter(names.into_iter().filter_map(|name| {
                let job = ProjectJob::current(&all, name)?;
                Some((job.clone(), state.job(&job.view.id)?.generation()))
            }));
            let used = jobs.iter().flat_map(|(job, _)| {
                job.spec
                    .object_refs()
                    .map(|reference| (reference.kind, reference.object(&job.spec.namespace)))
            });
            let values = used.filter_map(|(kind, name)| {
                let version = Digest::of(&state.version_of(&name)?);
                Some((name, (kind, version)))
            });
            let values = values.collect();
            let home = record.home.clone().or_else(|| project.home(reader));
            (record, home, jobs, values)
        };
        let (record, home, jobs, values) = self.agent.store.read(read).await?;
        let home =
            home.unwrap_or(Home { node: NodeId::new([0; 32]), directory: None, files: Vec::new() });
        let service = |(ProjectJob { service, view, spec, .. }, generation)| {
            let (fingerprint, generation) =
                (fingerprint(&spec, home.node), Digest::of(&(view.id, generation)));
            (service, ServiceJob { spec, fingerprint, generation, is_live: view.state.is_live() })
        };
        let services = jobs.into_iter().map(service).collect();
        Ok((record, Observed { home, services, values }))
    }

    /// Gets the project's acknowledged changes, and records those that have no revision. It fails if this
    /// node cannot reach the sequencer.
    pub(in crate::projects) async fn catch_up(
        &self,
        project: &ProjectName,
        moves_home: bool,
    ) -> Result<(), ServiceError> {
        self.agent.current_project(project, moves_home).await?;
        let mut retries = Retries::default();
        loop {
            let result = self.record_changes(project, moves_home).await;
            if !retries.again(&result).await {
                return result.or_else(|error| {
                    if error.code() == "unreadable_revision" { Ok(()) } else { Err(error) }
                });
            }
        }
    }

    async fn record_changes(
        &self,
        project: &ProjectName,
        moves_home: bool,
    ) -> Result<(), ServiceError> {
        let (parent, observed) = self.observe(project).await?;
        let key = project.clone();
        let read = move |reader: Reader<'_>| (key.needs_migration(reader), key.overruled(reader));
        let (needs_migration, overruled) = self.agent.store.read(read).await?;
        let (mut record, mut chunks) = (ProjectRecord::clone(&parent), Vec::new());
        if overruled.iter().any(|other| other.order.stamp.tenure() < parent.order.stamp.tenure()) {
            self.reapply(project, &mut record, &observed).await?;
        }
        // The jobs of a rollout are on their way to its revision.
        let is_settled = record.history.rollouts.is_empty();
        if is_settled && !observed.is_recorded(&record) {
            let stored = self.definition(project, &record).await?;
            let current = stored.map_or(Definition::empty(observed.home.clone()), |own| {
                own.on_node(observed.home.clone())
            });
            let (next, source, is_undo) =
                self.adopt(project, (&record, &current), &observed).await?;
            let history = &mut record.history;
            if current.version() != next.version() {
                if is_undo {
                    history.reject_current();
                }
                let author = Author { time: wall_now(), actor: self.last_actor(project), source };
                chunks = super::push(history, author, (&current, &next)).await?.0;
            }
            history.observed = observed.digests();
        }
        if record != *parent || needs_migration || !overruled.is_empty() {
            let (proposal, own) = (Proposal { parent, record, chunks }, self.agent.own_principal());
            self.agent.propose(&own, project, proposal, (Ack::Local, moves_home)).await?;
        }
        if is_settled {
            self.forget_actor(project);
        }
        Ok(())
    }

    /// The definition before the current one, if files have made both.
    async fn release_before(&self, project: &ProjectName, history: &History) -> Option<Definition> {
        let both @ [before, _] = history.revisions.last_chunk()?;
        if both.iter().any(|revision| revision.author.source == Source::Commands) {
            return None;
        }
        Some(contents::read(&self.agent, project, before).await.ok()?.definition)
    }

    /// The definition with what has changed since it was last compared, the source of that, and whether it
    /// undoes an update.
    async fn adopt(
        &self,
        project: &ProjectName,
        (record, current): (&ProjectRecord, &Definition),
        observed: &Observed,
    ) -> Result<(Definition, Source, bool), ServiceError> {
        let is_first = record.history.current().is_none();
        let is_new = |key: &String, digest| record.history.observed.get(key) != Some(&digest);
        let copies = record.storage.copies.unwrap_or(1);
        let (mut next, mut is_undo) = (Definition { copies, ..current.clone() }, false);
        let earlier = self.release_before(project, &record.history).await;
        let mut source = if is_first { Source::Existing } else { Source::Commands };
        for (name, job) in
            observed.services.iter().filter(|(name, job)| is_new(name, job.fingerprint))
        {
            if next
                .services
                .get(name)
                .is_none_or(|own| fingerprint(&own.spec, next.home.node) != job.fingerprint)
            {
                let restored = earlier.as_ref().and_then(|earlier| {
                    let own = earlier.services.get(name).filter(|own| !own.is_container());
                    own.filter(|own| fingerprint(&own.spec, earlier.home.node) == job.fingerprint)
                });
                is_undo |= restored.is_some() || job.spec.update.went_back.is_some();
                match restored {
                    Some(own) => _ = next.services.insert(name.clone(), own.clone()),
                    None => next.adopt(name, &job.spec),
                }
                if job.spec.document_id().is_some() {
                    source = Source::DockerCompose;
                }
            }
        }
        if is_first {
            let mut all = self.network.list_networks(&self.agent.own_principal()).await?.items;
            all.retain(|own| {
                own.namespace == project.namespace
                    && own.labels.get(PROJECT_LABEL) == Some(&project.name)
            });
            let wanted =
                |NetworkView { name, namespace, internal, labels, subnets, lan, .. }| {
                    CreateNetwork {
                        name: format!("{namespace}/{name}"),
                        internal,
                        labels,
                        subnets,
                        lan,
                    }
                };
            next.prerequisites.networks = all.into_iter().map(wanted).collect();
        }
        let own = BTreeSet::from_iter(current.values().map(|(name, _)| name));
        for (name, (kind, version)) in &observed.values {
            // Without the file, only its name tells a project's own value from an external one.
            let is_own = own.contains(name)
                || (is_first && name.name.starts_with(&format!("{}_", project.name)));
            if !is_own || !is_new(&name.to_string(), *version) {
                continue;
            }
            let wanted = name.clone();
            let stored =
                self.agent.store.look(move |core, _| StoredValue::named(core, &wanted)).await?;
            if let Some(value) =
                stored.and_then(|stored| stored.plaintext(*kind, &self.agent.facts.key))
            {
                next.set_value(*kind, name, &value);
            }
        }
        Ok((next, source, is_undo))
    }

    pub(in crate::projects) fn last_actor(&self, project: &ProjectName) -> Option<String> {
        self.agent
            .project_actors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(project)
            .cloned()
    }

    pub(in crate::projects) fn forget_actor(&self, project: &ProjectName) {
        self.agent.project_actors.lock().unwrap_or_else(PoisonError::into_inner).remove(project);
    }
}
