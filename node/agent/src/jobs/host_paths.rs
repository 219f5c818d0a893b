//! Refuses an update that needs a host path which its nodes lack.
//!
//! Bids do not cover paths, so the old replica would stop before a node found that out. A node that
//! does not answer counts as having them.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use futures::future::join_all;
use gossip_core::container::{MountSpec, RootSpec};
use gossip_core::id::{JobId, NodeId};
use gossip_core::spec::{GroupSpec, JobSpec};
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_core::Core;

use super::JobManager;
use crate::error::ServiceError;
use crate::peer;
use crate::peer::http::decode_reply;

pub(crate) const PATH: &str = "/v1/local/host-paths";

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The paths that a node does not create.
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

/// The nodes that may run the new version. None if no replica is at stake.
fn candidates(core: &Core, job: JobId, group: &GroupSpec, stays: bool) -> Vec<(NodeId, String)> {
    let holders: BTreeSet<_> =
        core.state().claims_in(job, &group.name).map(|(node, _)| node).collect();
    let eligible = core.state().nodes().filter(|(node, card)| {
        (if stays { holders.contains(node) } else { !holders.is_empty() })
            && !core.is_lost(node)
            && group.may_be_on(node, card)
            && (card.trusts_jobs || group.needs_trust(node).is_none())
    });
    eligible.map(|(node, card)| (*node, card.name.clone())).collect()
}

pub(super) async fn check(
    manager: &JobManager,
    (job, old): (JobId, &JobSpec),
    spec: &JobSpec,
) -> Result<(), ServiceError> {
    for group in &spec.groups {
        let Some(before) = old.group(&group.name) else { continue };
        let paths = &required(group) - &required(before);
        if paths.is_empty() {
            continue;
        }
        let (stays, group) = (before.keeps_files() && group.keeps_files(), group.clone());
        let nodes =
            manager.agent.store.look(move |core, _| candidates(core, job, &group, stays)).await?;
        let paths = &paths;
        let answers = nodes.iter().map(|(node, name)| async move {
            let path = lacking(manager, *node, paths).await?;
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
