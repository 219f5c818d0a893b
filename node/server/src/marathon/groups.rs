//! Reads, writes, scales and deletes groups. A group exists if it was stored or contains an app.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use serde_json::{Value, json};
use starling_api::frameworks::json::Field;
use starling_api::frameworks::marathon::groups::{Groups, Tree, id_of, is_within};
use starling_api::frameworks::marathon::{absolute_id, parent};

use super::view::{AppView, Snapshot};
use super::{Call, Refusal, Reply, apps, ok};

fn ids<'a>(all: &'a Snapshot, stored: &'a Groups) -> BTreeSet<&'a str> {
    let leaves =
        stored.keys().map(String::as_str).chain(all.apps.keys().map(|id| parent(id))).chain(["/"]);
    leaves
        .flat_map(|id| std::iter::successors(Some(id), |it| (*it != "/").then(|| parent(it))))
        .collect()
}

fn apps_in<'a>(all: &'a Snapshot, group: &str) -> Vec<&'a AppView> {
    all.apps.values().filter(|it| is_within(parent(&it.id), group)).collect()
}

/// The stored groups, if the one with this id exists.
async fn find(call: &Call, all: &Snapshot, id: &str) -> Result<Groups, Refusal> {
    let stored = call.service.list_groups(&call.principal).await?;
    if ids(all, &stored).contains(id) { Ok(stored) } else { Err(Refusal::missing("Group", id)) }
}

pub(super) async fn get(call: &Call, all: &Snapshot, id: &str) -> Reply {
    let stored = find(call, all, id).await?;
    ok(describe(all, (&stored, &ids(all, &stored)), id))
}

fn describe(all: &Snapshot, (stored, ids): (&Groups, &BTreeSet<&str>), id: &str) -> Value {
    let apps =
        all.apps.values().filter(|it| parent(&it.id) == id).map(|it| all.describe(it, false));
    let groups = ids
        .iter()
        .filter(|it| **it != id && parent(it) == id)
        .map(|it| describe(all, (stored, ids), it));
    json!({
        "id": id, "apps": apps.collect::<Vec<_>>(), "groups": groups.collect::<Vec<_>>(),
        "dependencies": stored.get(id).cloned().unwrap_or_default(),
        "version": apps_in(all, id).into_iter().map(AppView::current_version).max(),
    })
}

pub(super) async fn write(call: &Call, all: &Snapshot, base: &str, is_new: bool) -> Reply {
    let body = call.json()?;
    let group = Field::root(&body);
    if let Some(factor) = group.amount("scaleBy", 1000)? {
        group.allow(&["id", "scaleBy"])?;
        find(call, all, base).await?;
        let scaled = |app: &AppView| {
            factor
                .saturating_mul(app.instances().into())
                .div_ceil(1000)
                .try_into()
                .unwrap_or(u32::MAX)
        };
        return ok(apps::scale(
            call,
            all,
            apps_in(all, base).into_iter().map(|app| (app, scaled(app))).collect(),
        )
        .await?);
    }
    let given = group.text("id")?.filter(|_| is_new || base == "/");
    let id = given.map_or(Ok(base.to_owned()), |it| absolute_id(it, base))?;
    let (has_apps, has_groups) = (group.get("apps")?.is_set(), group.get("groups")?.is_set());
    if group.get("version")?.is_set() && !has_apps && !has_groups {
        return Err(group
            .get("version")?
            .invalid("groups have no versions; roll back each app")
            .into());
    }
    let mut stored = call.service.list_groups(&call.principal).await?;
    if is_new && id != "/" && ids(all, &stored).contains(id.as_str()) {
        return Err(Refusal::new(
            StatusCode::CONFLICT,
            format!("Group {id} is already created. Use PUT to change this group."),
        ));
    }
    let mut tree = Tree::default();
    tree.add(&group, &id, &all.agents)?;

    // A PUT replaces the lists that it has.
    let is_replaced = |inner: &str| {
        !is_new && is_within(inner, &id) && if inner == id { has_apps } else { has_groups }
    };
    let dropped: Vec<_> = all
        .apps
        .values()
        .filter(|it| is_replaced(parent(&it.id)) && tree.apps.iter().all(|new| id_of(new) != it.id))
        .collect();
    let gone: Vec<_> =
        stored.extract_if(.., |it, _| is_replaced(it) && !tree.groups.contains_key(it)).collect();
    apps::check_unlocked(call, dropped.iter().copied())?;
    stored.extend(tree.groups.clone());
    let reply = apps::deploy(call, all, tree.apps, &stored).await?;
    apps::delete(call, &dropped).await?;
    let changes = gone
        .into_iter()
        .map(|it| (it.0, None))
        .chain(tree.groups.into_iter().map(|it| (it.0, Some(it.1))));
    for (id, dependencies) in changes {
        call.service.set_group(&call.principal, &id, dependencies).await?;
    }
    Ok((if is_new { StatusCode::CREATED } else { StatusCode::OK }, Json(reply)).into_response())
}

pub(super) async fn delete(call: &Call, all: &Snapshot, id: &str) -> Reply {
    let stored = find(call, all, id).await?;
    let reply = apps::delete(call, &apps_in(all, id)).await?;
    for inner in stored.keys().filter(|it| is_within(it, id)) {
        call.service.set_group(&call.principal, inner, None).await?;
    }
    Ok(reply)
}
