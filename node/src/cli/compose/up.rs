//! `compose up` and `compose build`. Services start in rounds, each once its dependencies allow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use gossip_core::container::Pull;
use gossip_core::health::HealthState;
use gossip_core::id::JobId;
use gossip_core::spec::{COUNT_MAX, JobKind};
use starling_api::deploy::{ApplyReport, ApplyRequest, Done};
use starling_api::file::compose::{Condition, Project, Stack, StackJob};
use starling_api::file::resources::{Prerequisites, ProfileNeeds, Recreate};
use starling_api::job::listed::Pair;
use starling_api::job::{variable, variables};
use starling_api::objects::ObjectView;
use starling_api::types::{Complaint, Launched};
use starling_core::view::{JobState, JobView, Listing, TaskState, TaskView};
use tokio::time::Instant;

use super::local::{self, Builds};
use super::project::{Deployment, service_of};
use super::{down, services};
use crate::cli::errors::Failed;
use crate::cli::interrupt::{Interrupts, or_interrupt};
use crate::cli::job::deploy::{say, show_plan};
use crate::cli::job::run::{bounded_file, warn_if_alone};
use crate::cli::output::Output;
use crate::client::{Client, Patience};

const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// How long a service may wait for a node before that counts as a failure.
const PLACED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug, Default)]
pub(super) struct UpArgs {
    /// Leave the services running instead of showing their output
    #[arg(short, long)]
    detach: bool,
    /// Wait until the services are running and healthy; implies --detach
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this many seconds
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u64>,
    /// Build images even if the cluster has them
    #[arg(long)]
    build: bool,
    /// Build no image
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// When to pull images that are not built
    #[arg(long, value_name = "POLICY", value_parser = ["always", "missing", "never"])]
    pull: Option<String>,
    /// Replace services even if they are unchanged
    #[arg(long)]
    force_recreate: bool,
    /// Do not start dependencies
    #[arg(long)]
    no_deps: bool,
    /// Remove services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    /// Override the number of replicas of a service
    #[arg(long, value_name = "SERVICE=N", value_parser = scale)]
    scale: Vec<(String, u32)>,
    /// Stop all services when one of them exits, and return its exit code
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    abort_on_container_exit: bool,
    /// Stop all services when this one exits, and return its exit code
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait"])]
    exit_code_from: Option<String>,
    /// Show the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Only these services and their dependencies
    pub(super) services: Vec<String>,
}

fn scale(text: &str) -> Result<(String, u32), String> {
    let parts = text.split_once('=').and_then(|(name, count)| {
        Some((name.to_owned(), count.parse().ok().filter(|it| *it <= COUNT_MAX)?))
    });
    parts.ok_or_else(|| format!("use a value such as web=3, with 0 to {COUNT_MAX} replicas"))
}

impl UpArgs {
    pub(super) fn detached(dry_run: bool) -> Self {
        Self { detach: true, dry_run, ..Self::default() }
    }

    fn adjust(&self, stack: &mut Stack) -> Result<(), Complaint> {
        select(stack, &self.services, !self.no_deps);
        if let Some(name) = &self.exit_code_from
            && stack.jobs.iter().all(|it| it.service != *name)
        {
            return Err(Complaint::new(
                "no_such_service",
                format!("{name} is not among the services to start"),
            ));
        }
        for (service, count) in &self.scale {
            let refused =
                |why| Complaint::new("usage", format!("cannot scale {service}")).because(why);
            let job = stack
                .jobs
                .iter_mut()
                .find(|it| it.service == *service)
                .ok_or_else(|| refused("it is not among the services to start"))?;
            if job.spec.global {
                return Err(refused("it has one replica on each node"));
            }
            job.spec.groups.iter_mut().for_each(|it| it.count = *count);
            for task in job.spec.tasks_mut().filter(|_| *count > 1) {
                if let gossip_core::spec::Program::Container(it) = &mut task.run {
                    it.networking.publish_not_ready = false;
                }
            }
        }
        let pull = self.pull.as_deref().map(|it| match it {
            "always" => Pull::Always,
            "never" => Pull::Never,
            _ => Pull::Missing,
        });
        let tasks = stack
            .jobs
            .iter_mut()
            .filter(|it| it.build.is_none())
            .flat_map(|it| it.spec.tasks_mut());
        tasks.filter_map(|it| it.run.image_mut()).for_each(|it| it.pull = pull.unwrap_or(it.pull));
        Ok(())
    }
}

