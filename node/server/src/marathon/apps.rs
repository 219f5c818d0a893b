//! Lists, creates, changes and deletes apps, and cancels their deployments.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use gossip_core::spec::JobSpec;
use serde_json::{Value, json};
use starling_agent::host::clock::wall_now;
use starling_api::Ack;
use starling_api::frameworks::json::{Bad, Field};
use starling_api::frameworks::marathon::groups::{self, Groups, id_of};
use starling_api::frameworks::marathon::{self, absolute_id, service_ports};
use starling_api::frameworks::rebase::{rebase, unpin_images};
use starling_api::query::StopQuery;
use starling_api::types::{Change, Submission};

use super::view::{self, AppView, Snapshot};
use super::{Call, Refusal, Reply, ok};

pub(super) fn list(call: &Call, all: &Snapshot) -> Reply {
    let has_label = |app: &AppView, selector: &str| {
        let value = |name: &str| app.spec.labels.get(name.trim()).map(String::as_str);
        match (selector.split_once("!="), selector.split_once("==")) {
            (Some((name, other)), _) => value(name) != Some(other.trim()),
            (_, Some((name, wanted))) => value(name) == Some(wanted.trim()),
            _ => value(selector).is_some(),
        }
    };
    if call.values("label").any(|it| it.contains('(')) {
        return Err(Bad::Malformed("label: use KEY, KEY==VALUE or KEY!=VALUE".to_owned()).into());
    }
    let is_wanted = |app: &&AppView| {
        let command = marathon::definition(&app.spec).unwrap_or_default();
        call.values("id").all(|it| app.id.contains(it))
            && call
                .values("cmd")
                .all(|it| command["cmd"].as_str().is_some_and(|cmd| cmd.contains(it)))
            && call.values("label").flat_map(|it| it.split(',')).all(|it| has_label(app, it))
    };
    let with_tasks = call.values("embed").any(|it| it.ends_with(".tasks"));
    ok(json!({
        "apps": all.apps.values()
            .filter(is_wanted)
            .map(|it| all.describe(it, with_tasks))
            .collect::<Vec<_>>(),
    }))
}

/// Refuses to change an app that is being deployed, unless the request has `force`.
pub(super) fn check_unlocked<'a>(
    call: &Call,
    apps: impl Iterator<Item = &'a AppView>,
) -> Result<(), Refusal> {
    let locks: Vec<_> =
        apps.filter(|it| it.is_deploying).map(|it| json!({ "id": it.deployment_id() })).collect();
    if locks.is_empty() || call.flag("force") == Some(true) {
        return Ok(());
    }
    let message =
        "App is locked by one or more deployments. Override with the option '?force=true'.";
    Err(Refusal(StatusCode::CONFLICT, json!({ "message": message, "deployments": locks })))
}

/// A persistent volume is known by its mount point, so an app would lose its data with that.
fn check_volumes(old: &JobSpec, new: &JobSpec) -> Result<(), Bad> {
    let targets = |spec: &JobSpec| {
        let mounts = spec
            .groups
            .iter()
            .flat_map(|group| group.mounts())
            .filter(|mount| mount.is_anonymous());
        Vec::from_iter(mounts.map(|mount| gossip_core::container::normalize_path(mount.target())))
    };
    let kept = targets(new);
    match targets(old).iter().find(|target| !kept.contains(target)) {
        Some(target) => Err(Bad::Invalid(format!(
            "container.volumes: the persistent volume at {target} cannot be removed or moved; keep it, or create a new app"
        ))),
        None => Ok(()),
    }
}

/// Checks all of the apps, then stores those that changed. Returns the reply to the last change.
pub(super) async fn deploy(
    call: &Call,
    all: &Snapshot,
    mut specs: Vec<JobSpec>,
    known: &Groups,
) -> Result<Value, Refusal> {
    let others: Vec<_> = all
        .apps
        .values()
        .map(|it| &it.spec)
        .filter(|it| specs.iter().all(|new| new.name != it.name))
        .collect();
    groups::order(&mut specs, &others, known)?;
    let last = specs.last().map(|it| id_of(it).to_owned());
    specs.retain(|new| {
        all.apps
            .get(id_of(new))
            .is_none_or(|old| marathon::definition(&old.spec) != marathon::definition(new))
    });
    check_unlocked(call, specs.iter().filter_map(|it| all.apps.get(id_of(it))))?;
    let owners: BTreeMap<u16, &str> = others
        .iter()
        .flat_map(|other| service_ports::of(other).into_iter().map(|port| (port, id_of(other))))
        .collect();
    for spec in &mut specs {
        call.service.check_job(&call.principal, spec).await?;
        all.apps.get(id_of(spec)).into_iter().try_for_each(|old| check_volumes(&old.spec, spec))?;
        let assigned =
            all.apps.get(id_of(spec)).and_then(|old| old.spec.labels.get(service_ports::LABEL));
        spec.labels.extend(assigned.map(|list| (service_ports::LABEL.to_owned(), list.clone())));
        let owner = service_ports::of(spec).iter().find_map(|port| owners.get(port));
        call.warn(Vec::from_iter(owner.map(|id| format!("servicePort: {id} has the same one"))));
    }
    service_ports::assign(
        specs.iter_mut(),
        all.apps.values().flat_map(|app| service_ports::of(&app.spec)).collect(),
    );
    let last = specs.last().map(|it| id_of(it).to_owned()).or(last);
    for spec in specs {
        store(call, all.apps.get(id_of(&spec)), spec).await?;
    }
    let now = call.snapshot().await?;
    Ok(last.and_then(|id| now.apps.get(&id)).map_or_else(finished_result, AppView::result))
}

