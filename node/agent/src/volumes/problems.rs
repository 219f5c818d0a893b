//! The problems of volumes.

use gossip_core::id::NodeId;
use gossip_core::spec::{DEFAULT_NAMESPACE, reference};
use starling_api::volumes::{CopyRole, CopyView};
use starling_core::Core;
use starling_core::problems::{Code, Condition, PLANNED_WORK};
use starling_core::promise::HEALED_WITHIN;
use starling_core::view::mirror_views::MirrorState;

use super::VolumeManager;
use crate::access::Principal;
use crate::error::Gone;
use crate::host::usage::{FILLING_PERCENT, Space};

/// A copy that was removed, and whose data waits for members to confirm that.
pub(super) struct Retired {
    pub(super) name: (String, String),
    pub(super) holder: NodeId,
    pub(super) id: u64,
    pub(super) notice: String,
}

pub(super) fn retired(core: &Core) -> Vec<Retired> {
    let mut all = Vec::new();
    for (holder, card) in core.state().nodes() {
        for copy in card.volumes.values().filter(|copy| !copy.unconfirmed.is_empty()) {
            let namespace = copy.namespaces.first().map_or(DEFAULT_NAMESPACE, String::as_str);
            let awaited: Vec<_> =
                copy.unconfirmed.iter().map(|node| core.node_name(node)).collect();
            let (volume, awaited) = (reference(namespace, &copy.name), awaited.join(", "));
            let notice = format!(
                "the data of the removed volume {volume} stays on {} until {awaited} can confirm \
                 that it is unused; `starling volume rm --force {volume}` deletes it now",
                card.name
            );
            let name = (namespace.to_owned(), copy.name.clone());
            all.push(Retired { name, holder: *holder, id: copy.id, notice });
        }
    }
    all
}

pub(crate) fn conditions(core: &Core) -> Vec<Condition> {
    let mut all = Vec::new();
    for volume in core.volume_views() {
        let name = volume.reference();
        let hint = format!("see `starling volume inspect {name}`");
        let of = |code, warning| {
            Condition::of_warning(code, &name, warning, &hint)
                .in_namespace(&volume.namespace)
                .in_project(starling_api::file::storage::project_of(&volume.name))
        };
        let missing = volume.copies.iter().filter(|copy| copy.state == CopyRole::Missing);
        all.extend(missing.filter_map(|copy| {
            Some(of(Code::VolumeMissing, copy.error.clone()?).on_node(&copy.node))
        }));
        // It takes time to fetch an image, to sync a new copy, and for a drain to move one.
        let awaits_image = volume.replication.as_ref().is_some_and(|it| it.awaits_image);
        let is_planned = awaits_image
            || volume.copies.iter().any(|copy| {
                copy.mirror.as_ref().is_some_and(|mirror| mirror.state == MirrorState::Syncing)
                    || core.state().node(&copy.node_id).is_some_and(|card| card.cordoned)
            });
        for warning in volume.replication.iter().flat_map(|replication| &replication.problems) {
            let voters = volume.replication.iter().flat_map(|replication| &replication.voters);
            let nodes = volume.copies.iter().map(|copy| &copy.node_id).chain(voters);
            let degraded = of(Code::VolumeDegraded, warning.clone())
                .due_to(nodes.map(|node| core.node_name(node)).collect());
            all.push(if is_planned { degraded.after(PLANNED_WORK) } else { degraded });
        }
        if volume.split {
            let needed = volume.copies.iter().filter(|copy| copy.is_needed());
            let nodes: Vec<_> = needed.map(|copy| copy.node.as_str()).collect();
            let warning = format!(
                "volume {name} is split: its copies on {} hold different data; save each with \
                 `starling volume export {name} --node NODE`, stop its tasks, and delete all but \
                 one with `starling volume rm {name} --node NODE`",
                nodes.join(", ")
            );
            all.push(of(Code::VolumeSplit, warning));
        }
        let is_in_use =
            |copy: &&CopyView| copy.reachable && volume.diverged_use(core.state(), copy).is_some();
        for CopyView { node, .. } in volume.copies.iter().filter(is_in_use) {
            let warning = format!(
                "a task on {node} uses a diverged copy of volume {name}, which other tasks and \
                 backups do not see; stop it, save the copy with `starling volume export {name} \
                 --node {node}`, and delete it with `starling volume rm {name} --node {node}`"
            );
            all.push(of(Code::VolumeSplit, warning).after(HEALED_WITHIN));
        }
    }
    all
}

