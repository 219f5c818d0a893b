//! Computes this node's volume copies after a task or a command has changed something.
//!
//! Each function returns the new copies for the card. None of them drops a copy that holds data.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobSpec;
use gossip_core::volume::{COPIES_MAX, Copies, CopyState, Creator, Missing, OnDisk, VolumeCopy};

use super::copies::{self, Volume};
use super::moves;
use crate::view::View;
use crate::worker::allocation::Allocation;

/// What happened to a task that has volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskEvent {
    Claimed,
    /// It may have written to them.
    Ran,
    /// It was given up before it ever started.
    NeverRan,
    /// Another replica has replaced it.
    Superseded,
}

/// A change that the agent requests for this node's copies. Copies are named by id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeChange {
    /// A new volume. An imported one is unusable until [`Self::Accept`].
    Create { namespace: String, name: String, is_import: bool },
    /// The names of an allocation's anonymous volumes.
    Register { slot: SlotId, names: Vec<String> },
    /// Marks a copy for deletion, unless a task uses it.
    Remove(u64),
    /// The same, but the data stays until these members have confirmed that they do not use it.
    Retire(u64, BTreeSet<NodeId>),
    /// Lets an anonymous volume outlive its job.
    Keep(u64),
    /// Undoes [`Self::Retire`].
    Reinstate(u64),
    /// The fingerprint of each directory that passed its check, or why it failed.
    Checked(BTreeMap<u64, Result<u64, Missing>>),
    /// An import is about to replace the copy's data. Refused while a task or a move uses it.
    Refill { id: u64, replace: bool },
    /// The directories of these copies are gone.
    Forget(BTreeSet<u64>),
    /// Starts a move, with all copies that tasks use together with this one. A move to this node
    /// cancels the current one.
    Move(u64, NodeId),
    /// Stops the tasks for the last pass.
    Freeze(BTreeSet<u64>),
    /// Commits the move.
    HandOver(BTreeSet<u64>),
    /// A transfer failed. Tasks may run again, and the move goes on if `retry` is set.
    Fail { ids: BTreeSet<u64>, error: String, retry: bool },
    /// Another node starts to send this copy.
    Receive(Box<VolumeCopy>, NodeId),
    /// An incoming copy is complete and authoritative.
    Accept(u64),
    /// Replaces all copies of replicated volumes.
    Mirrors(Copies),
    /// Stops the tasks of a copy for its conversion, or lets them run again.
    Converting(u64, bool),
}

pub(crate) fn after_task(
    view: View<'_>,
    now: WallTime,
    (spec, slot): (&JobSpec, &SlotId),
    event: TaskEvent,
) -> Copies {
    let cluster = view.cluster;
    let mut all = cluster.card().volumes.clone();
    let Some(group) = spec.group(&slot.group) else { return all };
    for volume in
        Volume::of_slot(cluster, spec, slot).into_iter().filter(|volume| volume.mirror.is_none())
    {
        let index = volume.index(spec, slot);
        let is_writer = volume.is_anonymous() || copies::writes(group, volume.name());
        let creator = match volume.is_anonymous() {
            true => copies::anonymous(spec, slot),
            false => volume.creator_for(spec, group),
        };
        let Some(own) = volume.local_copy() else {
            if event == TaskEvent::Claimed {
                let copy = VolumeCopy::new(&cluster.me(), volume.name(), now);
                let copy = VolumeCopy {
                    replicas: BTreeSet::from([if creator == Creator::User { 1 } else { index }]),
                    creator,
                    unwritten: !is_writer,
                    state: CopyState::Provisional,
                    ..copy.in_namespace(&spec.namespace, volume.epoch())
                };
                all.insert(copy.directory(&all), copy);
            }
            continue;
        };
        let Some(copy) = all.get_mut(own.directory) else { continue };
        let is_provisional = copy.state == CopyState::Provisional;
        match event {
            TaskEvent::Claimed => {
                copy.namespaces.insert(spec.namespace.clone());
                let is_home = match volume.for_slot(spec, slot) {
                    Some(home) => home.copy.id == copy.id,
                    None => copy.replicas.contains(&index),
                };
                copy.inherited |= copy.name != volume.name();
                let is_first_write = is_writer && std::mem::take(&mut copy.unwritten);
                if own.is_per_node() {
                    // From now on it holds this replica's data, and the replica follows it.
                    if is_writer && !spec.global && volume.for_replica(index, None).is_none() {
                        (copy.creator, copy.replicas) = (creator, BTreeSet::from([index]));
                        copy.epoch = volume.epoch().saturating_add(1);
                    }
                    continue;
                }
                if is_first_write {
                    copy.creator = creator;
                }
                if !is_home && !spec.global {
                    copy.replicas.insert(index);
                    copy.epoch = volume.epoch().saturating_add(1);
                }
            }
            TaskEvent::Ran if is_provisional => copy.state = CopyState::Current,
            TaskEvent::Ran
                if is_writer
                    && !spec.global
                    && !own.is_per_node()
                    && copy.state == CopyState::Current =>
            {
                rank_among_rivals(view, &volume, (spec, slot), copy)
            }
            TaskEvent::NeverRan if is_provisional && !is_mounted(view, copy.id) => {
                copy.state = CopyState::Current;
                if copy.on_disk == OnDisk::Planned {
                    all.remove(own.directory);
                }
            }
            TaskEvent::Superseded => {
                let mut others = volume.binding().filter(|it| it.copy.id != copy.id);
                if !spec.global
                    && !own.is_per_node()
                    && others.any(|it| it.copy.replicas.contains(&index))
                {
                    copy.replicas.remove(&index);
                }
                copy.state = if is_provisional { CopyState::Current } else { copy.state };
            }
            TaskEvent::Ran | TaskEvent::NeverRan => {}
        }
    }
    all
}

