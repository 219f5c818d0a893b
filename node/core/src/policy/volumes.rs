//! The volume rule: a task that names an existing volume runs where its data is, or waits.
//!
//! Schedulers follow [`required_home`], and each node checks [`obstacle`] before it bids or
//! claims. Only a cache volume, an explicit `--on-loss replace`, `volume abandon`,
//! `node drain --leave-files` or `node rm` lets a task start without its data.
//!
//! Where no node states a copy, as before level 4, a replica's last placement is its home. Other
//! replicas that keep files, such as those with bind mounts and constraints, prefer their last
//! node. They wait for it only after an update or the user stopped them.

pub(crate) mod copies;
pub(crate) mod creation;
pub(crate) mod host_paths;
pub(crate) mod mirror_space;
pub(crate) mod mirrors;
pub(crate) mod moves;
pub(crate) mod records;
pub(crate) mod recovery;

use std::collections::BTreeSet;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Decline;
use gossip_core::slot::{ClaimRank, Generation, SlotId};
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};
use gossip_core::volume::{COPIES_MAX, CopyState, Creator};

use self::copies::{Held, Volume};
use super::{feasibility, network};
use crate::cluster::Cluster;
use crate::worker::allocation::Allocation;

pub(crate) fn has_volumes(spec: &JobSpec) -> bool {
    spec.has_anonymous_volumes() || spec.groups.iter().any(|it| it.volumes().next().is_some())
}

/// Whether the replica has data on its node that is not a cache.
pub(crate) fn keeps(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> bool {
    let Some(spec) = cluster.state().spec(&generation.spec) else { return false };
    spec.group(&slot.group).is_some_and(|group| {
        let has_data = |(name, _)| !Volume::find(cluster, &spec.namespace, name).is_cache();
        group.writes_host_paths() || group.has_anonymous_volumes() || group.volumes().any(has_data)
    })
}

pub(crate) fn written_by<'a>(
    cluster: &'a Cluster,
    it: &Allocation,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let group =
        cluster.state().spec(&it.generation.spec).and_then(|spec| spec.group(&it.id.slot.group));
    let all = group.into_iter().flat_map(GroupSpec::volumes);
    all.filter_map(|(name, is_written)| is_written.then_some(name))
}

/// The only node that may run the slot, whether or not that node is reachable or has capacity.
pub(crate) fn required_home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    if spec.global {
        let volumes = Volume::of_slot(cluster, spec, slot);
        let mut single = volumes.iter().filter(|it| it.is_shared() && it.live().count() == 1);
        return single.find_map(|volume| Some(binding_copy(cluster, volume, spec, slot)?.home()));
    }
    let own = volume_home(cluster, slot, spec);
    own.or_else(|| host_paths::unpinned_home(cluster, spec, slot)).or_else(|| {
        // A replica that shares this one's network could not follow it to another node.
        cluster.state().joining(spec).find_map(|(job, other)| {
            let group =
                other.groups.iter().find(|it| it.writes_volumes() && it.has_index(slot.index))?;
            let slot = SlotId { job: *job, group: group.name.clone(), index: slot.index };
            cluster.state().wants_any(job).then(|| volume_home(cluster, &slot, other))?
        })
    })
}

fn volume_home(cluster: &Cluster, slot: &SlotId, spec: &JobSpec) -> Option<NodeId> {
    if spec.global || !has_volumes(spec) {
        return None;
    }
    let volumes = Volume::of_slot(cluster, spec, slot);
    let copy = volumes.iter().find_map(|it| binding_copy(cluster, it, spec, slot));
    unstated_home(cluster, slot, spec, &volumes).or(copy.map(|it| it.home()))
}

