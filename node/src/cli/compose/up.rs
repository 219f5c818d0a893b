//! `compose up`: sends the translated project to the agent, which orders and awaits its services.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use gossip_core::container::Pull;
use gossip_core::object::ObjectName;
use gossip_core::spec::COUNT_MAX;
use starling_agent::host::dockerd::{Dockerd, Start};
use starling_api::deploy::ApplyRequest;
use starling_api::file::compose::{LocalMount, LocalUse, Stack, StackJob, unseed_steps};
use starling_api::file::project::{
    Action, ActionRequest, Condition, ProjectJob, ProjectList, ProjectSummary, Replace, UpRequest,
};
use starling_api::file::resources::{Prerequisites, Recreate};
use starling_api::file::revision::{Guard, GuardChange};
use starling_api::file::storage::{FILES, Move, Original, volume_name};
use starling_api::times::seconds_up;
use starling_api::types::Complaint;
use starling_core::view::{JobState, JobView};

use super::deployment::{Deployment, Renew, Translated};
use super::edits::{self, Delivered, EditArgs, Edits};
use super::local::{self, Builds};
use super::progress::{Report, follow, follow_with};
use super::services;
use crate::cli::errors::Failed;
use crate::cli::interrupt::{Interrupts, or_interrupt};
use crate::cli::job::deploy::{show_plan, show_verdict, warn_of_conversions};
use crate::cli::output::Output;
use crate::client::{Client, Patience};

const PROTECTED_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
    wait_timeout: Option<u32>,
    /// Keep the project's data on this many nodes, so that it fails over; the project remembers it
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    copies: Option<u8>,
    /// Hold clients during an update, and undo it with its data if it fails a trial; the project remembers it
    #[arg(long)]
    guard: bool,
    /// Under the guard, how long all services must work [default: 15s]
    #[arg(long, value_name = "TIME", value_parser = starling_api::times::parse, conflicts_with = "no_guard")]
    trial: Option<Duration>,
    /// Turn the guard off
    #[arg(long, conflicts_with = "guard")]
    no_guard: bool,
    #[command(flatten)]
    edits: EditArgs,
    #[arg(skip)]
    is_import: bool,
    /// Build images even if the cluster has them
    #[arg(long)]
    build: bool,
    /// Build no image
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    #[command(flatten)]
    builder: crate::cli::image::build::BuilderArgs,
    /// When to pull images that are not built
    #[arg(long, value_name = "POLICY", value_parser = ["always", "missing", "never"])]
    pull: Option<String>,
    /// Replace services even if they are unchanged
    #[arg(long)]
    force_recreate: bool,
    /// Keep existing services even if they have changed
    #[arg(long, conflicts_with = "force_recreate")]
    no_recreate: bool,
    /// Make this node the project's home; no files or volumes are moved
    #[arg(long, conflicts_with = "no_recreate")]
    pub(super) move_home: bool,
    /// Kill a container that is stopped after this many seconds
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u32>,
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
    /// Deploy this checkout although it is unchanged and would undo a later revision
    #[arg(long)]
    force: bool,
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
    pub(super) fn detached(dry_run: bool, force: bool) -> Self {
        Self { detach: true, dry_run, force, ..Self::default() }
    }

    pub(super) fn of_import(seconds: u32) -> Self {
        Self {
            is_import: true,
            force: true,
            wait: true,
            wait_timeout: Some(seconds),
            ..Self::default()
        }
    }

    /// A deployment of a commit that the project follows.
    pub(super) fn of_commit(copies: Option<u8>) -> Self {
        Self { detach: true, remove_orphans: true, no_build: true, copies, ..Self::default() }
    }

    /// `known` is the project's guard.
    fn guard(&self, known: Option<Guard>) -> Option<GuardChange> {
        let old = known.unwrap_or_default();
        let trial_s = self.trial.map(|time| seconds_up(time).try_into().unwrap_or(u32::MAX));
        let start_s = self.wait_timeout.filter(|seconds| *seconds > 0).unwrap_or(old.start_s);
        let new = Guard {
            trial_s: trial_s.unwrap_or(old.trial_s),
            start_s: start_s.min(Guard::SECONDS_MAX),
        };
        match self.guard || self.trial.is_some() {
            true => Some(GuardChange::On(new)),
            false => known.and(self.no_guard.then_some(GuardChange::Off)),
        }
    }

    fn renew(&self) -> Renew {
        match () {
            () if self.move_home => Renew::Home,
            () if self.force_recreate => Renew::Containers,
            () => Renew::Nothing,
        }
    }

    fn builds(&self) -> Builds {
        match () {
            () if self.no_build => Builds::None,
            () if self.build => Builds::All,
            () => Builds::Missing,
        }
    }

    fn complete(&self, mut request: UpRequest) -> UpRequest {
        for (name, service) in &mut request.services {
            if self.no_recreate {
                service.replace = Replace::Never;
            } else if self.force_recreate
                && (self.services.is_empty() || self.services.contains(name))
            {
                service.replace = Replace::Always;
            }
            if self.wait {
                service.until = Condition::Healthy;
            }
        }
        UpRequest {
            moves_home: self.move_home,
            force: self.force,
            is_imported: self.is_import,
            wait_timeout_s: self.wait_timeout,
            stop_timeout_s: self.timeout,
            ..request
        }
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
            // Replicas cannot share an imported host name.
            if *count > 1 && stack.hostnames.remove(service).is_some() {
                job.set_hostname(None);
            }
            job.spec.groups.iter_mut().for_each(|it| {
                (it.count, it.prefers) = (*count, it.prefers.filter(|_| *count <= 1))
            });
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
    let mut used = BTreeSet::new();
    for StackJob { spec, .. } in &stack.jobs {
        let networking = spec.groups.iter().filter_map(|group| group.networking());
        used.extend(
            spec.objects().chain(networking.flat_map(|own| own.objects_in(&spec.namespace))),
        );
    }
    stack.objects.retain(|object| {
        let (namespace, name) = object.name.split_once('/').unwrap_or_default();
        services.is_empty() || used.contains(&ObjectName::new(object.kind, namespace, name))
    });
}

