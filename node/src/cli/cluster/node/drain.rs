//! `node drain --wait`: follows a drain until nothing is left to move and the moved services are ready.
//! It then fails if something would stop without that node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use gossip_core::id::JobId;
use gossip_core::spec::reference;
use starling_api::member_types::NodeDetail;
use starling_api::text::{few, segment};
use starling_api::types::impact::{Impact, Outcome};
use starling_api::types::{Complaint, JobDetail};
use starling_core::problems::PLANNED_WORK;
use starling_core::view::{Listing, NodeView, TaskView};

use crate::cli::errors::Failed;
use crate::cli::job::readiness::is_ready;
use crate::cli::output::{Format, Output};
use crate::client::Client;

const LOOK_EVERY: Duration = Duration::from_millis(500);
const REASONS_MAX: usize = 3;

pub(super) struct Progress {
    /// The node's id.
    node: String,
    /// The jobs that had a task on it. Global ones are left out: they leave last, and do not move.
    jobs: BTreeSet<JobId>,
    shown: String,
}

async fn look(node: &str, client: &mut Client) -> Result<(NodeView, Vec<TaskView>), Failed> {
    let NodeDetail { view, .. } =
        client.get(&format!("/v1/nodes/{}", segment(node))).await?.parse()?;
    let tasks: Listing<TaskView> =
        client.get(&format!("/v1/tasks?node={}", view.id)).await?.parse()?;
    Ok((view, tasks.items.into_iter().filter(|task| !task.ended).collect()))
}

/// `None` if it was removed.
async fn detail(job: JobId, client: &mut Client) -> Result<Option<JobDetail>, Failed> {
    match client.get(&format!("/v1/jobs/{job}")).await {
        Err(failed) if failed.code() == Some("no_such_job") => Ok(None),
        answer => answer?.parse().map(Some),
    }
}

fn names(tasks: &[TaskView]) -> String {
    few(tasks.iter().map(|task| task.task.clone()).collect()).join(", ")
}

impl Progress {
    pub(super) async fn before(node: &str, client: &mut Client) -> Result<Self, Failed> {
        let (view, tasks) = look(node, client).await?;
        let mut jobs = BTreeSet::new();
        for job in tasks.iter().map(|task| task.job).collect::<BTreeSet<_>>() {
            let spec = detail(job, client).await?.and_then(|detail| detail.spec);
            jobs.extend(spec.filter(|spec| !spec.global).map(|_| job));
        }
        Ok(Self { node: view.id.to_string(), jobs, shown: String::new() })
    }

    fn show(&mut self, line: String, out: Output) {
        if line != self.shown {
            out.note(&line);
            self.shown = line;
        }
    }

    pub(super) async fn follow(mut self, client: &mut Client, out: Output) -> Result<u8, Failed> {
        let mut has_begun = false;
        let (name, staying) = loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let (view, tasks) = look(&self.node, client).await?;
            let name = &view.name;
            if !view.is_reachable() || (has_begun && !view.cordoned) {
                let why =
                    if view.is_reachable() { "it was uncordoned" } else { "it is unreachable" };
                let complaint =
                    Complaint::new("not_drained", format!("the drain of {name} did not finish"));
                return Err(complaint.because(why).hint("see `starling node ls`").into());
            }
            has_begun |= view.cordoned;
            if has_begun && !view.draining {
                break (view.name, tasks);
            }
            let waiting = tasks
                .iter()
                .filter(|task| self.jobs.contains(&task.job) && !task.detail.is_empty());
            let reason: String = waiting
                .take(REASONS_MAX)
                .map(|task| format!("; {}: {}", task.task, task.detail))
                .collect();
            let left = if tasks.is_empty() { "volumes".to_owned() } else { names(&tasks) };
            self.show(format!("{name} still has {left}{reason}"), out);
        };
        for job in
            self.jobs.clone().into_iter().filter(|job| staying.iter().all(|task| task.job != *job))
        {
            self.wait_for(job, client, out).await?;
        }
        if !staying.is_empty() {
            let tasks = names(&staying);
            out.warn(&format!("warning: these tasks stay on {name} with their data: {tasks}; --move-volumes moves volumes, but not host paths"));
        }
        self.check_verdict(&name, client, out).await?;
        if out.format == Format::Human {
            out.line(&format!("{name} is drained; nothing stops if only it is turned off"))?;
        }
        Ok(0)
    }

    async fn check_verdict(
        &mut self,
        name: &str,
        client: &mut Client,
        out: Output,
    ) -> Result<(), Failed> {
        let began = Instant::now();
        loop {
            let impact: Impact =
                client.get(&format!("/v1/impact?node={}", self.node)).await?.parse()?;
            let jobs = impact.items.iter().flat_map(|item| &item.jobs);
            let mut stopping = Vec::from_iter(jobs.filter(|job| job.outcome == Outcome::Stops));
            stopping.sort_by_key(|job| job.pending);
            let Some((first, verdict)) = stopping.first().zip(impact.verdict(|_| true)) else {
                return Ok(());
            };
            if began.elapsed() > PLANNED_WORK || !first.pending {
                let message = format!("{name} is drained, but it is not safe to turn it off");
                let causes = stopping.iter().map(|job| {
                    let reason = job.reason.as_deref().unwrap_or_default();
                    format!("{} would stop: {reason}", reference(&job.namespace, &job.name))
                });
                let complaint =
                    Complaint { why: few(causes.collect()), ..Complaint::new("not_safe", message) };
                return Err(complaint.hint(first.fix.clone().unwrap_or_default()).into());
            }
            self.show(format!("the cluster {}", verdict.text), out);
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn wait_for(
        &mut self,
        job: JobId,
        client: &mut Client,
        out: Output,
    ) -> Result<(), Failed> {
        while let Some(JobDetail { view, .. }) = detail(job, client).await?
            && !is_ready(&view, false, client).await?
        {
            self.show(
                format!("{}: {} of {} ready", view.reference(), view.ready, view.wanted),
                out,
            );
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}
