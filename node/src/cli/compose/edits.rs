//! Delivers the edits of this checkout to the volumes that stand for its paths.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use gossip_core::container::normalize_path;
use runtime::volume::edits::{Checkout, History, Report, Scan, TRASH_DAYS};
use starling_agent::host::checkout;
use starling_api::file::compose::Stack;
use starling_api::file::storage::{Reservation, volume_name};
use starling_api::text::few;
use starling_api::types::Complaint;

use super::deployment::Deployment;
use super::local::upload;
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::{Client, Patience, parse};

#[derive(Args, Clone, Debug, Default)]
pub(super) struct EditArgs {
    /// Deliver this file or directory of the checkout even if a task may have written there
    #[arg(long, value_name = "PATH", value_parser = existing_path)]
    overwrite: Vec<PathBuf>,
}

fn existing_path(text: &str) -> std::io::Result<PathBuf> {
    Path::new(text).symlink_metadata().and_then(|_| absolute_path(text))
}

pub(super) fn absolute_path(text: &str) -> std::io::Result<PathBuf> {
    Ok(normalize_path(&std::path::absolute(text)?.to_string_lossy()).into())
}

/// The checkout's path for each path of a volume.
type Mounts = BTreeMap<String, PathBuf>;

/// The paths of a checkout that volumes stand for.
pub(super) struct Delivered {
    volumes: BTreeMap<String, Mounts>,
    copies: u8,
    stays_home: bool,
}

impl Delivered {
    pub(super) fn of(stack: &Stack) -> Self {
        let mut volumes = BTreeMap::<_, Mounts>::new();
        for mount in stack.jobs.iter().flat_map(|job| &job.local) {
            let Some((volume, path)) = mount.delivery.clone() else { continue };
            volumes.entry(volume).or_default().insert(path, mount.source.clone());
        }
        volumes
            .retain(|_, mounts| mounts.values().any(|source| source.try_exists().unwrap_or(true)));
        let mut groups = stack.jobs.iter().flat_map(|job| &job.spec.groups);
        let stays_home = groups.any(|group| group.depends_on_its_node());
        Self { volumes, copies: stack.copies.unwrap_or(1), stays_home }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }
}

struct Delivery {
    volume: String,
    route: String,
    mounts: Mounts,
    scan: Arc<Scan>,
}

fn list(paths: impl IntoIterator<Item = PathBuf>) -> String {
    few(paths.into_iter().map(|path| path.display().to_string()).collect()).join(", ")
}

pub(super) async fn send(
    route: &str,
    scan: Arc<Scan>,
    is_check: bool,
    client: &mut Client,
) -> Result<Report, Failed> {
    let route = format!("{route}?check={is_check}");
    parse(&upload(&route, move |output| scan.write(is_check, output), client).await?)
}

impl Delivery {
    fn names(&self, paths: &[String]) -> String {
        let local = |path: &String| {
            self.mounts.iter().rev().find_map(|(top, source)| {
                Some(source.join(Path::new(path).strip_prefix(top).ok()?))
            })
        };
        let all = paths.iter().filter_map(local).map(|path| path.components().collect());
        match paths.len() < Report::NAMES_MAX {
            true => list(all),
            false => format!("at least {} files, such as {}", paths.len(), list(all.take(5))),
        }
    }

    async fn send(&self, is_check: bool, client: &mut Client) -> Result<Report, Failed> {
        let report = send(&self.route, Arc::clone(&self.scan), is_check, client).await?;
        if report.conflicts.is_empty() {
            return Ok(report);
        }
        Err(Complaint::new("edit_conflict", "files of this checkout would replace or add to what a task may have written")
            .because(self.names(&report.conflicts))
            .hint("to keep the live data, undo your change or fetch the live file with `starling compose cp`; to deliver yours, run `up --overwrite PATH`, and first remove a live directory that is to become a file, or the reverse")
            .into())
    }
}

/// Edits that have no conflict, and are yet to be sent.
#[derive(Default)]
pub(super) struct Edits {
    all: Vec<Delivery>,
    /// Whether they write or delete a live file.
    pub(super) is_change: bool,
}

pub(super) async fn deliver(
    args: &EditArgs,
    deployment: &Deployment,
    paths: Delivered,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    find(args, deployment, paths, client, out).await?.deliver(client, out).await
}

