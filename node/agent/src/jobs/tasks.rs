//! What can be asked of one running task, from any node: its use and its
//! processes; to pause, go on, or take a signal.
//!
//! The node that is asked finds the task; the task's node does it.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Method;
use gossip_core::spec::TaskSpec;
use runtime::{Recipient, TaskId};
use serde_json::Value;
use starling_api::access::Role;
use starling_api::query::SignalQuery;
use starling_api::text::segment;
use starling_api::types::{Complaint, Processes, Usage};
use starling_core::Core;
use starling_core::effect::{Input, PodEvent};

use super::JobManager;
use super::spot::{self, Spot};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::host::launch::{naming, request, words};
use crate::peer;
use crate::peer::http::{Path, Query, decode_reply};

/// The code of the error of a `pre_stop` hook.
const HOOK_FAILED: &str = "hook_failed";

/// How much longer than its hooks a task's node may take to answer.
const HOOK_MARGIN: Duration = Duration::from_secs(3);

impl JobManager {
    /// Gives a running task the limits of `wanted` until it exits.
    pub(crate) async fn set_limits(
        &self,
        principal: &Principal,
        text: &str,
        wanted: &TaskSpec,
    ) -> Result<(), ServiceError> {
        let spot = spot::running(self, (principal, Role::Deployer), text).await?;
        if spot.node == self.agent.facts.node {
            return limit(self, &spot::held(self, &spot.which).await?, wanted).await;
        }
        let (status, body) = peer::tell(&self.agent, spot.node, &spot.path("limits"), wanted)
            .await
            .map_err(|error| failed(&error))?;
        decode_reply(status, &body)
    }

    /// Ends the allocation of a pod, whatever its state. Its slot is then placed again.
    pub(crate) async fn evict(
        &self,
        principal: &Principal,
        task: &starling_core::view::TaskView,
    ) -> Result<(), ServiceError> {
        let Some(spot) = self.locate(principal, task).await? else { return Ok(()) };
        self.agent.audit(principal, "evict_task", &spot.label);
        match spot.node == self.agent.facts.node {
            true => {
                done(
                    self,
                    &spot::held(self, &spot.which).await?,
                    "evict",
                    &SignalQuery { signal: None, main: true },
                )
                .await
            }
            false => far(self, &spot, Method::POST, "evict").await,
        }
        .map(drop)
    }

    /// `GET /v1/tasks/{task}/stats` and `/processes`.
    pub(crate) async fn inspect_task(
        &self,
        principal: &Principal,
        (text, verb): (String, String),
    ) -> Result<Value, ServiceError> {
        let spot = spot::running(self, (principal, Role::Viewer), &text).await?;
        if spot.node != self.agent.facts.node {
            return far(self, &spot, Method::GET, &segment(&verb)).await;
        }
        let task = spot::held(self, &spot.which).await?;
        seen(self, &task, &spot.label, &verb).await
    }

    /// `POST /v1/tasks/{task}/pause`, `/resume` and `/signal`.
    pub(crate) async fn control_task(
        &self,
        principal: &Principal,
        (text, verb): (String, String),
        wish: SignalQuery,
    ) -> Result<Value, ServiceError> {
        let spot = spot::running(self, (principal, Role::Deployer), &text).await?;
        self.control(principal, &spot, &verb, &wish).await
    }

    /// Runs the `pre_stop` hooks of a task ahead of its stop, and fails only if one of them does. A
    /// node that cannot be asked runs them when it learns of the stop. The hooks of `given` replace
    /// the task's own.
    pub(crate) async fn run_pre_stop(
        &self,
        principal: &Principal,
        task: &starling_core::view::TaskView,
        given: Option<&TaskSpec>,
        limit: Duration,
    ) -> Result<(), ServiceError> {
        let Some(spot) = self.locate(principal, task).await? else { return Ok(()) };
        self.agent.audit(principal, "pre-stop_task", &spot.label);
        let result = if spot.node == self.agent.facts.node {
            let Ok(own) = spot::held(self, &spot.which).await else { return Ok(()) };
            pre_stop(self, &own, given.cloned()).await
        } else {
            let (path, limit) = (spot.path("pre-stop"), limit + HOOK_MARGIN);
            match peer::tell_within(&self.agent, spot.node, &path, &given, limit).await {
                Ok((status, body)) => decode_reply(status, &body),
                Err(_unreachable) => return Ok(()),
            }
        };
        match result {
            Err(error) if error.code() == HOOK_FAILED => {
                Err(error.told(|what| format!("{} was not stopped: {what}", spot.label)))
            }
            _ => Ok(()),
        }
    }