pub(super) async fn up(
    args: UpArgs,
    mut deployment: Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    deployment.copies = args.copies;
    let mut translated = deployment.translate(args.renew(), client).await?;
    args.adjust(&mut translated.stack)?;
    warn(&translated, &deployment, out);
    warn_of_conversions(&translated.stack.volumes, client, out).await?;
    if args.dry_run {
        return plan(
            translated.stack,
            if args.force_recreate { Recreate::Always } else { Recreate::AsNeeded },
            client,
            out,
        )
        .await;
    }
    let names: Vec<_> = translated.stack.jobs.iter().map(|job| job.service.clone()).collect();
    let exit = match or_interrupt(Box::pin(start(&args, translated, &mut deployment, client, out)))
        .await
    {
        // The output and the exit codes that follow tell of it.
        Err(failed) if failed.code() == Some("service_crashed") && !(args.detach || args.wait) => 0,
        exit => exit?,
    };
    or_interrupt(verdict(&deployment, client, out)).await?;
    if args.detach || args.wait || exit != 0 {
        return Ok(exit);
    }
    deployment.refresh(client).await?;
    attend(&args, names, &deployment, client, out).await
}

pub(super) async fn start(
    args: &UpArgs,
    translated: Translated,
    deployment: &mut Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    if !args.is_import {
        check_docker(&translated, deployment, out).await?;
    }
    let Translated { mut stack, home, .. } = translated;
    let prerequisites = stack.prerequisites(&runtime::input::read_file)?;
    local::prepare(
        &mut stack.jobs,
        &deployment.view.jobs,
        (args.builds(), args.builder),
        client,
        out,
    )
    .await?;
    let paths = Delivered::of(&stack);
    let mut request = deployment.sign(args.complete(stack.into_request(home, prerequisites)));
    request.orphans = orphans(args, deployment, out);
    request.guard = args.guard(deployment.view.summary.guard);
    let edits = find_edits(&args.edits, (deployment, paths, &request), client, out).await?;
    let ProjectSummary { revision, copies, .. } = deployment.view.summary;
    // The agent first makes a checkpoint without them.
    request.has_files =
        edits.is_change && revision > 0 && copies > Some(1) && request.copies > Some(1);
    let files = match request.has_files {
        true => Some((edits, format!("{}/deliveries", deployment.route))),
        false => edits.deliver(client, out).await.map(|()| None)?,
    };
    let (moves, _) = deployment.view.layout.plan(&request.parts);
    if !moves.is_empty() && !deployment.view.jobs.is_empty() {
        out.note("copying the project's data; the services that use it stop meanwhile");
    }
    let sent = follow_with(
        &format!("{}/up", deployment.route),
        &request,
        (Report::Jobs, files),
        client,
        out,
    )
    .await;
    // The data may have moved although a service has failed.
    let recorded = record_moved_files(&moves, args, deployment, client, out).await;
    sent.and_then(|exit| recorded.map(|()| exit))
}

