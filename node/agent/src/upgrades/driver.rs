//! Takes this node through the steps of an upgrade, and reports them on its card.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use futures::future::join_all;
use gossip_core::id::NodeId;
use gossip_core::upgrade::{
    Action, BuildId, Formats, MIRROR_DAEMON, PROXY_DAEMON, Progress, Step, Upgrade,
};
use starling_api::remote::is_older;
use starling_api::text::few;
use starling_core::Core;
use starling_core::effect::Input;
use starling_core::upgrade::{Order, objection};
use tokio::time::{sleep, timeout};

use super::staging::Unstaged;
use super::view::{current, is_final, manifest};
use super::{Error, Record, Restart, Trial, Upgrades, blocking, trial};
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::host::launch::naming;
use crate::peer;
use crate::peer::http::{Member, Path};
use crate::volumes::mirrors::replacement::Daemon;

const POLL: Duration = Duration::from_millis(500);
const IDLE_POLL: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(5);

const PINNED: &str = "a task without a restart policy is using a replicated volume; once it has ended, run `starling upgrade --daemons`";

/// Why the calling member must not restart, as this node sees it.
pub(super) async fn obstacle(
    State(upgrades): State<Upgrades>,
    Extension(Member(node)): Extension<Member>,
    Path(attempt): Path<u32>,
) -> Result<Json<Option<String>>, ServiceError> {
    let look = move |core: &Core, _| {
        objection(core, current(core).filter(|upgrade| upgrade.attempt == attempt).as_ref(), &node)
    };
    let busy = upgrades.is_busy.load(Ordering::SeqCst).then(|| "it is being upgraded".to_owned());
    Ok(Json(busy.or(upgrades.agent.store.look(look).await?)))
}

/// This node's part in one attempt.
struct Driver {
    node: Upgrades,
    record: Record,
    progress: Option<Progress>,
}

impl Upgrades {
    /// Returns when another binary is to run.
    pub(crate) async fn run(self) -> Result<Restart, Gone> {
        // The record is the guard's until it exits.
        let attempt = self.installation.record().attempt;
        while trial::is_guarded() {
            let latest = self.agent.store.look(|core, _| current(core)).await?;
            if latest.is_some_and(|latest| {
                latest.action == Action::Undo && Some(latest.attempt) != attempt
            }) {
                trial::dismiss_guard();
            }
            sleep(POLL).await;
        }
        let record = self.installation.record();
        if let Some(confirmed) = record
            .confirmed
            .clone()
            .filter(|confirmed| *confirmed != self.build && self.installation.is_running())
        {
            return Ok(Restart { confirmed, trial: None });
        }
        let mut driver = Driver { node: self.clone(), record, progress: None };
        loop {
            let upgrade = self.agent.store.look(|core, _| current(core)).await?;
            self.is_busy.store(false, Ordering::SeqCst);
            tokio::select! {
                restart = driver.run(upgrade.as_ref()) => return restart,
                replaced = self.replaced(upgrade.as_ref()) => replaced?,
            }
        }
    }

    async fn replaced(&self, upgrade: Option<&Upgrade>) -> Result<(), Gone> {
        let mut changes = self.agent.store.changes();
        while self.agent.store.look(|core, _| current(core)).await?.as_ref() == upgrade {
            sleep(POLL).await;
            changes.changed().await.or(Err(Gone))?;
        }
        Ok(())
    }

    async fn ask_peer(&self, node: NodeId, name: String, attempt: u32) -> Option<String> {
        let route = format!("/v1/local/upgrade/obstacle/{attempt}");
        match peer::document::<Option<String>>(&self.agent, node, &route, 4096).await {
            Ok(obstacle) => obstacle.map(|why| format!("{name} reports: {why}")),
            Err(error) => Some(format!("{name} {error}")),
        }
    }
}

impl Driver {
    async fn run(&mut self, upgrade: Option<&Upgrade>) -> Result<Restart, Gone> {
        let mut changes = self.node.agent.store.changes();
        loop {
            if let Some(upgrade) = upgrade {
                match self.advance(upgrade).await {
                    Ok(Some(restart)) => return Ok(restart),
                    Ok(None) => {}
                    Err(error) => {
                        self.node.is_busy.store(false, Ordering::SeqCst);
                        let step = if self.is_done(upgrade) { Step::Done } else { Step::Fetching };
                        self.report(upgrade, step, Some(&error.to_string())).await;
                        sleep(RETRY_AFTER).await;
                        continue;
                    }
                }
            }
            let is_settled = self.publish().await;
            sleep(POLL).await;
            if is_settled && let Ok(changed) = timeout(IDLE_POLL, changes.changed()).await {
                changed.or(Err(Gone))?;
            }
        }
    }

