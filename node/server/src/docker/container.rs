//! Finds containers: those that were created through this API, and the tasks of other jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::object::Kind;
pub(super) use gossip_core::spec::CONTAINER_LABEL as ID_LABEL;
use gossip_core::spec::Streams;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use starling_api::Ack;
use starling_api::frameworks::inventory::{Attachment, Instance, Workload, is_held};

use super::create::inherit::Inherited;
use super::{Call, Refusal, entries, id_of};

/// The stored document of a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) created: WallTime,
    /// The node that it was created on, whose paths and ports it means.
    pub(super) node: String,
    pub(super) image_id: String,
    /// The paths that its image declares as volumes, if its creator could read the image.
    #[serde(default)]
    pub(super) image_volumes: Option<BTreeSet<String>>,
    /// The body of the request that created it.
    pub(super) config: Value,
    #[serde(default)]
    pub(super) inherited: Inherited,
    #[serde(skip)]
    pub(super) key: String,
}

#[derive(Clone, Debug)]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) record: Option<Record>,
    /// Without its tasks. None until the container is first started.
    pub(super) job: Option<Arc<Workload>>,
    pub(super) task: Option<Instance>,
    pub(super) last: Option<Last>,
    /// Whether its networks were ever changed while it ran.
    pub(super) has_attachment: bool,
}

/// The newest job of a container, which may be a held one.
#[derive(Clone, Debug)]
pub(super) struct Last {
    pub(super) job: JobId,
    pub(super) is_held: bool,
    /// The job whose spec selects its writable layer.
    pub(super) writer: Arc<Workload>,
}

impl Last {
    fn of(job: &Arc<Workload>) -> Self {
        let is_held = job.last != job.view.id || is_held(&job.spec);
        Self { job: job.last, is_held, writer: Arc::clone(job) }
    }
}

pub(super) async fn all(call: &Call) -> Result<Vec<Container>, Refusal> {
    let (mut all, mut started) = (Vec::new(), BTreeMap::new());
    for mut job in call.service.list_workloads(&call.principal, |_| true).await? {
        let (tasks, job) = (std::mem::take(&mut job.tasks), Arc::new(job));
        if let Some(id) = job.label(ID_LABEL) {
            started.insert(
                (job.spec.namespace.clone(), id.to_owned()),
                (job.clone(), tasks.last().cloned()),
            );
            continue;
        }
        let newest: BTreeMap<_, _> = tasks
            .into_iter()
            .filter(|it| it.view.node.is_some())
            .map(|it| (it.view.slot.clone(), it))
            .collect();
        all.extend(newest.into_values().map(|task| Container {
            id: id_of(&format!(
                "{} {} {}",
                job.origin(),
                task.view.slot.group,
                task.view.slot.index
            )),
            name:
                call.shown(
                    &job.spec.namespace,
                    task.view.task.rsplit('/').next().unwrap_or_default(),
                ),
            namespace: job.spec.namespace.clone(),
            record: None,
            job: Some(job.clone()),
            last: Some(Last::of(&job)),
            task: Some(task),
            has_attachment: false,
        }));
    }
    let documents = call.service.list_documents(&call.principal, Kind::Docker).await?;
    let attached = documents.iter().filter_map(|it| {
        Some((it.namespace.clone(), it.key.strip_prefix(Attachment::PREFIX)?.to_owned()))
    });
    let attached: BTreeSet<_> = attached.collect();
    for document in documents {
        let Ok(record) = serde_json::from_value::<Record>(document.value) else { continue };
        let found = started.remove(&(document.namespace.clone(), record.id.clone()));
        let last = found.as_ref().map(|it| Last::of(&it.0));
        let (job, task) = found.filter(|it| !is_held(&it.0.spec)).unzip();
        let has_attachment = attached.contains(&(document.namespace.clone(), document.key.clone()));
        let (id, name) = (record.id.clone(), call.shown(&document.namespace, &record.name));
        all.push(Container {
            id,
            name,
            namespace: document.namespace,
            record: Some(Record { key: document.key, ..record }),
            job,
            task: task.flatten(),
            last,
            has_attachment,
        });
    }
    all.sort_by_key(|it| std::cmp::Reverse(it.created()));
    Ok(all)
}

