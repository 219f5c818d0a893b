//! Lists the projects, and gathers what their status is judged by.
//!
//! Invariant: a status asks no other node, so that it answers at once while one is down.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use gossip_core::id::{JobId, NodeId};
use gossip_core::spec::reference;
use gossip_core::volume::mount_name;
use starling_api::file::project::status::{
    self, Members, ProjectData, ProjectStatus, ServiceStatus,
};
use starling_api::file::project::{Dependencies, ProjectList, ProjectRecord, ProjectSummary};
use starling_api::file::revision::{Rollout, fingerprint};
use starling_api::file::storage::{VOLUMES, volume_name};
use starling_api::frameworks::inventory::Workload;
use starling_api::volumes::backups::LastBackup;
use starling_core::problems::{Code, Condition};
use starling_core::view::impact::Planned;

use super::{Member, ProjectName};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::paths::is_provided;
use crate::projects::Projects;
use crate::projects::actions::is_superseded;
use crate::projects::impact::{self, Backups};
use crate::store::{Reader, host};

/// By service, what those that a rollout has not applied yet depend on.
type Unapplied = BTreeMap<String, Dependencies>;

/// What the statuses of all projects share.
struct Cluster {
    members: Members,
    /// The namespace and name of each volume that is no cache.
    volumes: Vec<(String, String)>,
    backups: BTreeMap<String, LastBackup>,
}

impl Cluster {
    fn of(Reader { core, now, .. }: Reader<'_>, backups: Backups) -> Self {
        let state = core.state();
        let address = |(node, card): (&NodeId, &gossip_core::fact::NodeCard)| {
            let all = card.addresses.iter().filter_map(|address| host(address));
            Some((*node, all.min_by_key(|own| (own.is_loopback(), own.is_ipv6()))?))
        };
        let nodes = state.nodes().map(|(node, _)| *node);
        let conditions = core.job_conditions(now.wall);
        let of_runs = conditions.iter().map(Condition::problem).filter(|problem| {
            matches!(problem.code, Code::ScheduledRunFailed | Code::ScheduledRunMissed)
        });
        let of_runs = of_runs.filter_map(|own| Some((own.job?, own.cause.clone())));
        let members = Members {
            obstacles: of_runs.chain(core.jobs_without_volumes()).collect(),
            now: now.wall,
            silent: nodes.filter(|node| core.is_silent(node, now.moment)).collect(),
            addresses: state.nodes().filter_map(address).collect(),
            floating: state.floating_addresses().next().map(Into::into),
        };
        let kept = core.volume_views().into_iter().filter(|volume| !volume.cache);
        let volumes = kept.map(|volume| (volume.namespace, volume.name)).collect();
        Self { members, volumes, backups: backups(core, now.wall).volumes }
    }

    /// A named volume in the project volume has the backups of that.
    fn data(
        &self,
        (project, record): (&ProjectName, &ProjectRecord),
        jobs: &[&Workload],
    ) -> Vec<ProjectData> {
        let groups = jobs.iter().flat_map(|job| &job.spec.groups);
        let mounted = BTreeSet::from_iter(groups.flat_map(|own| own.volumes()).map(|own| own.0));
        let origins = Vec::from_iter(jobs.iter().map(|job| job.origin().to_string()));
        let is_own = |name: &str| {
            mounted.contains(&*mount_name(name)) || origins.iter().any(|id| name.starts_with(id))
        };
        let backup = |name: &str| self.backups.get(&reference(&project.namespace, name));
        let volumes =
            self.volumes.iter().filter(|own| own.0 == project.namespace && is_own(&own.1));
        let volumes = volumes.map(|(_, name)| (name.as_str(), backup(name)));
        let parts = record.storage.layout.inside().filter_map(|part| part.strip_prefix(VOLUMES));
        let parts = parts.map(|name| (name, backup(&volume_name(&project.name))));
        let paths = jobs.iter().flat_map(|job| job.spec.written_paths());
        let paths = paths.filter(|path| !is_provided(path)).map(|path| {
            (path, Path::new(path).ancestors().find_map(|own| self.backups.get(own.to_str()?)))
        });
        let all = BTreeMap::from_iter(volumes.chain(parts).chain(paths)).into_iter();
        all.map(|(name, last)| ProjectData {
            name: name.to_owned(),
            backup: last.map(|own| own.time.0),
        })
        .collect()
    }