/// Keeps these services, or all if none is named.
pub(super) fn select(stack: &mut Stack, services: &[String], with_dependencies: bool) {
    let mut kept: BTreeSet<_> = services.iter().cloned().collect();
    for job in stack.jobs.iter().rev().filter(|_| with_dependencies) {
        if kept.contains(&job.service) {
            kept.extend(job.dependencies.keys().cloned());
        }
    }
    stack.jobs.retain(|it| services.is_empty() || kept.contains(&it.service));
    stack.jobs.iter_mut().for_each(|it| {
        it.dependencies.retain(|name, _| services.is_empty() || kept.contains(name))
    });
}

pub(super) async fn up(
    args: UpArgs,
    (project, mut stack): (&Project, Stack),
    mut deployment: Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    args.adjust(&mut stack)?;
    let recreate = if args.force_recreate { Recreate::Always } else { Recreate::AsNeeded };
    if args.dry_run {
        return plan(stack, recreate, client, out).await;
    }
    let is_known =
        |name: &str| project.services().any(|it| it.0 == name) || project.disabled.contains(name);
    let orphans: Vec<_> = deployment.jobs.iter().filter(|it| !is_known(service_of(it))).collect();
    if args.remove_orphans {
        down::remove(&orphans, false, client, out).await?;
    } else {
        let live = orphans.iter().filter(|it| it.state.is_live());
        live.for_each(|it| {
            out.warn(&format!(
                "warning: {} is no longer in the file; --remove-orphans removes it",
                it.name
            ))
        });
    }
    let names: Vec<_> = stack.jobs.iter().map(|it| it.service.clone()).collect();
    let builds = if args.no_build {
        Builds::None
    } else if args.build {
        Builds::All
    } else {
        Builds::Missing
    };
    let start = async {
        let prerequisites = stack.prerequisites(&bounded_file)?;
        local::prepare(&mut stack.jobs, builds, client, out).await?;
        let mut rollout = Rollout::new(recreate, args.wait_timeout, out);
        rollout.start(stack.jobs, prerequisites, stack.profiles, client).await?;
        let condition = if args.wait { Condition::Healthy } else { Condition::Started };
        rollout.wait(names.iter().map(|it| (it.clone(), condition)).collect(), client).await?;
        Ok(rollout.exit)
    };
    let exit = or_interrupt(start).await?;
    if args.detach || args.wait || exit != 0 {
        return Ok(exit);
    }
    deployment.refresh(client).await?;
    let (mut interrupts, logs) =
        (Interrupts::catch()?, services::LogsArgs::following(names.clone()));
    let client = &*client;
    let abort = async {
        if !args.abort_on_container_exit && args.exit_code_from.is_none() {
            return Ok(0);
        }
        abort_on_exit(&deployment.jobs_of(&names)?, args.exit_code_from.as_deref(), client, out)
            .await
    };
    tokio::select! {
    ended = futures::future::try_join(services::logs(&logs, &deployment, client, out), abort) => ended.map(|it| it.1),
            exit = interrupts.next() => {
                out.note("stopping; press Ctrl-C again to exit immediately");
                let jobs = deployment.jobs_of(&names)?;
                tokio::select! {
                    stopped = down::stop(&jobs, client, out) => stopped.map(|()| exit),
                    exit = interrupts.next() => Ok(exit),
                }
            }
        }
}

/// Stops the jobs once this service has ended, or any if none is given. Returns its exit code.
async fn abort_on_exit(
    jobs: &[&JobView],
    service: Option<&str>,
    client: &Client,
    out: Output,
) -> Result<u8, Failed> {
    let mut client = Client::new(client.door().clone());
    loop {
        let mut views: Vec<JobView> = Vec::new();
        for job in jobs {
            views.push(client.get(&format!("/v1/jobs/{}", job.id)).await?.parse()?);
        }
        let mut ended = views.iter().filter(|it| !it.state.is_live());
        if let Some(job) = ended.find(|it| service.is_none_or(|name| name == service_of(it))) {
            down::stop(&views.iter().collect::<Vec<_>>(), &client, out).await?;
            let code = job.exit_code.unwrap_or(i32::from(job.state != JobState::Succeeded));
            return Ok(u8::try_from(code).unwrap_or(1));
        }
        tokio::time::sleep(POLL_INTERVAL * 5).await;
    }
}

async fn plan(
    stack: Stack,
    recreate: Recreate,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let mut notes = BTreeMap::new();
    for job in &stack.jobs {
        let build = job.build.iter().map(|it| {
            format!(
                "{} is built from {} unless the cluster has it",
                it.tags[0],
                it.context.display()
            )
        });
        let pin = job.is_pinned.then(|| {
            "it stays on the node that this command talks to, for a path or port of that node"
                .to_owned()
        });
        notes.insert(
            job.spec.reference(),
            build.chain(job.local.iter().map(|it| it.describe())).chain(pin).collect(),
        );
    }
    let request = ApplyRequest {
        specs: stack.jobs.into_iter().map(|it| it.spec).collect(),
        recreate: Some(recreate),
        ..ApplyRequest::default()
    };
    show_plan(client.post("/v1/diff", &request, Patience::Unlimited).await?.parse()?, &notes, out)
}

