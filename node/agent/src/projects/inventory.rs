//! Reads what the cluster has of a Compose project, whichever client made it.

mod status;

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::Provided;
use gossip_core::spec::{CONTAINER_LABEL, ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL};
use starling_api::file::project::{
    Home, NUMBER_LABEL, ProjectJob, ProjectSummary, ProjectTask, is_scaled_away,
};
use starling_api::frameworks::document::Collection;
use starling_api::frameworks::inventory::{Instance, Workload};

use crate::access::Principal;
use crate::containers::{Container, with_job};
use crate::error::ServiceError;
use crate::error::validation::bad;
use crate::store::Reader;
pub(super) use crate::store::layouts::ProjectName;

const NAME_BYTES_MAX: usize = 200;

impl ProjectName {
    /// Reads `NAME` or `NAMESPACE/NAME`.
    pub(super) fn parse(principal: &Principal, text: &str) -> Result<Self, ServiceError> {
        let (namespace, name) =
            text.split_once('/').unwrap_or((principal.default_namespace(), text));
        let namespace =
            starling_api::job::namespace(namespace).map_err(|why| bad(why.to_string()))?;
        principal.check_namespace(&namespace)?;
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        {
            return Err(bad(format!(
                "a project's name has 1 to {NAME_BYTES_MAX} letters, digits, hyphens and underscores"
            )));
        }
        Ok(Self { namespace, name: name.to_owned() })
    }

    pub(super) fn qualified(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// All that have a job.
    pub(super) fn list(reader: Reader<'_>, caller: &Principal) -> BTreeSet<Self> {
        let state = reader.core.state();
        let specs = state
            .jobs()
            .filter(|(_, intent)| !intent.removed)
            .filter_map(|(job, _)| Some(state.spec_of(job)?.1));
        specs.filter(|spec| caller.sees(&spec.namespace)).filter_map(Self::of_job).collect()
    }

    fn jobs(&self, reader: Reader<'_>, service: Option<&str>) -> Vec<Workload> {
        reader.of_project(&self.name, |spec| {
            spec.namespace == self.namespace
                && service.is_none_or(|wanted| {
                    spec.labels.get(SERVICE_LABEL).is_some_and(|own| own == wanted)
                })
        })
    }

    /// A project of a released agent has no record. Its home is the node that it is pinned to.
    pub(super) fn home(&self, reader: Reader<'_>) -> Option<Home> {
        let pinned = || {
            let node = self
                .jobs(reader, None)
                .iter()
                .rev()
                .find_map(|job| job.spec.groups.first()?.pinned_node())?;
            Some(Home { node, directory: None, files: Vec::new() })
        };
        reader
            .project(&self.namespace, &self.name)
            .home
            .clone()
            .or_else(pinned)
            .filter(|home| !reader.core.state().is_out(&home.node))
    }

    /// The host paths that its jobs mount, or have written.
    pub(super) fn paths(&self, reader: Reader<'_>) -> BTreeSet<String> {
        let mut all = reader.project(&self.namespace, &self.name).data_paths.clone();
        for job in self.jobs(reader, None) {
            all.extend(job.spec.binds().map(|(path, _)| path.to_owned()));
        }
        all
    }

    /// Those of one service, or of all. The jobs come oldest first.
    pub(super) fn members(
        &self,
        reader: Reader<'_>,
        caller: &Principal,
        service: Option<&str>,
    ) -> Vec<Member> {
        let removed = &self.record(reader).removed;
        let of_job = |job: Workload| {
            let lost_container = job.label(CONTAINER_LABEL).is_some()
                && reader.documents.owner_of(&job.spec).is_none();
            Member {
                labels: job.spec.labels.clone(),
                is_removed: !job.view.state.is_live()
                    && (lost_container || removed.contains(&(job.view.id, 1))),
                containers: Container::of_job(reader, caller, job.clone()),
                job: Some(job),
            }
        };
        let is_own = |labels: &serde_json::Value| {
            labels[PROJECT_LABEL] == self.name
                && service.is_none_or(|wanted| labels[SERVICE_LABEL] == wanted)
        };
        let documents = reader.documents.list(Collection::Containers, Some(&self.namespace));
        let own = documents.filter(|document| {
            document.record().is_some_and(|record| is_own(&record.config["Labels"]))
        });
        let created = own
            .filter_map(|document| with_job(reader, caller, document))
            .filter(|container| container.last.is_none())
            .map(|container| Member {
                labels: serde_json::from_value(container.labels()).unwrap_or_default(),
                is_removed: false,
                containers: vec![container],
                job: None,
            });
        self.jobs(reader, service).into_iter().map(of_job).chain(created).collect()
    }

    pub(super) fn summary(&self, reader: Reader<'_>, members: &[Member]) -> ProjectSummary {
        let (home, mut states) = (self.home(reader), BTreeMap::new());
        for container in members.iter().flat_map(|member| &member.containers) {
            *states.entry(container.state().to_owned()).or_default() += 1;
        }
        let home_name = home.as_ref().map(|home| reader.core.node_name(&home.node));
        let record = reader.project(&self.namespace, &self.name);
        let is_new = record.home.is_none() && members.is_empty();
        let default =
            if is_new { reader.core.state().cluster_settings().compose_copies } else { 1 };
        ProjectSummary {
            name: self.name.clone(),
            copies: record.storage.copies.or(Some(default)),
            revision: record.history.number(),
            guard: record.guard,
            verdict: None,
            status: None,
            namespace: self.namespace.clone(),
            home,
            home_name,
            states,
        }
    }
}

/// A job of `starling compose`, or a container of Docker Compose.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) labels: BTreeMap<String, String>,
    /// `None` for a container that was never started.
    pub(super) job: Option<Workload>,
    pub(super) containers: Vec<Container>,
    /// Whether it is kept only for its anonymous volumes.
    pub(super) is_removed: bool,
}

