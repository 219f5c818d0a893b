//! Decodes the calls of schedulers and executors.

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::resource_set::{Reservation, ResourceSet};
use serde_json::Value;

use super::tasks::{self, Target};
use super::{check_id, check_role, resources};
use crate::frameworks::json::{Bad, Field, without_nulls};
use crate::frameworks::{
    Call, ExecutorCall, FrameworkInfo, Operation, Reason, SchedulerCall, Status, Subscribed,
    TaskState,
};

/// The largest request body.
pub const BODY_BYTES_MAX: usize = 8 << 20;
/// The most tasks that one call launches or reconciles.
const TASKS_MAX: usize = 10_000;
const ROLES_MAX: usize = 64;
const INFO_BYTES_MAX: usize = 64 << 10;
const REFUSE_MS: u64 = 5000;

/// A call, as far as it can be read without knowing its framework.
#[derive(Debug)]
pub enum Envelope<'a> {
    Subscribe(Box<FrameworkInfo>),
    Other { framework: &'a str },
}

pub fn envelope(body: &Value) -> Result<Envelope<'_>, Bad> {
    let call = Field::root(body);
    if call.require("type")?.as_text()? != "SUBSCRIBE" {
        return Ok(Envelope::Other { framework: call.id("framework_id")? });
    }
    let subscribe = call.require("subscribe")?;
    let info = subscribe.require("framework_info")?;
    let id = info.optional_id("id")?.filter(|it| !it.is_empty());
    if id != call.optional_id("framework_id")?.filter(|it| !it.is_empty()) {
        return Err(call.get("framework_id")?.malformed("it differs from framework_info.id"));
    }
    id.map_or(Ok(()), |id| check_id(&info, id))?;
    info.require("user")?.as_text()?;
    info.flag("checkpoint")?;
    subscribe.refuse(&["offer_constraints"])?;
    info.refuse(&["offer_filters"])?;
    let capabilities = info.list("capabilities")?;
    let capabilities = capabilities.iter().flat_map(|it| it.text("type").transpose());
    let capabilities: Vec<_> =
        capabilities.map(|it| it.map(str::to_owned)).collect::<Result<_, _>>()?;
    let roles = match capabilities.iter().any(|it| it == "MULTI_ROLE") {
        true => info.texts("roles")?,
        false => vec![info.text("role")?.unwrap_or("*").to_owned()],
    };
    roles.iter().try_for_each(|role| check_role(role))?;
    let original = without_nulls(info.value);
    if roles.len() > ROLES_MAX || original.to_string().len() > INFO_BYTES_MAX {
        return Err(
            info.invalid(format!("it may have {ROLES_MAX} roles and {INFO_BYTES_MAX} bytes"))
        );
    }
    let mut suppressed = subscribe.texts("suppressed_roles")?;
    suppressed.retain(|it| roles.contains(it));
    Ok(Envelope::Subscribe(Box::new(FrameworkInfo {
        id: id.map(str::to_owned),
        name: info.require("name")?.as_text()?.chars().take(255).collect(),
        roles,
        suppressed,
        failover_timeout_ms: info.amount("failover_timeout", 1000)?.unwrap_or(0),
        capabilities,
        original,
    })))
}

pub fn scheduler_call(
    body: &Value,
    framework: &Subscribed,
    now: WallTime,
) -> Result<SchedulerCall, Bad> {
    let call = Field::root(body);
    let kind = call.require("type")?;
    let name = kind.as_text()?.to_lowercase();
    let optional = ["revive", "suppress", "teardown"].contains(&name.as_str());
    let it = if optional { call.get(&name)? } else { call.require(&name)? };
    let agent = |it: &Field<'_>| {
        Ok::<_, Bad>(it.optional_id("agent_id")?.and_then(|id| id.parse::<NodeId>().ok()))
    };
    let executor = || it.id("executor_id").map(str::to_owned);
    let call = match kind.as_text()? {
        "ACCEPT" => return accept(&it, framework, now),
        "DECLINE" => {
            let offers = offers(&it)?.into_iter().flatten().collect();
            return Ok(SchedulerCall::Decline { offers, refuse_ms: refuse_ms(&it)? });
        }
        "RECONCILE" => {
            let task = |it: &Field<'_>| Ok((it.id("task_id")?.to_owned(), agent(it)?));
            return limited(&it, "tasks")?
                .iter()
                .map(task)
                .collect::<Result<_, _>>()
                .map(SchedulerCall::Reconcile);
        }
        "TEARDOWN" => return Ok(SchedulerCall::Teardown),
        // Mesos's own allocator ignores it too.
        "REQUEST" => return Ok(SchedulerCall::Nothing),
        "REVIVE" => Call::Revive { roles: it.texts("roles")? },
        "SUPPRESS" => Call::Suppress { roles: it.texts("roles")? },
        "KILL" => {
            Call::Kill { task: it.id("task_id")?.to_owned(), grace_ms: tasks::grace_ms(&it)? }
        }
        "ACKNOWLEDGE" => {
            it.id("agent_id").and(it.id("task_id"))?;
            Call::Acknowledge { uuid: uuid(&it)? }
        }
        "SHUTDOWN" => Call::Shutdown { executor: it.id("agent_id").and(executor())? },
        "MESSAGE" => {
            Call::Message { executor: it.id("agent_id").and(executor())?, data: data(&it)? }
        }
        other => return Err(kind.invalid(format!("{other} is not supported"))),
    };
    Ok(SchedulerCall::Node { node: agent(&it)?, call, rejected: Vec::new() })
}