    /// Restarts the task of a Marathon app now, also if it waits for its next start.
    pub(crate) async fn restart_task(
        &self,
        principal: &Principal,
        task: &starling_core::view::TaskView,
    ) -> Result<(), ServiceError> {
        let Some(spot) = self.locate(principal, task).await? else { return Ok(()) };
        let wish = SignalQuery { signal: None, main: true };
        match self.control(principal, &spot, "restart", &wish).await {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Checks that the caller may change the task's job. `None` if the task has no node.
    async fn locate(
        &self,
        principal: &Principal,
        task: &starling_core::view::TaskView,
    ) -> Result<Option<Spot>, ServiceError> {
        super::find::job(self, (principal, Role::Deployer), &task.job.to_string()).await?;
        let Some(node) = task.node else { return Ok(None) };
        let (which, label) = spot::Which::of(task, None);
        Ok(Some(Spot { label, node, node_name: task.node_name.clone(), which }))
    }

    async fn control(
        &self,
        principal: &Principal,
        spot: &Spot,
        verb: &str,
        wish: &SignalQuery,
    ) -> Result<Value, ServiceError> {
        let result = match spot.node == self.agent.facts.node {
            true => done(self, &spot::held(self, &spot.which).await?, verb, wish).await,
            false => {
                far(self, spot, Method::POST, &format!("{}{}", segment(verb), wish.query())).await
            }
        };
        result.inspect(|_| self.agent.audit(principal, &format!("{verb}_task"), &spot.label))
    }
}

/// `GET /v1/local/tasks/{tender}/{index}/{verb}`.
pub(crate) async fn local_look(
    State(manager): State<JobManager>,
    Path((tender, index, verb)): Path<(String, u32, String)>,
) -> Result<Json<Value>, ServiceError> {
    let task = spot::named(&manager, &tender, index).await?;
    seen(&manager, &task, "", &verb).await.map(Json)
}

/// `POST /v1/local/tasks/{tender}/{index}/{verb}`.
pub(crate) async fn local_act(
    State(manager): State<JobManager>,
    Path((tender, index, verb)): Path<(String, u32, String)>,
    Query(wish): Query<SignalQuery>,
) -> Result<Json<Value>, ServiceError> {
    let task = spot::named(&manager, &tender, index).await?;
    done(&manager, &task, &verb, &wish).await.map(Json)
}

/// `POST /v1/local/tasks/{tender}/{index}/limits`.
pub(crate) async fn local_limits(
    State(manager): State<JobManager>,
    Path((tender, index)): Path<(String, u32)>,
    Json(wanted): Json<TaskSpec>,
) -> Result<Json<()>, ServiceError> {
    limit(&manager, &spot::named(&manager, &tender, index).await?, &wanted).await.map(Json)
}

async fn limit(manager: &JobManager, task: &TaskId, wanted: &TaskSpec) -> Result<(), ServiceError> {
    let limits = request::host_limits(wanted).await.map_err(|error| failed(&error))?;
    let set = manager.agent.runtime.set_limits(task, limits).await;
    set.map_err(|error| failed(&error).hint("stop the container, update it and start it"))
}

/// `POST /v1/local/tasks/{tender}/{index}/pre-stop`.
pub(crate) async fn local_pre_stop(
    State(manager): State<JobManager>,
    Path((tender, index)): Path<(String, u32)>,
    Json(given): Json<Option<TaskSpec>>,
) -> Result<Json<()>, ServiceError> {
    pre_stop(&manager, &spot::named(&manager, &tender, index).await?, given).await.map(Json)
}

async fn pre_stop(
    manager: &JobManager,
    task: &TaskId,
    given: Option<TaskSpec>,
) -> Result<(), ServiceError> {
    let spec = given.or(main_task(manager, task).await?);
    let Some(spec) = spec.filter(|spec| !spec.pre_stop().is_empty()) else { return Ok(()) };
    let (agent, limit) = (&manager.agent, Duration::from_millis(spec.pre_stop_ms()));
    // The hooks resume it, and it keeps running if they fail.
    agent.store.held(task.clone(), false).await?;
    let ran = agent.pre_stops.run(&agent.runtime, task, spec.pre_stop(), limit).await;
    ran.map_err(|why| {
        let hint = "try the command with `starling compose exec`; `starling compose kill` stops \
            the service without its hooks";
        ServiceError::conflict(Complaint::new(HOOK_FAILED, why).hint(hint))
    })
}

async fn far(
    manager: &JobManager,
    spot: &Spot,
    method: Method,
    verb: &str,
) -> Result<Value, ServiceError> {
    let asked = peer::ask(&manager.agent, spot.node, method, &spot.path(verb)).await;
    let (status, body) = asked.map_err(|error| {
        let complaint =
            Complaint::new("unreachable_node", format!("{:?} cannot be reached", spot.label))
                .because(format!("its node {} {error}", spot.node_name))
                .hint("starling node ls   shows unreachable nodes");
        ServiceError::new(ErrorKind::Upstream, complaint)
    })?;
    decode_reply(status, &body)
}

async fn seen(
    manager: &JobManager,
    task: &TaskId,
    label: &str,
    verb: &str,
) -> Result<Value, ServiceError> {
    let node = manager.agent.facts.name.clone();
    match verb {
        "stats" => {
            let usage = manager.agent.runtime.usage(task).await.map_err(|error| failed(&error))?;
            let paused =
                manager.agent.runtime.is_paused(task).await.map_err(|error| failed(&error))?;
            Ok(serde_json::json!(Usage { task: label.to_owned(), node, paused, usage }))
        }
        "processes" => {
            let items =
                manager.agent.runtime.processes(task).await.map_err(|error| failed(&error))?;
            Ok(serde_json::json!(Processes { node, items }))
        }
        _ => Err(no_such(verb)),
    }
}

async fn done(
    manager: &JobManager,
    task: &TaskId,
    verb: &str,
    wish: &SignalQuery,
) -> Result<Value, ServiceError> {
    match verb {
        "pause" => {
            manager.agent.runtime.pause(task).await.map_err(|error| failed(&error))?;
            manager.agent.store.held(task.clone(), true).await?;
        }
        "resume" => {
            manager.agent.runtime.resume(task).await.map_err(|error| failed(&error))?;
            manager.agent.store.held(task.clone(), false).await?;
        }
        "signal" => {
            let signal = wish.signal.ok_or_else(|| {
                let complaint = Complaint::new("bad_request", "no signal specified")
                    .because("the request has no signal=NUMBER")
                    .hint("POST /v1/tasks/TASK/signal?signal=15");
                ServiceError::new(ErrorKind::Malformed, complaint)
            })?;
            let whom = if wish.main { Recipient::Main } else { Recipient::All };
            manager
                .agent
                .runtime
                .signal(task, signal, whom)
                .await
                .map_err(|error| failed(&error))?;
        }
        // Its stop signal and grace period. The restart policy decides what follows.
        "terminate" => {
            let spec = main_task(manager, task).await?.ok_or_else(|| no_such(verb))?;
            let grace = Duration::from_millis(spec.stop_grace_ms);
            manager.agent.runtime.stop(task, grace).await.map_err(|error| failed(&error))?;
        }
        "evict" | "restart" => {
            let (name, evicts) =
                (naming::parse(task).map(|(tender, index, ..)| (tender, index)), verb == "evict");
            let find = move |core: &Core, _| {
                let own = core
                    .allocations()
                    .values()
                    .find(|own| Some((own.id.epoch.tender, own.id.slot.index)) == name)?;
                let is_pod = core
                    .state()
                    .spec_of(&own.id.slot.job)?
                    .1
                    .labels
                    .contains_key(gossip_core::spec::UID_LABEL);
                match evicts {
                    true => is_pod.then(|| Input::Pod(own.id.clone(), PodEvent::Deleted)),
                    false => own
                        .task
                        .as_ref()?
                        .marathon
                        .is_some()
                        .then(|| Input::Restart(own.id.clone())),
                }
            };
            manager
                .agent
                .store
                .report(manager.agent.store.look(find).await?.ok_or_else(|| no_such(verb))?)
                .await;
        }
        _ => return Err(no_such(verb)),
    }
    Ok(serde_json::json!({ "task": task.as_str() }))
}

async fn main_task(manager: &JobManager, task: &TaskId) -> Result<Option<TaskSpec>, ServiceError> {
    let name = naming::parse(task).map(|(tender, index, ..)| (tender, index));
    let find = move |core: &Core, _| {
        let mut all = core.allocations().values();
        let own = all.find(|own| Some((own.id.epoch.tender, own.id.slot.index)) == name)?;
        let group = core.state().spec(&own.claim.generation.spec)?.group(&own.id.slot.group)?;
        group.tasks.first().cloned()
    };
    Ok(manager.agent.store.look(find).await?)
}

fn failed(error: &(dyn std::error::Error + 'static)) -> ServiceError {
    let why = words::refusal(error);
    let complaint = Complaint::new("task", "the operation failed on the task's node").because(why);
    ServiceError::new(ErrorKind::Conflict, complaint)
}

fn no_such(verb: &str) -> ServiceError {
    let complaint = Complaint::new("no_such_route", format!("unknown task operation {verb:?}"))
        .hint("GET stats or processes; POST pause, resume, signal or terminate");
    ServiceError::new(ErrorKind::NotFound, complaint)
}
