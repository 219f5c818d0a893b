//! Carries out the stages of a [`Cutover`], and undoes one that fails.
//!
//! Each step first asks the sequencer whether the rollout is still this node's.

use std::time::Duration;

use mirror::Rollback;
use starling_api::file::project::{Action, ActionRequest, ProjectRecord, UpEvent};
use starling_api::file::revision::{Cutover, Guard, Source, Stage};
use starling_api::types::Complaint;
use tokio::time::{Instant, sleep};

use super::rollback::Return;
use super::rollout::Applier;
use super::trial::{Fault, summary};
use crate::error::ServiceError;
use crate::objects::projects::changed_before;
use crate::projects::actions::Cancel;
use crate::projects::conversion::Conversion;
use crate::volumes::mirrors::checkpoints::{REFUSED, Requester};

/// Long enough for a failover.
const RETRIED_FOR: Duration = Duration::from_secs(120);
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// After this many failures, a rollback starts its services without waiting for their dependencies.
pub(super) const ORDERED_ATTEMPTS: u8 = 2;

impl Applier<'_> {
    fn conversion(&self) -> &Conversion {
        &self.run.conversion
    }

    async fn announce(&self, cutover: &Cutover) {
        if let Some(message) = cutover.describe() {
            self.tell(UpEvent::Step { message }).await;
        }
    }

    /// Fails with `changed_before` if a command has cancelled it, or another node has taken it over.
    async fn confirmed(&self) -> Result<Cutover, ServiceError> {
        let project = &self.conversion().project;
        self.projects.agent.current_project(project, false).await?;
        let own = self.wanted(|rollout| rollout.cutover.clone()).await?.flatten();
        own.ok_or_else(|| changed_before(project))
    }

    /// Moves it on from a stage. It returns once a majority has the result.
    async fn advance(
        &self,
        from: Stage,
        change: impl Fn(&mut ProjectRecord) -> Stage,
    ) -> Result<(), ServiceError> {
        let (Conversion { id, principal, project, .. }, agent) =
            (self.conversion(), &self.projects.agent);
        let advance = |record: &mut ProjectRecord| {
            let is_due = record.history.cutover().is_some_and(|(rollout, cutover)| {
                (rollout.id, rollout.node, cutover.stage) == (*id, agent.facts.node, from)
            });
            if is_due {
                let stage = change(record);
                record.history.cutover_mut().into_iter().for_each(|own| own.stage = stage);
            }
        };
        agent.change_project(principal, project, advance).await?;
        self.confirmed().await.map(drop)
    }

    async fn stop_all(&self) -> Result<(), ServiceError> {
        let Conversion { principal, project, request, .. } = self.conversion();
        let action = ActionRequest {
            timeout_s: request.stop_timeout_s,
            ..ActionRequest::new(Action::Stop, None)
        };
        Box::pin(self.projects.act(principal, project.clone(), action, Cancel::Nothing))
            .await
            .map(drop)
    }

    /// The services stop first, so that the checkpoint has what they keep in memory.
    async fn stop_and_save(&self, cutover: &Cutover) -> Result<(), ServiceError> {
        let project = &self.conversion().project;
        self.projects.network.await_hold(project).await?;
        self.stop_all().await?;
        let saved = match self.projects.save_data(project, cutover.leaves).await {
            // The way back must not depend on space for what it replaces.
            Err(error) if cutover.is_revert && error.code() == REFUSED => None,
            saved => saved?,
        };
        let next = |record: &mut ProjectRecord| {
            saved.iter().for_each(|data| record.history.save_data(cutover.leaves, data.clone()));
            if cutover.restores.is_some() { Stage::Restore } else { Stage::Start }
        };
        self.advance(Stage::Stop, next).await
    }

    async fn restore(&self, cutover: &Cutover) -> Result<(), ServiceError> {
        let Conversion { id, project, .. } = self.conversion();
        let Some(data) = &cutover.restores else { return Ok(()) };
        // A job command may have started one since.
        self.stop_all().await?;
        let record = self.projects.agent.project(project).await?;
        let replaced = record.history.get(cutover.leaves).and_then(|own| own.data.as_ref());
        let rollback = Rollback {
            to: data.id,
            keeps: replaced.filter(|_| !cutover.is_revert).map(|own| own.id),
        };
        let requester = Requester::Rollout(project.clone(), *id);
        self.projects.volumes.restore(&project.volume(), rollback, requester).await?;
        let next = |record: &mut ProjectRecord| {
            record.storage.layout = data.layout.clone();
            Stage::Start
        };
        self.advance(Stage::Restore, next).await
    }

    /// Runs the stages before the services start, and returns the cutover as it is then.
    async fn reach_start(&self) -> Result<Cutover, ServiceError> {
        let (mut deadline, mut announced) = (Instant::now() + RETRIED_FOR, None);
        loop {
            let result = match self.confirmed().await {
                Ok(cutover) => {
                    if !matches!(cutover.stage, Stage::Stop | Stage::Restore) {
                        return Ok(cutover);
                    }
                    if announced.replace(cutover.stage) != Some(cutover.stage) {
                        self.announce(&cutover).await;
                    }
                    match cutover.stage {
                        Stage::Stop => Box::pin(self.stop_and_save(&cutover)).await,
                        _ => Box::pin(self.restore(&cutover)).await,
                    }
                }
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => deadline = Instant::now() + RETRIED_FOR,
                Err(error) if error.code() == REFUSED || Instant::now() > deadline => {
                    return Err(error);
                }
                Err(error) if !self.is_wanted().await => return Err(error),
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
    }

    async fn attempt(&self) -> Result<(), Fault> {
        let cutover = self.reach_start().await?;
        match cutover.stage {
            Stage::Open => return Ok(()),
            Stage::Revert { .. } => return Err(changed_before(&self.conversion().project).into()),
            _ => {}
        }
        self.apply(cutover.attempts < ORDERED_ATTEMPTS).await?;
        let guard = cutover.trial.unwrap_or(Guard { trial_s: 0, ..Guard::default() });
        self.announce(&cutover).await;
        let jobs = self.jobs(|service, _| cutover.running.get(service) != Some(&false));
        self.projects.try_out((&jobs, &cutover.entrances), guard, self).await?;
        Ok(self.advance(Stage::Start, |_| Stage::Open).await?)
    }

    /// Returns the last event. While the record still has the cutover, it is resumed later.
    pub(super) async fn cut_over(&self, is_resumed: bool) -> UpEvent {
        let Err(Fault { service, job, error }) = Box::pin(self.attempt()).await else {
            return self.end(None).await;
        };
        let error = match Box::pin(self.recover(job, *error.clone(), is_resumed)).await {
            Ok(Some(outcome)) => outcome,
            Ok(None) => return self.end(Some(Fault { service, job, error })).await,
            Err(_) if !self.is_wanted().await => {
                error.hint("`starling compose history` shows what runs")
            }
            Err(later) => error
                .because(format!(
                    "the cluster goes on with this later: {}",
                    later.complaint().message
                ))
                .hint("`starling compose history` shows its state"),
        };
        UpEvent::Failed { service, error }
    }

    /// Returns the error to report, or `None` if the cutover is to end as it is.
    async fn recover(
        &self,
        job: Option<gossip_core::id::JobId>,
        error: Complaint,
        is_resumed: bool,
    ) -> Result<Option<Complaint>, ServiceError> {
        let (Conversion { principal, project, .. }, cutover) =
            (self.conversion(), self.confirmed().await?);
        let restores_data = match (cutover.stage, cutover.trial) {
            (Stage::Revert { restores_data }, _) => restores_data,
            (Stage::Start, Some(_)) => {
                cutover.bypass.is_none() && self.projects.other_writer(project).await?.is_none()
            }
            (Stage::Stop, _) if !cutover.is_revert => false,
            (Stage::Restore, _) if error.code == REFUSED => false,
            (Stage::Start, None) if cutover.attempts >= ORDERED_ATTEMPTS || self.is_applied() => {
                return Ok(None);
            }
            (stage, _) => {
                let count = |record: &mut ProjectRecord| {
                    let own = record.history.cutover_mut().filter(|_| stage == Stage::Start);
                    own.into_iter().for_each(|own| own.attempts += 1);
                    stage
                };
                self.advance(stage, count).await?;
                return Err(ServiceError::conflict(error));
            }
        };
        if let Some(job) = job {
            self.tell(UpEvent::Rejected { job }).await;
        }
        let reject = |record: &mut ProjectRecord| {
            let number = record.history.number();
            record.history.reject(number, &summary(&error));
            let own = record.history.get_mut(number);
            if let Some(own) = own.filter(|_| is_resumed && cutover.stage == Stage::Start) {
                own.was_interrupted = true;
                // The next check tries the commit again.
                record.follow.commit.take_if(|_| matches!(own.author.source, Source::Git { .. }));
            }
            Stage::Revert { restores_data }
        };
        self.advance(cutover.stage, reject).await?;
        let history = &self.projects.agent.project(project).await?.history;
        let restores = history.get(cutover.leaves).and_then(|own| own.data.clone());
        let (has_data, restores) = (restores.is_some(), restores.filter(|_| restores_data));
        let outcome = match (&restores, has_data && cutover.stage == Stage::Start) {
            (Some(_), _) => "runs again with its data",
            (None, true) => {
                "runs again with the present data, which clients may have written; `rollback --with-data` with its number restores its own"
            }
            (None, false) => "runs again",
        };
        let way_back = Return {
            source: Source::Guard { to: cutover.leaves },
            restores,
            reverts: Some(self.conversion().id),
        };
        let mut events =
            match self.projects.revert(principal, project, way_back, self.run.ack).await {
                Ok(events) => events,
                Err(refusal) => return self.give_up(&cutover, refusal).await.map(|()| None),
            };
        let error = loop {
            match events.recv().await.ok_or(crate::error::Gone)? {
                UpEvent::Done => {
                    break error.because(format!("revision {} {outcome}", cutover.leaves));
                }
                UpEvent::Failed { error: second, .. } => {
                    let second = summary(&second);
                    break error.because(format!(
                        "the return to revision {} has failed too: {second}",
                        cutover.leaves
                    ));
                }
                event => self.tell(event).await,
            }
        };
        Ok(Some(Complaint { code: "update_rejected".to_owned(), ..error }))
    }

    /// Starts what a cutover has stopped, if the revision that it left cannot be applied.
    async fn give_up(&self, cutover: &Cutover, refusal: ServiceError) -> Result<(), ServiceError> {
        let Conversion { principal, project, .. } = self.conversion();
        let count = |record: &mut ProjectRecord| {
            let own = record.history.cutover_mut();
            own.map_or(Stage::Open, |own| {
                own.attempts += 1;
                own.stage
            })
        };
        // A failover may be the cause.
        if cutover.attempts < ORDERED_ATTEMPTS {
            self.advance(self.confirmed().await?.stage, count).await?;
            sleep(RETRIED_FOR / 12).await;
            return Err(refusal);
        }
        self.warn(vec![refusal.one_line()]).await;
        let start =
            ActionRequest::new(Action::Start, Some(cutover.running.keys().cloned().collect()));
        let started =
            Box::pin(self.projects.act(principal, project.clone(), start, Cancel::Nothing)).await;
        self.warn(Vec::from_iter(started.err().map(ServiceError::one_line))).await;
        Ok(())
    }
}
