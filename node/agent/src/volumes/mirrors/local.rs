//! Mounts, grows and hands over one replicated volume on this node.
//!
//! Invariant: the mount changes only after the card has withdrawn it and its tasks have ended. No task
//! therefore keeps a dead file system beside a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use gossip_core::condition::NodeCondition;
use gossip_core::id::NodeId;
use gossip_core::mirror::{Mirror, MirrorCopy, directory};
use gossip_core::moment::WallTime;
use gossip_core::spec::JobSpec;
use gossip_core::volume::{OnDisk, VolumeCopy};
use mirror::{
    Change, Client, Goal, Record, Store, Term, TiebreakerUse, VolumePlan, VolumeStatus, mounts,
};
use starling_core::Core;
use starling_core::ledger::AllocationId;
use starling_core::view::mirror_views::{MirrorPlacement, rounded};

use super::faults::{self, Faults};
use super::full_disk::{FullDisk, Role, TaskHealth, Usage};
use super::offline::Work;
use super::tasks::Tasks;
use crate::agent::Agent;
use crate::host::launch::naming;
use crate::host::usage::Space;

const RETRY_AFTER: Duration = Duration::from_secs(3);
const CHECK_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// After the first failure, and after later ones. An attempt may restart the tasks.
const GROW_AGAIN_AFTER: [Duration; 2] = [Duration::from_secs(15), Duration::from_secs(600)];
/// How long a mount waits for in-sync replicas to connect, and a handover for the last writes.
const SETTLE_WITHIN: Duration = Duration::from_secs(5);
/// A replica that can give an elastic volume less than this is full.
const FULL_BELOW_BYTES: u64 = 32 << 20;
/// A peer that has not replied for this many milliseconds is disconnected.
pub(super) const SILENT_MS: u64 = 4000;

/// What the cluster's state says of the volume.
pub(super) struct Facts {
    pub(super) mirror: Mirror,
    stated: Option<VolumeCopy>,
    placement: Option<MirrorPlacement>,
    tiebreaker: TiebreakerUse,
    users: Vec<AllocationId>,
    /// Whether a task is using it that would not start again.
    pub(super) has_last_run: bool,
    /// Whether its daemon is to be replaced.
    pub(super) must_unmount: bool,
    /// Its daemon may not know how to change the file system atomically.
    pub(super) has_old_daemon: bool,
    pub(super) work: Option<Work>,
    /// Whether its project may yet return to a checkpoint.
    pub(super) has_cutover: bool,
    /// The space that a copy takes, and the most that the quota allows.
    space: (u64, Option<u64>),
    health: Vec<TaskHealth>,
    /// Whether a task needs it that this node does not accept, because its disk is full.
    refuses_task: bool,
    /// The other nodes that last reported a working copy.
    replicas: BTreeSet<NodeId>,
    /// Each member's name and port.
    nodes: BTreeMap<NodeId, (String, u16)>,
}

impl Facts {
    pub(super) fn of(
        core: &Core,
        now: WallTime,
        mirror: &Mirror,
        (failing, distant): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
    ) -> Self {
        let names_it = |spec: &JobSpec| {
            spec.namespace == mirror.namespace
                && spec
                    .groups
                    .iter()
                    .flat_map(|group| group.volumes())
                    .any(|(name, _)| name == mirror.name)
        };
        let is_named = core.state().mirror_named(&mirror.namespace, &mirror.name) == Some(mirror);
        let key = directory(mirror.id);
        let is_remounting = core.volume_copies().get(&key).is_some_and(VolumeCopy::is_remounting);
        let mounts_it = |spec: &JobSpec| spec.mounts_volume(&mirror.namespace, &mirror.name);
        let users = core.allocations().values().filter(|own| {
            // The others keep their allocations, and must not hold up the unmount.
            let holds_it = |spec| !is_remounting || (mounts_it(spec) && own.has_processes());
            let spec = core.state().spec(&own.claim.generation.spec);
            is_named && spec.is_some_and(|spec| names_it(spec) && holds_it(spec))
        });
        let replicas = core.state().nodes().filter(|(node, card)| {
            let copy = card.volumes.get(&key).filter(|_| **node != core.me());
            copy.is_some_and(|copy| copy.error.is_none() || core.is_lost(node))
        });
        let is_full =
            core.node_conditions(&core.me()).any(|condition| condition == NodeCondition::DiskFull);
        let refuses_task = is_named && is_full && core.mirror_has_unplaced_task(mirror);
        let health = users.clone().map(|own| TaskHealth::of(&own.claim, now));
        let placement = core.mirror_placement(mirror, failing, distant);
        Self {
            tiebreaker: super::tiebreaker::use_for(core, placement.as_ref()),
            replicas: replicas.map(|(node, _)| *node).collect(),
            mirror: mirror.clone(),
            must_unmount: false,
            has_old_daemon: false,
            work: None,
            has_cutover: false,
            space: (core.mirror_size(mirror), core.mirror_allowance(mirror)),
            stated: core.volume_copies().get(&key).cloned(),
            placement,
            has_last_run: users.clone().any(|own| {
                core.state()
                    .spec(&own.claim.generation.spec)
                    .is_some_and(|spec| spec.runs_once() && mounts_it(spec))
            }),
            health: health.chain(refuses_task.then_some(TaskHealth::CannotStart)).collect(),
            refuses_task,
            users: users.map(|own| own.id.clone()).collect(),
            nodes: core
                .state()
                .nodes()
                .filter_map(|(node, card)| Some((*node, (card.name.clone(), card.mirror_port?))))
                .collect(),
        }
    }

