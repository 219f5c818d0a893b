//! The life of one allocation on this node.
//!
//!     Claiming ─durable─▶ Starting ─started─▶ Running ─ended─▶ outcome
//!                            ▲                   │
//!                            └──── Waiting ◀─────┘ (services, lost tasks, and
//!                                                   failures of a batch with a rule)
//!
//! Nothing is started before its claim is on disk; where copies must never run twice, nor before
//! most witnesses let it (`Leaseless` until then); where all start together, nor before all are
//! claimed (`Gathering`). `Stranded` is a claim from
//! before a restart whose task is gone: it is started again, but only once the
//! others had a chance to say that they run it.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, LastRestart, Relapses, TaskEnd};
use gossip_core::health::{Concern, HealthState};
use gossip_core::id::ContentHash;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::slot::{ClaimRank, Generation};
use gossip_core::spec::{JobKind, JobSpec, STOP_GRACE_MS, TaskSpec};

use crate::effect::{Launch, Ticket};
use crate::leases::lease::Lease;
use crate::worker::ledger::AllocationId;
use crate::worker::sidecar::Sidecar;

/// The first pause before a service's task is started again; it doubles.
pub const RESTART_FIRST: Duration = Duration::from_millis(250);

/// The longest pause.
pub const RESTART_MAX: Duration = Duration::from_secs(30);

/// A task that ran this long is forgiven its earlier restarts.
pub const RESTART_FORGIVEN: Duration = Duration::from_secs(60);

/// A task that was started again so often will hardly ever be ready by itself: the last
/// start came some two seconds after the first.
pub const STUCK_AFTER: u32 = 3;

/// What is said of a copy that shared a network.
pub const PARTED: &str = "the replica whose network it shared has stopped";

/// The end of a task that a user had restarted.
pub const RESTARTED: &str = "restarted on request";

/// Why a task is stopped before it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Nobody wants it any more.
    Unwanted,
    /// A better claim runs elsewhere.
    Superseded,
    /// Its node goes: it is wanted elsewhere, as it is.
    Leaving,
    /// Something that matters more has its room.
    Outweighed,
    /// The copy whose network it shares is elsewhere.
    Parted,
    /// Another node has fewer copies.
    Moved,
    /// Its volume is moving to another node, was abandoned or is missing.
    VolumeWithdrawn,
    /// A user deleted its pod.
    Deleted,
}

/// What became of the fetch of an image that is needed only later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ahead {
    /// This one is under way.
    Coming(Option<ContentHash>),
    /// It cannot be had here: nothing is waited for any more.
    InVain,
}

/// What a task's end came to, as things were when it ended.
#[derive(Clone, Debug)]
pub struct Over {
    /// How.
    pub end: TaskEnd,
    /// Whether by its own doing.
    pub is_to_blame: bool,
    /// Whether it is not started again.
    pub is_last: bool,
    /// Why it had been told to end.
    pub stop: Option<Cause>,
}

/// How far it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The claim is on its way to the disk.
    Claiming(Ticket),
    /// It waits for others that are to start with it, until then.
    Gathering(Moment),
    /// It has no leave to run, and asks for it.
    Leaseless,
    /// The task is being started.
    Starting,
    /// The task runs, since then.
    Running(Moment),
    /// The task ended; it is started again then.
    Waiting(Moment),
    /// Claimed before a restart of this node, but no task was found.
    Stranded,
}

/// How long to wait before a start that follows so many restarts in a row.
pub fn pause_after(streak: u32) -> Duration {
    RESTART_FIRST.saturating_mul(1 << streak.min(10)).min(RESTART_MAX)
}

/// The same for a task that may have a backoff of its own.
pub fn pause_of(task: Option<&TaskSpec>, streak: u32) -> Duration {
    let backoff = task.and_then(|task| task.marathon.as_ref()?.backoff);
    backoff.map_or_else(|| pause_after(streak), |own| own.after(streak).max(RESTART_FIRST))
}

/// Whether a task that has run since then is forgiven its failures.
pub fn has_recovered(since: WallTime, now: WallTime) -> bool {
    Duration::from_millis(now.0.abs_diff(since.0)) >= RESTART_FORGIVEN
}

/// The failures in a row that still count against a claim's task.
pub fn streak_of(claim: &Claim, now: WallTime) -> u32 {
    match &claim.last_restart {
        _ if claim.state == ClaimState::Running && has_recovered(claim.since, now) => 0,
        Some(last) => last.streak,
        // Released agents state only the total.
        None if matches!(claim.state, ClaimState::Waiting { .. }) => claim.restarts,
        None => 0,
    }
}

