//! How far an update is, for whoever waits for it: a line whenever a copy was replaced, and at
//! a terminal what the next one waits for.
//!
//! Must never: wait for what does not come. An update that stands still is told of, with the
//! reason; the cluster goes on trying.

use std::time::Duration;

use gossip_core::slot::Generation;
use starling_api::text::segment;
use starling_api::types::{Complaint, JobDetail, Why};
use starling_core::view::{JobState, JobView, Listing, TaskView, Updating};
use tokio::time::Instant;

use crate::cli::errors::Failed;
use crate::cli::image::gauge::Gauge;
use crate::cli::job::readiness::is_ready;
use crate::cli::output::{Format, Output};
use crate::client::Client;

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long a copy may find no node before the update is said to stand still: a host that was
/// just lost is replaced much sooner.
const UNPLACED_FOR: Duration = Duration::from_secs(20);

/// One update that is followed.
pub(super) struct Rollout {
    path: String,
    name: String,
    out: Output,
    gauge: Gauge,
    /// How many copies were updated when that was last told.
    told: Option<u32>,
    unplaced_since: Option<Instant>,
    /// Generations up to this counter came before it.
    over: u64,
}

impl Rollout {
    pub(super) fn new(job: &JobView, out: Output) -> Self {
        let (path, name) = (format!("/v1/jobs/{}", job.id), job.reference());
        Self { path, name, out, gauge: Gauge::new(out), told: None, unplaced_since: None, over: 0 }
    }

    /// Of a change of that generation: what failed before is no news.
    pub(super) fn over(self, generation: Generation) -> Self {
        Self { over: generation.counter, ..self }
    }

    /// Until every copy is replaced that is to be, or the update stands still.
    pub(super) async fn follow(mut self, client: &mut Client) -> Result<(), Failed> {
        loop {
            let answer = client.get(&self.path).await?;
            let JobDetail { view, spec, generation, .. } = answer.parse()?;
            if view.state == JobState::Stopped {
                let stopped = format!("{} was stopped during the update", self.name);
                return Err(Complaint::new("stopped", stopped).into());
            }
            let is_global = spec.as_ref().is_some_and(|spec| spec.global);
            let failed = spec
                .and_then(|spec| spec.update.went_back)
                .filter(|it| *it > self.over)
                .zip(generation);
            if failed.is_some_and(|(failed, now)| failed.saturating_add(1) == now.counter) {
                self.gauge.clear();
                return Err(self.went_back().into());
            }
            let is_over = view.updating.as_ref().is_none_or(|updating| updating.held);
            let Some(updating) = view.updating.as_ref().filter(|_| !is_over) else {
                self.gauge.clear();
                if view.updating.is_none() && !is_ready(&view, is_global, client).await? {
                    tokio::time::sleep(LOOK_EVERY).await;
                    continue;
                }
                match self.out.format {
                    Format::Json => self.out.json(answer.bytes())?,
                    Format::Quiet => self.out.line(&self.name)?,
                    Format::Human => {
                        self.tell_end(view.updating.as_ref(), (view.running, view.wanted))?
                    }
                }
                return Ok(());
            };
            self.tell(updating, view.wanted);
            if let Some(complaint) = self.stands_still(updating, client).await {
                self.gauge.clear();
                return Err(complaint.into());
            }
            self.show(updating, client).await?;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn went_back(&self) -> Complaint {
        Complaint::new("rolled_back", format!("the update of {} is rolled back", self.name))
            .because(
                "a new replica failed before it was ready; all replicas return to the \
                previous version",
            )
            .hint(format!("starling logs {}, starling events   show the failure", self.name))
    }

    fn tell_end(&self, held: Option<&Updating>, (running, of): (u32, u32)) -> Result<(), Failed> {
        let name = &self.name;
        let Some(Updating { updated, .. }) = held else {
            return self.out.line(&format!("{name} is up to date: {} of {of}", running.min(of)));
        };
        self.out.line(&format!("{name} is paused: {updated} of {of} updated"))?;
        self.out.note(&format!("starling rollout resume {name}   replaces the others"));
        self.out.note(&format!("starling rollout undo {name}     rolls back"));
        Ok(())
    }

    fn tell(&mut self, updating: &Updating, of: u32) {
        if self.told != Some(updating.updated) && self.out.format == Format::Human {
            self.gauge.clear();
            self.out.note(&format!("{}: {} of {of} updated", self.name, updating.updated));
        }
        self.told = Some(updating.updated);
    }

    /// What the next copy waits for, at a terminal; an image that comes before all else.
    async fn show(&mut self, updating: &Updating, client: &mut Client) -> Result<(), Failed> {
        if !self.gauge.is_bar() {
            return Ok(());
        }
        let job = self.path.rsplit('/').next().unwrap_or_default();
        let answer = client.get(&format!("/v1/tasks?job={}", segment(job))).await?;
        let tasks: Listing<TaskView> = answer.parse()?;
        let coming = tasks.items.iter().find_map(|it| Some((&it.node_name, it.fetching.as_ref()?)));
        match coming {
            Some((node, fetching)) => self.gauge.fetching(node, fetching),
            None => self.gauge.say(&updating.waits_for),
        }
        Ok(())
    }

    async fn stands_still(
        &mut self,
        updating: &Updating,
        client: &mut Client,
    ) -> Option<Complaint> {
        if !updating.unplaced {
            self.unplaced_since = None;
        }
        let since = *self.unplaced_since.get_or_insert_with(Instant::now);
        let is_late = updating.unplaced && since.elapsed() >= UNPLACED_FOR;
        if !updating.stuck && !is_late {
            return None;
        }
        let code = if updating.stuck { "stuck" } else { "unplaced" };
        let stands = format!("the update of {} has stalled", self.name);
        let mut complaint = Complaint::new(code, stands).because(&updating.waits_for);
        if is_late
            && let Ok(answer) = client.get(&format!("{}/why", self.path)).await
            && let Ok(why) = answer.parse::<Why>()
        {
            for opinion in why.opinions.iter().filter(|opinion| !opinion.would_bid) {
                complaint = complaint.because(format!("{}: {}", opinion.name, opinion.reason));
            }
        }
        complaint = complaint.because("any remaining replicas keep running the previous version");
        let logs = format!("starling logs {0}, starling why {0}", self.name);
        let back = format!("starling rollout undo {}   rolls back", self.name);
        Some(complaint.hint(format!("{logs}\n{back}")))
    }
}