    fn report(&self) -> Option<&MirrorCopy> {
        self.stated.as_ref()?.mirror.as_deref()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// With the size to grow it to first.
    Mount(Option<u64>),
    Offline(Work),
    Unmount,
    GrowOnline(u64),
}

#[derive(Debug, Default)]
pub(super) struct Local {
    running: Option<(Operation, JoinHandle<io::Result<()>>)>,
    /// When the last operation failed, and why.
    failure: Option<(Instant, io::Error)>,
    /// What an elastic volume's data took when it was last mounted here, in this term.
    needed: Option<u64>,
    /// Its other nodes that do not reply.
    silent: BTreeSet<NodeId>,
    /// That of the file system when it was mounted.
    size: Option<u64>,
    /// The size that the file system has grown to. After a failure, when to try again, and the cause.
    grown: u64,
    not_grown: Option<(Instant, String)>,
    unmounted_since: Option<Instant>,
    /// During a cutover, the copies that were in sync at its start. Only they have its checkpoint.
    heirs: Option<BTreeSet<NodeId>>,
    faults: Faults,
    tasks: Tasks,

    goal: Option<(Term, Goal)>,
    full_disk: FullDisk,
    upkeep: super::upkeep::Upkeep,
}

impl Local {
    pub(super) fn plan(&mut self, store: &Store, facts: &Facts) -> VolumePlan {
        let (Mirror { id, replication, .. }, (size, allowed)) = (&facts.mirror, facts.space);
        // The loop device must stay this volume's until the daemon has the plan.
        let (found, device) = (replication.is_elastic && !self.is_changing())
            .then(|| mounts::usage(store, *id))
            .flatten()
            .unzip();
        self.needed = found.map(|usage| usage.needed).or(self.needed);
        let unmounted = mirror::Usage { needed: self.needed.unwrap_or(size), free: 0, allowed };
        let usage = found.map_or(unmounted, |found| mirror::Usage { allowed, ..found });
        VolumePlan {
            size: replication.size,
            goal: self.goal.clone(),
            tasks: self.tasks.pids(),
            usage: replication.is_elastic.then_some(usage),
            device,
        }
    }