/// Failures that are further apart are unrelated.
const RELAPSE_WITHIN_MS: u64 = 3_600_000;

fn relapses(last: &LastRestart, next: &LastRestart) -> Option<Relapses> {
    let interval_ms = next.at.0.checked_sub(last.at.0).filter(|ms| *ms <= RELAPSE_WITHIN_MS)?;
    let has_failed =
        |restart: &LastRestart| restart.end.is_failure() || restart.failed_check.is_some();
    if next.streak > 1 || !has_failed(last) || !has_failed(next) {
        return last.relapses;
    }
    let before = last.relapses.unwrap_or(Relapses { count: 0, interval_ms });
    Some(Relapses {
        count: before.count.saturating_add(1),
        interval_ms: before.interval_ms.max(interval_ms),
    })
}

/// How often a task has failed, if it is in a crash loop that is too slow to make a streak. The loop
/// is over once the task has run twice as long as it did between those failures.
pub fn slow_crashes(claim: &Claim, now: WallTime) -> Option<u32> {
    let last = claim.last_restart.as_ref()?;
    let Relapses { count, interval_ms } = last.relapses?;
    let is_recent = now.0.abs_diff(last.at.0) <= interval_ms.saturating_mul(2);
    Some(count.saturating_add(1)).filter(|crashes| *crashes >= STUCK_AFTER && is_recent)
}

/// One placement on this node.
#[derive(Clone, Debug)]
pub struct Allocation {
    /// Its name here.
    pub id: AllocationId,
    /// Of which spec.
    pub generation: Generation,
    /// How far.
    pub phase: Phase,
    /// Set once it is to end.
    pub stop: Option<Cause>,
    /// How often the task was started again.
    pub restarts: u32,
    /// Restarts in a row, for the pause.
    pub streak: u32,
    /// What runs; `None` while the spec is not known here after a restart.
    pub task: Option<TaskSpec>,
    /// The newest claim that was written.
    pub claim: Claim,
    /// A probe of a better claim that is not answered yet, and when it was sent.
    pub probe: Option<(u64, ClaimRank, Moment)>,
    /// Until when a copy that came with an update is watched.
    pub trial: Option<Moment>,
    /// The image of its successor, where it is not here, and of which generation that is.
    pub ahead: Option<(Generation, Ahead)>,
    /// Its task came to run once, in this start of its node or in an earlier one.
    pub has_run: bool,
    /// This start of its node launched it, and did not find it running.
    pub launched: bool,
    /// Its leave to run, where a claim is not enough.
    pub lease: Option<Lease>,
    /// It starts when all others of its job can, and did not yet.
    pub gathers: bool,
    /// In the network of which start of which other one its task runs.
    pub joined: Option<(AllocationId, u32)>,
    /// Its task was told to end, for that network is none any more.
    pub parted: bool,
    /// A user or a remount asked to restart its task, so that its end is no failure.
    pub is_restarting: bool,
    /// It is known that none of its earlier starts was ready, and that none failed.
    pub unproven: bool,
    /// Since when it is a copy that not all want who changed its job apart.
    pub unsettled: Option<Moment>,
    /// Since when it is not ready, and another node's copy is.
    pub lagging: Option<Moment>,
    /// When its task was last restarted, if this node was not in contact with a majority then.
    pub isolated_restart: Option<Moment>,
    /// Since when its claim has been ready, as far as this start of the agent has seen.
    pub ready_since: Option<Moment>,
    /// What runs beside its task, or did, by name.
    pub sidecars: BTreeMap<String, Sidecar>,
    /// In place of those, if it is a pod with a sandbox.
    pub pod: Option<Box<super::pod::Pod>>,
    /// How its task ended, while its sidecars have yet to.
    pub over: Option<Over>,
    /// See [`gossip_core::fact::Outcome::final_update`].
    pub final_update: Option<Box<gossip_core::object::Blob>>,
    /// Which better claim runs beside its task, and since which moment; that may be before this start.
    pub doubled: Option<(ClaimRank, i64)>,
}

