//! Decides which node a job's host paths refer to, and refuses an update that needs a path which its
//! nodes lack.
//!
//! Bids do not cover paths, so the old replica would stop before a node found that out. A node that
//! does not answer counts as having them.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use futures::future::join_all;
use gossip_core::container::{MountSpec, RootSpec};
use gossip_core::fact::NodeCard;
use gossip_core::id::{JobId, NodeId};
use gossip_core::spec::{GroupSpec, JobSpec};
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_core::Core;

use super::JobManager;
use crate::error::ServiceError;
use crate::host::launch::request::is_empty_and_local;
use crate::peer;
use crate::peer::http::decode_reply;

pub(crate) const PATH: &str = "/v1/local/host-paths";

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Sets the source nodes of a spec. `old` is the job that it updates or continues.
pub(super) async fn settle(
    manager: &JobManager,
    old: Option<(JobId, &JobSpec)>,
    spec: &mut JobSpec,
) -> Result<(), ServiceError> {
    for at in 0..spec.groups.len() {
        let mut node = None;
        if spec.needs_source_node(&spec.groups[at]) {
            let (new, old) = (spec.clone(), old.map(|(job, old)| (job, old.clone())));
            let choose = move |core: &Core, _| {
                let old = old.as_ref().map(|(job, old)| (*job, old));
                source_node(core, old, &new, &new.groups[at])
            };
            node = manager.agent.store.look(choose).await?;
        }
        let group = &mut spec.groups[at];
        group.source_node = node;
        if let Some(before) = old.and_then(|(_, old)| old.group(&group.name)) {
            group.sources_without_data.clone_from(&before.sources_without_data);
        } else if node == Some(manager.agent.facts.node) && group.selects_nodes() {
            for path in Vec::from_iter(group.host_paths().map(str::to_owned)) {
                if is_empty_and_local(&path).await {
                    group.sources_without_data.insert(path);
                }
            }
        }
    }
    Ok(())
}

/// This node, unless the group already has data elsewhere. `None` leaves each replica where it is.
fn source_node(
    core: &Core,
    old: Option<(JobId, &JobSpec)>,
    spec: &JobSpec,
    group: &GroupSpec,
) -> Option<NodeId> {
    // A dispatch or a rollback brings its own. A spec from another cluster names no member.
    let given = group.source_node.filter(|node| core.state().node(node).is_some());
    let first = given.or(Some(core.me()));
    let Some((job, old, before)) =
        old.and_then(|(job, old)| Some((job, old, old.group(&group.name)?)))
    else {
        return first;
    };
    let becomes_tied = spec.is_tied_by_paths(group) && !old.is_tied_by_paths(before);
    if old.needs_source_node(before) && !becomes_tied {
        return before.source_node;
    }
    if !before.has_node_paths() && !before.keeps_files() && before.volumes().next().is_none() {
        return first;
    }
    match Vec::from_iter(core.used_nodes(job, before))[..] {
        [] => before.pinned_node().or(before.source_node).or(first),
        [only] => Some(only),
        _ => None,
    }
}

/// Makes a copy of a job's spec refer to the same paths as that job.
pub(crate) fn inherit(core: &Core, job: JobId, copy: &mut JobSpec) {
    let Some((_, original)) = core.state().spec_of(&job) else { return };
    for group in &mut copy.groups {
        let Some(before) = original.group(&group.name).filter(|old| old.has_node_paths()) else {
            continue;
        };
        group.source_node = before.source_node.or_else(|| core.used_nodes(job, before).pop_first());
    }
}

/// The paths that no node creates.
fn required(group: &GroupSpec) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for container in group.tasks.iter().filter_map(|task| task.run.container()) {
        if let RootSpec::Path(root) = &container.root {
            all.insert(root.clone());
        }
        all.extend(container.devices.iter().map(|device| device.source.clone()));
        all.extend(container.mounts.iter().filter_map(|mount| match mount {
            MountSpec::Bind { source, options, .. } if options.must_exist => Some(source.clone()),
            _ => None,
        }));
    }
    all.retain(|path| path.starts_with('/'));
    all
}

