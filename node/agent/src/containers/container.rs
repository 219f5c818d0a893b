//! A container: one that was created through the Docker API, or a replica of any other job.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::spec::{CONTAINER_LABEL, JobSpec, Streams, TaskSpec};
use serde_json::{Value, json};
use starling_api::access::redact::Redact;
use starling_api::file::project::{Home, compose_labels, is_scaled_away};
use starling_api::frameworks::definitions::show_in_container;
use starling_api::frameworks::docker::{Record, replica_id, user_labels};
use starling_api::frameworks::document::{Collection, Document, Name};
use starling_api::frameworks::inventory::{Instance, TaskState, Workload};

use super::conflict;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::store::Reader;

#[derive(Clone, Debug)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub namespace: String,
    pub record: Option<Arc<Record>>,
    /// The version that `record` was read from.
    pub document: Option<Arc<Document>>,
    /// Without its tasks. None until the container is first started.
    pub job: Option<Arc<Workload>>,
    pub task: Option<Instance>,
    pub last: Option<Last>,
    /// Present if its networks were ever changed while it ran.
    pub attachment: Option<Arc<Document>>,
    /// That of its Compose project, if it is a replica.
    pub home: Option<Home>,
}

/// The newest job of a container, which may be a held one.
#[derive(Clone, Debug)]
pub struct Last {
    pub job: JobId,
    pub is_held: bool,
    /// The job whose spec selects its writable layer.
    pub writer: Arc<Workload>,
}

impl Last {
    fn of(job: &Arc<Workload>) -> Self {
        let is_held = job.last != job.view.id || job.spec.is_held();
        Self { job: job.last, is_held, writer: Arc::clone(job) }
    }
}

impl Redact for Container {
    fn redact(&mut self) {
        self.record.redact();
        self.document = None;
        self.job.redact();
        self.task.redact();
        self.last.iter_mut().for_each(|last| last.writer.redact());
    }
}

impl Container {
    /// A container without its job.
    pub(super) fn of_document(
        reader: Reader<'_>,
        caller: &Principal,
        document: &Arc<Document>,
    ) -> Option<Self> {
        let (record, namespace) = (document.record()?, &document.namespace);
        let attachment = Name::new(Collection::Attachments, namespace, &document.key);
        caller.sees(namespace).then(|| Self {
            id: record.id.clone(),
            name: caller.flat_name(namespace, &record.name),
            namespace: namespace.clone(),
            record: Some(Arc::clone(record)),
            document: Some(Arc::clone(document)),
            job: None,
            task: None,
            last: None,
            home: None,
            attachment: reader.documents.named(&attachment).next().cloned(),
        })
    }

    /// One for each placed replica. If a container owns the job, it is the first replica.
    pub(crate) fn of_job(reader: Reader<'_>, caller: &Principal, mut job: Workload) -> Vec<Self> {
        let (mut tasks, job) = (std::mem::take(&mut job.tasks), Arc::new(job));
        let mut own = reader
            .documents
            .owner_of(&job.spec)
            .and_then(|owner| Self::of_document(reader, caller, owner));
        if let Some(own) = &mut own {
            own.last = Some(Last::of(&job));
            if !job.spec.is_held() {
                own.job = Some(Arc::clone(&job));
                own.task = tasks.extract_if(.., |task| task.view.slot.index == 1).last();
            }
            // An update, a rollback or a conflict may have left it with another program than it was made with.
            if let Some(task) = own.main_task().filter(|_| job.generation.counter > 1).cloned()
                && let Some(record) = &mut own.record
            {
                show_in_container(Arc::make_mut(record), &task);
            }
        }
        let project = job
            .spec
            .project()
            .filter(|_| own.is_none())
            .map(|name| reader.project(&job.spec.namespace, name))
            .unwrap_or_default();
        // `docker rm` without `-v` leaves a stopped job, only to keep its anonymous volumes.
        let is_hidden = |task: &Instance| {
            task.view.node.is_none()
                || is_scaled_away(&job.spec, &task.view)
                || project.removed.contains(&(job.view.id, task.view.slot.index))
                || job.spec.is_held()
                || (task.view.ended && job.label(CONTAINER_LABEL).is_some())
        };
        let newest: BTreeMap<_, _> = tasks
            .into_iter()
            .filter(|task| !is_hidden(task))
            .map(|task| (task.view.slot.clone(), task))
            .collect();
        let replicas = newest.into_values().map(|task| Self {
            id: replica_id(job.origin(), &task.view.slot),
            name: caller.flat_name(
                &job.spec.namespace,
                task.view.task.rsplit('/').next().unwrap_or_default(),
            ),
            namespace: job.spec.namespace.clone(),
            record: None,
            document: None,
            job: Some(Arc::clone(&job)),
            last: Some(Last::of(&job)),
            task: Some(task),
            attachment: None,
            home: project.home.clone(),
        });
        own.into_iter().chain(replicas).collect()
    }

