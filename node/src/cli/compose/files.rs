//! `compose cp`. A service that does not run lends its mounts to a job that runs no program.

use std::path::Path;

use clap::Args;
use gossip_core::container::{MountSpec, NetworkSpec, normalize_path};
use gossip_core::spec::{JobKind, JobSpec, Program};
use starling_api::file::project::{ProjectJob, ProjectTask};
use starling_api::job::resources::ResourceOptions;
use starling_api::types::{Accepted, Complaint, Launched, Submission};

use super::deployment::Deployment;
use super::services::reference;
use crate::cli::errors::Failed;
use crate::cli::interrupt::or_interrupt;
use crate::cli::job::waiting::reasons;
use crate::cli::output::Output;
use crate::cli::task::cp::{self, CpArgs};
use crate::client::{Client, Patience};

#[derive(Args, Clone, Debug)]
pub(super) struct CopyArgs {
    /// The replica [default: all to copy into, the first to copy from]
    #[arg(long)]
    index: Option<u32>,
    #[command(flatten)]
    paths: CpArgs,
}

pub(super) async fn cp(
    CopyArgs { index, mut paths }: CopyArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let Some(service) = paths.task_mut().cloned() else { return cp::run(paths, client, out).await };
    let (jobs, first) =
        (deployment.jobs_of(std::slice::from_ref(&service))?, deployment.replica(&service, index));
    let is_running = first.as_ref().is_ok_and(|(_, task)| task.view.state.is_alive());
    let is_container = |job: &&&ProjectJob| {
        job.spec
            .groups
            .iter()
            .flat_map(|group| &group.tasks)
            .all(|task| task.run.container().is_some())
    };
    if let Some(job) = jobs.first().filter(is_container).filter(|_| !is_running && index <= Some(1))
    {
        let spec = with_mounts_of(job, paths.task_path().unwrap_or_default())?;
        return through_job(spec, paths, client, out).await;
    }
    let mut tasks = vec![first?.1];
    if index.is_none() && paths.is_from_path() {
        let is_meant = |task: &&ProjectTask| !task.view.ended || !is_running;
        tasks = jobs.iter().flat_map(|job| &job.tasks).filter(is_meant).collect();
    }
    for task in tasks {
        paths.task_mut().into_iter().for_each(|name| *name = reference(task));
        cp::run(paths.clone(), client, out).await?;
    }
    Ok(0)
}

/// A job with the service's mounts, of which one must have the path. It has no part of its writable layer.
fn with_mounts_of(job: &ProjectJob, path: &str) -> Result<JobSpec, Complaint> {
    let (own, path) = (&job.spec, normalize_path(&format!("/{path}")));
    let mounts = own.groups.iter().flat_map(|group| group.mounts());
    let innermost = mounts
        .filter(|mount| Path::new(&path).starts_with(mount.target()))
        .max_by_key(|mount| mount.target().len());
    if innermost
        .is_none_or(|mount| mount.is_anonymous() || matches!(mount, MountSpec::Tmpfs { .. }))
    {
        return Err(Complaint::new("not_running", format!("{} is not running", job.service))
            .because(format!("{path} is in no named volume or bind mount"))
            .hint("start it with `starling compose start`"));
    }
    let name = format!("{:.50}-cp-{:08x}", own.name, rand::random::<u32>());
    let mut spec = JobSpec {
        groups: own.groups.clone(),
        namespace: own.namespace.clone(),
        labels: super::run::one_off_labels(own),
        remove: true,
        ..JobSpec::of_task(name, JobKind::Batch, 1, own.groups[0].tasks[0].clone())
    };
    starling_agent::containers::hold(&mut spec, None);
    for task in spec.tasks_mut() {
        // A service that keeps restarting still has its claim.
        ResourceOptions::default().claim_as_docker(None, task);
        task.gpus = Default::default();
        if let Program::Container(container) = &mut task.run {
            container.network = NetworkSpec::None;
        }
    }
    Ok(spec)
}

async fn through_job(
    spec: JobSpec,
    mut paths: CpArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let answer = client.post("/v1/jobs", &Submission::new(spec, None), Patience::Unlimited).await?;
    let accepted: Accepted = answer.parse()?;
    let route = format!("/v1/jobs/{}", accepted.job);
    paths.task_mut().into_iter().for_each(|name| *name = accepted.job.to_string());
    let copy = async {
        wait_for_start(&route, client).await?;
        cp::run(paths, client, out).await
    };
    let copied = or_interrupt(copy).await;
    let removed = Client::new(client.door().clone()).delete(&format!("{route}?volumes=true")).await;
    copied.and_then(|exit| removed.map(|_| exit))
}

async fn wait_for_start(route: &str, client: &mut Client) -> Result<(), Failed> {
    let why = loop {
        match client.get(&format!("{route}/launch")).await?.parse()? {
            Launched::Started => return Ok(()),
            Launched::Starting { .. } => {}
            Launched::Pending => {
                break reasons(&client.get(&format!("{route}/why")).await?.parse()?).join("; ");
            }
            Launched::Failed { reason, .. } => break reason,
        }
    };
    let complaint = Complaint::new("copy", "cannot mount the service's volumes").because(why);
    Err(complaint.hint("see `starling status`, and try again").into())
}
