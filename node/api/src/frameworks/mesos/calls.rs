//! Translates the calls of schedulers and executors.

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::resource_set::{Reservation, ResourceSet};

use super::proto::scheduler::{self, CallType, OperationType};
use super::proto::{self, CapabilityType, Id, TaskInfo, executor};
use super::tasks::{self, Target};
use super::{check_id, check_role, refuse, require, resources};
use crate::frameworks::json::{Bad, amount, invalid};
use crate::frameworks::{
    Call, ExecutorCall, FrameworkInfo, Operation, Reason, SchedulerCall, Status, Subscribed,
    TaskState,
};

/// The largest request body.
pub const BODY_BYTES_MAX: usize = 8 << 20;
/// The most tasks that one call launches or reconciles.
pub(super) const TASKS_MAX: usize = 10_000;
const ROLES_MAX: usize = 64;
const INFO_BYTES_MAX: usize = 64 << 10;
const REFUSE_MS: u64 = 5000;

/// A call, as far as it can be read without knowing its framework.
#[derive(Debug)]
pub enum Envelope<'a> {
    Subscribe(Box<FrameworkInfo>),
    Other { framework: &'a str },
}

pub fn envelope(call: &scheduler::Call) -> Result<Envelope<'_>, Bad> {
    require("type", call.r#type)?;
    if call.r#type() != CallType::Subscribe {
        return Ok(Envelope::Other {
            framework: &require("framework_id", call.framework_id.as_ref())?.value,
        });
    }
    let subscribe = require("subscribe", call.subscribe.as_ref())?;
    let info = &subscribe.framework_info;
    let [id, outer] = [&info.id, &call.framework_id]
        .map(|id| id.clone().map(|id| id.value).filter(|id| !id.is_empty()));
    if id != outer {
        return Err(invalid("framework_id", "it differs from framework_info.id"));
    }
    id.iter().try_for_each(|id| check_id("framework_info.id", id))?;
    refuse(&[
        ("offer_constraints", subscribe.offer_constraints.is_some()),
        ("offer_filters", !info.offer_filters.is_empty()),
    ])?;
    let capabilities: Vec<_> = info.capabilities.iter().map(proto::Capability::r#type).collect();
    let roles = match capabilities.contains(&CapabilityType::MultiRole) {
        true => info.roles.clone(),
        false => vec![info.role.as_deref().unwrap_or("*").to_owned()],
    };
    roles.iter().try_for_each(|role| check_role(role))?;
    let original = info.to_json();
    if roles.len() > ROLES_MAX || original.to_string().len() > INFO_BYTES_MAX {
        return Err(invalid(
            "framework_info",
            format!("it may have {ROLES_MAX} roles and {INFO_BYTES_MAX} bytes"),
        ));
    }
    Ok(Envelope::Subscribe(Box::new(FrameworkInfo {
        id,
        name: info.name.chars().take(255).collect(),
        suppressed: roles
            .iter()
            .filter(|role| subscribe.suppressed_roles.contains(role))
            .cloned()
            .collect(),
        roles,
        failover_timeout_ms: amount("failover_timeout", info.failover_timeout(), 1000)?,
        capabilities: capabilities.iter().map(|capability| capability.name().to_owned()).collect(),
        original,
    })))
}

pub fn scheduler_call(
    call: scheduler::Call,
    framework: &Subscribed,
    is_offered: impl Fn(&(NodeId, u64)) -> bool,
    now: WallTime,
) -> Result<SchedulerCall, Bad> {
    let node = |agent: Option<Id>| agent?.value.parse::<NodeId>().ok();
    let (agent, call) = match call.r#type() {
        CallType::Accept => {
            return accept(require("accept", call.accept)?, framework, is_offered, now);
        }
        CallType::Decline => {
            let scheduler::Decline { offer_ids, filters } = require("decline", call.decline)?;
            return accept(
                scheduler::Accept { offer_ids, filters, operations: Vec::new() },
                framework,
                is_offered,
                now,
            );
        }
        CallType::Reconcile => {
            let tasks = require("reconcile", call.reconcile)?.tasks;
            check_count("reconcile.tasks", tasks.len())?;
            return Ok(SchedulerCall::Reconcile(
                tasks.into_iter().map(|task| (task.task_id.value, node(task.agent_id))).collect(),
            ));
        }
        CallType::Teardown => return Ok(SchedulerCall::Teardown),
        // Mesos's own allocator ignores it too.
        CallType::Request => {
            return require("request", call.request).map(|_| SchedulerCall::Nothing);
        }
        CallType::Revive => (None, Call::Revive { roles: call.revive.unwrap_or_default().roles }),
        CallType::Suppress => {
            (None, Call::Suppress { roles: call.suppress.unwrap_or_default().roles })
        }
        CallType::Kill => {
            let kill = require("kill", call.kill)?;
            let grace_ms = tasks::grace_ms(kill.kill_policy.as_ref())?;
            (kill.agent_id, Call::Kill { task: kill.task_id.value, grace_ms })
        }
        CallType::Acknowledge => {
            let own = require("acknowledge", call.acknowledge)?;
            (Some(own.agent_id), Call::Acknowledge { uuid: uuid(&own.uuid)? })
        }
        CallType::Shutdown => {
            let own = require("shutdown", call.shutdown)?;
            (Some(own.agent_id), Call::Shutdown { executor: own.executor_id.value })
        }
        CallType::Message => {
            let own = require("message", call.message)?;
            let data = data_encoding::BASE64.encode(&own.data);
            (Some(own.agent_id), Call::Message { executor: own.executor_id.value, data })
        }
        other => return Err(unsupported(other.name())),
    };
    Ok(SchedulerCall::Node { node: node(agent), call, rejected: Vec::new() })
}