    /// The version of its job that it runs, which is an older one until an update reaches it.
    pub fn spec(&self) -> Option<&JobSpec> {
        self.task
            .as_ref()
            .and_then(|task| task.older.as_deref())
            .or(self.job.as_ref().map(|job| &job.spec))
    }

    pub fn main_task(&self) -> Option<&TaskSpec> {
        self.spec()?.groups.first()?.tasks.first()
    }

    pub fn created(&self) -> WallTime {
        self.record
            .as_ref()
            .map(|it| it.created)
            .or(self.job.as_ref().map(|it| it.view.submitted))
            .unwrap_or_default()
    }

    /// As it was sent; null for the task of another job.
    pub fn config(&self) -> &Value {
        self.record.as_ref().map_or(&Value::Null, |it| &it.config)
    }

    pub fn state(&self) -> &'static str {
        match self.task.as_ref().map(|it| (it.view.ended, it.view.state)) {
            None if self.job.is_some() && !self.is_active() => "exited",
            None | Some((false, TaskState::Pending | TaskState::Starting)) => "created",
            Some((true, _)) => "exited",
            Some((_, TaskState::Paused)) => "paused",
            Some((_, TaskState::Restarting))
                if self.task.as_ref().is_some_and(|it| it.view.awaits_share) =>
            {
                "created"
            }
            Some((_, TaskState::Restarting)) => "restarting",
            Some((_, TaskState::Lost)) => "dead",
            Some(_) => "running",
        }
    }

    /// Whether it runs, or will without another start.
    pub fn is_active(&self) -> bool {
        match &self.task {
            Some(task) if !task.view.ended => {
                task.view.state != TaskState::Lost
                    || self.job.as_ref().is_some_and(|it| it.view.state.is_live())
            }
            _ => self.is_whole_job() && self.job.as_ref().is_some_and(|it| it.view.state.is_live()),
        }
    }

    pub fn is_whole_job(&self) -> bool {
        self.job.as_ref().is_none_or(|it| {
            !it.spec.global && it.spec.groups.iter().map(|it| it.count).sum::<u32>() == 1
        })
    }

    /// Its newest job, if stopping or removing that affects no replica of another owner.
    pub(super) fn own_job(&self) -> Result<Option<JobId>, ServiceError> {
        if self.record.is_none() && !self.is_whole_job() && !self.is_project_replica() {
            return Err(conflict(format!(
                "{} is one of several replicas; use `docker service` or `starling scale`",
                self.name
            )));
        }
        Ok(self.last.as_ref().map(|last| last.job))
    }

    /// Whether it is a replica of a service that `starling compose` made. They stop and start together.
    pub fn is_project_replica(&self) -> bool {
        self.record.is_none()
            && self.job.as_ref().is_some_and(|job| job.spec.project_service().is_some())
    }

    pub(super) fn is_removed_at_exit(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.is_removed_at_exit())
    }

    pub fn exit_code(&self) -> i32 {
        let task = self.task.as_ref().map(|task| &task.view);
        let update = self.record.as_ref().and_then(|record| record.update.as_ref());
        let recorded = update
            .filter(|update| task.is_some_and(|task| task.job == update.job))
            .and_then(|update| update.exit_code);
        recorded.or(task.and_then(|task| task.exit_code)).unwrap_or(0)
    }

    pub fn has_terminal(&self) -> bool {
        self.config()["Tty"] == true
            || self
                .job
                .as_ref()
                .and_then(|it| it.main_task())
                .is_some_and(|it| it.streams == Streams::Terminal)
    }

    pub fn labels(&self) -> Value {
        match (&self.record, &self.job) {
            (None, Some(job)) if job.spec.project().is_some() => {
                let number = self.task.as_ref().map_or(1, |task| task.view.slot.index);
                user_labels(&compose_labels(&job.spec, number, self.home.as_ref()))
            }
            (None, Some(job)) => user_labels(&job.spec.labels),
            (record, _) => record.as_ref().map_or(json!({}), |record| record.labels()),
        }
    }

    pub fn image(&self) -> String {
        let own = || self.main_task()?.run.image().map(|it| it.name.as_str());
        self.config()["Image"].as_str().or_else(own).unwrap_or("<process>").to_owned()
    }

    /// The name of its task, if that has processes.
    pub fn running_task(&self) -> Result<String, ServiceError> {
        let task = self.task.as_ref().filter(|it| it.is_running());
        task.map(Instance::reference)
            .ok_or_else(|| conflict(format!("container {} is not running", self.id)))
    }
}