/// The copy that the slot must run in. A job with `--on-loss replace` must only follow a copy
/// that it has not run in yet, and only while that is possible.
fn binding_copy<'a>(
    cluster: &Cluster,
    volume: &Volume<'a>,
    spec: &JobSpec,
    slot: &SlotId,
) -> Option<Held<'a>> {
    volume.for_slot(spec, slot).filter(|held| {
        let home = held.home();
        let is_possible = || {
            let card = cluster.state().node(&home).zip(spec.group(&slot.group));
            !cluster.is_lost(&home)
                && (!cluster.declines(&home) || !held.copy.is_usable())
                && card.is_some_and(|(card, group)| group.may_be_on(&home, card))
        };
        let has_run_there = || last_placement(cluster, slot).is_some_and(|it| it.node == home);
        volume.mirror.is_some()
            || !spec.abandons_volumes
            || (is_possible() && !(held.copy.is_usable() && has_run_there()))
    })
}

/// The last node of a replica whose data no node states as a copy.
fn unstated_home(
    cluster: &Cluster,
    slot: &SlotId,
    spec: &JobSpec,
    volumes: &[Volume<'_>],
) -> Option<NodeId> {
    let group = spec.group(&slot.group).filter(|it| spec.waits_for_volumes(it))?;
    let last = last_placement(cluster, slot)?;
    let mut data = volumes.iter().filter(|it| !it.is_cache()).peekable();
    let is_old = cluster.state().node(&last.node).is_some_and(|card| !card.lists_volumes());
    let is_unstated = match data.peek() {
        None => group.has_anonymous_volumes(),
        Some(_) => is_old || data.all(|it| it.copies.is_empty() && it.mirror.is_none()),
    };
    if !is_unstated {
        return None;
    }
    let previous = cluster.state().spec(&last.generation.spec).and_then(|it| it.group(&slot.group));
    // A spec stored by a format 20 agent does not record its image's volumes.
    let has_data = previous.is_none_or(GroupSpec::writes_volumes)
        || group.tasks.iter().any(|it| it.has_image_volumes);
    (has_data && !is_abandoned(cluster, &last.node)).then_some(last.node)
}

/// The latest claim under which the slot may have run, in its job or in one that it continues.
fn last_placement(cluster: &Cluster, slot: &SlotId) -> Option<ClaimRank> {
    let state = cluster.state();
    state.lineage(&slot.job).into_iter().rev().find_map(|job| {
        let slot = SlotId { job, ..slot.clone() };
        let is_claimed = state.claims(&slot).next().is_some();
        let counts = |rank: &ClaimRank| {
            let has_run = state.outcomes(&slot).all(|(of, it)| of != rank || it.end.has_run());
            has_run && !(is_claimed && state.is_out(&rank.node))
        };
        state.ranks(&slot).chain(cluster.former_claim(&slot)).filter(counts).max()
    })
}

/// Whether the user gave up the data on the node.
fn is_abandoned(cluster: &Cluster, node: &NodeId) -> bool {
    let drain = cluster.state().node(node).and_then(|card| card.emptied);
    cluster.state().is_out(node) || drain.is_some_and(|it| it.leaves_files)
}

/// Whether the successor of a running replica would wait for its node, once that replica stops.
pub(crate) fn successor_stays(
    cluster: &Cluster,
    holder: &NodeId,
    slot: &SlotId,
    (old, next): (&GroupSpec, &GroupSpec),
) -> bool {
    old.keeps_files()
        && next.keeps_files()
        && !is_abandoned(cluster, holder)
        && cluster.state().node(holder).is_some_and(|card| next.may_be_on(holder, card))
        && feasibility::bears(cluster, holder, slot, next)
}

/// Whether the slot is a service replica that would move to the node and write a named volume
/// there. All replicas of a group use the same name, so the node must not run another one.
pub(crate) fn needs_unused_volume(cluster: &Cluster, slot: &SlotId, node: &NodeId) -> bool {
    writes_named_volume(cluster, slot)
        && last_placement(cluster, slot).is_some_and(|it| it.node != *node)
        && required_home(cluster, slot).is_none()
}

fn writes_named_volume(cluster: &Cluster, slot: &SlotId) -> bool {
    let spec = cluster.state().spec_of(&slot.job);
    let service = spec.filter(|(_, it)| it.kind == JobKind::Service && !it.global);
    let group = service.and_then(|(_, it)| it.group(&slot.group));
    group.is_some_and(|it| it.volumes().any(|(_, is_written)| is_written))
}

/// The nodes that the slot cannot move to because another replica writes its volume there.
pub(crate) fn sibling_writers(cluster: &Cluster, slot: &SlotId) -> BTreeSet<NodeId> {
    let last = writes_named_volume(cluster, slot).then(|| last_placement(cluster, slot));
    let Some(last) = last.flatten().filter(|_| required_home(cluster, slot).is_none()) else {
        return BTreeSet::new();
    };
    let claims = cluster.state().claims_in(slot.job, &slot.group);
    claims
        .filter(|(node, it)| it.slot != *slot && **node != last.node)
        .map(|(node, _)| *node)
        .collect()
}

/// Why this node can run none of these replicas of `spec`, if their volumes are the cause.
pub(crate) fn refusal(
    cluster: &Cluster,
    job: JobId,
    (spec, group): (&JobSpec, &GroupSpec),
    indices: impl Iterator<Item = u32>,
) -> Option<Decline> {
    let mut reason = None;
    // The tasks of an array all use the same copies.
    let is_array = copies::creator(spec) == Creator::User && !spec.has_anonymous_volumes();
    for index in indices.take(if is_array { 1 } else { usize::MAX }) {
        let slot = SlotId { job, group: group.name.clone(), index };
        let has_sibling = || sibling_writers(cluster, &slot).contains(&cluster.me());
        let sibling =
            || has_sibling().then(|| "another replica writes the volume on this node".into());
        reason = Some(obstacle(cluster, spec, &slot).or_else(sibling)?);
    }
    reason.map(|reason| Decline::Unfit { reason })
}

/// Why this node must not claim the slot, if its volumes or host paths are the cause.
pub(crate) fn obstacle(cluster: &Cluster, spec: &JobSpec, slot: &SlotId) -> Option<String> {
    if let Some(reason) = host_paths::obstacle(cluster, spec, slot) {
        return Some(reason);
    }
    if !has_volumes(spec) {
        return None;
    }
    if cluster.has_met_nobody() {
        return Some("this node does not know the cluster's volumes yet".to_owned());
    }
    let (me, volumes) = (cluster.me(), Volume::of_slot(cluster, spec, slot));
    if let Some(reason) = volumes.iter().find_map(|volume| mirrors::obstacle(cluster, volume)) {
        return Some(reason);
    }
    let unstated = unstated_home(cluster, slot, spec, &volumes);
    if let Some(home) = unstated.filter(|home| *home != me) {
        return Some(format!(
            "the data of replica {} is on {}",
            slot.index,
            cluster.node_name(&home)
        ));
    }
    if let Some(reason) = creation::obstacle(cluster, (spec, slot), &volumes) {
        return Some(reason);
    }
    volumes.iter().filter(|_| unstated.is_none()).find_map(|volume| {
        let name = volume.name();
        let has_any_here = || volume.live().any(|it| it.home() == me);
        let home =
            binding_copy(cluster, volume, spec, slot).filter(|_| !(spec.global && has_any_here()));
        match (home, volume.local_copy()) {
            (Some(held), _) if held.home() != me => {
                Some(format!("volume {name} is on {}", cluster.node_name(&held.home())))
            }
            (_, Some(own)) if own.copy.missing.is_some() => {
                missing_reason(cluster, &spec.namespace, &own)
            }
            (_, Some(own)) if own.copy.is_usable() => None,
            (Some(_), _) | (_, Some(_)) => {
                Some(format!("volume {name} is being moved or imported"))
            }
            (None, None) => (cluster.card().volumes.len() >= COPIES_MAX)
                .then(|| format!("this node already has {COPIES_MAX} volumes")),
        }
    })
}

/// Why an allocation of this node cannot use one of its volumes. The greatest of several counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Withdrawal {
    /// The volume returns on this node, and the task mounts none of it. It cannot start meanwhile.
    Paused,
    /// The volume returns on this node. The allocation keeps its capacity, and its task restarts.
    Remounted,
    /// The copy is in the last phase of a move, was abandoned or is missing.
    Ended,
}