/// The first of these paths that this host lacks.
pub(crate) async fn local(Json(paths): Json<BTreeSet<String>>) -> Json<Option<String>> {
    for path in paths {
        if tokio::fs::try_exists(&path).await.is_ok_and(|exists| !exists) {
            return Json(Some(path));
        }
    }
    Json(None)
}

pub(crate) async fn lacking(
    manager: &JobManager,
    node: NodeId,
    paths: &BTreeSet<String>,
) -> Option<String> {
    if node == manager.agent.facts.node {
        return local(Json(paths.clone())).await.0;
    }
    let (status, body) =
        tokio::time::timeout(ANSWER_WITHIN, peer::tell(&manager.agent, node, PATH, paths))
            .await
            .ok()?
            .ok()?;
    decode_reply(status, &body).ok()?
}

/// A node that may run the new version of a group.
struct Candidate {
    node: NodeId,
    name: String,
    is_holder: bool,
}

/// The nodes that may run the new version. None if no replica is at stake.
fn candidates(core: &Core, job: JobId, group: &GroupSpec) -> Vec<Candidate> {
    let holders: BTreeSet<_> =
        core.state().claims_in(job, &group.name).map(|(node, _)| node).collect();
    let eligible = core.state().nodes().filter(|(node, card)| {
        !holders.is_empty()
            && !core.is_lost(node)
            && group.may_be_on(node, card)
            && (card.trusts_jobs || group.needs_trust(node).is_none())
    });
    let describe = |(node, card): (&NodeId, &NodeCard)| Candidate {
        node: *node,
        name: card.name.clone(),
        is_holder: holders.contains(node),
    };
    eligible.map(describe).collect()
}

/// The bind sources that an update brings into use, and that only the submitting node would create.
fn unproven(spec: &JobSpec, before: &GroupSpec, group: &GroupSpec) -> BTreeSet<String> {
    let may_move = before.constraints != group.constraints;
    let is_unproven = |path: &&str| {
        let is_old = before.host_paths().any(|old| old == *path);
        if group.sources_to_create.contains(*path) {
            is_old && may_move && group.pinned_node().is_none()
        } else {
            !is_old || may_move
        }
    };
    let paths = group.host_paths().filter(|_| spec.needs_source_node(group)).filter(is_unproven);
    paths.map(str::to_owned).collect()
}

pub(super) async fn check(
    manager: &JobManager,
    (job, old): (JobId, &JobSpec),
    spec: &JobSpec,
) -> Result<(), ServiceError> {
    let me = manager.agent.facts.node;
    for group in &spec.groups {
        let Some(before) = old.group(&group.name) else { continue };
        let here = &required(group) - &required(before);
        let elsewhere = &here | &unproven(spec, before, group);
        if elsewhere.is_empty() {
            continue;
        }
        let copy = group.clone();
        let mut nodes =
            manager.agent.store.look(move |core, _| candidates(core, job, &copy)).await?;
        let is_tied = spec.is_tied_by_paths(group);
        let stays = (is_tied || (before.keeps_files() && group.keeps_files()))
            && nodes.iter().any(|candidate| candidate.is_holder);
        nodes.retain(|candidate| candidate.is_holder || !stays);
        let (here, elsewhere) = (&here, &elsewhere);
        let answers = nodes.iter().map(|Candidate { node, name, is_holder }| async move {
            let creates = *node == me
                && (is_tied || *is_holder)
                && group.source_node.is_none_or(|source| source == me);
            let path = lacking(manager, *node, if creates { here } else { elsewhere }).await?;
            Some(format!("{name} has no {path}"))
        });
        let failures: Vec<_> = join_all(answers).await.into_iter().flatten().collect();
        if !failures.is_empty() && (stays || failures.len() == nodes.len()) {
            let message = format!("{} was not updated, and keeps running", spec.reference());
            let complaint =
                Complaint::new("no_such_path", message).because(few(failures).join("; "));
            return Err(ServiceError::conflict(
                complaint.hint("create the path there, or correct it"),
            ));
        }
    }
    Ok(())
}
