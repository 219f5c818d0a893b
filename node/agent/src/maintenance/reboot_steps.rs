//! Takes this node's steps of a rolling reboot.
//!
//! Invariant: it reboots only while every replicated volume can do without it.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::reboot::{Progress, Reboot, Step};
use starling_api::text::few;
use starling_api::times;
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Description, Drain, Now, Reply};
use starling_core::upgrade::{volume_reports, volume_risk};
use starling_core::view::impact::{Outcome, Planned};

use super::reboot::{NOT_ALLOWED, PROGRAM, rebooting, stays};
use super::reboot_view::is_overdue;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError, refusal};
use crate::host::clock::wall_now;
use crate::host::launch::naming::short;
use crate::objects::values;
use crate::store::{Interest, Reader};

const STEP_EVERY: Duration = Duration::from_millis(500);
/// What a node knows right after its start is from before it, and a concurrent request may yet win.
const SETTLES_MS: u64 = 3_000;
/// With downtime allowed, tasks get this long to move.
const MOVES_WITHIN_MS: u64 = 120_000;
/// Otherwise the reboot halts before the drain stops anything.
const NEVER_MS: u64 = 7 * 86_400_000;
/// How long a host may keep running after `reboot`.
const GOES_DOWN_WITHIN_MS: u64 = 120_000;

enum Action {
    /// Until the request or another node's progress changes.
    Rest,
    Wait,
    Begin(Progress),
    /// With what it waits for, or why it fails.
    Go(Progress, Step, Option<String>),
}

struct Steps {
    agent: Agent,
    boot: String,
    /// The services that ran here when the drain began.
    moved: BTreeSet<JobId>,
}

/// Runs until the agent stops.
pub(crate) async fn run(agent: Agent) -> Result<(), Gone> {
    let mut changes = agent.store.watch(Interest::Everything);
    let boot = runtime::boot_name().unwrap_or_default();
    let mut steps = Steps { agent, boot, moved: BTreeSet::new() };
    loop {
        match steps.take().await {
            Ok(true) => tokio::time::sleep(STEP_EVERY).await,
            Ok(false) => loop {
                let changed = changes.next().await?;
                if changed.has_lagged || !changed.objects.is_empty() || !changed.nodes.is_empty() {
                    break;
                }
            },
            Err(error) => {
                tracing::warn!(error = error.one_line(), "cannot take a step of the reboot");
                tokio::time::sleep(10 * STEP_EVERY).await;
            }
        }
    }
}

impl Steps {
    /// Returns whether this node has a turn.
    async fn take(&mut self) -> Result<bool, ServiceError> {
        let (boot, moved) = (self.boot.clone(), self.moved.clone());
        let is_settled = wall_now().0.abs_diff(self.agent.facts.started.0) > SETTLES_MS;
        let decide = move |reader: Reader<'_>| decide(reader, (boot, is_settled), &moved);
        match self.agent.store.read(decide).await? {
            Action::Rest => return Ok(false),
            Action::Wait => {}
            Action::Begin(own) if !self.agent.facts.allows_reboot => {
                self.go(own, Step::Failed, Some(NOT_ALLOWED.to_owned())).await?;
            }
            Action::Begin(own) => self.begin(own).await?,
            Action::Go(own, step, note) => self.go(own, step, note).await?,
        }
        Ok(true)
    }

    async fn describe(&self, said: Description) -> Result<(), ServiceError> {
        match self.agent.store.ask(Ask::Describe(said), Ack::Local).await? {
            Reply::Described => Ok(()),
            other => Err(refusal(&other)),
        }
    }

    async fn save(&self, own: Progress) -> Result<(), ServiceError> {
        let (agent, name) = (&self.agent, Progress::object(&self.agent.facts.node));
        values::put(agent, &agent.own_principal(), name, Ack::Replicated, Some(own)).await.map(drop)
    }

