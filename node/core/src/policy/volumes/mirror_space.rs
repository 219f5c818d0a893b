//! What replicated volumes take of the nodes and of their namespaces' quotas, and whether more may be added.

use std::collections::BTreeMap;

use gossip_core::id::NodeId;
use gossip_core::mirror::{Mirror, MirrorCopy, directory};
use gossip_core::resources::show_bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;

/// Each has a loop device and a ping per second.
pub const MIRRORS_MAX: usize = 64;
const STEP_MIN: u64 = 64 << 20;

/// Each change of an elastic volume's size is a write to the journal, so it moves in steps.
pub fn rounded(needed: u64) -> u64 {
    needed.max(1).next_multiple_of(STEP_MIN.max(needed.next_power_of_two() / 32))
}

/// The space that each copy takes. That of an elastic volume is its last primary's report.
pub(crate) fn size(cluster: &Cluster, mirror: &Mirror) -> u64 {
    if !mirror.replication.is_elastic {
        return mirror.replication.size;
    }
    let key = directory(mirror.id);
    let reports = cluster.state().nodes().filter_map(|(_, card)| {
        let copy = card.volumes.get(&key)?;
        Some((copy.epoch, copy.mirror.as_ref()?.needed?))
    });
    reports.max().map_or(STEP_MIN, |(_, needed)| needed)
}

/// What the primary of each volume reports. A card still lists a removed one for a moment.
fn reports(cluster: &Cluster) -> impl Iterator<Item = (NodeId, u64, &MirrorCopy)> {
    let state = cluster.state();
    state.nodes().flat_map(move |(node, card)| {
        let own = card
            .volumes
            .values()
            .filter_map(|copy| Some((*node, copy.id, copy.mirror.as_deref()?)));
        own.filter(move |(node, id, report)| {
            report.primary == Some(*node) && !state.is_mirror_deleted(*id)
        })
    })
}

/// For each node that may get a replica of this primary's volume, the number of primaries that it
/// would have if this node were lost, and the number of its copies.
pub(super) fn replica_loads(
    cluster: &Cluster,
    mirror: &Mirror,
    nodes: impl Iterator<Item = NodeId>,
) -> BTreeMap<NodeId, (usize, usize)> {
    let (me, mut unplaced) = (cluster.me(), 0);
    let mut loads =
        BTreeMap::from_iter(nodes.filter(|node| *node != me).map(|node| (node, (0, 0))));
    for (primary, id, report) in reports(cluster) {
        unplaced += usize::from(primary == me && id < mirror.id && report.holders.len() == 1);
        for (node, load) in loads.iter_mut().filter(|(node, _)| report.holders.contains(node)) {
            *load = (load.0 + usize::from([*node, me].contains(&primary)), load.1 + 1);
        }
    }
    // Volumes that are placed at once take turns.
    for _ in 0..unplaced {
        if let Some(load) = loads.values_mut().min() {
            *load = (load.0 + 1, load.1 + 1);
        }
    }
    loads
}

/// A volume that is being created or grown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Addition {
    pub namespace: String,
    pub name: String,
    pub size: u64,
    /// The nodes that may be a new volume's primary, best first. Once it is admitted, the chosen one.
    pub primaries: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    ClusterLimit,
    /// With the cause.
    Quota(String),
}

/// Returns the primary of a new volume. `pending` were admitted, and may not be in the state yet.
pub(crate) fn admit(
    cluster: &Cluster,
    pending: &[Addition],
    new: &Addition,
) -> Result<Option<NodeId>, Refusal> {
    let (state, mut sizes) = (cluster.state(), BTreeMap::<_, u64>::new());
    let existing = state.mirrors().map(|own| ((&own.namespace, &own.name), size(cluster, own)));
    for (name, size) in
        existing.chain(pending.iter().map(|own| ((&own.namespace, &own.name), own.size)))
    {
        sizes.entry(name).and_modify(|known| *known = size.max(*known)).or_insert(size);
    }
    let is_new = sizes.remove(&(&new.namespace, &new.name)).is_none();
    if is_new && sizes.len() >= MIRRORS_MAX {
        return Err(Refusal::ClusterLimit);
    }
    sizes.retain(|(namespace, _), _| **namespace == new.namespace);
    let (quota, used) =
        (state.quota(&new.namespace).copied().unwrap_or_default(), sizes.values().sum::<u64>());
    if let Some(most) = quota.volumes.filter(|most| is_new && sizes.len() as u64 >= *most) {
        return Err(Refusal::Quota(format!("it has {} of {most} replicated volumes", sizes.len())));
    }
    if let Some(most) = quota.volume_bytes.filter(|most| used + new.size > *most) {
        let [size, used, most] = [new.size, used, most].map(show_bytes);
        return Err(Refusal::Quota(format!(
            "the volume needs {size}, and others take {used} of {most}"
        )));
    }
    let load = |node: &NodeId| {
        let is_unreported = |own: &&Addition| {
            let key = state.mirror_named(&own.namespace, &own.name).map(|own| directory(own.id));
            let card = state.node(node).zip(key);
            own.primaries == [*node]
                && card.is_none_or(|(card, key)| !card.volumes.contains_key(&key))
        };
        reports(cluster).filter(|(primary, ..)| primary == node).count()
            + pending.iter().filter(is_unreported).count()
    };
    Ok(new.primaries.iter().copied().min_by_key(load))
}

/// The most that its namespace's quota lets an elastic volume take.
pub(crate) fn allowed(cluster: &Cluster, mirror: &Mirror) -> Option<u64> {
    let most = cluster.state().quota(&mirror.namespace)?.volume_bytes?;
    let others = cluster
        .state()
        .mirrors()
        .filter(|own| own.namespace == mirror.namespace && own.name != mirror.name);
    Some(most.saturating_sub(others.map(|own| size(cluster, own)).sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_rounded_up_by_at_most_a_step_or_a_sixteenth() {
        for needed in (0..42).flat_map(|power| [1 << power, (1 << power) + 1, 3 << power]) {
            let size = rounded(needed);
            assert!(size >= needed && size - needed <= STEP_MIN.max(needed / 16), "{needed}");
        }
    }
}
