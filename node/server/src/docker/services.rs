//! Swarm's services and tasks. Every service of the cluster is shown as one.

mod translate;

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use gossip_core::spec::{CONTAINER_LABEL, JobKind};
use serde_json::{Value, json};
use starling_api::Ack;
use starling_api::frameworks::docker::{SPEC_LABEL, replica_id};
use starling_api::frameworks::inventory::{Instance, TaskState, Workload};
use starling_api::query::RemoveQuery;
use starling_api::times::timestamp;
use starling_api::types::{Change, Submission};

use super::{Call, Refusal, Reply, attach, created, entries, id_of, ok, text};

pub(super) async fn dispatch(call: &Call, method: &str, path: &[&str]) -> Option<Reply> {
    Some(match (method, path) {
        ("GET", ["services"]) => list(call).await,
        ("POST", ["services", "create"]) => create(call).await,
        ("GET", ["services", name]) => inspect(call, name).await,
        ("POST", ["services", name, "update"]) => update(call, name).await,
        ("DELETE", ["services", name]) => remove(call, name).await,
        ("GET", ["services", name, "logs"]) => logs(call, name).await,
        ("GET", ["tasks"]) => list_tasks(call).await,
        ("GET", ["tasks", id]) => task(call, id).await,
        _ => return None,
    })
}

async fn all(call: &Call) -> Result<Vec<Workload>, Refusal> {
    let is_service = |it: &gossip_core::spec::JobSpec| {
        (it.kind == JobKind::Service || it.labels.contains_key(SPEC_LABEL))
            && !it.labels.contains_key(CONTAINER_LABEL)
    };
    Ok(call
        .service
        .list_workloads(&call.principal, is_service)
        .await?
        .into_iter()
        .filter(|it| it.view.state.is_live() || it.spec.kind == JobKind::Batch)
        .collect())
}

fn name_of(call: &Call, job: &Workload) -> String {
    call.shown(&job.spec.namespace, &job.spec.name)
}

async fn find(call: &Call, name: &str) -> Result<Workload, Refusal> {
    let all = all(call).await?;
    let found = all
        .iter()
        .rfind(|it| name_of(call, it) == name)
        .or_else(|| all.iter().find(|it| it.view.id.to_string().starts_with(name)));
    found
        .cloned()
        .ok_or_else(|| Refusal(StatusCode::NOT_FOUND, format!("service {name} not found")))
}

fn describe(call: &Call, job: &Workload) -> Value {
    let spec = translate::spec_of(call, &job.spec);
    let update = match &job.view.updating {
        Some(it) if it.stuck || it.held => json!({ "State": "paused", "Message": it.waits_for }),
        Some(it) => json!({ "State": "updating", "Message": it.waits_for }),
        None if job.spec.update.went_back.is_some() => {
            json!({ "State": "rollback_completed", "Message": "rollback completed" })
        }
        None if job.generation.counter > 1 => {
            json!({ "State": "completed", "Message": "update completed" })
        }
        None => Value::Null,
    };
    let (created, endpoint) = (
        timestamp(job.view.submitted),
        json!({ "Spec": spec["EndpointSpec"], "Ports": spec["EndpointSpec"]["Ports"] }),
    );
    let job_status = (job.spec.kind == JobKind::Batch)
        .then(|| json!({ "JobIteration": { "Index": 0 }, "LastExecution": created }));
    json!({
        "ID": job.view.id,
        "JobStatus": job_status,
        "Version": { "Index": job.generation.counter },
        "CreatedAt": created,
        "UpdatedAt": created,
        "Spec": spec,
        "Endpoint": endpoint,
        "UpdateStatus": update,
    })
}

async fn list(call: &Call) -> Reply {
    let filters = call.filters(&["id", "name", "label", "mode"])?;
    let is_wanted = |it: &Value| {
        filters.any("id", |id| text(&it["ID"]).starts_with(id))
            && filters.any("name", |name| text(&it["Spec"]["Name"]).starts_with(name))
            && filters.has_labels(&it["Spec"]["Labels"])
            && filters.is(
                "mode",
                match entries(&it["Spec"]["Mode"]).next().map(|it| it.0.as_str()) {
                    Some("Global") => "global",
                    Some("ReplicatedJob") => "replicated-job",
                    _ => "replicated",
                },
            )
    };
    let with_status = |job: &Workload| {
        let mut service = describe(call, job);
        if call.flag("status") {
            service["ServiceStatus"] = json!({
                "RunningTasks": job.view.running,
                "DesiredTasks": job.view.wanted,
                "CompletedTasks": job.tasks.iter().filter(|it| is_complete(it)).count(),
            });
        }
        service
    };
    ok(all(call).await?.iter().map(with_status).filter(is_wanted).collect())
}