    /// What a rollout does, unless it only waits for its services.
    fn stage(
        &self,
        reader: Reader<'_>,
        record: &ProjectRecord,
        rollout: &Rollout,
    ) -> Option<String> {
        if self.members.silent.contains(&rollout.node) {
            let node = reader.core.node_name(&rollout.node);
            return Some(format!("waiting for {node} to return, or for another node to take over"));
        }
        let copying = record.storage.conversion.map(|_| "copying the project's data".to_owned());
        let delivery = rollout.awaits_files.then(|| "waiting for edited files".to_owned());
        rollout.cutover.as_ref().and_then(|own| own.describe()).or(copying).or(delivery)
    }

    fn status(
        &self,
        reader: Reader<'_>,
        project: &ProjectName,
        (members, unapplied): (&[Member], &Unapplied),
    ) -> ProjectStatus {
        let (record, jobs) = (project.record(reader), Vec::from_iter(current_jobs(members)));
        let history = &record.history;
        let awaited = history.rollouts.iter().flat_map(|rollout| rollout.steps.keys());
        let mut services = BTreeMap::from_iter(
            awaited
                .map(String::as_str)
                .chain(jobs.iter().map(|own| own.0))
                .map(|name| (name.to_owned(), ServiceStatus::awaited(name))),
        );
        for (name, job) in &jobs {
            services.entry((*name).to_owned()).and_modify(|own| own.add(job, &self.members));
        }
        status::note_waits(&mut services, unapplied);
        let (services, jobs) =
            (Vec::from_iter(services.into_values()), Vec::from_iter(jobs.iter().map(|own| own.1)));
        let current = history.current().map(|own| history.view(own, Vec::new()));
        let rollout = history.rollouts.last().map(|own| self.stage(reader, &record, own));
        let (health, reason) = status::judge(&services, current.as_ref(), rollout);
        let data = self.data((project, &record), &jobs);
        ProjectStatus {
            health,
            reason,
            current,
            links: status::links(jobs.into_iter(), &self.members),
            git: record.follow.git.as_ref().map(|own| own.source.clone()),
            has_data: !data.is_empty(),
            backup: data.iter().map(|own| own.backup).min().flatten(),
            services,
            data,
        }
    }
}

/// The jobs that stand for the services, each with the name of its service.
fn current_jobs(members: &[Member]) -> impl Iterator<Item = (&str, &Workload)> {
    let regular = || members.iter().filter(|own| !own.is_one_off() && !own.is_removed);
    regular().filter_map(move |own| {
        let job = own.job.as_ref()?;
        match own.service() {
            // It has only the project's label.
            "" => Some((job.spec.name.as_str(), job)),
            service => (!is_superseded(own, regular())).then_some((service, job)),
        }
    })
}