impl Member {
    pub(super) fn service(&self) -> &str {
        self.labels.get(SERVICE_LABEL).map_or("", String::as_str)
    }

    pub(super) fn is_one_off(&self) -> bool {
        self.labels.get(ONE_OFF_LABEL).is_some_and(|value| value == "True")
            || self.job.as_ref().is_some_and(|job| job.spec.run_of.is_some())
    }

    pub(super) fn is_live(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.view.state.is_live())
    }

    /// The container, if it was made through the Docker API.
    pub(super) fn docker(&self) -> Option<&Container> {
        self.containers.first().filter(|container| container.record.is_some())
    }

    pub(super) fn name(&self) -> String {
        self.docker()
            .map(|container| container.name.clone())
            .or_else(|| Some(self.job.as_ref()?.spec.reference()))
            .unwrap_or_default()
    }

    pub(super) fn view(&self) -> Option<ProjectJob> {
        let job = self.job.as_ref()?;
        let task = |task: &Instance| ProjectTask {
            number: job
                .label(NUMBER_LABEL)
                .and_then(|number| number.parse().ok())
                .unwrap_or(task.view.slot.index),
            shipped: shipped(job, task).unwrap_or_default(),
            view: task.view.clone(),
        };
        let running =
            job.tasks.iter().find(|task| task.is_running()).and_then(|task| task.view.node);
        Some(ProjectJob {
            service: self.service().to_owned(),
            view: job.view.clone(),
            spec: job.spec.clone(),
            earlier: job.lineage.iter().copied().filter(|id| *id != job.view.id).collect(),
            node: running.or(job.home),
            is_removed: self.is_removed,
            tasks: job
                .tasks
                .iter()
                .filter(|task| !is_scaled_away(&job.spec, &task.view))
                .map(task)
                .collect(),
        })
    }
}

fn shipped(job: &Workload, task: &Instance) -> Option<Vec<String>> {
    let spec = task.older.as_deref().unwrap_or(&job.spec);
    let mut own = spec.groups.first()?.tasks.first()?.run.container()?.clone();
    own.use_live_paths(&task.view.node?);
    Some(
        own.provided
            .into_iter()
            .filter(|mount| matches!(mount.source, Provided::Files(_)))
            .map(|mount| mount.target)
            .collect(),
    )
}