    /// Returns whether nothing on this host is about to change.
    async fn publish(&self) -> bool {
        let (agent, mirror) = (&self.node.agent, self.node.volumes.mirror_daemon());
        let mut software = super::software(&self.record, &agent.facts.release_keys);
        let old = [
            mirror.is_old().then_some(MIRROR_DAEMON),
            agent.runtime.has_draining_proxy().then_some(PROXY_DAEMON),
        ];
        software.old_daemons.extend(old.into_iter().flatten().map(str::to_owned));
        software.progress.clone_from(&self.progress);
        let is_settled = software.old_daemons.is_empty()
            && mirror != Daemon::Unknown
            && self
                .progress
                .as_ref()
                .is_none_or(|own| own.step >= Step::Done || own.step == Step::Failed);
        agent.store.report(Input::Software(software.into())).await;
        is_settled
    }

    async fn report(&mut self, upgrade: &Upgrade, step: Step, note: Option<&str>) {
        self.progress = Some(Progress {
            attempt: upgrade.attempt,
            step,
            note: note.map(naming::short),
            done_at: self.record.done_at,
        });
        self.publish().await;
    }

    async fn store(
        &mut self,
        change: impl FnOnce(&mut Record) + Send + 'static,
    ) -> Result<(), Error> {
        let installation = self.node.installation.clone();
        self.record =
            blocking(move || installation.update(change).map(|()| installation.record())).await?;
        Ok(())
    }

    /// The build that this node has yet to change to.
    fn target(&self, upgrade: &Upgrade) -> Option<BuildId> {
        let (release, own) = (manifest(upgrade)?.build, &self.node.build);
        let target = match upgrade.action {
            Action::Install => {
                Some(release).filter(|release| release != own && !is_older(release, own))
            }
            Action::Undo => self.record.previous.clone(),
            Action::Daemons => None,
        };
        target.filter(|_| !self.is_done(upgrade))
    }

    fn is_done(&self, upgrade: &Upgrade) -> bool {
        self.record.attempt == Some(upgrade.attempt) && self.record.done_at.is_some()
    }

    /// Whether this undoes a release that this node has finalized. Its author had not seen that.
    fn has_finalized(&self, upgrade: &Upgrade) -> bool {
        self.runs_undone(upgrade)
            && self.record.is_finalized
            && upgrade.earlier.finalized <= self.record.earlier.finalized
    }

    fn runs_undone(&self, upgrade: &Upgrade) -> bool {
        upgrade.action == Action::Undo
            && manifest(upgrade).is_some_and(|undone| undone.build == self.node.build)
    }

    async fn is_final(&self) -> Result<bool, Gone> {
        self.node.agent.store.look(|core, now| is_final(core, now.wall)).await
    }

    async fn prune(&self, upgrade: Option<&Upgrade>) -> Result<(), Error> {
        let (installation, files) = (
            self.node.installation.clone(),
            upgrade.and_then(manifest).into_iter().flat_map(|manifest| manifest.files),
        );
        Ok(blocking(move || installation.prune(&Vec::from_iter(files.map(|file| file.sha256))))
            .await?)
    }

    /// An error means that the step is to be repeated.
    async fn advance(&mut self, upgrade: &Upgrade) -> Result<Option<Restart>, Error> {
        let (attempt, earlier) = (Some(upgrade.attempt), upgrade.earlier);
        if self.record.attempt != attempt {
            let (node, is_finalized) =
                (Some(self.node.agent.facts.node), self.has_finalized(upgrade));
            self.store(move |record| {
                *record = Record {
                    node,
                    attempt,
                    failure: None,
                    done_at: None,
                    is_finalized,
                    previous: record
                        .previous
                        .clone()
                        .filter(|_| earlier.complete <= record.earlier.complete),
                    held: record.held.filter(|_| earlier.finalized <= record.earlier.finalized),
                    earlier,
                    ..record.clone()
                }
            })
            .await?;
            self.prune(Some(upgrade)).await?;
        }
        if !self.record.is_finalized && self.is_final().await? {
            self.store(|record| {
                (record.is_finalized, record.previous, record.held) = (true, None, None)
            })
            .await?;
            self.prune(None).await?;
        }
        let (step, note) = match (self.record.failure.clone(), self.target(upgrade)) {
            _ if self.record.is_finalized => (Step::Finalized, None),
            (Some(why), _) => (Step::Failed, Some(why)),
            (None, Some(target)) => return self.begin_trial(upgrade, target).await,
            (None, None) if self.record.done_at.is_none() => {
                return self.replace_daemon(upgrade).await;
            }
            (None, None) => (Step::Done, self.left_undone(upgrade).map(str::to_owned)),
        };
        self.report(upgrade, step, note.as_deref()).await;
        Ok(None)
    }

