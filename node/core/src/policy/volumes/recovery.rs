//! Reconciles this node's volume records with its disk and its past, when the agent starts.
//!
//! Invariant: a copy that may have held data is never planned again, so it cannot return empty.

use std::collections::BTreeSet;

use gossip_core::slot::SlotId;
use gossip_core::spec::JobSpec;
use gossip_core::volume::{self, COPIES_MAX, Copies, CopyState, Creator, OnDisk, VolumeCopy};

use super::copies;
use crate::cluster::Cluster;

type Placement<'a> = (&'a SlotId, &'a JobSpec);

/// The slots that run or ran on this node.
fn own_placements(cluster: &Cluster) -> Vec<Placement<'_>> {
    let state = cluster.state();
    let claims = state.all_claims().map(|(node, it)| (*node, &it.slot, &it.generation));
    let ended = state.all_outcomes().filter(|(_, it)| it.end.has_run());
    let placements = claims.chain(ended.map(|(rank, it)| (rank.node, &it.slot, &it.generation)));
    let own = placements.filter(|(node, ..)| *node == cluster.me());
    own.filter_map(|(_, slot, it)| Some((slot, state.spec(&it.spec)?))).collect()
}

fn ran_here_last(cluster: &Cluster, slot: &SlotId) -> bool {
    super::last_placement(cluster, slot).is_none_or(|rank| rank.node == cluster.me())
}

/// Upgrades older records, and adds the directories that have none.
pub(crate) fn adopted(cluster: &Cluster, found: Copies) -> Copies {
    let (own, mut all) = (own_placements(cluster), cluster.card().volumes.clone());
    for (directory, copy) in &mut all {
        copy.converting = false;
        if copy.on_disk == OnDisk::Unidentified && copy.missing.is_none() {
            upgrade(cluster, &own, copy, found.contains_key(directory));
        }
    }
    for (directory, mut copy) in found {
        if all.contains_key(&directory) || all.len() >= COPIES_MAX {
            continue;
        }
        if copy.namespaces.is_empty() {
            infer_users(cluster, &own, &directory, &mut copy);
        }
        all.insert(directory, copy);
    }
    all
}

/// Level 4 created a directory at its first use, and did not record who wrote to a per-node copy.
fn upgrade(cluster: &Cluster, own: &[Placement<'_>], copy: &mut VolumeCopy, has_directory: bool) {
    let mut is_unused = copy.creator == Creator::User && copy.moves == 0;
    let mut writers = Vec::new();
    for (slot, spec) in own.iter().filter(|(_, spec)| copy.namespaces.contains(&spec.namespace)) {
        let Some(group) = spec.group(&slot.group) else { continue };
        is_unused &= !copies::names(group, &copy.name);
        if !spec.global && copies::writes(group, &copy.name) && ran_here_last(cluster, slot) {
            let creator = copies::creator(spec);
            writers.push((if creator == Creator::User { 1 } else { slot.index }, creator));
        }
    }
    if let Some((_, creator)) = writers.first().filter(|_| copy.creator == Creator::EachNode) {
        copy.creator = creator.clone();
        copy.replicas = writers.iter().map(|(index, _)| *index).collect();
    }
    is_unused &= copies::Volume::of_copy(cluster, copy).is_shared();
    if !has_directory && (is_unused || copy.state == CopyState::Provisional) {
        copy.on_disk = OnDisk::Planned;
    }
}

/// Attributes a directory without a label to the jobs that used its name on this node.
fn infer_users(cluster: &Cluster, own: &[Placement<'_>], directory: &str, copy: &mut VolumeCopy) {
    let (state, tag) = (cluster.state(), volume::parse_directory(directory).1);
    let is_tagged = |spec: &JobSpec| tag == Some(&volume::namespace_tag(&spec.namespace));
    let mut replicas = BTreeSet::new();
    for (slot, spec) in own.iter().filter(|(_, spec)| tag.is_none() || is_tagged(spec)) {
        if !spec.group(&slot.group).is_some_and(|it| copies::names(it, &copy.name)) {
            continue;
        }
        copy.namespaces.insert(spec.namespace.clone());
        match copies::creator(spec) {
            creator @ Creator::Replicas(_) => {
                copy.creator = creator;
                replicas.extend(ran_here_last(cluster, slot).then_some(slot.index));
            }
            creator if copy.creator == Creator::User => copy.creator = creator,
            _ => {}
        }
    }
    if matches!(copy.creator, Creator::Replicas(_)) {
        copy.replicas = replicas;
    }
    let mut specs = state.jobs().filter_map(|(job, _)| Some(state.spec_of(job)?.1));
    copy.namespaces.extend(specs.find(|it| is_tagged(it)).map(|it| it.namespace.clone()));
}

/// A copy that was only planned in an old record may have been written since.
pub(crate) fn assume_written(copy: &mut VolumeCopy) {
    if copy.on_disk == OnDisk::Planned {
        copy.on_disk = OnDisk::Unidentified;
    }
    if copy.state == CopyState::Provisional {
        copy.state = CopyState::Current;
    }
}

/// Applies the change between two cards that this node wrote after its backup was taken. A copy
/// whose data is on disk is never dropped.
pub(crate) fn recalled(mut own: Copies, before: &Copies, after: &Copies) -> Copies {
    let is_changed = |directory: &String| before.get(directory) != after.get(directory);
    own.retain(|directory, copy| copy.missing.is_none() || !is_changed(directory));
    for (directory, copy) in after.iter().filter(|(directory, _)| is_changed(directory)) {
        if let Some(known) = own.get_mut(directory) {
            if known.id == copy.id {
                let VolumeCopy { state, on_disk, missing, .. } = *known;
                let unconfirmed = std::mem::take(&mut known.unconfirmed);
                *known = VolumeCopy { state, on_disk, missing, unconfirmed, ..copy.clone() };
            }
        } else if copy.state != CopyState::Deleting {
            let mut copy = VolumeCopy { missing: Some(volume::Missing::Absent), ..copy.clone() };
            assume_written(&mut copy);
            own.insert(directory.clone(), copy);
        }
    }
    own
}