/// By its id, its name, the name of its job, or the start of its id.
pub(super) async fn find(call: &Call, name: &str) -> Result<Container, Refusal> {
    let (all, name) = (all(call).await?, name.trim_start_matches('/'));
    let of_job = |it: &&Container| {
        it.record.is_none() && it.name.strip_suffix(".1") == Some(name) && it.is_whole_job()
    };
    if let Some(found) =
        all.iter().find(|it| it.id == name || it.name == name).or_else(|| all.iter().find(of_job))
    {
        return Ok(found.clone());
    }
    match all.iter().filter(|it| !name.is_empty() && it.id.starts_with(name)).collect::<Vec<_>>()[..]
    {
        [one] => Ok(one.clone()),
        [] => Err(Refusal::missing("container", name)),
        _ => Err(Refusal::bad(format!("multiple IDs found with provided prefix: {name}"))),
    }
}

/// Labels as users gave them.
pub(super) fn user_labels(labels: &BTreeMap<String, String>) -> Value {
    labels
        .iter()
        .filter(|it| {
            !it.0.starts_with("starling.docker.") || it.0 == super::translate::SOCKET_LABEL
        })
        .map(|(key, it)| (key.clone(), json!(it)))
        .collect()
}

impl Container {
    pub(super) fn created(&self) -> WallTime {
        self.record
            .as_ref()
            .map(|it| it.created)
            .or(self.job.as_ref().map(|it| it.view.submitted))
            .unwrap_or_default()
    }

    /// As it was sent; null for the task of another job.
    pub(super) fn config(&self) -> &Value {
        self.record.as_ref().map_or(&Value::Null, |it| &it.config)
    }

    pub(super) fn state(&self) -> &'static str {
        match self.task.as_ref().map(|it| (it.view.ended, it.view.state.as_str())) {
            None if self.job.is_some() && !self.is_active() => "exited",
            None | Some((false, "pending" | "starting")) => "created",
            Some((true, _)) => "exited",
            Some((_, "paused")) => "paused",
            Some((_, "restarting")) => "restarting",
            Some((_, "lost")) => "dead",
            Some(_) => "running",
        }
    }

    /// Whether it runs, or will without another start.
    pub(super) fn is_active(&self) -> bool {
        match &self.task {
            Some(task) if !task.view.ended => {
                task.view.state != "lost"
                    || self.job.as_ref().is_some_and(|it| it.view.state.is_live())
            }
            _ => self.is_whole_job() && self.job.as_ref().is_some_and(|it| it.view.state.is_live()),
        }
    }

    pub(super) fn is_whole_job(&self) -> bool {
        self.job.as_ref().is_none_or(|it| {
            !it.spec.global && it.spec.groups.iter().map(|it| it.count).sum::<u32>() == 1
        })
    }

    pub(super) fn exit_code(&self) -> i32 {
        self.task.as_ref().and_then(|it| it.view.exit_code).unwrap_or(0)
    }

    pub(super) fn has_terminal(&self) -> bool {
        self.config()["Tty"] == true
            || self
                .job
                .as_ref()
                .and_then(|it| it.main_task())
                .is_some_and(|it| it.streams == Streams::Terminal)
    }

    pub(super) fn labels(&self) -> Value {
        match (&self.record, &self.job) {
            (None, Some(job)) => user_labels(&job.spec.labels),
            _ => entries(&self.config()["Labels"])
                .map(|(key, it)| (key.clone(), it.clone()))
                .collect(),
        }
    }

    pub(super) fn image(&self) -> String {
        let own = || self.job.as_ref()?.main_task()?.run.image().map(|it| it.name.as_str());
        self.config()["Image"].as_str().or_else(own).unwrap_or("<process>").to_owned()
    }

    /// The name of its task, if that has processes.
    pub(super) fn running_task(&self) -> Result<String, Refusal> {
        let task = self.task.as_ref().filter(|it| it.is_running());
        task.map(Instance::reference)
            .ok_or_else(|| Refusal::conflict(format!("container {} is not running", self.id)))
    }

    pub(super) async fn store(&self, call: &Call, record: Option<&Record>) -> Result<(), Refusal> {
        let Some(old) = &self.record else { return Ok(()) };
        Ok(call
            .service
            .put_document(
                &call.principal,
                (Kind::Docker, &self.namespace, &old.key),
                record.map(|it| json!(it)).as_ref(),
                Ack::Local,
            )
            .await?)
    }
}