/// The reply to a change that leaves no deployment to follow.
pub(super) fn finished_result() -> Value {
    json!({
        "deploymentId": format!("{:032x}", rand::random::<u128>()),
        "version": marathon::timestamp(wall_now()),
    })
}

async fn store(call: &Call, old: Option<&AppView>, mut spec: JobSpec) -> Result<(), Refusal> {
    let Call { service, principal, .. } = call;
    spec.labels.insert(marathon::TIME_LABEL.to_owned(), wall_now().0.to_string());
    let (_, accepted) = match old {
        Some(old) => {
            // Tasks have the labels as variables.
            let labels = |spec| view::definition(spec, "")["labels"].take();
            let is_relabelled = labels(&spec) != labels(&old.spec);
            spec.update.anew =
                spec.update.anew.max(old.spec.update.anew.saturating_add(is_relabelled.into()));
            let change = Change { spec, over: old.generation };
            service.update_job(principal, old.app.job.to_string(), Ack::Replicated, change).await?
        }
        None => {
            service.submit_spec(principal, Ack::Replicated, Submission::new(spec, None)).await?
        }
    };
    call.warn(accepted.notices);
    Ok(())
}

/// An earlier version, which keeps the replicas that run now.
fn restored(earlier: &JobSpec) -> JobSpec {
    let mut spec = earlier.clone();
    spec.groups.iter_mut().for_each(|group| group.order.clear());
    spec
}

/// Makes scaling down remove the oldest tasks, if the app asks for that.
fn select_victims(spec: &mut JobSpec, old: &AppView) -> Option<()> {
    marathon::definition(spec)?["killSelection"]
        .as_str()
        .filter(|rule| ["OLDEST_FIRST", "OldestFirst"].contains(rule))?;
    let (new, mut group) = (spec.groups.first_mut()?, old.spec.groups.first()?.clone());
    let mut indices: Vec<_> = group.indices().collect();
    // Those that do not run go first.
    indices.sort_by_cached_key(|index| {
        old.launched().find(|task| task.slot.index == *index).map(|task| task.since)
    });
    indices.truncate(group.count.checked_sub(new.count)? as usize);
    group.remove_replicas(&indices.into_iter().collect());
    new.order = group.order;
    Some(())
}

pub(super) async fn deploy_apps(
    call: &Call,
    all: &Snapshot,
    specs: Vec<JobSpec>,
) -> Result<Value, Refusal> {
    deploy(call, all, specs, &call.service.list_groups(&call.principal).await?).await
}

pub(super) async fn create(call: &Call, all: &Snapshot) -> Reply {
    let spec = marathon::service(&call.json()?, "/", &all.agents)?;
    let id = id_of(&spec).to_owned();
    if all.apps.contains_key(&id) {
        return Err(Refusal::new(
            StatusCode::CONFLICT,
            format!("An app with id [{id}] already exists."),
        ));
    }
    deploy_apps(call, all, vec![spec]).await?;
    let now = call.snapshot().await?;
    let app = now.app(&id)?;
    let mut reply = now.describe(app, true);
    reply["deployments"] = json!([{ "id": app.deployment_id() }]);
    Ok((StatusCode::CREATED, [("location", format!("/v2/apps{id}"))], Json(reply)).into_response())
}

/// The service for `id` after a change, which may be partial or name an earlier version.
pub(super) fn changed(
    all: &Snapshot,
    id: &str,
    change: &Value,
    is_partial: bool,
) -> Result<JobSpec, Refusal> {
    let old = all.apps.get(id);
    // Clients send the current version back with their changes.
    let version = Field::root(change).text("version")?;
    if let Some((old, version)) = old.zip(version).filter(|(old, it)| *it != old.current_version())
    {
        Field::root(change).allow(&["id", "version"]).map_err(|_others| {
            Bad::Invalid(
                "version: it is not the current one; send it alone to roll back".to_owned(),
            )
        })?;
        return old.version(version).map(restored);
    }
    let base = old.filter(|_| is_partial).and_then(|it| marathon::definition(&it.spec));
    let mut definition = marathon::merged(base.unwrap_or(json!({})), change);
    definition["id"] = id.into();
    let mut new = marathon::service(&definition, "/", &all.agents)?;
    old.and_then(|old| select_victims(&mut new, old));
    // A partial update keeps what another front end has changed and the definition does not show.
    let translate =
        |app: &AppView| marathon::service(&marathon::definition(&app.spec)?, "/", &all.agents).ok();
    let Some((current, before)) =
        old.filter(|_| is_partial).and_then(|app| Some((app, translate(app)?)))
    else {
        return Ok(new);
    };
    // An app that 0.1.0 stored downloads in its command. It changes to the fetcher when its tasks are
    // replaced anyway.
    let uses_fetcher = |spec: &JobSpec| {
        spec.groups.iter().flat_map(|group| &group.tasks).any(|task| !task.downloads().is_empty())
    };
    if uses_fetcher(&before) && !uses_fetcher(&current.spec) && !before.runs_like(&new) {
        return Ok(new);
    }
    let mut spec = rebase(&before, &new, &current.spec)?;
    // Scaling must not replace tasks because a tag has moved.
    if !change["container"].is_null() {
        unpin_images(&mut spec, &new);
    }
    // Constraints on host names may match other nodes by now.
    for (group, new) in
        spec.groups.iter_mut().zip(new.groups).filter(|(_, new)| !new.constraints.is_empty())
    {
        group.constraints = new.constraints;
    }
    Ok(spec)
}

