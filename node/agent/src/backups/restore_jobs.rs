//! Stages the jobs and objects of a backup for another cluster. They are stored in one commit.

use std::collections::BTreeMap;
use std::path::Path;

use data_encoding::BASE64;
use gossip_core::codec;
use gossip_core::constraint::Constraint;
use gossip_core::id::NodeId;
use gossip_core::spec::{JobSpec, Program};
use gossip_core::volume::anonymous_owner;
use starling_api::frameworks::document::KINDS;
use starling_api::frameworks::kubernetes::COMPLETIONS_ANNOTATION;
use starling_api::frameworks::kubernetes::applied::SPEC_LABEL;
use starling_api::volumes::backups::RestoreReport;
use starling_core::effect::JobEdit;

use super::inventory::paths::is_replaceable;
use super::inventory::restorable_kind;
use super::manifest::{Item, Job, Manifest, Source};
use super::node_map::NodeMap;
use super::{cause, failed};
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::objects::write::Write;
use crate::store::Commit;

/// Of the manifest's items, only those that were restored still have content.
pub(super) async fn stage(
    agent: &Agent,
    principal: &Principal,
    (manifest, nodes): (&Manifest, &NodeMap),
    report: &mut RestoreReport,
) -> Result<Commit, ServiceError> {
    let mut commit = Commit::default();
    // Documents refer to nodes and jobs by id.
    let jobs = manifest
        .jobs
        .iter()
        .filter(|job| job.last != job.origin)
        .map(|job| (job.last.to_string(), job.origin.to_string()));
    let ids = Vec::from_iter(jobs);
    let rename = |text: String| {
        ids.iter().fold(nodes.rename(manifest, &text), |text, (old, new)| text.replace(old, new))
    };
    for (mut name, value) in manifest.objects.iter().cloned() {
        let kind = restorable_kind(&name)
            .ok_or_else(|| failed(format!("this version cannot restore {name}")))?;
        let mut value = BASE64.decode(value.as_bytes()).map_err(failed)?;
        if let Some(text) = codec::from_cbor(&value).ok().filter(|_| KINDS.contains(&kind)) {
            name.name = rename(name.name);
            value = codec::to_cbor(&rename(with_outcome(manifest, text))).map_err(failed)?;
        }
        Write::of(agent, kind, name).await?.stage(Some(value), &mut commit)?;
    }
    for job in &manifest.jobs {
        let (mut spec, name) = (adapt(manifest, nodes, job), job.spec.reference());
        let denial =
            crate::jobs::grants::settle(agent, principal, None, &mut spec).await.err().map(cause);
        let obstacle = missing_data(manifest, job)
            .map(|data| format!("{data} was not restored"))
            .or(denial)
            .or_else(|| {
                (spec.runs_once() && spec.schedule.is_none() && !job.is_over)
                    .then(|| "it must not run twice".to_owned())
            });
        let is_stopped = job.is_over || obstacle.is_some();
        report.notices.extend(obstacle.map(|why| {
            format!("{name} is stopped, because {why}; resolve that before `starling start {name}`")
        }));
        if !is_stopped
            && !nodes
                .cards
                .iter()
                .any(|(node, card)| spec.groups.iter().all(|group| group.may_be_on(node, card)))
        {
            report.notices.push(format!("{name} waits, because no node meets its constraints"));
        }
        let (job, spec) = (job.origin, spec.into());
        commit.edit(if is_stopped {
            JobEdit::SubmitStopped { job, spec }
        } else {
            JobEdit::Submit { job, spec }
        });
        report.stopped.extend(is_stopped.then(|| name.clone()));
        report.jobs.push(name);
    }
    Ok(commit)
}

/// A job that had succeeded is restored as stopped, which Kubernetes would report as a failure.
fn with_outcome(manifest: &Manifest, document: String) -> String {
    let marked = || {
        let mut object: serde_json::Value = serde_json::from_str(&document).ok()?;
        let uid = object["metadata"]["uid"].as_str().filter(|_| object["kind"] == "Job")?;
        let job = manifest.jobs.iter().find(|job| job.spec.document_id() == Some(uid))?;
        object["metadata"]["annotations"][COMPLETIONS_ANNOTATION] =
            job.completions?.to_string().into();
        Some(object.to_string())
    };
    marked().unwrap_or(document)
}