/// The history of moved files starts again, and must know that this checkout has them.
async fn record_moved_files(
    moves: &[Move],
    args: &UpArgs,
    deployment: &mut Deployment,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let is_seed = |step: &Move| matches!(step.original, Original::Volume(_));
    let has_history =
        |step: &&Move| step.part.starts_with(FILES) && (step.is_inward || is_seed(step));
    let Some(step) = moves.iter().find(has_history) else { return Ok(()) };
    deployment.refresh(client).await?;
    if deployment.view.layout.has(&step.part) == step.is_inward {
        let mut stack = deployment.translate(Renew::Nothing, client).await?.stack;
        args.adjust(&mut stack)?;
        edits::deliver(&EditArgs::default(), deployment, Delivered::of(&stack), client, out)
            .await?;
    }
    Ok(())
}

/// The agent does the same for the host's own daemon.
pub(super) async fn check_docker(
    Translated { stack, home, is_at_home }: &Translated,
    deployment: &Deployment,
    out: Output,
) -> Result<(), Failed> {
    if *is_at_home && let Some(docker) = Dockerd::of_user().await {
        let specs = Vec::from_iter(stack.jobs.iter().map(|job| &job.spec));
        let warnings =
            docker.check(&Start::of(&deployment.view, home, &specs, &stack.parts())).await?;
        warnings.iter().for_each(|warning| out.warn(&format!("warning: {warning}")));
    }
    Ok(())
}

/// For a project with several copies, it first waits for the other nodes to get its data and images.
pub(super) async fn verdict(
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let (began, ProjectSummary { name, namespace, .. }) =
        (std::time::Instant::now(), &deployment.view.summary);
    loop {
        let mut all = client.get("/v1/projects").await?.parse::<ProjectList>()?.items.into_iter();
        let Some(own) = all.find(|own| own.name == *name && own.namespace == *namespace) else {
            return Ok(());
        };
        if own.copies <= Some(1)
            || began.elapsed() > PROTECTED_WITHIN
            || own.verdict.as_ref().is_none_or(|verdict| !verdict.pending)
        {
            show_verdict(name, own.verdict, out);
            return Ok(());
        }
        tokio::time::sleep((began.elapsed() / 10).clamp(POLL_INTERVAL / 10, 2 * POLL_INTERVAL))
            .await;
    }
}

pub(super) fn warn(
    Translated { stack, home, is_at_home }: &Translated,
    deployment: &Deployment,
    out: Output,
) {
    stack.warnings.iter().for_each(|warning| out.warn(&format!("warning: {warning}")));
    let paths = |is_wanted: fn(&LocalUse) -> bool| {
        let all =
            stack.jobs.iter().flat_map(|job| &job.local).filter(|mount| is_wanted(&mount.how));
        starling_api::text::few(
            BTreeSet::from_iter(all.map(|mount| mount.source.display().to_string()))
                .into_iter()
                .collect(),
        )
        .join(", ")
    };
    let replicated = paths(|how| matches!(how, LocalUse::Replicated { .. }));
    if !replicated.is_empty() {
        out.note(&format!("note: the live data of {replicated} is in the volume {}; `starling compose cp` and `exec` reach it, and edits and deletions in this checkout are delivered to it", volume_name(&deployment.view.summary.name)));
    }
    let note = |mount: &LocalMount| match &mount.how {
        LocalUse::Seeded(volume) if *is_at_home => Some(format!(
            "the data of {} is in the volume {volume}. To move it into the directory, run as root: {}",
            mount.source.display(),
            unseed_steps(
                &gossip_core::spec::reference(&deployment.view.summary.namespace, volume),
                &mount.source
            )
        )),
        LocalUse::Bound | LocalUse::Live if !is_at_home => Some(format!(
            "the project's home is {}, where its services mount the files of {}, not those of this checkout; changes to {} are not applied there",
            deployment.view.summary.home_name.as_ref()?,
            home.directory.as_deref().unwrap_or("their directory".as_ref()).display(),
            paths(|how| matches!(how, LocalUse::Bound | LocalUse::Live))
        )),
        _ => None,
    };
    let notes: BTreeSet<_> =
        stack.jobs.iter().flat_map(|job| &job.local).filter_map(note).collect();
    notes.iter().for_each(|note| out.warn(&format!("warning: {note}")));
}