impl Projects {
    /// With `backups`, it adds their statuses, and the projects that have yet to get a container.
    pub(crate) async fn list_projects(
        &self,
        principal: &Principal,
        backups: Option<Backups>,
    ) -> Result<ProjectList, ServiceError> {
        let caller = principal.clone();
        let find = move |reader: Reader<'_>| {
            let records = ProjectName::records(reader).filter(|(project, record)| {
                let is_coming = record.follow.is_active() || !record.history.rollouts.is_empty();
                backups.is_some() && is_coming && caller.sees(&project.namespace)
            });
            let coming = BTreeSet::from_iter(records.map(|(project, _)| project));
            let cluster = backups.map(|backups| Arc::new(Cluster::of(reader, backups)));
            (ProjectName::list(reader, &caller), coming, cluster)
        };
        let ((present, coming, cluster), mut items) =
            (self.agent.store.read(find).await?, Vec::new());
        // One read for each project keeps the pauses of the event loop short.
        for project in &present | &coming {
            let (caller, cluster, is_coming) =
                (principal.clone(), cluster.clone(), coming.contains(&project));
            let read = move |reader: Reader<'_>| {
                let members = project.members(reader, &caller, None);
                let status = cluster.map(|cluster| ProjectStatus {
                    services: Vec::new(),
                    data: Vec::new(),
                    ..cluster.status(reader, &project, (&members, &Unapplied::new()))
                });
                let summary = ProjectSummary { status, ..project.summary(reader, &members) };
                (is_coming || !summary.states.is_empty()).then_some(summary)
            };
            items.extend(self.agent.store.read(read).await?);
        }
        let planned = match backups {
            Some(_) => Planned::default(),
            None => self.with_answers(Planned::default()).await?,
        };
        Ok(ProjectList { items: self.with_verdicts(items, planned).await? })
    }

    async fn with_verdicts(
        &self,
        mut items: Vec<ProjectSummary>,
        planned: Planned,
    ) -> Result<Vec<ProjectSummary>, ServiceError> {
        let judge = move |reader: Reader<'_>| {
            let impact = std::cell::LazyCell::new(|| impact::of_jobs(reader.core, None, &planned));
            for item in &mut items {
                let (namespace, name) = (item.namespace.clone(), item.name.clone());
                item.verdict = ProjectName { namespace, name }.verdict(reader, &impact);
            }
            items
        };
        Ok(self.agent.store.read(judge).await?)
    }

    /// A project that was never brought up is stopped, and has no revision.
    pub(crate) async fn project_status(
        &self,
        principal: &Principal,
        name: &str,
        backups: Backups,
    ) -> Result<ProjectSummary, ServiceError> {
        let (project, caller) = (ProjectName::parse(principal, name)?, principal.clone());
        let unapplied = self.unapplied(&project).await?;
        let read = move |reader: Reader<'_>| {
            let members = project.members(reader, &caller, None);
            let status =
                Cluster::of(reader, backups).status(reader, &project, (&members, &unapplied));
            let verdict =
                project.verdict(reader, &impact::of_jobs(reader.core, None, &Planned::default()));
            ProjectSummary { status: Some(status), verdict, ..project.summary(reader, &members) }
        };
        Ok(self.agent.store.read(read).await?)
    }

    async fn unapplied(&self, project: &ProjectName) -> Result<Unapplied, ServiceError> {
        if self.agent.project(project).await?.history.rollouts.is_empty() {
            return Ok(Unapplied::new());
        }
        let (record, observed) = self.observe(project).await?;
        // The status is still true without the dependencies.
        let Ok(Some(current)) = self.definition(project, &record).await else {
            return Ok(Unapplied::new());
        };
        let steps = record.history.rollouts.iter().flat_map(|rollout| &rollout.steps);
        let open = steps.filter_map(|(name, step)| {
            let wanted = current.services.get(name)?;
            let is_applied = observed.services.get(name).is_some_and(|job| {
                (job.is_live || step.before != Some(job.generation))
                    && job.fingerprint == fingerprint(&wanted.spec, current.home.node)
            });
            (!is_applied).then(|| (name.clone(), wanted.dependencies.clone()))
        });
        Ok(open.collect())
    }

    /// The job of each service, or of each of Docker Compose's containers.
    pub(crate) async fn service_jobs(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<Vec<JobId>, ServiceError> {
        let members = self.members(principal, &ProjectName::parse(principal, name)?, None).await?;
        Ok(current_jobs(&members).map(|(_, job)| job.view.id).collect())
    }
}