pub(crate) fn withdrawal(cluster: &Cluster, it: &Allocation) -> Option<Withdrawal> {
    let spec = cluster.state().spec(&it.generation.spec).filter(|it| has_volumes(it))?;
    let is_withdrawn = |volume: &&Volume<'_>| match volume.local_copy() {
        own if volume.mirror.is_some() => own.is_none_or(|own| !own.copy.is_usable()),
        Some(own) if own.copy.missing.is_some() || own.copy.converting => true,
        Some(own) => matches!(own.copy.state, CopyState::Frozen(_) | CopyState::HandedOver(_)),
        None => volume.copies.iter().any(|it| it.holder == cluster.me()),
    };
    let kind = |volume: &Volume<'_>| match volume.leading() {
        Some(own) if own.holder == cluster.me() && own.copy.is_remounting() => {
            if spec.mounts_volume(&spec.namespace, volume.name()) {
                Withdrawal::Remounted
            } else {
                Withdrawal::Paused
            }
        }
        _ => Withdrawal::Ended,
    };
    Volume::of_slot(cluster, spec, &it.id.slot).iter().filter(is_withdrawn).map(kind).max()
}

/// Describes a missing copy, with the commands that resolve it.
pub(crate) fn missing_reason(
    cluster: &Cluster,
    namespace: &str,
    held: &Held<'_>,
) -> Option<String> {
    let (cause, node) = (held.copy.missing?, cluster.node_name(&held.holder));
    let volume = gossip_core::spec::reference(namespace, &held.copy.name);
    Some(format!(
        "volume {volume} is missing on {node}: {cause}; put DATA/run/volumes/{} back, refill it \
         with `starling backup restore --volume {volume}` or `starling volume import {volume}`, or start empty with `starling volume abandon \
         {volume}`",
        held.directory
    ))
}