fn adapt(manifest: &Manifest, nodes: &NodeMap, job: &Job) -> JobSpec {
    let mut spec = job.spec.as_asked();
    crate::jobs::take(&mut spec, None);
    spec.set_versions(|_| None);
    (spec.update.canaries, spec.update.went_back) = (None, None);
    // A job that had ended is restored as stopped, and would be awaited for good.
    spec.after.retain(|name| {
        manifest.jobs.iter().any(|other| {
            !other.is_over && other.spec.name == *name && other.spec.namespace == job.spec.namespace
        })
    });
    spec.tasks_mut().for_each(|task| task.attached = false);
    relocate(manifest, nodes, job, &mut spec);
    spec
}

/// Ties a job to the successors of its nodes.
pub(super) fn relocate(manifest: &Manifest, nodes: &NodeMap, job: &Job, spec: &mut JobSpec) {
    spec.labels
        .entry(SPEC_LABEL.to_owned())
        .and_modify(|applied| *applied = nodes.rename(manifest, applied));
    for group in &mut spec.groups {
        for constraint in &mut group.constraints {
            *constraint =
                nodes.constraint(manifest, constraint).unwrap_or_else(|| constraint.clone());
        }
        group.prefers = group.prefers.map(|old| nodes.get(&old));
        group.source_node = group.source_node.map(|old| nodes.get(&old));
        // The new cluster has no history that would lead it to its directories.
        if let [home] = Vec::from_iter(&job.nodes)[..]
            && group.pinned_node().is_none()
            && !spec.global
            && job.spec.binds().any(|(path, _)| covering(manifest, job, path).next().is_some())
        {
            group.constraints.push(Constraint::on(nodes.get(home)));
        }
    }
    for task in spec.tasks_mut() {
        if let Program::Container(container) = &mut task.run {
            // Where a path was not restored, its shipped copy serves until the next `up`.
            if let Some(live) = container.live_paths.as_mut().filter(|live| {
                manifest.nodes.contains_key(&live.node) || !nodes.cards.contains_key(&live.node)
            }) {
                live.sources.retain(|_, path| is_restored(manifest, live.node, path));
                live.node = nodes.get(&live.node);
            }
            container.live_paths.take_if(|live| live.sources.is_empty());
        }
    }
}

fn is_restored(manifest: &Manifest, node: NodeId, wanted: &str) -> bool {
    let mut restored =
        manifest.items.iter().filter(|item| item.node == node && item.content().is_some());
    restored.any(|item| matches!(&item.source, Source::Path { path, .. } if Path::new(wanted).starts_with(path)))
}

fn covering<'a>(manifest: &'a Manifest, job: &Job, bound: &str) -> impl Iterator<Item = &'a Item> {
    manifest.items.iter().filter(move |item| job.nodes.contains(&item.node) && matches!(&item.source, Source::Path { path, .. } if Path::new(bound).starts_with(path)))
}

fn missing_data(manifest: &Manifest, job: &Job) -> Option<String> {
    let is_used = |item: &&Item| match &item.source {
        Source::Volume { copy, .. } => {
            anonymous_owner(&copy.name) == Some(job.origin)
                || (copy.namespaces.contains(&job.spec.namespace)
                    && job
                        .spec
                        .groups
                        .iter()
                        .flat_map(|group| group.volumes())
                        .any(|(name, _)| copy.answers_to(name)))
        }
        _ => false,
    };
    let volume = manifest
        .items
        .iter()
        .filter(is_used)
        .find(|item| item.content().is_none())
        .map(|item| item.source.to_string())
        .or_else(|| job.spec.has_unrecorded_volumes().then(|| "an anonymous volume".to_owned()));
    volume.or_else(|| missing_path(manifest, job))
}

pub(super) fn missing_path(manifest: &Manifest, job: &Job) -> Option<String> {
    let is_missing = |(path, is_written): &(&str, bool)| {
        // A path can be saved both alone and as part of another. The innermost item decides.
        let mut items = Vec::from_iter(covering(manifest, job, path));
        items.sort_by_key(|item| item.source.name().len());
        let by_node =
            BTreeMap::from_iter(items.iter().map(|item| (item.node, item.content().is_none())));
        by_node.into_values().max().unwrap_or_else(|| !is_replaceable(path, *is_written))
    };
    job.spec.binds().find(is_missing).map(|(path, _)| path.to_owned())
}
