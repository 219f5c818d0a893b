//! A replica's writable layer and anonymous volumes: their names and their lifetime.
//!
//! Both belong to the job's origin, so they survive `stop` and `start`. The layer is replaced when
//! the task changes or is recreated. Volumes are never deleted before the job is removed.

use std::collections::BTreeSet;

use gossip_core::codec;
use gossip_core::container::{RootSpec, normalize_path};
use gossip_core::id::{ContentHash, JobId};
use gossip_core::slot::GroupName;
use gossip_core::spec::TaskSpec;
use runtime::image::ImageConfig;
use runtime::{Access, Changes, Layer, Mount, Place, TaskId};
use starling_core::Core;
use starling_core::effect::Launch;

use super::naming;

/// What the cluster state says about the storage of one task.
#[derive(Debug, Default)]
pub(crate) struct Storage {
    owner: String,
    replica: String,
    /// None where the layer ends with the task.
    revision: Option<TaskId>,
    /// The replica's last tasks on this node. Format 20 agents kept the layer in a task's directory.
    previous: Vec<TaskId>,
    /// Whether that task ran the same revision.
    is_continued: bool,
    /// Whether the replica ran on another node before.
    pub(crate) has_moved: bool,
    /// Whether its anonymous volumes are listed and can be moved. Arrays have too many.
    pub(crate) is_listed: bool,
}

impl Storage {
    pub(crate) fn of(core: &Core, launch: &Launch, (sidecar, start): (Option<&str>, u32)) -> Self {
        if launch.task.run.container().is_none() && launch.task.mounts().is_empty() {
            return Self::default();
        }
        let (state, me, slot) = (core.state(), core.me(), &launch.id.slot);
        let last = state.last_run(slot);
        let last_here = last.filter(|(node, _)| *node == me).map(|(_, outcome)| outcome);
        let restarted =
            start.checked_sub(1).and_then(|before| naming::part_id(&launch.id, sidecar, before));
        let replaced = last_here
            .and_then(|it| naming::task_name((it.epoch.tender, slot.index), sidecar, it.restarts));
        let previous = restarted.into_iter().chain(replaced).collect();
        // A global job's slots are renumbered when a node leaves.
        let is_global = state.spec_of(&slot.job).is_some_and(|(_, spec)| spec.global);
        let index = if is_global { 0 } else { slot.index };
        let is_at_home = state.spec_of(&slot.job).is_some_and(|(_, spec)| {
            spec.project().is_some()
                && spec.groups.iter().all(|group| group.pinned_node().is_some())
        });
        // Unlike `claims`, this includes the claim of a removed node.
        let elsewhere = state
            .ranks(slot)
            .any(|rank| rank.node != me && state.outcomes(slot).all(|(of, _)| *of != rank));
        Self {
            owner: launch.origin.to_string(),
            is_listed: !(is_global || (launch.is_batch && launch.count > 1))
                && state.spec(&launch.generation.spec).is_some_and(|spec| !spec.remove),
            replica: replica(&slot.group, index, sidecar),
            revision: revision(launch),
            previous,
            is_continued: start > 0 || last_here.is_some_and(|it| it.slot.job != slot.job),
            has_moved: !is_global
                && !is_at_home
                && (elsewhere || last.is_some_and(|(node, _)| node != me)),
        }
    }

    /// Adds the layer and the image's volumes to a launch. Returns the names of its anonymous ones.
    pub(crate) fn apply(
        self,
        request: &mut runtime::Launch,
        task: &TaskSpec,
        image: &ImageConfig,
    ) -> Vec<String> {
        let declared = image_volumes(task, image);
        let mut anonymous: Vec<_> = declared.iter().map(|target| self.name(target)).collect();
        for (wanted, mount) in task.mounts().iter().zip(request.place.mounts_mut()) {
            let Mount::Volume { name, .. } = mount else { continue };
            if wanted.is_anonymous() {
                *name = self.name(&normalize_path(wanted.target()));
                anonymous.push(name.clone());
            }
        }
        let Place::Container(container) = &mut request.place else { return anonymous };
        container.mounts.extend(declared.iter().map(|target| Mount::Volume {
            name: self.name(target),
            target: target.into(),
            access: Access::Write,
        }));
        let name = self.name("").parse().ok().filter(|_| container.changes == Changes::Disk);
        // An inherited layer holds the data that now moves into the image's volumes.
        let inherit =
            if self.is_continued || !declared.is_empty() { self.previous } else { Vec::new() };
        container.layer =
            name.zip(self.revision).map(|(name, revision)| Layer { name, revision, inherit });
        anonymous
    }

    fn name(&self, target: &str) -> String {
        format!("{}-{}", self.owner, short_hash(format!("{} {target}", self.replica).as_bytes()))
    }
}

fn replica(group: &GroupName, index: u32, sidecar: Option<&str>) -> String {
    format!("{group} {index} {}", sidecar.unwrap_or_default())
}

/// The name of the anonymous volume that the main task of a replica mounts at `target`.
pub fn anonymous_volume(origin: JobId, (group, index): (&GroupName, u32), target: &str) -> String {
    let (owner, replica) = (origin.to_string(), replica(group, index, None));
    Storage { owner, replica, ..Storage::default() }.name(&normalize_path(target))
}

/// The volumes that an image declares and that none of the task's mounts replaces.
pub fn image_volumes(task: &TaskSpec, image: &ImageConfig) -> BTreeSet<String> {
    let is_kernels =
        |path: &str| matches!(path.split('/').nth(1), Some("" | "proc" | "sys" | "dev"));
    let is_open = |path: &str| {
        task.run.container().is_some_and(|it| !it.has_mount_at(path))
            && task.pod.as_ref().is_none_or(|pod| {
                pod.role != gossip_core::pod::Role::Sandbox
                    && pod.files.iter().all(|mount| mount.target != path)
            })
    };
    image
        .volumes
        .iter()
        .map(|it| normalize_path(it))
        .filter(|it| is_open(it) && !is_kernels(it))
        .collect()
}

/// Changes with what the container runs. Tasks of an array that never restart have none: their
/// layers would pile up by the thousand. Each start of a pod's container or of a Marathon
/// task is clean.
fn revision(launch: &Launch) -> Option<TaskId> {
    let task = &launch.task;
    if task.pod.is_some()
        || task.marathon.is_some()
        || (launch.is_batch && launch.count > 1 && task.restart.is_none())
    {
        return None;
    }
    let it = task.run.container()?;
    let root = match &it.root {
        RootSpec::Image(image) => image.local_id()?.to_string(),
        RootSpec::Path(path) => path.clone(),
    };
    // The node adds these for the ports and resources that it assigns.
    let env: Vec<_> = task.env.iter().filter(|(name, _)| !name.starts_with("STARLING_")).collect();
    let content = (root, &it.entrypoint, &it.argv, &it.user, env, launch.forced_updates);
    short_hash(&codec::to_cbor(&content).ok()?).parse().ok()
}

fn short_hash(bytes: &[u8]) -> String {
    ContentHash::of(bytes).to_string().chars().take(32).collect()
}