/// Two jobs can each create a copy during a partition. This records which copy is in use, so that
/// the next job gets that one.
fn rank_among_rivals(
    view: View<'_>,
    volume: &Volume<'_>,
    (spec, slot): (&JobSpec, &SlotId),
    copy: &mut VolumeCopy,
) {
    let rivals = Vec::from_iter(volume.binding().filter(|other| {
        other.copy.id != copy.id && !other.copy.replicas.is_disjoint(&copy.replicas)
    }));
    let users = Vec::from_iter(
        rivals
            .iter()
            .flat_map(|rival| volume.users_on(rival.home()).map(move |user| (rival, user))),
    );
    let is_removed = |job| view.cluster.state().job(&job).is_none_or(|intent| intent.removed);
    let successor =
        users.iter().find(|(_, (job, other))| other.name == spec.name && !is_removed(*job));
    if let Some((rival, _)) = successor
        && is_removed(slot.job)
        && !is_mounted(view, copy.id)
    {
        copy.replicas = &copy.replicas - &rival.copy.replicas;
    } else if users.is_empty() && rivals.iter().any(|rival| rival.copy.epoch >= copy.epoch) {
        copy.epoch = volume.epoch().saturating_add(1);
    }
}

/// Whether an allocation of this node has the copy.
pub(crate) fn is_mounted(view: View<'_>, id: u64) -> bool {
    mounters(view, id).next().is_some()
}

pub(crate) fn mounters(view: View<'_>, id: u64) -> impl Iterator<Item = (&Allocation, &JobSpec)> {
    let all = view
        .allocations
        .all()
        .values()
        .filter_map(move |own| Some((own, view.cluster.state().spec(&own.generation.spec)?)));
    all.filter(move |(own, spec)| {
        Volume::of_slot(view.cluster, spec, &own.id.slot)
            .iter()
            .any(|volume| volume.local_copy().is_some_and(|held| held.copy.id == id))
    })
}