/// Why no node at all can give the slot the volumes of its newest spec.
pub(crate) fn unavailable(cluster: &Cluster, slot: &SlotId) -> Option<String> {
    let (_, spec) = cluster.state().spec_of(&slot.job).filter(|(_, spec)| has_volumes(spec))?;
    let (volumes, home) = (Volume::of_slot(cluster, spec, slot), required_home(cluster, slot)?);
    if let Some(reason) = volumes.iter().find_map(|volume| mirrors::unavailable(cluster, volume)) {
        return Some(reason);
    }
    let mut held = volumes.iter().filter_map(|volume| binding_copy(cluster, volume, spec, slot));
    held.find_map(|held| {
        let volume = gossip_core::spec::reference(&spec.namespace, &held.copy.name);
        if held.copy.missing.is_some() {
            missing_reason(cluster, &spec.namespace, &held)
        } else if held.home() != home {
            let (node, other) = (cluster.node_name(&home), cluster.node_name(&held.home()));
            Some(format!(
                "its volumes are on different nodes; run `starling volume move {volume} {node}`, \
                 or move the others to {other}"
            ))
        } else {
            (!held.copy.is_usable())
                .then(|| format!("waiting for volume {volume}, which is being moved or imported"))
        }
    })
}

/// Explains a wait for the home node, with the command that ends it.
pub(crate) fn wait_reason(cluster: &Cluster, slot: &SlotId, home: &NodeId) -> String {
    if let Some(reason) = unavailable(cluster, slot) {
        return reason;
    }
    let name = cluster.node_name(home);
    if let Some((_, spec)) = cluster.state().spec_of(&slot.job) {
        let volumes = Volume::of_slot(cluster, spec, slot);
        let held: Vec<_> = volumes.iter().filter_map(|it| it.for_slot(spec, slot)).collect();
        let reference =
            |it: &Held<'_>| gossip_core::spec::reference(&spec.namespace, &it.copy.name);
        if let Some(volume) = held.first().map(reference) {
            let (state, next) = match cluster.is_lost(home) {
                true => (
                    " and is unreachable",
                    format!(
                        "if it is gone, `starling node replace {name}` restores a backup; `starling volume abandon {volume}` or `starling node rm --force {name}` starts without the data"
                    ),
                ),
                false => {
                    ("", format!("to run elsewhere, use `starling volume move {volume} NODE`"))
                }
            };
            return format!("waiting for node {name}, which has volume {volume}{state}; {next}");
        }
    }
    let (state, command) = if cluster.is_lost(home) {
        (" and is unreachable", "rm --force")
    } else if cluster.declines(home) {
        (" and is not accepting work", "drain --leave-files")
    } else {
        ("", "drain --leave-files")
    };
    format!(
        "waiting for node {name}, which has its data{state}; to start elsewhere without the data, \
         run `starling node {command} {name}`"
    )
}