/// The notices about removed volumes whose data is still there.
pub(crate) fn retired_notices(core: &Core, caller: &Principal) -> Vec<String> {
    let volumes = std::cell::LazyCell::new(|| core.volume_views());
    // The advice would delete a new volume of the same name.
    let is_reused = |(namespace, name): &(String, String)| {
        volumes.iter().any(|volume| volume.namespace == *namespace && volume.name == *name)
    };
    let visible = |copy: &Retired| caller.sees(&copy.name.0) && !is_reused(&copy.name);
    retired(core).into_iter().filter(visible).map(|copy| copy.notice).collect()
}

/// One or two bad blocks also occur on a sound disk.
const FAILING_FROM_REPAIRS: u64 = 3;

/// The device of the file system that contains the path.
fn device_of(path: &std::path::Path) -> Option<String> {
    let (path, mounts) = (path.canonicalize().ok()?, std::fs::read_to_string("/proc/mounts").ok()?);
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        fields.next().zip(fields.next()).filter(|(_, point)| path.starts_with(point))
    });
    mounts.max_by_key(|(_, point)| point.len()).map(|(device, _)| device.to_owned())
}

impl VolumeManager {
    pub(crate) fn failing_disk(&self) -> Option<Condition> {
        let (blocks, node) = (self.mirrors.repaired_blocks(), &self.agent.facts.name);
        (blocks >= FAILING_FROM_REPAIRS).then(|| {
            let directory = self.agent.runtime.directory().join("mirrors");
            let disk = device_of(&directory).unwrap_or_else(|| directory.display().to_string());
            let cause = format!(
                "disk {disk} of {node} has damaged {blocks} blocks of replicated volumes, which were repaired"
            );
            let hint = format!("run `starling node drain {node} --move-volumes`, and replace the disk");
            Condition::new(Code::DiskFailing, node, cause, hint)
        })
    }

    /// The replicated volumes that are mounted on this node and nearly full.
    pub(crate) async fn filling(&self) -> Result<Vec<Condition>, Gone> {
        let is_filling = |space: &Space| space.percent_used >= FILLING_PERCENT || space.is_full();
        let full = self.mirrors.mounted().filter(|(_, space)| is_filling(space));
        let full =
            Vec::from_iter(full.map(|(id, space)| (id, space, self.mirrors.fullest_node(id))));
        if full.is_empty() {
            return Ok(Vec::new());
        }
        let describe = move |core: &Core, _| {
            let filling = |(id, space, fullest): (u64, Space, Option<gossip_core::id::NodeId>)| {
                let mirror = core.state().mirror(id)?;
                let name = reference(&mirror.namespace, &mirror.name);
                let cause = format!("volume {name} is {}% full", space.percent_used);
                let is_at_quota = core
                    .mirror_allowance(mirror)
                    .is_some_and(|most| most / 10 * 8 <= core.mirror_size(mirror));
                let hint = match fullest {
                    Some(_) if is_at_quota => format!(
                        "delete files, or raise the limit with `starling quota set {} --volume-size SIZE`",
                        mirror.namespace
                    ),
                    Some(node) => {
                        format!("delete files, or free disk space on {}", core.node_name(&node))
                    }
                    None => format!("grow it with `starling volume update {name} --size SIZE`"),
                };
                Some(
                    Condition::new(Code::VolumeFilling, &name, cause, hint)
                        .in_namespace(&mirror.namespace),
                )
            };
            full.into_iter().filter_map(filling).collect()
        };
        self.agent.store.look(describe).await
    }
}
