//! When backups are due, how the last one ended, and which problems follow.

use std::time::Duration;

use gossip_core::condition::NodeCondition;
use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::schedule::Schedule;
use serde::{Deserialize, Serialize};
use starling_api::times::timestamp;
use starling_api::volumes::backups::{BackupStatus, LastBackup};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::problems::{Code, Condition};

use super::operation::Progress;
use super::repository::health::Health;
use super::restic_errors::{NO_SPACE, NO_SPACE_HINT};
use super::{Backups, Configured};
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::values;
use crate::store::Commit;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// After a start, members and volumes need time to return.
const FIRST_CHECK_AFTER: Duration = Duration::from_secs(20);
const OVERDUE_AFTER_MS: u64 = 120_000;
/// A scheduled backup that is not complete is repeated this often, this far apart.
const RETRIES: u32 = 3;
const RETRY_AFTER_MS: u64 = 3_600_000;

/// The value of the status object. It exists while backups are configured.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Status {
    schedule: Option<String>,
    /// The node whose path the repository is.
    node: Option<NodeId>,
    /// When the last backup started, or the settings changed.
    since: u64,
    running: Option<NodeId>,
    last_complete: Option<WallTime>,
    /// Completes the sentence "the last backup ...".
    problem: Option<String>,
    /// How many have started since the last complete one.
    attempts: u32,
}

fn object() -> ObjectName {
    ObjectName::new(Kind::BackupStatus, "", "")
}

impl Status {
    /// Both sides of a partition may have written it.
    fn of(core: &Core) -> Option<Self> {
        core.state().version_of(&ObjectName::new(Kind::Backup, "", ""))?;
        core.state()
            .object(&object().id())?
            .heads()
            .filter_map(|(_, body)| body.value::<Self>())
            .max_by_key(|status| status.since)
    }

    fn due(&self, now: WallTime) -> Option<u64> {
        let next = Schedule::new(self.schedule.clone()?, None).next(WallTime(self.since))?.0;
        Some(match self.attempts {
            // A clock was far ahead, and must not suspend the schedule until then.
            _ if self.since > now.0 + RETRY_AFTER_MS => now.0,
            1..=RETRIES if self.running.is_none() => next.min(self.since + RETRY_AFTER_MS),
            _ => next,
        })
    }
}

/// The node with the repository, or else the first fit one.
pub(super) fn coordinator(core: &Core) -> NodeId {
    let Status { running, node: home, .. } = Status::of(core).unwrap_or_default();
    let is_present = |node: &NodeId| core.state().node(node).is_some() && !core.is_given_up(node);
    let can_finish =
        |node: &NodeId| !core.node_conditions(node).any(NodeCondition::is_disk_failure);
    // The coordinator's clock dates the backup.
    let has_time = |node: &NodeId| {
        core.node_conditions(node).all(|condition| condition != NodeCondition::ClockSkew)
    };
    let bound =
        running.filter(can_finish).into_iter().chain(home.filter(has_time)).filter(is_present);
    bound.chain(core.role_candidates(|_| true)).next().unwrap_or(core.me())
}

pub(crate) fn report(core: &Core, now: WallTime) -> BackupStatus {
    let restored = core.state().restore_origin().and_then(|origin| origin.ancestors.first());
    let (restored_from, drill) = (
        restored.map(|from| LastBackup { id: from.id.clone(), time: from.time }),
        core.state().is_drill(),
    );
    let Some(status) = Status::of(core) else {
        return BackupStatus { restored_from, drill, ..BackupStatus::default() };
    };
    let health = Health::of(core);
    let stalled = status.running.filter(|node| core.is_lost(node) || core.state().is_out(node));
    let unreachable = |node| format!("has not ended, and {} is unreachable", core.node_name(&node));
    BackupStatus {
        configured: true,
        next: status.due(now).filter(|_| !drill),
        damage: health.damage_warning(),
        verified: health.verified.map(|time| time.0),
        volumes: health.volumes,
        restored_from,
        drill,
        running: status.running.filter(|_| stalled.is_none()).map(|node| core.node_name(&node)),
        last_complete: status.last_complete.map(|time| time.0),
        problem: stalled
            .map(unreachable)
            .or(status.problem)
            .map(|why| format!("the last backup {why}")),
        schedule: status.schedule,
    }
}

/// The report for users. A volume that was created again has no backup yet.
pub(crate) fn view(core: &Core, now: WallTime) -> BackupStatus {
    let mut status = report(core, now);
    for volume in core.volume_views() {
        let created =
            volume.copies.iter().filter(|copy| copy.is_needed()).map(|copy| copy.created).min();
        if status.volumes.get(&volume.reference()).is_some_and(|last| Some(last.time) < created) {
            status.volumes.remove(&volume.reference());
        }
    }
    status
}

