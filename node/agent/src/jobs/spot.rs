//! Finds the one running task that a user means, and where it runs.

use gossip_core::id::NodeId;
use gossip_core::spec::is_sidecar_name;
use runtime::TaskId;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::view::{Ended, TaskView};

use super::JobManager;
use super::find::{self, Part};
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::launch::naming::task_name;

/// How many names of tasks are listed where one is asked for.
const NAMES_SHOWN: usize = 8;

/// A running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Spot {
    /// `JOB.INDEX`, or `JOB.INDEX/SIDECAR`.
    pub(crate) label: String,
    /// Where it runs.
    pub(crate) node: NodeId,
    /// That node's name.
    pub(crate) node_name: String,
    /// What names it there.
    pub(crate) which: Which,
}

/// A task of a copy, as its node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Which {
    pub(crate) tender: u64,
    pub(crate) index: u32,
    /// `None` is its first one.
    pub(crate) sidecar: Option<String>,
}

impl Which {
    /// The one of that copy that is meant, and what people call it.
    pub(crate) fn of(copy: &TaskView, part: Option<&Part>) -> (Self, String) {
        let sidecar = part.and_then(|part| part.sidecar.clone());
        let label = sidecar.iter().fold(copy.task.clone(), |copy, name| format!("{copy}/{name}"));
        (Self { tender: copy.tender, index: copy.slot.index, sidecar }, label)
    }

    /// As members write it in a path: `TENDER[-SIDECAR]/INDEX`.
    pub(crate) fn read(text: &str, index: u32) -> Result<Self, ServiceError> {
        let (tender, sidecar) =
            text.split_once('-').map_or((text, None), |(it, of)| (it, Some(of)));
        let tender = u64::from_str_radix(tender, 16).ok();
        let tender = tender.filter(|_| sidecar.is_none_or(is_sidecar_name)).ok_or_else(|| {
            let complaint =
                Complaint::new("bad_request", format!("{text:?} is not a valid auction id"));
            ServiceError::new(ErrorKind::Malformed, complaint)
        })?;
        Ok(Self { tender, index, sidecar: sidecar.map(str::to_owned) })
    }

    /// The other way.
    pub(crate) fn path(&self) -> String {
        let sidecar = self.sidecar.as_ref().map(|name| format!("-{name}")).unwrap_or_default();
        format!("{:016x}{sidecar}/{}", self.tender, self.index)
    }

    /// What the runtime calls that start of it.
    pub(crate) fn id(&self, start: u32) -> Option<TaskId> {
        task_name((self.tender, self.index), self.sidecar.as_deref(), start)
    }
}

impl Spot {
    /// What of it only its node has, as a path of the members' API.
    pub(crate) fn path(&self, verb: &str) -> String {
        format!("/v1/local/tasks/{}/{verb}", self.which.path())
    }
}

/// The running task of that name; of a job by name, its only one.
pub(crate) async fn running(
    manager: &JobManager,
    caller: find::Caller<'_>,
    text: &str,
) -> Result<Spot, ServiceError> {
    among(manager, caller, text, usize::MAX).await
}

/// As [`running`], but of several tasks it takes the first.
pub(crate) async fn any_running(
    manager: &JobManager,
    caller: find::Caller<'_>,
    text: &str,
) -> Result<Spot, ServiceError> {
    among(manager, caller, text, 1).await
}

async fn among(
    manager: &JobManager,
    caller: find::Caller<'_>,
    text: &str,
    most: usize,
) -> Result<Spot, ServiceError> {
    let find::Reference { job, part } = find::reference(manager, caller, text, false).await?;
    let tasks =
        manager.agent.store.look(move |core, _| core.task_views(&job, Ended::Hidden)).await?;
    let meant = |task: &TaskView| part.as_ref().is_none_or(|part| part.means(task));
    let tasks: Vec<_> = tasks.into_iter().filter(meant).collect();
    // The other containers of a pod run while its first one does not.
    let is_sidecar = part.as_ref().is_some_and(|part| part.sidecar.is_some());
    let running: Vec<_> = tasks
        .iter()
        .filter(|task| {
            task.state.is_alive()
                || (is_sidecar
                    && task.node.is_some()
                    && task.state != starling_core::view::TaskState::Lost)
        })
        .take(most)
        .collect();
    match running.as_slice() {
        [task] => {
            let node = task.node.ok_or_else(|| not_running(text, "it is not placed yet"))?;
            let (which, label) = Which::of(task, part.as_ref());
            Ok(Spot { label, node, node_name: task.node_name.clone(), which })
        }
        [] => match tasks.as_slice() {
            [task] => Err(not_running(text, &format!("it is {}", task.state))),
            _ => Err(not_running(text, "none of its tasks is running")),
        },
        several => {
            let names: Vec<_> =
                several.iter().take(NAMES_SHOWN).map(|task| task.task.as_str()).collect();
            let more = if several.len() > names.len() { ", …" } else { "" };
            let complaint = Complaint::new("ambiguous", format!("{text:?} matches several tasks"))
                .because(format!("it could be {}{more}", names.join(", ")))
                .hint("specify one as JOB.INDEX");
            Err(ServiceError::new(ErrorKind::Conflict, complaint))
        }
    }
}

fn not_running(text: &str, why: &str) -> ServiceError {
    let complaint = Complaint::new("not_running", format!("{text:?} is not running"))
        .because(why)
        .hint(format!("`starling ps -a {text}` shows its state"));
    ServiceError::new(ErrorKind::Conflict, complaint)
}

/// How often a task was started again, if its allocation lives here.
pub(crate) async fn restarts(manager: &JobManager, which: &Which) -> Result<Option<u32>, Gone> {
    let Which { tender, index, sidecar } = which.clone();
    let look = move |core: &Core, _| {
        let mut held = core.allocations().values();
        let held = held.find(|it| it.id.epoch.tender == tender && it.id.slot.index == index)?;
        Some(match sidecar {
            Some(name) => held
                .sidecar_starts()
                .find(|(own, ..)| *own == name)
                .map_or(0, |(_, start, _)| start),
            None => held.restarts,
        })
    };
    manager.agent.store.look(look).await
}

/// What this node's runtime calls a task, if it holds it.
pub(crate) async fn here(manager: &JobManager, which: &Which) -> Result<Option<TaskId>, Gone> {
    Ok(restarts(manager, which).await?.and_then(|start| which.id(start)))
}

/// The same, or what to answer.
pub(crate) async fn held(manager: &JobManager, which: &Which) -> Result<TaskId, ServiceError> {
    here(manager, which).await?.ok_or_else(|| {
        let complaint = Complaint::new("not_running", "the task is no longer on this node")
            .hint("try again; it may have moved");
        ServiceError::new(ErrorKind::Conflict, complaint)
    })
}

/// The task of a member's request, or what to answer it.
pub(crate) async fn named(
    manager: &JobManager,
    text: &str,
    index: u32,
) -> Result<TaskId, ServiceError> {
    held(manager, &Which::read(text, index)?).await
}