fn limited<'a>(it: &Field<'a>, name: &str) -> Result<Vec<Field<'a>>, Bad> {
    match it.value[name].as_array().is_some_and(|it| it.len() > TASKS_MAX) {
        true => Err(it.get(name)?.invalid(format!("send at most {TASKS_MAX} in one call"))),
        false => it.list(name),
    }
}

fn uuid(it: &Field<'_>) -> Result<[u8; 16], Bad> {
    it.bytes("uuid")?.try_into().map_err(|_length| it.malformed("its uuid must have 16 bytes"))
}

fn data(it: &Field<'_>) -> Result<String, Bad> {
    it.bytes("data").map(|bytes| data_encoding::BASE64.encode(&bytes))
}

/// `None` for an id that no node made.
fn offers(it: &Field<'_>) -> Result<Vec<Option<(NodeId, u64)>>, Bad> {
    let parse = |id: &str| {
        let (node, number) = id.split_once("-O")?;
        node.parse().ok().zip(number.parse().ok())
    };
    limited(it, "offer_ids")?.iter().map(|it| it.require("value")?.as_text().map(parse)).collect()
}

fn refuse_ms(it: &Field<'_>) -> Result<u64, Bad> {
    let seconds = it.get("filters")?.number("refuse_seconds")?.filter(|it| *it >= 0.0);
    Ok(seconds.map_or(REFUSE_MS, |it| (it * 1000.0) as u64))
}

fn accept(it: &Field<'_>, framework: &Subscribed, now: WallTime) -> Result<SchedulerCall, Bad> {
    let (offers, refuse_ms) = (offers(it)?, refuse_ms(it)?);
    let steps = limited(it, "operations")?;
    if steps.is_empty() {
        return Ok(SchedulerCall::Decline {
            offers: offers.into_iter().flatten().collect(),
            refuse_ms,
        });
    }
    let node = offers.iter().flatten().next().map(|it| it.0);
    let target = Target(framework, node);
    let (mut operations, mut rejected) = (Vec::new(), Vec::new());
    let (mut count, mut copied_bytes) = (0, 0);
    // A task that cannot run is reported by an update. The other operations go ahead.
    let mut add = |infos: &[Field<'_>], reason, operation: Result<Operation, Bad>| {
        let ids: Vec<_> = infos.iter().map(|it| it.id("task_id")).collect::<Result<_, _>>()?;
        count += ids.len().max(1);
        // Each executor has a copy of the FrameworkInfo, and each refused task of its group's error.
        copied_bytes += match &operation {
            Ok(Operation::Launch { executor: Some(executor), .. }) => {
                executor.payload.as_ref().map_or(0, String::len)
            }
            Err(Bad::Invalid(why)) => why.len() * ids.len(),
            _ => 0,
        };
        if copied_bytes > 2 * BODY_BYTES_MAX {
            return Err(it.invalid("its tasks expand to more than 16 MiB; send fewer in one call"));
        }
        match operation {
            Ok(operation) => operations.push(operation),
            Err(Bad::Invalid(why)) => {
                let status = |id: &str| {
                    Status::new(id.to_owned(), TaskState::Error, now).because(reason, &why)
                };
                rejected.extend(ids.into_iter().map(status));
            }
            Err(malformed) => return Err(malformed),
        }
        match count > TASKS_MAX {
            true => Err(it.invalid(format!("send at most {TASKS_MAX} tasks in one call"))),
            false => Ok(()),
        }
    };
    for step in &steps {
        step.refuse(&["id"])?;
        match step.require("type")?.as_text()? {
            "LAUNCH" => {
                for info in limited(&step.require("launch")?, "task_infos")? {
                    add(
                        std::slice::from_ref(&info),
                        Reason::TaskInvalid,
                        tasks::launch(&info, target),
                    )?;
                }
            }
            "LAUNCH_GROUP" => {
                let group = step.require("launch_group")?;
                let infos = limited(&group.require("task_group")?, "tasks")?;
                let launch = tasks::launch_group(&group.require("executor")?, &infos, target);
                add(&infos, Reason::TaskGroupInvalid, launch)?;
            }
            other => {
                add(&[], Reason::TaskInvalid, Ok(conversion(step, other, &framework.namespace)?))?
            }
        }
    }
    // An offer of another node, or of none, makes the whole call invalid at the first one.
    let offers =
        offers.iter().map(|it| it.filter(|it| Some(it.0) == node).map_or(0, |it| it.1)).collect();
    Ok(SchedulerCall::Node { node, call: Call::Accept { offers, operations, refuse_ms }, rejected })
}