fn unsupported(kind: &str) -> Bad {
    invalid("type", format!("{kind} is not supported"))
}

fn check_count(field: &str, count: usize) -> Result<(), Bad> {
    (count <= TASKS_MAX)
        .then_some(())
        .ok_or_else(|| invalid(field, format!("send at most {TASKS_MAX} in one call")))
}

fn uuid(bytes: &[u8]) -> Result<[u8; 16], Bad> {
    bytes.try_into().map_err(|_length| invalid("uuid", "it must have 16 bytes"))
}

/// `None` for an id that no node made.
fn offer(id: &Id) -> Option<(NodeId, u64)> {
    let (node, number) = id.value.split_once("-O")?;
    node.parse().ok().zip(number.parse().ok())
}

fn tasks_of(step: &scheduler::Operation) -> &[TaskInfo] {
    match (step.r#type(), &step.launch, &step.launch_group) {
        (OperationType::Launch, Some(launch), _) => &launch.task_infos,
        (OperationType::LaunchGroup, _, Some(launch)) => &launch.task_group.tasks,
        _ => &[],
    }
}

fn accept(
    call: scheduler::Accept,
    framework: &Subscribed,
    is_offered: impl Fn(&(NodeId, u64)) -> bool,
    now: WallTime,
) -> Result<SchedulerCall, Bad> {
    check_count("offer_ids", call.offer_ids.len())?;
    check_count(
        "tasks and operations",
        call.operations.iter().map(|step| tasks_of(step).len().max(1)).sum(),
    )?;
    let offers: Vec<_> = call.offer_ids.iter().filter_map(offer).collect();
    let seconds =
        call.filters.and_then(|filters| filters.refuse_seconds).filter(|seconds| *seconds >= 0.0);
    let refuse_ms = seconds.map_or(REFUSE_MS, |seconds| (seconds * 1000.0) as u64);
    if call.operations.is_empty() {
        return Ok(SchedulerCall::Decline { offers, refuse_ms, dropped: Vec::new() });
    }
    let node = offers.first().map(|(node, _)| *node);
    let (operations, rejected) =
        operations(&call.operations, Target(framework, node), offers.iter().all(is_offered), now)?;
    if node.is_none()
        || offers.iter().filter(|(of, _)| Some(*of) == node).count() < call.offer_ids.len()
    {
        let drop = |task: &TaskInfo| {
            let why = "Task launched with invalid offers: they must all be from one agent";
            let status = Status::new(task.task_id.value.clone(), TaskState::Dropped, now);
            (task.agent_id.value.parse().ok(), status.because(Reason::InvalidOffers, why))
        };
        let dropped = call.operations.iter().flat_map(tasks_of).map(drop).collect();
        return Ok(SchedulerCall::Decline { offers, refuse_ms: 0, dropped });
    }
    let offers = offers.into_iter().map(|(_, number)| number).collect();
    Ok(SchedulerCall::Node { node, call: Call::Accept { offers, operations, refuse_ms }, rejected })
}