/// The services that one command has started so far.
pub(super) struct Rollout {
    recreate: Recreate,
    deadline: Option<Instant>,
    started: BTreeMap<String, (JobId, Instant)>,
    reached: Vec<(String, Condition)>,
    exit: u8,
    lists_jobs: bool,
    out: Output,
}

impl Rollout {
    pub(super) fn new(recreate: Recreate, timeout_s: Option<u64>, out: Output) -> Self {
        let deadline = timeout_s
            .filter(|it| *it > 0)
            .and_then(|it| Instant::now().checked_add(Duration::from_secs(it)));
        Self {
            recreate,
            deadline,
            started: BTreeMap::new(),
            reached: Vec::new(),
            exit: 0,
            lists_jobs: true,
            out,
        }
    }

    /// Leaves standard output to the command that runs next.
    pub(super) fn beside_output(self) -> Self {
        Self { lists_jobs: false, ..self }
    }

    pub(super) async fn start(
        &mut self,
        mut left: Vec<StackJob>,
        mut prerequisites: Prerequisites,
        profiles: ProfileNeeds,
        client: &mut Client,
    ) -> Result<(), Failed> {
        // A new value of a secret or config rolls the services that use it, though their specs stay.
        let mut kinds =
            vec![("secrets", &prerequisites.secrets), ("configs", &prerequisites.configs)];
        kinds.retain(|it| !it.1.is_empty());
        let kinds: Vec<_> = kinds.into_iter().map(|it| it.0).collect();
        let (before, mut rolled) = (object_uses(&kinds, client).await?, BTreeSet::new());
        let mut profiles = Some(profiles);
        while !left.is_empty() || !prerequisites.is_empty() {
            for (service, condition) in left.iter().flat_map(|it| &it.dependencies) {
                self.check(service, *condition, true, client).await?;
            }
            let is_free = |job: &mut StackJob| {
                job.dependencies
                    .iter()
                    .all(|(name, it)| self.reached.contains(&(name.clone(), *it)))
            };
            let (names, specs): (BTreeMap<_, _>, Vec<_>) = left
                .extract_if(.., is_free)
                .map(|it| ((it.spec.reference(), it.service), it.spec))
                .unzip();
            if specs.is_empty() && prerequisites.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            let request = ApplyRequest {
                specs,
                prerequisites: std::mem::take(&mut prerequisites),
                recreate: Some(self.recreate),
                profiles: profiles.take(),
                ..ApplyRequest::default()
            };
            let report: ApplyReport =
                client.post("/v1/apply", &request, Patience::Unlimited).await?.parse()?;
            if !request.prerequisites.is_empty() && !before.is_empty() {
                let after = object_uses(&kinds, client).await?;
                rolled.extend(before.difference(&after).map(|it| it.0.clone()));
            }
            for mut item in report.items {
                if item.done == Some(Done::Unchanged) && rolled.contains(&item.name) {
                    item.done = Some(Done::Updated);
                }
                item.error.map_or(Ok(()), Err)?;
                item.done
                    .filter(|_| self.lists_jobs)
                    .map_or(Ok(()), |done| say(&item.name, item.job, done, self.out))?;
                self.exit =
                    self.exit.max(item.accepted.map_or(0, |it| warn_if_alone(&it, self.out)));
                self.started.extend(
                    names.get(&item.name).cloned().zip(item.job.map(|job| (job, Instant::now()))),
                );
            }
        }
        Ok(())
    }