pub(crate) fn conditions(core: &Core, now: WallTime) -> Vec<Condition> {
    let BackupStatus { configured, drill, last_complete, next, problem, .. } = report(core, now);
    let last = last_complete.map_or_else(
        || "there is no complete one".to_owned(),
        |time| format!("the last complete one is from {}", timestamp(WallTime(time))),
    );
    let of = |code, what: String| {
        let hint = if what.contains(NO_SPACE) {
            NO_SPACE_HINT
        } else {
            "`starling backup run` tries again"
        };
        let cause = format!("{what}; {last}");
        Condition::new(code, "backups", cause.clone(), hint)
            .with_warning(format!("{cause}; {hint}"))
    };
    let late = next.filter(|due| now.0 > due + OVERDUE_AFTER_MS).map(WallTime).map(|due| {
        of(Code::BackupLate, format!("a backup is overdue since {}", timestamp(due))).since(due)
    });
    let drill = drill.then(|| super::drill::condition(core));
    let found = configured.then(|| Health::of(core).conditions()).into_iter().flatten();
    problem
        .map(|problem| of(Code::BackupFailed, problem))
        .into_iter()
        .chain(late)
        .chain(found)
        .chain(drill)
        .collect()
}

pub(super) async fn stage(
    agent: &Agent,
    configured: Option<&Configured>,
    commit: &mut Commit,
) -> Result<(), ServiceError> {
    let (old, version) =
        agent.store.look(|core, _| (Status::of(core), core.state().version_of(&object()))).await?;
    let status = configured.map(|new| Status {
        schedule: new.settings.schedule.clone(),
        node: new.node,
        since: wall_now().0,
        ..old.unwrap_or_default()
    });
    commit.put(object(), version, status)
}

/// A backup goes on although the journal's disk is full. It then shows as overdue.
async fn edit(agent: &Agent, edit: impl Fn(Status) -> Status + Clone + Send + 'static) {
    if let Err(error) =
        values::update(agent, &agent.own_principal(), object(), Ack::Replicated, move |core| {
            Ok(Status::of(core).map(&edit))
        })
        .await
    {
        tracing::warn!(error = error.one_line(), "cannot record the state of the backups");
    }
}

pub(super) async fn note_start(agent: &Agent) {
    let running = Some(agent.facts.node);
    edit(agent, move |old| Status {
        since: wall_now().0,
        running,
        attempts: old.attempts.saturating_add(1),
        ..old
    })
    .await;
}

pub(super) async fn note_end(agent: &Agent, complete: Option<WallTime>, problem: Option<String>) {
    problem.iter().for_each(|problem| tracing::warn!("the backup {problem}"));
    let problem = problem.as_deref().map(crate::host::launch::naming::short);
    edit(agent, move |old| Status {
        running: None,
        last_complete: complete.or(old.last_complete),
        problem: problem.clone(),
        attempts: complete.map_or(old.attempts, |_| 0),
        ..old
    })
    .await;
}

/// After a deletion.
pub(super) async fn note_remaining(agent: &Agent, last_complete: Option<WallTime>) {
    let problem = last_complete.is_none().then(|| "was deleted".to_owned());
    edit(agent, move |old| Status {
        last_complete,
        problem: old.problem.or(problem.clone()),
        ..old
    })
    .await;
}

pub(super) async fn note_problem(agent: &Agent, problem: String) {
    let problem = Some(crate::host::launch::naming::short(&problem));
    edit(agent, move |old| Status { problem: old.problem.or(problem.clone()), ..old }).await;
}

/// `started` is this agent's last check, which a full journal may not have recorded.
fn is_check_due(core: &Core, now: WallTime, started: u64) -> bool {
    let (health, status) = (Health::of(core), Status::of(core).unwrap_or_default());
    let since = health.verify_started.max(started);
    let next = |cron| Schedule::new(cron, None).next(WallTime(since));
    health
        .verify_cron(status.schedule.is_some())
        .and_then(next)
        .is_some_and(|next| next <= now || since > now.0 + RETRY_AFTER_MS)
}

/// Starts the backups and the checks that are due, until the agent stops.
pub(crate) async fn schedule(backups: Backups) -> Result<(), Gone> {
    let (agent, began, mut own_start) = (&backups.agent, std::time::Instant::now(), 0);
    let (mut changes, mut own_check) = (agent.store.changes(), 0);
    loop {
        let idle = backups.coordinating.try_lock().ok();
        let (status, coordinator) = agent
            .store
            .look(|core, _| {
                (Status::of(core).filter(|_| !core.state().is_drill()), coordinator(core))
            })
            .await?;
        match status {
            None => {
                drop(idle);
                changes.changed().await.map_err(|_closed| Gone)?;
            }
            Some(_) if idle.is_none() || coordinator != agent.facts.node => drop(idle),
            Some(status) => {
                if status.running.is_some() {
                    note_end(agent, None, Some("was interrupted".to_owned())).await;
                }
                drop(idle);
                let (now, status) =
                    (wall_now(), Status { since: status.since.max(own_start), ..status });
                if began.elapsed() >= FIRST_CHECK_AFTER
                    && status.due(now).is_some_and(|due| due <= now.0)
                {
                    own_start = now.0;
                    let _recorded = backups.coordinate(&Progress::NONE).await;
                }
                if began.elapsed() >= FIRST_CHECK_AFTER
                    && agent
                        .store
                        .look(move |core, now| is_check_due(core, now.wall, own_check))
                        .await?
                {
                    own_check = wall_now().0;
                    Box::pin(backups.verify_next_part()).await;
                }
            }
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