    async fn begin(&mut self, own: Progress) -> Result<(), ServiceError> {
        let look = |core: &Core, _| {
            let is_moved = |own: &&starling_core::worker::allocation::Allocation| {
                let spec = core.state().spec(&own.generation.spec);
                own.claim.is_ready()
                    && !stays(core, own)
                    && spec.is_some_and(|spec| {
                        spec.kind == gossip_core::spec::JobKind::Service && !spec.global
                    })
            };
            let moved = core.allocations().values().filter(is_moved).map(|own| own.id.slot.job);
            (moved.collect(), Reboot::of(core.state()).is_some_and(|own| own.allows_downtime))
        };
        let (moved, allows_downtime) = self.agent.store.look(look).await?;
        self.moved = moved;
        self.save(own).await?;
        let deadline_ms = if allows_downtime { MOVES_WITHIN_MS } else { NEVER_MS };
        let drain = Drain { deadline_ms, leaves_files: false, moves_volumes: false };
        self.describe(Description { drain: Some(drain), ..Description::default() }).await
    }

    async fn go(
        &self,
        own: Progress,
        step: Step,
        note: Option<String>,
    ) -> Result<(), ServiceError> {
        if matches!(step, Step::Done | Step::Failed) {
            // Only an uncordon ends a drain.
            for cordoned in [false].into_iter().chain(own.was_cordoned.then_some(true)) {
                self.describe(Description { cordoned: Some(cordoned), ..Description::default() })
                    .await?;
            }
        }
        let since = if step == own.step { own.since } else { wall_now() };
        let next = Progress { step, since, note, ..own };
        self.save(next.clone()).await?;
        if step == Step::Rebooting
            && let Err(why) = self.reboot().await
        {
            return Box::pin(self.go(next, Step::Failed, Some(short(&why)))).await;
        }
        Ok(())
    }

    async fn reboot(&self) -> Result<(), String> {
        if !self.agent.facts.allows_reboot {
            return Err(NOT_ALLOWED.to_owned());
        }
        tracing::info!("rebooting this host");
        let output = tokio::process::Command::new(PROGRAM).stdin(Stdio::null()).output().await;
        let output = output.map_err(|error| format!("cannot run `{PROGRAM}`: {error}"))?;
        // The shutdown that it has begun may end it with a signal.
        match output.status.code() {
            None | Some(0) => Ok(()),
            Some(code) => {
                let message = String::from_utf8_lossy(&output.stderr);
                Err(format!("`{PROGRAM}` exited with {code}: {}", message.trim()))
            }
        }
    }
}

fn decide(
    reader: Reader<'_>,
    (boot, is_settled): (String, bool),
    moved: &BTreeSet<JobId>,
) -> Action {
    let Reader { core, now, .. } = reader;
    if core.is_exiting() {
        return Action::Rest;
    }
    let (state, me) = (core.state(), core.me());
    let (reboot, own) = (Reboot::of(state), state.value::<Progress>(&Progress::object(&me)));
    let is_cordoned = state.node(&me).is_some_and(|card| card.cordoned);
    let is_current = || {
        is_settled
            && core
                .members()
                .iter()
                .all(|node| *node == me || core.is_lost(node) || !core.is_behind(node, now.moment))
    };
    let Some(own) = own.clone().filter(|own| !matches!(own.step, Step::Done | Step::Failed)) else {
        let is_turn = |reboot: &Reboot| {
            reboot.remaining(state).next() == Some(me) && reboot.progress(state, &me).is_none()
        };
        return match reboot.filter(is_turn) {
            Some(reboot) if is_overdue(core, &reboot, now.wall) => Action::Rest,
            Some(Reboot { attempt, .. }) if is_current() => Action::Begin(Progress {
                attempt,
                step: Step::Draining,
                since: now.wall,
                note: None,
                boot,
                was_cordoned: is_cordoned,
            }),
            Some(_) => Action::Wait,
            None => Action::Rest,
        };
    };
    let fail = |own, why: &str| Action::Go(own, Step::Failed, Some(short(why)));
    let Some(reboot) = reboot.filter(|reboot| reboot.attempt == own.attempt) else {
        // The host is about to go down, so it must not take work.
        let is_going = own.step == Step::Rebooting && own.boot == boot && !is_old(&own, now);
        return if is_going { Action::Wait } else { fail(own, "the reboot was cancelled") };
    };
    let (is_late, limit) = (is_overdue(core, &reboot, now.wall), times::show(reboot.timeout_s));
    let (obstacle, next) = match own.step {
        _ if !is_current() && !is_late => return Action::Wait,
        Step::Rebooting if is_late && own.boot == boot => return fail(own, "it did not reboot"),
        Step::Rebooting if is_late => {
            return fail(own, &format!("it returned after more than {limit}"));
        }
        Step::Rebooting if own.boot == boot => return Action::Wait,
        Step::Rebooting => (None, Step::Recovering),
        Step::Draining if own.boot != boot => (None, Step::Recovering),
        Step::Draining if !is_cordoned => return fail(own, "it was uncordoned"),
        Step::Draining if now.wall.0.abs_diff(own.since.0) < SETTLES_MS => return Action::Wait,
        Step::Draining => (reboot_obstacle(reader, &reboot, moved), Step::Rebooting),
        _ => (recovery_obstacle(core), Step::Done),
    };
    match obstacle.as_deref().map(short) {
        Some(why) if is_late => fail(own, &format!("after {limit}, {why}")),
        None if is_late && next == Step::Rebooting => {
            fail(own, &format!("its drain took more than {limit}"))
        }
        None => Action::Go(own, next, None),
        why if why == own.note => Action::Wait,
        why => Action::Go(own.clone(), own.step, why),
    }
}