impl Allocation {
    /// Whether a framework's executor runs it, so that it has no process of its own.
    pub fn is_hosted(&self) -> bool {
        self.task.as_ref().is_some_and(|task| task.host().is_some())
    }
    /// Whether a task of it may exist on this machine.
    pub fn has_task(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Running(_))
    }

    /// The same for any container of its pod.
    pub fn has_processes(&self) -> bool {
        self.has_task() || self.pod.as_ref().is_some_and(|pod| pod.has_tasks())
    }

    /// Whether its task runs, or is only between the two halves of a requested restart.
    pub fn runs_or_resumes(&self) -> bool {
        match &self.claim.state {
            ClaimState::Waiting { last: TaskEnd::Lost { reason } } => reason == RESTARTED,
            state => *state == ClaimState::Running,
        }
    }

    /// How long its task may take to end once it was told to, in milliseconds.
    pub fn grace_ms(&self) -> u64 {
        self.task.as_ref().map_or(STOP_GRACE_MS, |task| task.stop_grace_ms)
    }

    /// The same with its sidecars, which are told after it.
    pub fn whole_grace_ms(&self) -> u64 {
        let containers = self.sidecar_starts().map(|(.., grace_ms)| grace_ms);
        self.grace_ms()
            + self.task.as_ref().map_or(0, |task| task.pre_stop_ms())
            + self.sidecars.values().map(Sidecar::grace_ms).chain(containers).max().unwrap_or(0)
    }

    /// The name, last start and grace period of each launched task but the first.
    pub fn sidecar_starts(&self) -> impl Iterator<Item = (&str, u32, u64)> {
        let native = self.sidecars.iter().filter_map(|(name, sidecar)| {
            Some((name.as_str(), sidecar.start?, sidecar.grace_ms()))
        });
        native.chain(self.pod.iter().flat_map(|pod| pod.starts()))
    }

    /// Whether its task, which runs, was told to make way for one that matters more.
    pub fn is_outweighed(&self) -> bool {
        self.claim.state == ClaimState::Stopping && self.has_task()
    }

    /// Whether a task that ended so is started again here.
    pub fn starts_again(&self, kind: JobKind, end: &TaskEnd) -> bool {
        let rule = self.task.as_ref().and_then(|task| task.restart);
        match kind {
            JobKind::Service => true,
            // The machine lost it, and the task is not to blame.
            JobKind::Batch if matches!(end, TaskEnd::Lost { .. }) => true,
            JobKind::Batch => rule.is_some_and(|rule| rule.again(end, self.restarts)),
        }
    }

    /// Forgets its restarts in a row, if its task has run for long and is not known to be unwell.
    pub fn forgive(&mut self, now: Moment) {
        let is_long =
            matches!(self.phase, Phase::Running(since) if now.since(since) >= RESTART_FORGIVEN);
        if is_long && self.claim.checked(Concern::Health) != Some(HealthState::Unhealthy) {
            self.streak = 0;
        }
    }

    /// How long to wait before the next start.
    pub fn pause(&self) -> Duration {
        pause_of(self.task.as_ref(), self.streak)
    }

    /// When it wants to be stepped.
    pub fn deadline(&self) -> Option<Moment> {
        let own = match self.phase {
            Phase::Claiming(_) => return None,
            Phase::Waiting(until) => Some(until),
            Phase::Running(_) => self.trial.filter(|_| self.stop.is_none()),
            _ => None,
        };
        let sidecars = self.sidecars.values().filter_map(Sidecar::deadline);
        let sidecars = sidecars.filter(|_| self.wants_sidecars());
        let pod = self.pod.as_ref().and_then(|pod| {
            if self.stop.is_some() && !pod.is_stopping() { Some(Moment(0)) } else { pod.deadline() }
        });
        own.into_iter()
            .chain(pod)
            .chain(self.lease.as_ref().map(Lease::deadline))
            .chain(sidecars)
            .min()
    }

    /// The launch of a task of it, as of that spec.
    pub fn launch(&self, spec: Option<&JobSpec>, task: TaskSpec, until: Option<Moment>) -> Launch {
        let group = spec.and_then(|spec| spec.group(&self.id.slot.group));
        Launch {
            origin: spec.and_then(JobSpec::origin).unwrap_or(self.id.slot.job),
            forced_updates: spec.map_or(0, |it| it.update.recreations()),
            id: self.id.clone(),
            generation: self.generation,
            count: group.map_or(1, |group| group.count),
            job_name: spec.map(|spec| spec.name.clone()).unwrap_or_default(),
            namespace: spec.map(|spec| spec.namespace.clone()).unwrap_or_default(),
            is_batch: spec.is_some_and(|spec| spec.kind == JobKind::Batch),
            restarts: self.restarts,
            streak: self.streak,
            gpus: self.claim.gpus.clone(),
            until,
            joins: self.joined.clone(),
            task,
        }
    }

    /// Whether its task runs, and is to go on.
    pub fn wants_sidecars(&self) -> bool {
        let goes_on = self.stop.is_none() && self.over.is_none() && !self.is_outweighed();
        matches!(self.phase, Phase::Running(_)) && goes_on
    }

    /// Its task has ended: what is said in place of that end, where the task is not to blame for it.
    /// A batch's that succeeded did so before it heard of any stop, which is void then. Of one that
    /// was found running that is not known: its supervisor may be of an earlier version.
    pub fn excuse(&mut self, kind: JobKind, end: &TaskEnd) -> Option<TaskEnd> {
        let lost = |reason: &str| TaskEnd::Lost { reason: reason.to_owned() };
        let unheard = self.lease.as_mut().and_then(|lease| lease.ended(end));
        let parted = std::mem::take(&mut self.parted).then(|| lost(PARTED));
        if kind == JobKind::Batch && self.launched && end.is_success() {
            self.stop = None;
            return None;
        }
        // By an earlier start of the agent, or because the host is shut down.
        let stopped = (*end == TaskEnd::Stopped).then(|| lost("stopped before it finished"));
        let restarted = std::mem::take(&mut self.is_restarting).then(|| lost(RESTARTED));
        unheard.or(restarted).or(parted).or(stopped)
    }

    /// The end that its outcome records, given how the task went.
    pub fn end(&self, end: TaskEnd) -> TaskEnd {
        match (self.stop, end) {
            (Some(Cause::Superseded), _) => TaskEnd::Superseded,
            // Whatever it says of itself: nobody knows whether it did all that it was for.
            (Some(Cause::Unwanted), _) => TaskEnd::Stopped,
            (Some(Cause::Leaving), _) => {
                TaskEnd::Lost { reason: "its node was drained or shut down".to_owned() }
            }
            (Some(Cause::Outweighed), _) => {
                TaskEnd::Lost { reason: "preempted by a job of higher priority".to_owned() }
            }
            (Some(Cause::Parted), _) => TaskEnd::Lost { reason: PARTED.to_owned() },
            (Some(Cause::Moved), _) => {
                TaskEnd::Lost { reason: "rebalanced to a node with fewer replicas".to_owned() }
            }
            (Some(Cause::VolumeWithdrawn), _) => TaskEnd::Lost {
                reason: "its volume was moved, remounted or abandoned, or is missing".to_owned(),
            },
            (Some(Cause::Deleted), _) => TaskEnd::Lost { reason: "its pod was deleted".to_owned() },
            (None, end) => end,
        }
    }

    /// Records in the claim why its task is restarted.
    pub fn note_restart(&mut self, end: TaskEnd, at: WallTime) {
        if matches!(&end, TaskEnd::Lost { reason } if reason == RESTARTED) {
            return;
        }
        let check =
            self.claim.health.as_ref().filter(|check| check.state == HealthState::Unhealthy);
        let output = check.map(|check| check.output.as_str());
        let mut restart = LastRestart::new(end, at, self.streak, output);
        restart.relapses =
            self.claim.last_restart.as_ref().and_then(|last| relapses(last, &restart));
        self.claim.last_restart = Some(restart.into());
    }

    /// The claim's state for the others.
    pub fn say(&mut self, state: ClaimState, wall: WallTime) -> Claim {
        self.claim.state = state;
        self.claim.since = wall;
        self.claim.restarts = self.restarts;
        // Whatever ends, starts or is stopped is not held still any more.
        self.claim.paused = false;
        (self.claim.health, self.claim.readiness) = (None, None);
        self.claim.ailing = None;
        self.claim.on_trial = false;
        self.trial = None;
        self.claim.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::tests::allocation;

    #[test]
    fn pauses_grow_and_are_bounded() {
        let mut it = allocation();
        let pauses: Vec<_> = [0, 1, 3, 50]
            .map(|streak| {
                it.streak = streak;
                it.pause().as_millis()
            })
            .to_vec();
        assert_eq!(pauses, [250, 500, 2000, 30_000]);
    }

    #[test]
    fn an_end_is_told_by_its_cause() {
        let mut it = allocation();
        let killed = TaskEnd::signalled(15);
        assert_eq!(it.end(killed.clone()), killed);
        it.stop = Some(Cause::Unwanted);
        assert_eq!(it.end(killed.clone()), TaskEnd::Stopped);
        assert_eq!(it.end(TaskEnd::Exited { code: 0 }), TaskEnd::Stopped);
        it.stop = Some(Cause::Superseded);
        assert_eq!(it.end(TaskEnd::Exited { code: 0 }), TaskEnd::Superseded);
    }
}