    /// Whether a mount or an unmount is in progress.
    fn is_changing(&self) -> bool {
        self.running.as_ref().is_some_and(|(own, _)| !matches!(own, Operation::GrowOnline(_)))
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = NodeId> {
        self.silent.iter().copied()
    }

    pub(super) fn failing(&self) -> BTreeSet<NodeId> {
        self.faults.failing()
    }

    /// Returns the result of offline work that has ended.
    pub(super) fn reap(&mut self) -> Option<(Work, io::Result<()>)> {
        let (operation, thread) = self.running.take_if(|(_, thread)| thread.is_finished())?;
        let error = thread.join().ok().and_then(Result::err);
        if let Some(error) = error.as_ref().filter(|_| self.failure.is_none()) {
            tracing::warn!(?operation, %error, "cannot change the mount of a replicated volume");
        }
        match (operation, error) {
            (Operation::Mount(Some(size)) | Operation::GrowOnline(size), None) => {
                (self.grown, self.not_grown, self.failure) = (size, None, None)
            }
            (Operation::Mount(Some(_)) | Operation::GrowOnline(_), Some(error)) => {
                let delay = GROW_AGAIN_AFTER[usize::from(self.not_grown.is_some())];
                self.not_grown = Some((Instant::now() + delay, error.to_string()))
            }
            (Operation::Offline(work), Some(error)) => return Some((work, Err(error))),
            (Operation::Offline(work), None) => {
                // A checkpoint may be from before the volume has grown.
                (self.failure, self.grown, self.not_grown) = (None, 0, None);
                return Some((work, Ok(())));
            }
            (Operation::Unmount, None) => {}
            (_, error) => self.failure = error.map(|error| (Instant::now(), error)),
        }
        None
    }

    /// The agent does not wait for this thread at its exit, because it may wait for a held flush.
    fn start(&mut self, client: &Client, id: u64, operation: Operation) {
        let is_early = |(at, error): &(Instant, io::Error)| {
            let is_check = matches!(operation, Operation::Mount(_)) && is_damage(error);
            at.elapsed() < if is_check { CHECK_AGAIN_AFTER } else { RETRY_AFTER }
        };
        if self.running.is_some() || self.failure.as_ref().is_some_and(is_early) {
            return;
        }
        let client = client.clone();
        self.running = Some((
            operation,
            std::thread::spawn(move || match operation {
                Operation::Mount(size) => mounts::mount(&client, id, size.map(|_| Change::Grow)),
                Operation::Offline(work) => work.run(&client, id),
                Operation::Unmount => mounts::unmount(&client.store, id),
                Operation::GrowOnline(size) => mounts::grow_online(&client.store, id, size),
            }),
        ));
    }

    /// Starts what is due. Returns the copy for the card, if this node has one.
    pub(super) fn step(
        &mut self,
        agent: &Agent,
        client: &Client,
        facts: &Facts,
        status: &VolumeStatus,
    ) -> Option<VolumeCopy> {
        let (me, Mirror { id, replication, .. }) = (agent.facts.node, facts.mirror.clone());
        let mut report = report(me, facts, status);
        let placement = facts
            .placement
            .as_ref()
            .filter(|_| facts.report().is_some_and(|stated| stated.term == report.term));
        let heirs = || self.heirs.take().unwrap_or_else(|| report.in_sync.clone());
        self.heirs = facts.has_cutover.then(heirs);
        let successor = placement.map(|wanted| wanted.primary).filter(|node| {
            let is_current = report.in_sync.contains(node) && report.connected.contains(node);
            *node != me && is_current && self.heirs.as_ref().is_none_or(|all| all.contains(node))
        });
        self.failure.take_if(|(at, _)| report.primary != Some(me) && at.elapsed() > RETRY_AFTER);
        if status.may_serve || status.is_exported {
            // A damaged superblock must not look like a file system that has yet to grow.
            let read = || mounts::file_system_bytes(&client.store, id).ok().flatten();
            self.size = self.size.filter(|_| status.is_exported).or_else(read);
            report.size = self.size.or(status.size).unwrap_or(0).max(self.grown);
        }
        let growth = status.size.filter(|size| {
            *size > report.size
                && self.not_grown.as_ref().is_none_or(|(due, _)| *due <= Instant::now())
        });
        let offline_growth = growth
            .filter(|_| !mounts::can_grow_online() && !facts.has_last_run && !facts.has_old_daemon);
        let is_primary = report.primary == Some(me);
        self.needed.take_if(|_| !is_primary);
        report.needed = (replication.is_elastic && is_primary)
            .then(|| self.needed.map_or(facts.space.0, rounded));
        let is_changing = self.is_changing();
        let is_up = status.is_exported && !is_changing && mounts::is_mounted(&client.store, id);
        let is_planned = offline_growth.is_some() || facts.must_unmount || facts.work.is_some();
        report.is_mounted = is_up && successor.is_none() && !is_planned;
        report.is_remounting = !report.is_mounted
            && report.primary == Some(me)
            && successor.is_none()
            && facts
                .report()
                .is_some_and(|stated| stated.is_remounting || (stated.is_mounted && is_planned));
        report.is_held = is_up && !status.may_serve;
        self.tasks.update(agent, &facts.users);
        // A paused task whose volume has moved must not run again before it is killed.
        if is_up {
            self.tasks.hold(agent, report.is_held);
        }
        if report.is_mounted {
            let is_ready = |node| report.in_sync.contains(node) && report.connected.contains(node);
            let expects_resync =
                placement.is_some_and(|wanted| !wanted.holders.iter().all(is_ready));
            // The damage ends when the file that has it is deleted.
            let is_degraded = expects_resync || report.damage.damaged_blocks > 0;
            self.upkeep.step(&client.store, id, self.tasks.ids(), is_degraded, self.needed);
        }

        let is_withdrawn =
            !report.is_mounted && facts.report().is_none_or(|stated| !stated.is_mounted);
        let is_idle = is_withdrawn && facts.users.is_empty() && self.running.is_none();
        let is_unmounted = is_idle && !mounts::has_mount_point(&client.store, id);
        self.unmounted_since = (is_unmounted && status.may_serve)
            .then(|| self.unmounted_since.unwrap_or_else(Instant::now));
        let is_overdue = self.unmounted_since.is_some_and(|since| since.elapsed() >= SETTLE_WITHIN);
        let mut primary = me;
        if let Some(size) = growth.filter(|_| report.is_mounted && mounts::can_grow_online()) {
            self.start(client, id, Operation::GrowOnline(size));
        } else if is_withdrawn && !is_up && !facts.users.is_empty() {
            self.tasks.kill(agent);
        } else if is_idle && !is_unmounted {
            self.start(client, id, Operation::Unmount);
        } else if let Some(node) = successor {
            primary = if is_unmounted && (!status.is_exported || is_overdue) { node } else { me };
        } else if is_unmounted
            && status.may_serve
            && !facts.must_unmount
            && can_mount(facts, &report, is_overdue)
        {
            let mount = Operation::Mount(offline_growth);
            self.start(client, id, facts.work.map_or(mount, Operation::Offline));
        }
        // The placement rests on the previous report. If the copies have changed since, following it
        // would undo that change, and a replica could alternate between two nodes without end.
        let is_outdated = facts.report().is_some_and(|stated| {
            stated.holders != report.holders || stated.in_sync != report.in_sync
        });
        let term = status.record.as_ref().map(Record::term);
        let kept = self.goal.take().filter(|(earlier, _)| is_outdated && Some(*earlier) == term);
        self.goal =
            term.zip(placement.cloned().map(|MirrorPlacement { holders, voters, .. }| Goal {
                primary,
                holders: kept.map_or(holders, |(_, goal)| goal.holders),
                voters,
                tiebreaker: facts.tiebreaker,
                min_copies: replication.min_copies,
            }));
        let role = match report.primary {
            None => Role::Unknown,
            Some(node) if node != me => Role::Replica,
            Some(_) => successor.map_or(Role::Primary, |_| Role::HandingOver),
        };
        // A node refuses tasks until its free space is well above the limit again.
        let usage = match facts.refuses_task {
            true => Usage::Full,
            false => Usage::of(Space::under(agent.runtime.directory())),
        };
        let is_too_full = self.full_disk.blocks_tasks(role, usage, &facts.health);
        let is_failing = self.failure.as_ref().is_some_and(|(_, error)| !is_damage(error));
        let is_working = facts.work.is_some() || !(is_failing || is_too_full);
        let full = status.limit.zip(self.needed).and_then(|((limit, node), needed)| {
            (node != me && limit < needed + FULL_BELOW_BYTES).then_some(node)
        });
        let current = report.in_sync.intersection(&report.connected).count();
        let delay = |node: &NodeId| {
            let delay = Duration::from_secs(replication.rebuild_after_s.into());
            // Writes must not wait as long for a copy that they need.
            match (facts.replicas.contains(node), current >= replication.min_copies.into()) {
                (true, _) if report.slow.contains(node) => Duration::ZERO,
                (true, true) if full != Some(*node) => delay,
                (true, _) => delay.min(faults::REPLACE_AFTER),
                (false, _) => faults::REPLACE_AFTER,
            }
        };
        let unfit = report.slow.iter().copied().chain(full).chain((!is_working).then_some(me));
        self.faults.update(placement, &report, &unfit.collect(), delay);
        let wanted = placement.iter().flat_map(|wanted| wanted.holders.union(&wanted.voters));
        let is_silent = |node: &NodeId| {
            *node != me && self.faults.age(node) > RETRY_AFTER && !replies(status, node)
        };
        self.silent = wanted.copied().chain(self.faults.failing()).filter(is_silent).collect();
        let has_copy = status.size.is_some() || (status.error.is_some() && facts.stated.is_some());
        has_copy.then(|| card_entry(me, facts, self.problem(me, facts, status, &report), report))
    }

    fn problem(
        &self,
        me: NodeId,
        facts: &Facts,
        status: &VolumeStatus,
        report: &MirrorCopy,
    ) -> Option<String> {
        if status.error.is_some() || report.primary != Some(me) {
            return status.error.clone();
        }
        let name = gossip_core::spec::reference(&facts.mirror.namespace, &facts.mirror.name);
        if !status.may_serve {
            let cause = if status.is_in_sync {
                "it is waiting for the volume's other nodes; if no other copy is left"
            } else {
                "its copy is damaged, or was restored or replaced; if no other copy takes over"
            };
            return Some(format!("{cause}, see `starling volume promote {name}`"));
        }
        if !report.is_mounted && report.in_sync.len() < facts.mirror.replication.min_copies.into() {
            return Some(format!(
                "too few copies are in sync; to go on anyway, run `starling volume update {name} --min-copies 1`"
            ));
        }
        if facts.has_last_run && status.size > Some(report.size) && !mounts::can_grow_online() {
            return Some(
                "this host must unmount it to grow it; stop its tasks that have no restart policy"
                    .to_owned(),
            );
        }
        if facts.has_old_daemon && status.size > Some(report.size) && !mounts::can_grow_online() {
            return Some(
                "its mirror daemon is too old; run `starling upgrade --daemons`".to_owned(),
            );
        }
        let failure = self.failure.as_ref().map(|(_, error)| error.to_string());
        let own = failure.or(self.not_grown.as_ref().map(|(_, error)| error.clone()));
        // The card cuts a long message.
        let with_fix =
            |error| format!("if this lasts, run `starling volume repair {name}`: {error}");
        own.map(with_fix).or_else(|| {
            let wanted = facts.placement.as_ref()?;
            if wanted.holders.len() < facts.mirror.replication.copies.into() {
                return Some("no other node can take a copy; add one with enough disk space that is neither drained nor a witness".to_owned());
            }
            let node = wanted.holders.iter().chain(&wanted.voters).find(|node| self.faults.age(node) > RETRY_AFTER && !report.connected.contains(node))?;
            let (name, port) = facts.nodes.get(node)?;
            Some(match status.links.get(node).and_then(|link| link.error.as_ref()).filter(|_| replies(status, node)) {
                Some(error) => format!("{name}: {error}"),
                None => format!("{name} does not reply; if it is up, allow TCP port {port} in both directions"),
            })
        })
    }
}

/// All copies have the same damage, so neither a handover nor a quick retry would help.
fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

fn replies(status: &VolumeStatus, node: &NodeId) -> bool {
    status.silence.get(node).is_some_and(|silence| *silence < SILENT_MS)
}

/// The first flush would drop a replica that is not connected yet.
fn can_mount(facts: &Facts, report: &MirrorCopy, is_overdue: bool) -> bool {
    let (current, wanted) =
        (report.in_sync.intersection(&report.connected).count(), facts.mirror.replication);
    let expected = if report.term == 0 { wanted.copies.into() } else { report.in_sync.len() };
    current >= wanted.min_copies.into() && (current >= expected || is_overdue)
}

fn report(me: NodeId, facts: &Facts, status: &VolumeStatus) -> MirrorCopy {
    let Some(record) = &status.record else {
        let stated = facts.report().cloned().unwrap_or_default();
        return MirrorCopy {
            is_diverged: status.is_diverged || stated.is_diverged,
            connected: BTreeSet::new(),
            ..stated
        };
    };
    let is_connected = |node: &&NodeId| {
        status.links.get(node).map_or_else(|| replies(status, node), |link| link.is_current)
    };
    let peers = status.silence.keys().filter(is_connected).chain([&me]);
    MirrorCopy {
        term: (u64::from(record.version.0.0) << 30) | u64::from(record.epoch),
        primary: Some(record.primary),
        in_sync: record
            .in_sync
            .keys()
            .copied()
            .filter(|node| *node != me || status.is_in_sync)
            .collect(),
        holders: record.holders.clone(),
        voters: record.voters.keys().copied().collect(),
        has_tiebreaker: record.voting_tiebreaker().is_some(),
        tiebreaker_error: status.tiebreaker_error.as_deref().map(naming::short),
        is_diverged: status.is_diverged,
        damage: status.damage,
        slow: status.slow.clone(),
        connected: peers.copied().filter(|_| record.primary == me).collect(),
        // Each step is a write to the journal.
        syncing: status
            .links
            .iter()
            .filter_map(|(node, link)| Some((*node, link.percent? / 5 * 5)))
            .collect(),
        ..MirrorCopy::default()
    }
}

fn card_entry(me: NodeId, facts: &Facts, error: Option<String>, report: MirrorCopy) -> VolumeCopy {
    VolumeCopy {
        id: facts.mirror.id,
        namespaces: [facts.mirror.namespace.clone()].into(),
        epoch: 2 * report.term + u64::from(report.primary == Some(me)),
        on_disk: OnDisk::Identified(0),
        error: error.as_deref().map(naming::short),
        converting: facts.stated.as_ref().is_some_and(|stated| stated.converting),
        mirror: Some(report.into()),
        ..VolumeCopy::new(&me, &facts.mirror.name, facts.mirror.created)
    }
}