/// The [`required_home`], if there is one.
///
/// Otherwise the node that stopped a replica for an update, has its files, and is not lost: it is
/// waited for while it is slow to answer or takes no work.
pub(crate) fn awaited_home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    if let Some(home) = required_home(cluster, slot) {
        return Some(home);
    }
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    if let Some(home) = resumed_home(cluster, slot) {
        // A container's writable layer is data too, but not worth waiting for a lost node.
        let group = spec.group(&slot.group)?;
        let has_layer = group.tasks.iter().any(|it| it.run.container().is_some());
        let is_awaited = group.keeps_files() || (has_layer && !cluster.is_lost(&home));
        return (is_awaited && !is_abandoned(cluster, &home)).then_some(home);
    }
    let has_own =
        |it: &&GroupSpec| spec.kind == JobKind::Service && !spec.global && it.keeps_files();
    let group = spec.group(&slot.group).filter(has_own)?;
    let (last, outcome) = cluster.state().outcomes(slot).last()?;
    let card = cluster.state().node(&last.node).filter(|_| !cluster.is_lost(&last.node))?;
    let is_awaited = outcome.end == TaskEnd::Stopped
        && cluster.state().ranks(slot).max() == Some(*last)
        && cluster.state().is_wanted_since(slot, last.generation)
        && keeps(cluster, slot, &last.generation)
        && card.emptied.is_none_or(|it| !it.leaves_files)
        && group.may_be_on(&last.node, card)
        && feasibility::bears(cluster, &last.node, slot, group);
    is_awaited.then_some(last.node)
}

/// The node that has what the last copy of a slot kept; `None` where nothing is kept.
pub(crate) fn home(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> Option<NodeId> {
    let spec = cluster.state().spec(&generation.spec)?;
    let volumes = Volume::of_slot(cluster, spec, slot);
    if let Some(held) =
        volumes.iter().filter(|_| !spec.global).find_map(|it| it.for_slot(spec, slot))
    {
        return Some(held.home());
    }
    if !spec.group(&slot.group)?.keeps_files() {
        return network::home_of_joined(cluster, slot, spec)
            .or_else(|| resumed_home(cluster, slot));
    }
    cluster.state().last_run(slot).map(|(node, _)| node)
}

/// The node with the writable layer of a slot that has not run since `start` or `restart`.
fn resumed_home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    if spec.global || cluster.state().claims(slot).next().is_some() {
        return None;
    }
    if let Some(home) = restarted_home(cluster, slot, spec) {
        return Some(home);
    }
    spec.resumes?;
    let (node, outcome) = cluster.state().last_run(slot)?;
    (outcome.slot.job != slot.job).then_some(node)
}

/// The node that stopped a container for a restart, unless it can no longer run it. A container that
/// keeps files has its own rules.
fn restarted_home(cluster: &Cluster, slot: &SlotId, spec: &JobSpec) -> Option<NodeId> {
    let group = spec.group(&slot.group).filter(|group| {
        spec.kind == JobKind::Service
            && !group.keeps_files()
            && group.tasks.iter().any(|task| task.run.container().is_some())
    })?;
    let (last, outcome) = cluster.state().outcomes(slot).last()?;
    let earlier = cluster.state().spec(&last.generation.spec)?;
    let is_restarted = outcome.end == TaskEnd::Stopped
        && spec.update.is_restart_of(&earlier.update)
        && earlier.group(&slot.group)?.runs_like(group);
    let card = cluster.state().node(&last.node)?;
    let can_return = !card.cordoned
        && !cluster.declines(&last.node)
        && group.may_be_on(&last.node, card)
        && feasibility::bears(cluster, &last.node, slot, group);
    (is_restarted && can_return).then_some(last.node)
}