/// A conflict in any volume fails it.
pub(super) async fn find(
    args: &EditArgs,
    deployment: &Deployment,
    Delivered { volumes, copies, stays_home }: Delivered,
    client: &mut Client,
    out: Output,
) -> Result<Edits, Failed> {
    let (mut all, mut is_change) = (Vec::new(), false);
    let is_delivered = |path: &&PathBuf| {
        volumes
            .values()
            .flat_map(Mounts::values)
            .any(|own| own.starts_with(path) || path.starts_with(own))
    };
    if let Some(path) = args.overwrite.iter().find(|path| !is_delivered(path)) {
        out.warn(&format!(
            "warning: --overwrite has no effect on {}, which no volume stands for",
            path.display()
        ));
    }
    for (volume, mounts) in volumes {
        let (route, is_project) = (
            deployment.volume_route(&volume) + "/edits",
            volume == volume_name(&deployment.view.summary.name),
        );
        let mut is_new = false;
        let history = match client.wait_for(&route).await {
            Err(failed) if is_project && failed.code() == Some("no_such_volume") => {
                is_new = true;
                History::default()
            }
            // It may be on an older node, or have a copy for each replica.
            Err(failed) if !is_project && failed.code() != Some("busy") => {
                out.warn(&format!("warning: changes to {} are not applied; see `starling volume inspect {volume}`", list(mounts.into_values())));
                continue;
            }
            answer => answer?.parse()?,
        };
        let is_home = deployment.is_in_home_directory(client).await?;
        let (own, forced) = (mounts.clone(), args.overwrite.clone());
        let id = deployment.origin.as_ref().and_then(|origin| checkout::id(&origin.checkout));
        let scan = move || {
            // Without Git's answer, a checkout deletes only the files that it has had itself.
            let commit = |path: &PathBuf| Some((path.clone(), checkout::commit(path).ok()??));
            let checkout =
                Checkout { id, is_home, commits: own.values().filter_map(commit).collect() };
            Scan::new(&history, &own, &forced, &checkout)
        };
        let scan = tokio::task::spawn_blocking(scan).await.map_err(std::io::Error::other).flatten();
        let scan = scan.map_err(|error| {
            let hint = match error.kind() {
                std::io::ErrorKind::FileTooLarge => "remove outdated data from this checkout, or put large directories into the image or a named volume",
                _ => "run this as their owner, or on a node",
            };
            Complaint::new("bad_file", "cannot read the project's files").because(error).hint(hint)
        })?;
        if !scan.emptied.is_empty() {
            return Err(Complaint::new("edit_conflict", "this checkout would delete all files that it has delivered to a directory")
                .because(format!("{} is empty", list(scan.emptied)))
                .hint("to delete the live files too, run `up --overwrite PATH`; to keep them, remove the empty directory")
                .into());
        }
        for (why, paths) in &scan.skipped {
            out.warn(&format!("warning: {} is not delivered: {why}", list(paths.clone())));
        }
        if is_project && !scan.is_empty() {
            let wanted =
                Reservation { copies, bytes: scan.bytes(), stays_home: stays_home && is_new };
            client
                .post(&format!("{}/volume", deployment.route), &wanted, Patience::Unlimited)
                .await?;
        }
        let volume = gossip_core::spec::reference(&deployment.view.summary.namespace, &volume);
        all.extend((!scan.is_empty()).then(|| Delivery {
            volume,
            route,
            mounts,
            scan: scan.into(),
        }));
    }
    for delivery in &all {
        let report = delivery.send(true, client).await?;
        is_change |= report.written > 0 || delivery.scan.removes_files();
    }
    Ok(Edits { all, is_change })
}

impl Edits {
    pub(super) async fn deliver(self, client: &mut Client, out: Output) -> Result<(), Failed> {
        for delivery in &self.all {
            let Report { written, replaced, differing, deleted, trash, kept, .. } =
                delivery.send(false, client).await?;
            if written > 0 {
                out.note(&format!("changed files delivered: {written}"));
            }
            if !replaced.is_empty() {
                out.note(&format!("replaced: {}", delivery.names(&replaced)));
            }
            if !deleted.is_empty() {
                out.note(&format!("deleted: {}", delivery.names(&deleted)));
            }
            if let Some(trash) = trash {
                let volume = &delivery.volume;
                out.note(&format!("for {TRASH_DAYS} days, `starling volume export {volume} | tar -x {trash}` fetches them"));
            }
            if !differing.is_empty() {
                out.warn(&format!(
                "warning: the live files differ from {}, and stay; --overwrite PATH replaces them",
                delivery.names(&differing)
            ));
            }
            if !kept.is_empty() {
                out.warn(&format!("warning: the running project still has {}, which this checkout lacks; that may be the only copy of a task's data. If it is not, delete it with `starling compose exec`", delivery.names(&kept)));
            }
        }
        Ok(())
    }
}