/// Whether a reboot that was begun should have happened by now.
fn is_old(own: &Progress, now: Now) -> bool {
    now.wall.0.abs_diff(own.since.0) > GOES_DOWN_WITHIN_MS
}

fn reboot_obstacle(reader: Reader<'_>, reboot: &Reboot, moved: &BTreeSet<JobId>) -> Option<String> {
    let Reader { core, now, .. } = reader;
    let me = core.me();
    if let Some((_, name)) = rebooting(core).next() {
        return Some(format!("{name} is rebooting"));
    }
    let (staying, moving): (Vec<_>, Vec<_>) =
        core.allocations().values().partition(|own| stays(core, own));
    let is_stuck = reboot.allows_downtime && moving.is_empty() && !staying.is_empty();
    if !is_stuck && core.node_views(now.moment).iter().any(|view| view.me && view.draining) {
        let left = if moving.is_empty() { staying } else { moving }.into_iter();
        let names =
            left.filter_map(|own| Some(core.state().spec(&own.generation.spec)?.reference()));
        let names = few(Vec::from_iter(BTreeSet::from_iter(names)));
        let left = if names.is_empty() { "volumes".to_owned() } else { names.join(", ") };
        return Some(format!("it still has {left}"));
    }
    let unready = || {
        let mut views = moved.iter().filter_map(|job| Some(reader.get(job)?.view));
        let view = views.find(|view| view.ready < view.wanted && !core.is_over(&view.id))?;
        Some(format!("{} is not ready on its new node", view.reference()))
    };
    let stopping = || {
        let mut jobs = core.impact(me, &Planned::default()).into_iter();
        let job = jobs.find(|job| job.outcome == Outcome::Stops)?;
        Some(format!("{} would stop: {}", job.name, job.reason.unwrap_or_default()))
    };
    let downtime = || unready().or_else(stopping).filter(|_| !reboot.allows_downtime);
    volume_risk(&volume_reports(core), &me, |node| !core.is_lost(node)).or_else(downtime)
}

fn recovery_obstacle(core: &Core) -> Option<String> {
    let me = core.me();
    let has_majority = core.state().voters_among(|node| !core.is_lost(node)) > 2;
    volume_reports(core).into_iter().find_map(|(name, own)| {
        own.holders.get(&me).or(own.voters.get(&me))?;
        let is_stale = own.holders.contains(&me) && !own.in_sync.contains(&me);
        if is_stale || !own.connected.contains(&me) {
            return Some(format!("volume {name} is not in sync with it yet"));
        }
        (has_majority && own.voters.len() == 1).then(|| format!("volume {name} lacks its vote"))
    })
}