async fn inspect(call: &Call, name: &str) -> Reply {
    let job = find(call, name).await?;
    let mut service = describe(call, &job);
    // The CLI waits for a scale to zero by this status. It ignores the tasks of a node that is down.
    if !job.spec.global && job.view.wanted == 0 {
        if let Err(error) = call.service.confirm_job_ended(&call.principal, &job).await {
            service["UpdateStatus"] = json!({ "State": "paused", "Message": error.one_line() });
        } else if job.tasks.iter().any(Instance::is_running) {
            service["UpdateStatus"] = json!({ "State": "updating", "Message": "stopping tasks" });
        }
    }
    if call.flag("insertDefaults") {
        translate::insert_defaults(&mut service["Spec"], &job.spec);
    }
    service["PreviousSpec"] = json!(
        call.service
            .inspect_job(&call.principal, job.view.id.to_string())
            .await?
            .before
            .map(|it| translate::spec_of(call, &it))
    );
    ok(service)
}

async fn create(call: &Call) -> Reply {
    let (spec, warnings) = translate::job(call, call.json()?, None).await?;
    // A job that has completed no longer reserves its name in the cluster.
    if all(call).await?.iter().any(|it| it.spec.reference() == spec.reference()) {
        return Err(Refusal::conflict(format!("service {} already exists", spec.name)));
    }
    let (_, accepted) = call
        .service
        .submit_spec(&call.principal, Ack::default(), Submission::new(spec, None))
        .await?;
    created(json!({ "ID": accepted.job, "Warnings": ([warnings, accepted.notices].concat()) }))
}

async fn update(call: &Call, name: &str) -> Reply {
    let job = find(call, name).await?;
    if call.number::<u64>("version")? != Some(job.generation.counter) {
        return Err(Refusal(
            StatusCode::INTERNAL_SERVER_ERROR,
            "update out of sequence".to_owned(),
        ));
    }
    if call.value("rollback") == Some("previous") {
        call.service
            .rollback(&call.principal, job.view.id.to_string(), Ack::default(), None)
            .await?;
        return ok(json!({}));
    }
    let (spec, warnings) = translate::update(call, call.json()?, &job.spec).await?;
    call.service
        .update_job(
            &call.principal,
            job.view.id.to_string(),
            Ack::default(),
            Change { spec, over: job.generation },
        )
        .await?;
    ok(json!({ "Warnings": warnings }))
}

async fn remove(call: &Call, name: &str) -> Reply {
    let job = find(call, name).await?;
    // Swarm deletes the anonymous volumes of its own tasks.
    let query = RemoveQuery { wait_s: None, volumes: job.spec.labels.contains_key(SPEC_LABEL) };
    call.service
        .remove_job(&call.principal, job.view.id.to_string(), query, Ack::default())
        .await?;
    Ok(StatusCode::OK.into_response())
}

fn is_complete(it: &Instance) -> bool {
    it.view.ended && it.view.exit_code == Some(0)
}

fn task_id(it: &Instance) -> String {
    id_of(&format!("{} {}", it.reference(), it.view.tender))[..25].to_owned()
}

async fn logs(call: &Call, name: &str) -> Reply {
    let job = find(call, name).await?;
    let details = |it: &Instance| {
        Some(format!(
            "com.docker.swarm.node.id={},com.docker.swarm.service.id={},com.docker.swarm.task.id={} ",
            it.view.node?,
            job.view.id,
            task_id(it)
        ))
    };
    let mut prefixes: std::collections::BTreeMap<_, _> = job
        .tasks
        .iter()
        .filter(|_| call.flag("details"))
        .filter_map(|it| Some((it.view.task.clone(), details(it)?)))
        .collect();
    // A client fails on a line without details, such as that of a replica which is added later.
    prefixes.extend(call.flag("details").then(|| (String::new(), format!("com.docker.swarm.node.id=unknown,com.docker.swarm.service.id={},com.docker.swarm.task.id=unknown ", job.view.id))));
    let has_terminal =
        job.main_task().is_some_and(|it| it.streams == gossip_core::spec::Streams::Terminal);
    attach::logs_of(call, vec![job.view.id.to_string()], has_terminal, prefixes).await
}