    pub(super) async fn wait(
        &mut self,
        wanted: BTreeMap<String, Condition>,
        client: &mut Client,
    ) -> Result<(), Failed> {
        for (service, condition) in wanted {
            while !self.check(&service, condition, false, client).await? {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Whether a service has reached a condition; an error if it cannot.
    async fn check(
        &mut self,
        service: &str,
        condition: Condition,
        is_needed: bool,
        client: &mut Client,
    ) -> Result<bool, Failed> {
        let Some((job, since)) = self.started.get(service).copied() else { return Ok(false) };
        if self.reached.contains(&(service.to_owned(), condition)) {
            return Ok(true);
        }
        let view: JobView = client.get(&format!("/v1/jobs/{job}")).await?.parse()?;
        let tasks =
            client.get(&format!("/v1/tasks?job={job}")).await?.parse::<Listing<TaskView>>()?.items;
        let failed = |why: String| {
            let complaint =
                Complaint::new("service_failed", format!("{service} did not come up")).because(why);
            Failed::from(
                complaint.hint(format!(
                    "see `starling logs {0}` and `starling why {0}`",
                    view.reference()
                )),
            )
        };
        if (view.state == JobState::Failed || view.restarting > 0)
            && let Launched::Failed { reason, .. } =
                client.get(&format!("/v1/jobs/{job}/launch")).await?.parse()?
        {
            return Err(failed(reason));
        }
        let pending = tasks.iter().find(|it| it.state == TaskState::Pending);
        let is_reached = match progress(&view, &tasks, condition).map_err(failed)? {
            false if self.deadline.is_some_and(|it| Instant::now() > it) => {
                return Err(failed("the time to wait is over".to_owned()));
            }
            // As with `run -d`, a job that only waits for room is no failure.
            false
                if pending.is_some()
                    && !is_needed
                    && condition == Condition::Started
                    && since.elapsed() > Duration::from_secs(3) =>
            {
                self.out.warn(&format!(
                    "warning: {service} is pending; see `starling why {}`",
                    view.reference()
                ));
                return Ok(true);
            }
            false if since.elapsed() > PLACED_WITHIN && pending.is_some() => {
                return Err(failed(format!(
                    "no node took it; {}",
                    pending.map_or("", |it| &it.detail)
                )));
            }
            is_reached => is_reached,
        };
        if is_reached {
            let word = match (view.state, condition) {
                (JobState::Succeeded | JobState::Failed, _) => "exited",
                (_, Condition::Healthy) => "ready",
                _ => view.state.as_str(),
            };
            self.out.note(&format!("{service}: {word}"));
            self.reached.push((service.to_owned(), condition));
        }
        Ok(is_reached)
    }
}

/// Each job that uses a secret or config, with that object and its version.
async fn object_uses(
    kinds: &[&str],
    client: &mut Client,
) -> Result<BTreeSet<(String, String)>, Failed> {
    let mut all = BTreeSet::new();
    for kind in kinds {
        for it in client.get(&format!("/v1/{kind}")).await?.parse::<Listing<ObjectView>>()?.items {
            let version = format!("{kind}/{}/{}/{}", it.namespace, it.name, it.version);
            all.extend(it.used_by.into_iter().map(|job| (job, version.clone())));
        }
    }
    Ok(all)
}

/// `Err` says why the condition will not be reached.
fn progress(job: &JobView, tasks: &[TaskView], condition: Condition) -> Result<bool, String> {
    let current = || tasks.iter().filter(|it| !it.older);
    let health = |it: &TaskView| it.health.as_ref().map(|it| it.state);
    if let Some(task) = current()
        .find(|it| condition == Condition::Healthy && health(it) == Some(HealthState::Unhealthy))
    {
        return Err(format!("{} is unhealthy: {}", task.task, task.detail));
    }
    if let Some(updating) =
        job.updating.as_ref().filter(|it| it.stuck && condition == Condition::Healthy)
    {
        return Err(format!("its update is stuck: {}", updating.waits_for));
    }
    match (job.state, condition) {
        (JobState::Stopped, _) => Err("it was stopped".to_owned()),
        (JobState::Succeeded | JobState::Scheduled, _) | (JobState::Failed, Condition::Started) => {
            Ok(true)
        }
        (JobState::Failed, _) => Err(format!("it exited with code {}", job.exit_code.unwrap_or(1))),
        (_, Condition::Completed) if job.kind == Some(JobKind::Service) => {
            Err("it is always restarted, so it never completes".to_owned())
        }
        (_, Condition::Completed) => Ok(false),
        (_, Condition::Started) => {
            Ok(tasks.iter().all(|it| !matches!(it.state, TaskState::Pending | TaskState::Starting)))
        }
        (_, Condition::Healthy) => {
            let is_well = |it: &TaskView| {
                !it.older
                    && it.state == TaskState::Running
                    && health(it).is_none_or(|it| it == HealthState::Healthy)
            };
            Ok(job.updating.is_none() && tasks.iter().all(is_well))
        }
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct BuildArgs {
    /// Set an ARG; without a value, take it from the environment
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = variable)]
    build_arg: Vec<Pair>,
    /// Do not use cached layers
    #[arg(long)]
    no_cache: bool,
    /// Pull base images from their registries
    #[arg(long)]
    pull: bool,
    pub(super) services: Vec<String>,
}

pub(super) async fn build(
    args: BuildArgs,
    mut stack: Stack,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    select(&mut stack, &args.services, false);
    for mut build in stack.jobs.into_iter().filter_map(|it| it.build) {
        build.args.extend(variables(args.build_arg.clone(), |name| std::env::var(name).ok()));
        (build.no_cache, build.pull) = (build.no_cache || args.no_cache, build.pull || args.pull);
        crate::cli::image::build::image(&build, client, out).await?.tell("built", out)?;
    }
    Ok(0)
}