pub(crate) fn after_change(
    view: View<'_>,
    now: WallTime,
    change: VolumeChange,
) -> Result<Copies, String> {
    let cluster = view.cluster;
    let (me, mut all) = (cluster.me(), cluster.card().volumes.clone());
    match change {
        VolumeChange::Create { namespace, name, is_import } => {
            let volume = Volume::find(cluster, &namespace, &name);
            if volume.live().next().is_some() || volume.mirror.is_some() {
                return Err("the volume already exists".to_owned());
            }
            let mut copy =
                VolumeCopy::new(&me, &name, now).in_namespace(&namespace, volume.epoch());
            copy.state = if is_import { CopyState::Incoming(me) } else { CopyState::Current };
            all.insert(copy.directory(&all), copy);
        }
        VolumeChange::Register { slot, names } => {
            let spec = view.allocations.of_slot(&slot).next().map(|it| &it.generation.spec);
            let spec = spec.and_then(|it| cluster.state().spec(it)).ok_or("the task has ended")?;
            for name in names {
                let volume = Volume::find(cluster, &spec.namespace, &name);
                let epoch = volume.epoch();
                if let Some(own) = volume.local_copy().and_then(|own| all.get_mut(own.directory)) {
                    // A diverged copy becomes current again when its replica returns to it.
                    if own.replicas.insert(slot.index) {
                        own.epoch = epoch.saturating_add(1);
                    }
                    continue;
                }
                let copy = VolumeCopy {
                    replicas: BTreeSet::from([slot.index]),
                    creator: copies::anonymous(spec, &slot),
                    state: CopyState::Provisional,
                    ..VolumeCopy::new(&me, &name, now).in_namespace(&spec.namespace, epoch)
                };
                all.insert(copy.directory(&all), copy);
            }
        }
        VolumeChange::Remove(id) => retire(view, find(&mut all, id)?, BTreeSet::new())?,
        VolumeChange::Retire(id, unconfirmed) => retire(view, find(&mut all, id)?, unconfirmed)?,
        VolumeChange::Keep(id) => find(&mut all, id)?.inherited = true,
        VolumeChange::Reinstate(id) => {
            let copy = find(&mut all, id)?;
            if std::mem::take(&mut copy.unconfirmed).is_empty() {
                return Err("the copy is not awaiting a confirmation".to_owned());
            }
            let volume = Volume::of_copy(cluster, copy);
            let is_free = |index: &u32| volume.for_replica(*index, None).is_none();
            copy.replicas = copy.replicas.iter().copied().filter(is_free).collect();
            copy.state = CopyState::Current;
        }
        VolumeChange::Checked(results) => {
            for copy in all.values_mut() {
                let Some(result) = results.get(&copy.id) else { continue };
                copy.note_check(*result);
            }
        }
        VolumeChange::Refill { id, replace } => {
            let copy = find(&mut all, id)?;
            if !replace && copy.missing.is_none() {
                return Err("its data is not missing; use --replace to overwrite it".to_owned());
            }
            if is_mounted(view, id) || copy.converting || copy.state != CopyState::Current {
                return Err("a task or a move is using the volume".to_owned());
            }
            copy.unwritten = false;
        }
        VolumeChange::Mirrors(mut mirrors) => {
            for (directory, old) in all.extract_if(.., |_, copy| copy.mirror.is_some()) {
                mirrors.entry(directory).and_modify(|copy| copy.converting = old.converting);
            }
            all.extend(mirrors);
        }
        VolumeChange::Converting(id, is_set) => match find(&mut all, id)? {
            copy if is_set && (copy.state != CopyState::Current || !copy.is_usable()) => {
                return Err("the volume is being moved or is unavailable".to_owned());
            }
            copy => {
                if let Some((_, spec)) =
                    mounters(view, id).find(|(_, spec)| is_set && spec.runs_once())
                {
                    return Err(format!(
                        "{} has no restart policy; stop it first, and start it afterwards",
                        spec.reference()
                    ));
                }
                copy.converting = is_set;
            }
        },
        VolumeChange::Forget(ids) => all.retain(|_, copy| !ids.contains(&copy.id)),
        VolumeChange::Move(id, to) => start_move(view, &mut all, id, to)?,
        VolumeChange::Freeze(ids) => {
            let to = common_target(&mut all, &ids, CopyState::Copying)?;
            let users = moves::users(view);
            if moves::companions(&users, ids.clone()) != ids {
                return Err("a new job uses the volume together with another one".to_owned());
            }
            moves::obstacle(view, &users, &ids, &to).map_or(Ok(()), Err)?;
            each(&mut all, &ids).for_each(|copy| copy.state = CopyState::Frozen(to));
        }
        VolumeChange::HandOver(ids) => {
            let to = common_target(&mut all, &ids, CopyState::Frozen)?;
            if ids.iter().any(|id| is_mounted(view, *id)) {
                return Err("a task is still using the volume".to_owned());
            }
            each(&mut all, &ids)
                .for_each(|it| (it.state, it.error) = (CopyState::HandedOver(to), None));
        }
        VolumeChange::Fail { ids, error, retry } => {
            for copy in each(&mut all, &ids) {
                copy.state = match copy.state {
                    CopyState::Copying(to) | CopyState::Frozen(to) if retry => {
                        CopyState::Copying(to)
                    }
                    CopyState::Copying(_) | CopyState::Frozen(_) => CopyState::Current,
                    CopyState::HandedOver(to) if cluster.state().is_out(&to) => CopyState::Current,
                    _ => continue,
                };
                copy.error = Some(error.clone());
            }
        }
        VolumeChange::Receive(copy, from) => receive(&mut all, *copy, from)?,
        VolumeChange::Accept(id) => match find(&mut all, id)? {
            copy if matches!(copy.state, CopyState::Incoming(_)) => copy.state = CopyState::Current,
            _ => return Err("the copy is not incoming".to_owned()),
        },
    }
    if all.len() > COPIES_MAX.max(cluster.card().volumes.len()) {
        return Err(format!(
            "a node holds at most {COPIES_MAX} volumes; see `starling volume prune`"
        ));
    }
    Ok(all)
}