pub(super) async fn update(call: &Call, all: &Snapshot, id: &str, may_create: bool) -> Reply {
    let status = match all.app(id) {
        Ok(_) => StatusCode::OK,
        Err(_) if may_create => StatusCode::CREATED,
        Err(missing) => return Err(missing),
    };
    let spec = changed(all, id, &call.json()?, call.flag("partialUpdate").unwrap_or(true))?;
    Ok((status, Json(deploy_apps(call, all, vec![spec]).await?)).into_response())
}

pub(super) async fn update_many(call: &Call, all: &Snapshot) -> Reply {
    let changes: Vec<Value> =
        serde_json::from_slice(&call.body).map_err(|error| Bad::Malformed(error.to_string()))?;
    let spec = |change: &Value| {
        let id = absolute_id(Field::root(change).require("id")?.as_text()?, "/")?;
        changed(all, &id, change, call.flag("partialUpdate").unwrap_or(true))
    };
    ok(deploy_apps(call, all, changes.iter().map(spec).collect::<Result<_, _>>()?).await?)
}

pub(super) async fn scale(
    call: &Call,
    all: &Snapshot,
    counts: Vec<(&AppView, u32)>,
) -> Result<Value, Refusal> {
    let specs = counts
        .into_iter()
        .map(|(app, count)| changed(all, &app.id, &json!({ "instances": count }), true));
    deploy_apps(call, all, specs.collect::<Result<_, _>>()?).await
}

pub(super) async fn restart(call: &Call, app: &AppView) -> Reply {
    check_unlocked(call, [app].into_iter())?;
    let mut spec = app.spec.clone();
    spec.update.anew = spec.update.anew.saturating_add(1);
    store(call, Some(app), spec).await?;
    ok(call.snapshot().await?.app(&app.id)?.result())
}

/// The services are stopped, not removed: their logs and volumes stay until `starling rm`.
pub(super) async fn delete(call: &Call, apps: &[&AppView]) -> Reply {
    check_unlocked(call, apps.iter().copied())?;
    for app in apps {
        call.service
            .stop_job(
                &call.principal,
                StopQuery { wait: Some(false) },
                app.app.job.to_string(),
                Ack::Replicated,
            )
            .await?;
    }
    // Of several deployments, the reply names the one that is likely to end last.
    let deletions = call.deletions().await?;
    let own =
        deletions.iter().filter(|deletion| apps.iter().any(|app| app.app.job == deletion.job));
    let slowest = own.max_by_key(|deletion| deletion.is_unreachable).map(|deletion| deletion.job);
    let mut result = finished_result();
    if let Some(job) = slowest.or(apps.last().map(|app| app.app.job)) {
        result["deploymentId"] = view::deletion_id(job).into();
    }
    ok(result)
}

pub(super) async fn cancel(call: &Call, all: &Snapshot, id: &str) -> Reply {
    let deletions = call.deletions().await?;
    if let Some(deletion) = deletions.iter().find(|other| view::deletion_id(other.job) == id) {
        if call.flag("force") != Some(true) {
            let why = "a deletion cannot be rolled back; use force=true to stop waiting for it";
            return Err(Refusal::new(StatusCode::CONFLICT, why));
        }
        call.finished.note(deletion.job, deletion.generation, true);
        return Ok(StatusCode::ACCEPTED.into_response());
    }
    let app = all.apps.values().find(|it| it.is_deploying && it.deployment_id() == id);
    let app = app.ok_or_else(|| Refusal::missing("DeploymentPlan", id))?;
    if call.flag("force") == Some(true) {
        call.finished.note(app.app.job, app.generation, true);
        return Ok(StatusCode::ACCEPTED.into_response());
    }
    let Some((_, before)) = app.app.versions.iter().rev().nth(1) else {
        return delete(
            &Call { query: vec![("force".to_owned(), "true".to_owned())], ..call.clone() },
            &[app],
        )
        .await;
    };
    store(call, Some(app), restored(before)).await?;
    ok(call.snapshot().await?.app(&app.id)?.result())
}