/// Each with its service's description.
async fn tasks(call: &Call) -> Result<Vec<(Value, Value, bool)>, Refusal> {
    let mut found = Vec::new();
    for job in all(call).await? {
        let spec = translate::spec_of(call, &job.spec);
        for it in &job.tasks {
            let state = match it.view.state {
                _ if job.spec.kind == JobKind::Batch && is_complete(it) => "complete",
                TaskState::Running
                    if it.view.health.as_ref().is_some_and(|it| {
                        it.state != gossip_core::health::HealthState::Healthy
                    }) =>
                {
                    "starting"
                }
                TaskState::Running | TaskState::Paused | TaskState::Stopping => "running",
                TaskState::Starting => "preparing",
                TaskState::Restarting | TaskState::Failed => "failed",
                TaskState::Pending => "pending",
                TaskState::Lost => "orphaned",
                _ => "shutdown",
            };
            let (since, is_wanted) =
                (timestamp(it.view.since), !it.view.ended && it.view.state != TaskState::Stopping);
            let container = replica_id(job.origin(), &it.view.slot);
            let older = it.older.as_ref().map(|older| translate::spec_of(call, older));
            let status = json!({
                "Timestamp": since,
                "State": state,
                "Message": it.view.state,
                "Err": if state == "running" { "" } else { &it.view.detail },
                "ContainerStatus": { "ContainerID": container },
            });
            let task = json!({
                "ID": task_id(it),
                "Version": { "Index": it.view.epoch },
                "CreatedAt": since,
                "UpdatedAt": since,
                "Labels": {},
                "Spec": older.as_ref().unwrap_or(&spec)["TaskTemplate"],
                "ServiceID": job.view.id,
                // The slots of a job are counted from zero.
                "Slot": match job.spec.kind {
                    JobKind::Batch => it.view.slot.index.saturating_sub(1),
                    _ if job.spec.global => 0,
                    _ => it.view.slot.index,
                },
                "NodeID": it.view.node,
                "Status": status,
                "JobIteration": (job.spec.kind == JobKind::Batch).then(|| json!({ "Index": 0 })),
                "DesiredState": match job.spec.kind {
                    JobKind::Batch => "complete",
                    _ if is_wanted => "running",
                    _ => "shutdown",
                },
            });
            found.push((
                task,
                json!({
                    "Name": spec["Name"],
                    "Labels": spec["Labels"],
                    "Node": it.view.node_name,
                }),
                !it.view.older,
            ));
        }
    }
    Ok(found)
}

async fn list_tasks(call: &Call) -> Reply {
    let filters = call.filters(&[
        "id",
        "name",
        "service",
        "node",
        "label",
        "desired-state",
        "_up-to-date",
        "runtime",
    ])?;
    let is_wanted = |(it, service, is_current): &(Value, Value, bool)| {
        filters.any("id", |id| text(&it["ID"]).starts_with(id))
            && filters.any("name", |name| {
                format!("{}.{}", text(&service["Name"]), it["Slot"]).starts_with(name)
            })
            && filters.any("service", |name| it["ServiceID"] == name || service["Name"] == name)
            && filters.any("node", |name| it["NodeID"] == name || service["Node"] == name)
            && filters.has_labels(&service["Labels"])
            && filters.is("desired-state", text(&it["DesiredState"]))
            && filters.is_true("_up-to-date", *is_current)
    };
    ok(tasks(call).await?.into_iter().filter(is_wanted).map(|it| it.0).collect())
}

async fn task(call: &Call, id: &str) -> Reply {
    ok(tasks(call)
        .await?
        .into_iter()
        .map(|it| it.0)
        .find(|it| text(&it["ID"]).starts_with(id))
        .ok_or_else(|| Refusal::missing("task", id))?)
}