fn retire(
    view: View<'_>,
    copy: &mut VolumeCopy,
    unconfirmed: BTreeSet<NodeId>,
) -> Result<(), &'static str> {
    if copy.mirror.is_some() {
        return Err("the volume is replicated; remove it through an upgraded node");
    }
    if copy.state.is_usable() && is_mounted(view, copy.id) {
        return Err("a task is using the volume");
    }
    // An incomplete or partly deleted copy must never be reinstated.
    if copy.state.is_usable() || !copy.unconfirmed.is_empty() {
        copy.unconfirmed = unconfirmed;
    }
    copy.state = CopyState::Deleting;
    Ok(())
}

fn find(all: &mut Copies, id: u64) -> Result<&mut VolumeCopy, &'static str> {
    all.values_mut().find(|copy| copy.id == id).ok_or("the node no longer has this copy")
}

fn each<'a>(
    all: &'a mut Copies,
    ids: &'a BTreeSet<u64>,
) -> impl Iterator<Item = &'a mut VolumeCopy> {
    all.values_mut().filter(|copy| ids.contains(&copy.id))
}

/// The node that all these copies are moving to, if all are in the given phase.
fn common_target(
    all: &mut Copies,
    ids: &BTreeSet<u64>,
    phase: fn(NodeId) -> CopyState,
) -> Result<NodeId, &'static str> {
    let states: Vec<_> = each(all, ids).map(|copy| copy.state).collect();
    let to = states.first().and_then(|state| state.target());
    let to = to.filter(|to| states.len() == ids.len() && states.iter().all(|it| *it == phase(*to)));
    to.ok_or("the move was cancelled or changed")
}

fn start_move(view: View<'_>, all: &mut Copies, id: u64, to: NodeId) -> Result<(), String> {
    find(all, id)?;
    let users = moves::users(view);
    let ids = moves::companions(&users, BTreeSet::from([id]));
    let is_cancellation = to == view.cluster.me();
    if !is_cancellation {
        moves::obstacle(view, &users, &ids, &to).map_or(Ok(()), Err)?;
    }
    for copy in each(all, &ids) {
        match copy.state {
            CopyState::Incoming(_) | CopyState::Deleting | CopyState::HandedOver(_) => {
                return Err(format!("{} is not complete on this node", copy.name));
            }
            _ if copy.converting || copy.mirror.is_some() => {
                return Err(format!("{} is replicated or being converted", copy.name));
            }
            state if state.target() == Some(to) => continue,
            _ if is_cancellation => copy.state = CopyState::Current,
            _ => (copy.state, copy.moves) = (CopyState::Copying(to), copy.moves.saturating_add(1)),
        }
        copy.error = None;
    }
    Ok(())
}

fn receive(all: &mut Copies, copy: VolumeCopy, from: NodeId) -> Result<(), String> {
    let epoch = copy.epoch.saturating_add(1);
    let (state, on_disk) = (CopyState::Incoming(from), OnDisk::Planned);
    let copy = VolumeCopy { state, epoch, on_disk, error: None, missing: None, ..copy };
    let directory = match all.iter().find(|(_, it)| it.id == copy.id) {
        Some((directory, old)) if old.state == copy.state && old.moves <= copy.moves => {
            directory.clone()
        }
        Some(_) => return Err("an earlier copy of the volume is still here".to_owned()),
        None => Some(copy.directory(all))
            .filter(|directory| !all.contains_key(directory))
            .ok_or("another copy of the volume is here")?,
    };
    let is_displaced = |other: &&mut VolumeCopy| {
        other.unwritten && other.name == copy.name && other.namespaces == copy.namespaces
    };
    all.values_mut().filter(is_displaced).for_each(|other| other.replicas.clear());
    all.insert(directory, copy);
    Ok(())
}
