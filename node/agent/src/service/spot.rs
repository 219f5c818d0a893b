//! Finds the one running task that a user means, and where it runs.

use axum::http::StatusCode;
use gossip_core::id::NodeId;
use gossip_core::spec::is_sidecar_name;
use runtime::TaskId;
use starling_core::Core;
use starling_core::view::{Ended, TaskView};

use super::answer::Refused;
use super::find::{self, Part};
use super::types::Complaint;
use crate::agent::{Doors, Gone, task_name};

/// How many names of tasks are listed where one is asked for.
const NAMES_SHOWN: usize = 8;

/// A running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Spot {
    /// `JOB.INDEX`, or `JOB.INDEX/SIDECAR`.
    pub(super) label: String,
    /// Where it runs.
    pub(super) node: NodeId,
    /// That node's name.
    pub(super) node_name: String,
    /// What names it there.
    pub(super) which: Which,
}

/// A task of a copy, as its node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Which {
    pub(super) tender: u64,
    pub(super) index: u32,
    /// `None` is its first one.
    pub(super) sidecar: Option<String>,
}

impl Which {
    /// The one of that copy that is meant, and what people call it.
    pub(super) fn of(copy: &TaskView, part: Option<&Part>) -> (Self, String) {
        let sidecar = part.and_then(|part| part.sidecar.clone());
        let label = sidecar.iter().fold(copy.task.clone(), |copy, name| format!("{copy}/{name}"));
        (Self { tender: copy.tender, index: copy.slot.index, sidecar }, label)
    }

    /// As members write it in a path: `TENDER[-SIDECAR]/INDEX`.
    pub(super) fn read(text: &str, index: u32) -> Result<Self, Refused> {
        let (tender, sidecar) =
            text.split_once('-').map_or((text, None), |(it, of)| (it, Some(of)));
        let tender = u64::from_str_radix(tender, 16).ok();
        let tender = tender.filter(|_| sidecar.is_none_or(is_sidecar_name)).ok_or_else(|| {
            let complaint = Complaint::new("bad_request", format!("{text:?} names no tender"));
            Refused::new(StatusCode::BAD_REQUEST, complaint)
        })?;
        Ok(Self { tender, index, sidecar: sidecar.map(str::to_owned) })
    }

    /// The other way.
    pub(super) fn path(&self) -> String {
        let sidecar = self.sidecar.as_ref().map(|name| format!("-{name}")).unwrap_or_default();
        format!("{:016x}{sidecar}/{}", self.tender, self.index)
    }

    /// What the runtime calls that start of it.
    pub(super) fn id(&self, start: u32) -> Option<TaskId> {
        task_name((self.tender, self.index), self.sidecar.as_deref(), start)
    }
}

impl Spot {
    /// What of it only its node has, as a path of the members' API.
    pub(super) fn path(&self, verb: &str) -> String {
        format!("/v1/local/tasks/{}/{verb}", self.which.path())
    }
}

/// The running task of that name; of a job by name, its only one.
pub(super) async fn running(doors: &Doors, text: &str) -> Result<Spot, Refused> {
    let find::Reference { job, part } = find::reference(doors, text).await?;
    let tasks = doors.agent.look(move |core, _| core.task_views(&job, Ended::Hidden)).await?;
    let meant = |task: &TaskView| part.as_ref().is_none_or(|part| part.has(&task.slot));
    let tasks: Vec<_> = tasks.into_iter().filter(meant).collect();
    let running: Vec<_> = tasks.iter().filter(|task| is_alive(&task.state)).collect();
    match running.as_slice() {
        [task] => {
            let node = task.node.ok_or_else(|| not_running(text, "nobody took it yet"))?;
            let (which, label) = Which::of(task, part.as_ref());
            Ok(Spot { label, node, node_name: task.node_name.clone(), which })
        }
        [] => match tasks.as_slice() {
            [task] => Err(not_running(text, &format!("it is {}", task.state))),
            _ => Err(not_running(text, "none of its tasks is")),
        },
        several => {
            let names: Vec<_> =
                several.iter().take(NAMES_SHOWN).map(|task| task.task.as_str()).collect();
            let more = if several.len() > names.len() { ", …" } else { "" };
            let complaint = Complaint::new("ambiguous", format!("{text:?} means several tasks"))
                .because(format!("it could be {}{more}", names.join(", ")))
                .hint("name the one you mean, as JOB.INDEX");
            Err(Refused::new(StatusCode::CONFLICT, complaint))
        }
    }
}

/// Whether a task in this state has processes.
pub(super) fn is_alive(state: &str) -> bool {
    matches!(state, "running" | "paused")
}

fn not_running(text: &str, why: &str) -> Refused {
    let complaint = Complaint::new("not_running", format!("{text:?} is not running"))
        .because(why)
        .hint(format!("`starling ps -a {text}` shows where it stands"));
    Refused::new(StatusCode::CONFLICT, complaint)
}

/// How often a task was started again, if its allocation lives here.
pub(super) async fn restarts(doors: &Doors, which: &Which) -> Result<Option<u32>, Gone> {
    let Which { tender, index, sidecar } = which.clone();
    let look = move |core: &Core, _| {
        let mut held = core.allocations().values();
        let held = held.find(|it| it.id.epoch.tender == tender && it.id.slot.index == index)?;
        Some(match sidecar {
            Some(name) => held.sidecars.get(&name).and_then(|it| it.start).unwrap_or(0),
            None => held.restarts,
        })
    };
    doors.agent.look(look).await
}

/// What this node's runtime calls a task, if it holds it.
pub(super) async fn here(doors: &Doors, which: &Which) -> Result<Option<TaskId>, Gone> {
    Ok(restarts(doors, which).await?.and_then(|start| which.id(start)))
}

/// The same, or what to answer.
pub(super) async fn held(doors: &Doors, which: &Which) -> Result<TaskId, Refused> {
    here(doors, which).await?.ok_or_else(|| {
        let complaint = Complaint::new("not_running", "the task is not here any more")
            .hint("try again: it may run elsewhere by now");
        Refused::new(StatusCode::CONFLICT, complaint)
    })
}

/// The task of a member's request, or what to answer it.
pub(super) async fn named(doors: &Doors, text: &str, index: u32) -> Result<TaskId, Refused> {
    held(doors, &Which::read(text, index)?).await
}