/// The services to remove.
fn orphans(args: &UpArgs, deployment: &Deployment, out: Output) -> BTreeSet<String> {
    let all = deployment
        .view
        .jobs
        .iter()
        .filter(|job| !job.is_removed && !deployment.is_defined(&job.service));
    if args.remove_orphans {
        return all.map(|job| job.service.clone()).collect();
    }
    for job in all.filter(|job| job.view.state.is_live()) {
        out.warn(&format!(
            "warning: {} is no longer in the file; --remove-orphans removes it",
            job.spec.name
        ));
    }
    BTreeSet::new()
}

/// The checkout's edits, unless the agent would refuse the request that goes with them.
pub(super) async fn find_edits(
    args: &EditArgs,
    (deployment, paths, request): (&Deployment, Delivered, &UpRequest),
    client: &mut Client,
    out: Output,
) -> Result<Edits, Failed> {
    if request.origin.is_some() && !paths.is_empty() {
        let route = format!("{}/up?check=true", deployment.route);
        follow(&route, request, Report::Nothing, client, out).await?;
    }
    edits::find(args, deployment, paths, client, out).await
}

/// Shows the output of the services, and stops them at an interrupt.
async fn attend(
    args: &UpArgs,
    names: Vec<String>,
    deployment: &Deployment,
    client: &Client,
    out: Output,
) -> Result<u8, Failed> {
    let (mut interrupts, logs) =
        (Interrupts::catch()?, services::LogsArgs::following(names.clone()));
    let request = ActionRequest {
        timeout_s: args.timeout,
        ..ActionRequest::new(Action::Stop, Some(names.iter().cloned().collect()))
    };
    let stop = || deployment.act(request.clone(), "stopped", client, out);
    let abort = async {
        if !args.abort_on_container_exit && args.exit_code_from.is_none() {
            return Ok(0);
        }
        let watched = args.exit_code_from.as_ref().map_or(&names[..], std::slice::from_ref);
        let code = first_exit(&deployment.jobs_of(watched)?, client).await?;
        stop().await.map(|()| code)
    };
    let shown = futures::future::try_join(services::logs(&logs, deployment, client, out), abort);
    let exit = tokio::select! {
        ended = shown => return ended.map(|(_, code)| code),
        exit = interrupts.next() => exit,
    };
    out.note("stopping; press Ctrl-C again to exit immediately");
    tokio::select! {
        stopped = stop() => stopped.map(|()| exit),
        exit = interrupts.next() => Ok(exit),
    }
}

/// The exit code of the first of these jobs that ends.
async fn first_exit(jobs: &[&ProjectJob], client: &Client) -> Result<u8, Failed> {
    let mut client = Client::new(client.door().clone());
    loop {
        for job in jobs {
            let job: JobView = client.get(&format!("/v1/jobs/{}", job.view.id)).await?.parse()?;
            if !job.state.is_live() {
                return Ok(job
                    .exit_code
                    .unwrap_or(i32::from(job.state != JobState::Succeeded))
                    .try_into()
                    .unwrap_or(1));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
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
            "it stays on the project's home node, because it refers to that machine".to_owned()
        });
        notes.insert(
            job.spec.reference(),
            build.chain(job.local.iter().map(|it| it.describe())).chain(pin).collect(),
        );
    }
    let request = ApplyRequest {
        specs: stack.jobs.into_iter().map(|it| it.spec).collect(),
        recreate: Some(recreate),
        prerequisites: Prerequisites { volumes: stack.volumes, ..Prerequisites::default() },
        ..ApplyRequest::default()
    };
    show_plan(client.post("/v1/diff", &request, Patience::Unlimited).await?.parse()?, &notes, out)
}