/// A task that cannot run is reported by an update. The other operations go ahead.
fn operations(
    steps: &[scheduler::Operation],
    target: Target<'_>,
    is_offered: bool,
    now: WallTime,
) -> Result<(Vec<Operation>, Vec<Status>), Bad> {
    let (mut operations, mut rejected, mut copied_bytes) = (Vec::new(), Vec::new(), 0);
    let mut add = |infos: &[TaskInfo], reason, operation: Result<Operation, Bad>| {
        // Each executor has a copy of the FrameworkInfo, and each refused task of its group's error.
        copied_bytes += match &operation {
            Ok(Operation::Launch { executor: Some(executor), .. }) => {
                executor.payload.as_ref().map_or(0, String::len)
            }
            Err(Bad::Invalid(why)) => why.len() * infos.len(),
            _ => 0,
        };
        if copied_bytes > 2 * BODY_BYTES_MAX {
            return Err(invalid(
                "accept",
                "its tasks expand to more than 16 MiB; send fewer in one call",
            ));
        }
        match operation {
            // A repeated call must not hold its jobs in memory beside those of the first.
            Ok(Operation::Launch { .. }) if !is_offered => {
                rejected.extend(infos.iter().map(|info| {
                    Status::new(info.task_id.value.clone(), TaskState::Dropped, now)
                        .because(Reason::InvalidOffers, "Task launched with invalid offers")
                }))
            }
            Ok(operation) => operations.push(operation),
            Err(Bad::Invalid(why)) => rejected.extend(infos.iter().map(|info| {
                Status::new(info.task_id.value.clone(), TaskState::Error, now).because(reason, &why)
            })),
            Err(malformed) => return Err(malformed),
        }
        Ok(())
    };
    for step in steps {
        refuse(&[("operations.id", step.id.as_ref().is_some_and(|id| !id.value.is_empty()))])?;
        match step.r#type() {
            OperationType::Launch => {
                for info in &require("launch", step.launch.as_ref())?.task_infos {
                    add(
                        std::slice::from_ref(info),
                        Reason::TaskInvalid,
                        tasks::launch(info, target),
                    )?;
                }
            }
            OperationType::LaunchGroup => {
                let group = require("launch_group", step.launch_group.as_ref())?;
                add(tasks_of(step), Reason::TaskGroupInvalid, tasks::launch_group(group, target))?;
            }
            _ => add(&[], Reason::TaskInvalid, Ok(conversion(step, &target.0.namespace)?))?,
        }
    }
    Ok((operations, rejected))
}

fn conversion(step: &scheduler::Operation, namespace: &str) -> Result<Operation, Bad> {
    let kind = step.r#type();
    let (given, is_volume) = match kind {
        OperationType::Reserve => (&require("reserve", step.reserve.as_ref())?.resources, false),
        OperationType::Unreserve => {
            (&require("unreserve", step.unreserve.as_ref())?.resources, false)
        }
        OperationType::Create => (&require("create", step.create.as_ref())?.volumes, true),
        OperationType::Destroy => (&require("destroy", step.destroy.as_ref())?.volumes, true),
        other => return Err(unsupported(other.name())),
    };
    let named = resources::decode(given, namespace)?;
    if named
        .parts()
        .any(|(reserved, _)| reserved.is_none_or(|own| own.volume.is_some() != is_volume))
    {
        let needs =
            if is_volume { "persistent volumes" } else { "reserved resources without volumes" };
        return Err(invalid(kind.name(), format!("it needs {needs}")));
    }
    let undo = |reserved: Option<&Reservation>| {
        reserved.filter(|_| is_volume).map(|own| Reservation { volume: None, ..own.clone() })
    };
    let plain: ResourceSet =
        named.parts().map(|(reserved, quantity)| (undo(reserved), quantity.clone())).collect();
    Ok(match kind {
        OperationType::Reserve | OperationType::Create => {
            Operation::Convert { from: plain, to: named }
        }
        _ => Operation::Convert { from: named, to: plain },
    })
}

/// The calls that one request stands for.
pub fn executor_calls(call: executor::Call, now: WallTime) -> Result<Vec<ExecutorCall>, Bad> {
    let update = |executor::Update { status }| {
        let name = proto::TaskState::try_from(status.state)
            .ok()
            .and_then(|state| state.name().strip_prefix("TASK_"));
        let state =
            serde_json::from_value(name.into()).ok().filter(|state| *state != TaskState::Staging);
        let state =
            state.ok_or_else(|| invalid("status.state", "an executor cannot report this state"))?;
        Ok(ExecutorCall::Update(Box::new(Status {
            uuid: Some(uuid(status.uuid())?),
            payload: Some(status.to_json().to_string()),
            ..Status::new(status.task_id.value, state, now)
        })))
    };
    match call.r#type() {
        executor::CallType::Subscribe => {
            let own = call.subscribe.unwrap_or_default();
            let tasks = own.unacknowledged_tasks.into_iter().map(|task| task.task_id.value);
            // The updates come first, so that their tasks are not launched again.
            own.unacknowledged_updates
                .into_iter()
                .map(update)
                .chain([Ok(ExecutorCall::Subscribe(tasks.collect()))])
                .collect()
        }
        executor::CallType::Update => Ok(vec![update(require("update", call.update)?)?]),
        executor::CallType::Message => Ok(vec![ExecutorCall::Message(
            data_encoding::BASE64.encode(&require("message", call.message)?.data),
        )]),
        executor::CallType::Heartbeat => Ok(Vec::new()),
        other @ executor::CallType::Unknown => Err(unsupported(other.name())),
    }
}
