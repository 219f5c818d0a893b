//! Which of this node's copies must move together, and whether a node can take them.

use std::collections::BTreeSet;

use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::resource_set::volume_names;
use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::{CONTAINER_LABEL, JobSpec};
use gossip_core::state::State;
use gossip_core::volume::{CopyState, Creator, VolumeCopy};

use super::copies::{self, Volume};
use super::host_paths;
use crate::cluster::Cluster;
use crate::policy::{feasibility, job_status};
use crate::view::View;

/// A slot of a job, with the ids of the copies that it uses on this node.
pub(crate) struct User<'a> {
    pub(crate) spec: &'a JobSpec,
    slot: SlotId,
    /// A stopped job keeps its volumes together, but need not be able to run on the target.
    is_stopped: bool,
    pub(crate) copies: BTreeSet<u64>,
}

/// The slots that run in this node's copies, or will. An array counts once.
pub(crate) fn users(view: View<'_>) -> Vec<User<'_>> {
    let (cluster, mut all) = (view.cluster, Vec::new());
    for it in view.allocations.all().values() {
        let Some(spec) = cluster.state().spec(&it.generation.spec) else { continue };
        let volumes = Volume::of_slot(cluster, spec, &it.id.slot);
        let copies = volumes.iter().filter_map(|it| Some(it.local_copy()?.copy.id)).collect();
        all.push(User { spec, slot: it.id.slot.clone(), is_stopped: false, copies });
    }
    for (job, intent) in cluster.state().relevant_jobs() {
        let spec = cluster.state().spec_of(job).map(|(_, spec)| spec);
        let Some(spec) = spec.filter(|it| super::has_volumes(it)) else { continue };
        let is_stopped = job_status::is_over(cluster, job);
        let is_lasting = intent.stopped
            || spec.has_anonymous_volumes()
            || spec.labels.contains_key(CONTAINER_LABEL);
        if is_stopped && (!is_lasting || cluster.state().job(&State::successor(job)).is_some()) {
            continue;
        }
        let has_own = copies::creator(spec) != Creator::User;
        let is_first = |slot: &SlotId| {
            spec.group(&slot.group).and_then(|group| group.indices().next()) == Some(slot.index)
        };
        for slot in spec.slots(job).filter(|slot| has_own || is_first(slot)) {
            let volumes = Volume::of_slot(cluster, spec, &slot);
            let held = volumes.iter().filter_map(|it| it.for_slot(spec, &slot));
            let copies = held.filter(|it| it.holder == cluster.me()).map(|it| it.copy.id).collect();
            all.push(User { spec, slot, is_stopped, copies });
        }
    }
    // A replicated volume follows the others by itself.
    for mirrored in cluster.card().volumes.values().filter(|copy| copy.mirror.is_some()) {
        all.iter_mut().for_each(|user| _ = user.copies.remove(&mirrored.id));
    }
    all.retain(|user| !user.copies.is_empty());
    all
}

/// These copies, and all that a task uses together with one of them.
pub(crate) fn companions(users: &[User<'_>], mut ids: BTreeSet<u64>) -> BTreeSet<u64> {
    while let Some(user) =
        users.iter().find(|it| !it.copies.is_disjoint(&ids) && !it.copies.is_subset(&ids))
    {
        ids.extend(&user.copies);
    }
    ids
}

/// Why the copies cannot move to the node, or their tasks could not run there.
pub(crate) fn obstacle(
    view: View<'_>,
    users: &[User<'_>],
    ids: &BTreeSet<u64>,
    to: &NodeId,
) -> Option<String> {
    let (cluster, name) = (view.cluster, view.cluster.node_name(to));
    let mut own = cluster.card().volumes.values();
    if let Some(copy) = own.find(|copy| ids.contains(&copy.id) && copy.missing.is_some()) {
        return Some(format!("the data of {} is missing", copy.name));
    }
    let is_moving = |name: &String| {
        cluster.card().volumes.values().any(|copy| ids.contains(&copy.id) && copy.name == *name)
    };
    if let Some(volume) = volume_names(&cluster.me(), &cluster.card().reservations).find(is_moving)
    {
        return Some(format!(
            "{volume} belongs to a framework's reservation on its node; see `starling reservation ls`"
        ));
    }
    if let Some(volume) = clash(cluster, ids, to) {
        return Some(format!("{name} already has a copy of {volume}"));
    }
    let (mut needed, mut counted) = (Resources::default(), BTreeSet::new());
    for User { spec, slot, .. } in
        users.iter().filter(|it| !it.is_stopped && !it.copies.is_disjoint(ids))
    {
        let (job, group) = (spec.reference(), spec.group(&slot.group)?);
        let is_running = view.allocations.of_slot(slot).next().is_some();
        let leaves_paths =
            host_paths::home(cluster, slot).map_or(group.writes_host_paths(), |home| home != *to);
        if spec.global || leaves_paths {
            return Some(format!("{job} is global or uses a path of its node"));
        }
        if is_running && spec.runs_once() {
            return Some(format!("{job} cannot be run again; wait until it has finished"));
        }
        if !feasibility::could_run(view, to, group) || !feasibility::bears(cluster, to, slot, group)
        {
            return Some(format!("{job} cannot run on {name}; see `starling why {job}`"));
        }
        if is_running && counted.insert(slot) {
            needed = needed.saturating_add(&group.ask());
        }
    }
    let lacks = feasibility::unclaimed(cluster, to, |_| false).lacking(&needed)?;
    Some(format!("{name} lacks capacity for the volume's tasks: {lacks}"))
}

/// A volume of which the target has another copy that tasks could mount.
fn clash<'a>(cluster: &'a Cluster, ids: &BTreeSet<u64>, to: &NodeId) -> Option<&'a str> {
    let mut moving = cluster.card().volumes.values().filter(|it| ids.contains(&it.id));
    let clashing = moving.find(|copy| {
        let volume = Volume::of_copy(cluster, copy);
        volume.copies.iter().any(|it| {
            it.holder == *to
                && it.copy.id != copy.id
                && it.copy.state != CopyState::Deleting
                && !it.copy.unwritten
                && (copy.is_anonymous() || !volume.is_abandoned(it.copy))
        })
    });
    clashing.map(|copy| copy.name.as_str())
}

/// Whether a drain has yet to hand over a replicated volume, or with `--move-volumes` to move any.
pub(crate) fn is_evacuating(cluster: &Cluster, node: &NodeId, card: &NodeCard) -> bool {
    let is_left = |copy: &VolumeCopy| {
        Volume::of_copy(cluster, copy)
            .binding()
            .any(|it| it.holder == *node && it.copy.id == copy.id)
    };
    card.emptied.is_some_and(|drain| {
        card.volumes.values().any(|copy| match &copy.mirror {
            Some(mirror) => {
                mirror.primary == Some(*node) || (drain.moves_volumes && !mirror.is_diverged)
            }
            None => drain.moves_volumes && is_left(copy),
        })
    })
}

/// The copies that a drain with `--move-volumes` still has to start moving, each with the node
/// that has the most free memory among those that can take it.
pub(crate) fn for_drain(view: View<'_>) -> Vec<(u64, Option<NodeId>)> {
    let cluster = view.cluster;
    if !cluster.card().emptied.is_some_and(|it| it.moves_volumes) {
        return Vec::new();
    }
    let (users, mut all) = (users(view), Vec::new());
    for copy in cluster
        .card()
        .volumes
        .values()
        .filter(|it| it.state == CopyState::Current && it.mirror.is_none())
    {
        if Volume::of_copy(cluster, copy).binding().all(|it| it.copy.id != copy.id) {
            continue;
        }
        let ids = companions(&users, BTreeSet::from([copy.id]));
        let targets = cluster.alive().into_iter().filter(|node| {
            *node != cluster.me()
                && !cluster.declines(node)
                && obstacle(view, &users, &ids, node).is_none()
        });
        all.push((copy.id, targets.max_by_key(|it| feasibility::free(view, it).memory_bytes)));
    }
    all
}