    fn left_undone(&self, upgrade: &Upgrade) -> Option<&'static str> {
        let is_pinned = self.node.volumes.mirror_daemon() == Daemon::Pinned;
        let stays = self.runs_undone(upgrade).then_some("it has no earlier binary to return to");
        is_pinned.then_some(PINNED).or(stays)
    }

    async fn fail(&mut self, upgrade: &Upgrade, why: String) -> Result<(), Error> {
        tracing::error!(why, "the upgrade failed");
        self.report(upgrade, Step::Failed, Some(&why)).await;
        self.store(|record| record.failure = Some(why)).await
    }

    async fn begin_trial(
        &mut self,
        upgrade: &Upgrade,
        candidate: BuildId,
    ) -> Result<Option<Restart>, Error> {
        match self.node.clone().stage(upgrade.clone(), candidate.clone()).await {
            Ok(()) => {}
            Err(Unstaged::Delayed(why)) => return Err(why),
            Err(Unstaged::Untrusted(why)) => {
                self.report(upgrade, Step::Failed, Some(&why)).await;
                return Ok(None);
            }
            Err(Unstaged::Refused(why)) => {
                return self.fail(upgrade, why.to_string()).await.map(|()| None);
            }
        }
        while !self.take_turn(upgrade, Step::Staged).await? {
            if self.is_final().await? {
                return Ok(None);
            }
            sleep(POLL).await;
        }
        let mut tolerated = self.node.health().await?.failing;
        // A brief failure must not excuse the candidate.
        if !tolerated.is_empty() {
            sleep(RETRY_AFTER).await;
            tolerated = &tolerated & &self.node.health().await?.failing;
        }
        let interrupted = format!("the node or its agent stopped during the trial of {candidate}");
        let healthy_tasks = self.node.healthy_tasks().await?;
        self.store(|record| {
            record.healthy_tasks = healthy_tasks;
            (record.failure, record.held) = (Some(interrupted), record.held.or(Some(Formats::OWN)))
        })
        .await?;
        self.report(upgrade, Step::Trial, None).await;
        // Peers should have that card before the agent goes down.
        sleep(POLL).await;
        tracing::info!(%candidate, "restarting for a trial");
        let trial =
            Trial { candidate, duration: Duration::from_secs(upgrade.trial_s.into()), tolerated };
        Ok(Some(Restart { confirmed: self.node.build.clone(), trial: Some(trial) }))
    }

    async fn replace_daemon(&mut self, upgrade: &Upgrade) -> Result<Option<Restart>, Error> {
        match self.node.volumes.mirror_daemon() {
            Daemon::Unneeded | Daemon::Current | Daemon::Pinned => {
                self.store(|record| record.done_at = Some(wall_now())).await?;
                self.report(upgrade, Step::Done, self.left_undone(upgrade)).await;
            }
            Daemon::Unknown => {
                self.report(upgrade, Step::Confirmed, Some("its mirror daemon does not answer"))
                    .await
            }
            Daemon::Old if self.take_turn(upgrade, Step::Confirmed).await? => {
                let restart = self.hand_over(upgrade).await?;
                self.node.is_busy.store(restart.is_some(), Ordering::SeqCst);
                return Ok(restart);
            }
            Daemon::Old => {}
        }
        Ok(None)
    }

    /// Replaces the mirror daemon. Rolls back if the tasks that this restarts do not return.
    async fn hand_over(&mut self, upgrade: &Upgrade) -> Result<Option<Restart>, Error> {
        self.report(upgrade, Step::Handover, None).await;
        let healthy = self.node.healthy_tasks().await?;
        if let Err(why) = self.node.volumes.replace_mirror_daemon().await {
            return self.fail(upgrade, why.to_string()).await.map(|()| None);
        }
        if upgrade.action != Action::Install {
            return Ok(None);
        }
        let broken = self.node.await_tasks(healthy).await?;
        if broken.is_empty() {
            return Ok(None);
        }
        let why = format!("{} did not return after the handover", few(broken).join(", "));
        self.fail(upgrade, why).await?;
        let is_kept = |build: &BuildId| self.node.installation.program(build).exists();
        let Some(previous) = self.record.previous.clone().filter(is_kept) else { return Ok(None) };
        self.store(|record| record.confirmed = record.previous.take()).await?;
        Ok(Some(Restart { confirmed: previous, trial: None }))
    }

    /// Leaves this node busy if it may restart something now. Otherwise it reports `step`.
    async fn take_turn(&mut self, upgrade: &Upgrade, step: Step) -> Result<bool, Gone> {
        let (attempt, own) = (upgrade.attempt, upgrade.clone());
        let peers = move |core: &Core, _| {
            let peers = core.state().nodes().filter(|(node, card)| {
                **node != core.me() && !core.is_lost(node) && card.software.is_some()
            });
            (Order::of(core, &own).next() == Some(core.me()))
                .then(|| Vec::from_iter(peers.map(|(node, card)| (*node, card.name.clone()))))
        };
        let mut obstacle = None;
        if let Some(peers) = self.node.agent.store.look(peers).await? {
            self.node.is_busy.store(true, Ordering::SeqCst);
            obstacle = join_all(
                peers.into_iter().map(|(node, name)| self.node.ask_peer(node, name, attempt)),
            )
            .await
            .into_iter()
            .flatten()
            .next();
            if obstacle.is_none() {
                return Ok(true);
            }
            self.node.is_busy.store(false, Ordering::SeqCst);
            // Two nodes that refused each other must not ask together again.
            sleep(POLL.mul_f32(rand::random())).await;
        }
        self.report(upgrade, step, obstacle.as_deref()).await;
        Ok(false)
    }
}