fn conversion(step: &Field<'_>, kind: &str, namespace: &str) -> Result<Operation, Bad> {
    let is_volume = match kind {
        "RESERVE" | "UNRESERVE" => false,
        "CREATE" | "DESTROY" => true,
        other => return Err(step.invalid(format!("{other} is not supported"))),
    };
    let body = step.require(&kind.to_lowercase())?;
    let named =
        resources::decode(body.list(if is_volume { "volumes" } else { "resources" })?, namespace)?;
    if named.parts().any(|(it, _)| it.is_none_or(|it| it.volume.is_some() != is_volume)) {
        return Err(body.invalid(if is_volume {
            "it needs persistent volumes"
        } else {
            "it needs reserved resources without volumes"
        }));
    }
    let undo = |it: Option<&Reservation>| {
        it.filter(|_| is_volume).map(|it| Reservation { volume: None, ..it.clone() })
    };
    let plain: ResourceSet =
        named.parts().map(|(it, quantity)| (undo(it), quantity.clone())).collect();
    Ok(match kind {
        "RESERVE" | "CREATE" => Operation::Convert { from: plain, to: named },
        _ => Operation::Convert { from: named, to: plain },
    })
}

/// The framework id, the executor id and the calls that one request stands for.
pub fn executor_calls(body: &Value, now: WallTime) -> Result<(&str, &str, Vec<ExecutorCall>), Bad> {
    let call = Field::root(body);
    let update = |it: &Field<'_>| {
        let status = it.require("status")?;
        let state = status.require("state")?;
        let name = state.as_text()?.strip_prefix("TASK_").unwrap_or_default();
        let known = serde_json::from_value(name.into()).ok().filter(|it| *it != TaskState::Staging);
        let known = known.ok_or_else(|| state.malformed("an executor cannot report this state"))?;
        Ok::<_, Bad>(ExecutorCall::Update(Box::new(Status {
            uuid: Some(uuid(&status)?),
            payload: Some(without_nulls(status.value).to_string()),
            ..Status::new(status.id("task_id")?.to_owned(), known, now)
        })))
    };
    let kind = call.require("type")?;
    let calls = match kind.as_text()? {
        "SUBSCRIBE" => {
            let it = call.get("subscribe")?;
            let tasks = it.list("unacknowledged_tasks")?;
            let tasks = tasks.iter().map(|it| it.id("task_id").map(str::to_owned));
            let subscribe = ExecutorCall::Subscribe(tasks.collect::<Result<_, _>>()?);
            let updates = it.list("unacknowledged_updates")?;
            // The updates come first, so that their tasks are not launched again.
            updates.iter().map(update).chain([Ok(subscribe)]).collect::<Result<_, _>>()?
        }
        "UPDATE" => vec![update(&call.require("update")?)?],
        "MESSAGE" => vec![ExecutorCall::Message(data(&call.require("message")?)?)],
        "HEARTBEAT" => Vec::new(),
        other => return Err(kind.invalid(format!("{other} is not supported"))),
    };
    Ok((call.id("framework_id")?, call.id("executor_id")?, calls))
}
