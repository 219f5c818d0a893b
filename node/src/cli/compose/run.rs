//! `compose run`.

use std::collections::BTreeMap;

use clap::Args;
use gossip_core::constraint::Constraint;
use gossip_core::container::MountSpec;
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::id::NodeId;
use gossip_core::spec::{CONTAINER_LABEL, JobKind, JobSpec, ONE_OFF_LABEL, Program, Streams};
use starling_api::file::project::{ProjectView, inherited_volumes};
use starling_api::file::storage::{volume_name, volume_part};
use starling_api::job::ports::{Ports, ports};
use starling_api::job::{Keyboard, job_name, mounts, variables};

use super::deployment::{Deployment, Renew, Translated};
use super::edits::Delivered;
use super::local::{self, Builds};
use super::progress::{Report, follow};
use super::services::CommandArgs;
use super::up::{find_edits, select, warn};
use crate::cli::errors::Failed;
use crate::cli::job::run::{After, Wish, foreground, leave};
use crate::cli::output::Output;
use crate::client::Client;

#[derive(Args, Clone, Debug)]
pub(super) struct RunArgs {
    #[command(flatten)]
    how: CommandArgs,
    /// Remove the job when it ends
    #[arg(long)]
    rm: bool,
    /// Print the job's name and leave it running
    #[arg(short, long)]
    detach: bool,
    /// Do not start dependencies
    #[arg(long)]
    no_deps: bool,
    /// Build the image even if the cluster has it
    #[arg(long)]
    build: bool,
    /// Publish the service's ports
    #[arg(short = 'P', long)]
    service_ports: bool,
    /// Mount a path of the home node, or a volume
    #[arg(short, long, value_name = "SOURCE:TARGET", value_parser = mounts::volume)]
    volume: Vec<MountSpec>,
    /// Publish a port on the home node
    #[arg(short, long, value_name = "HOST:CONTAINER", value_parser = ports, conflicts_with = "service_ports")]
    publish: Vec<Ports>,
    /// Name the job
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Replace the entry point
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    pub(super) service: String,
    #[arg(value_name = "CMD", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

pub(super) async fn run(
    mut args: RunArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let translated = deployment.translate(Renew::Nothing, client).await?;
    warn(&translated, deployment, out);
    super::up::check_docker(&translated, deployment, out).await?;
    let Translated { mut stack, home, .. } = translated;
    for mount in &mut args.volume {
        let MountSpec::Volume { name, .. } = mount else { continue };
        let declared = stack.volumes.iter().find(|volume| {
            volume.labels.get(starling_api::file::project::VOLUME_LABEL) == Some(name)
        });
        if let Some(full) = declared
            .and_then(|volume| Some(volume.name.split_once('/')?.1))
            .or(stack.replicated.get(name).map(String::as_str))
        {
            full.clone_into(name);
        }
    }
    select(&mut stack, std::slice::from_ref(&args.service), !args.no_deps);
    let prerequisites = stack.prerequisites(&runtime::input::read_file)?;
    local::prepare(
        &mut stack.jobs,
        &deployment.view.jobs,
        (if args.build { Builds::All } else { Builds::Missing }, Default::default()),
        client,
        out,
    )
    .await?;
    let paths = Delivered::of(&stack);
    // Its dependencies come before it.
    let Some(job) = stack.jobs.pop() else { return Ok(0) };
    let mut request = deployment.sign(stack.into_request(home, prerequisites));
    request.parts.extend(job.parts);
    for (name, service) in &mut request.services {
        service.until = job.dependencies.get(name).copied().unwrap_or(service.until);
    }
    find_edits(&Default::default(), (deployment, paths, &request), client, out)
        .await?
        .deliver(client, out)
        .await?;
    // Standard output is left to the command.
    follow(&format!("{}/up", deployment.route), &request, Report::Nothing, client, out).await?;
    let (mut spec, keyboard) = (
        one_off(job.spec, &args),
        if args.how.has_terminal() { Keyboard::Terminal } else { Keyboard::Lines },
    );
    add_host_options(&mut spec, &args, request.home.node, &deployment.view)?;
    if args.detach {
        return leave(JobSpec { remove: args.rm, ..spec }, None, None, client, out).await;
    }
    foreground(
        spec,
        Wish {
            keyboard,
            after: if args.rm { After::Removed } else { After::Kept },
            ..Wish::default()
        },
        client,
        out,
    )
    .await
}

/// The labels of a job that runs beside this one of a service. It belongs to no container of Docker's.
///
/// Proxies and schedulers find the service by its own labels, so this job lacks them. Traefik also takes
/// containers without any, unless it is told not to.
pub(super) fn one_off_labels(spec: &JobSpec) -> BTreeMap<String, String> {
    let mut labels = spec.labels.clone();
    labels
        .retain(|name, _| name.starts_with("com.docker.compose.") || name.starts_with("starling."));
    labels.remove(CONTAINER_LABEL);
    labels.insert("traefik.enable".to_owned(), "false".to_owned());
    labels.insert(ONE_OFF_LABEL.to_owned(), "True".to_owned());
    labels
}

/// One task of the service, without its ports, names, anonymous data, health check and restart policy.
fn one_off(mut spec: JobSpec, args: &RunArgs) -> JobSpec {
    let inherited: Vec<_> = inherited_volumes(&spec).cloned().collect();
    let start: String = spec.name.chars().take(50).collect();
    spec.name =
        args.name.clone().unwrap_or_else(|| format!("{start}-run-{:08x}", rand::random::<u32>()));
    let plain =
        JobSpec::of_task(spec.name.clone(), JobKind::Batch, 1, spec.groups[0].tasks[0].clone());
    let labels = one_off_labels(&spec);
    let mut spec = JobSpec { groups: spec.groups, namespace: spec.namespace, labels, ..plain };
    spec.groups.iter_mut().for_each(|it| it.count = 1);
    // Its data fails over, but its command must not run again.
    if spec.wants_failover() {
        (spec.on_loss, spec.reruns) = (gossip_core::spec::OnLoss::Wait, Some(0));
    }
    for task in spec.tasks_mut().take(1) {
        task.env.extend(variables(args.how.env.clone(), |name| std::env::var(name).ok()));
        (task.restart, task.readiness) = (None, None);
        task.hooks.iter_mut().for_each(|hooks| hooks.pre_stop.clear());
        task.health =
            task.health.take().map(|it| HealthSpec { test: Some(HealthTest::None), ..it });
        task.streams = match () {
            () if args.detach => Streams::Closed,
            () if args.how.has_terminal() => Streams::Terminal,
            () => Streams::Input,
        };
        let (argv, user, directory) = match &mut task.run {
            Program::Process { argv, user, directory, .. } => (argv, user, directory),
            Program::Container(it) => {
                for mount in it.mounts.iter_mut().filter(|mount| inherited.contains(mount)) {
                    if let MountSpec::Volume { name, .. } = mount {
                        name.clear();
                    }
                }
                let old = std::mem::take(&mut it.networking);
                it.networking.networks = old.networks;
                if args.service_ports {
                    it.networking.ingress = old.ingress;
                } else {
                    it.ports.clear();
                }
                if let Some(line) = &args.entrypoint {
                    (it.entrypoint, it.argv) =
                        (Some(line.split_whitespace().map(str::to_owned).collect()), Vec::new());
                }
                (&mut it.argv, &mut it.user, &mut it.directory)
            }
        };
        if !args.command.is_empty() {
            argv.clone_from(&args.command);
        }
        (*user, *directory) =
            (args.how.user.clone().or(user.take()), args.how.workdir.clone().or(directory.take()));
    }
    spec
}

/// Adds the mounts and ports of the flags. They mean the home node, like those of the file.
fn add_host_options(
    spec: &mut JobSpec,
    args: &RunArgs,
    home: NodeId,
    project: &ProjectView,
) -> std::io::Result<()> {
    let group = &mut spec.groups[0];
    let mut is_pinned = !args.publish.is_empty() && group.project_volume().is_none();
    let Program::Container(own) = &mut group.tasks[0].run else { return Ok(()) };
    own.ports.extend(Ports::on_node(&args.publish));
    own.networking.ingress.extend(Ports::ingress(&args.publish));
    for mut mount in args.volume.iter().cloned() {
        if let MountSpec::Bind { source, .. } = &mut mount {
            *source = gossip_core::container::normalize_path(
                &std::path::absolute(&source)?.to_string_lossy(),
            );
            is_pinned = true;
        }
        own.mounts.retain(|other| other.target() != mount.target());
        own.provided.retain(|other| other.target != mount.target());
        own.live_paths.iter_mut().for_each(|live| _ = live.sources.remove(mount.target()));
        own.project_volume.iter_mut().for_each(|volume| _ = volume.paths.remove(mount.target()));
        match &mount {
            MountSpec::Volume { name, .. } if project.layout.has(&volume_part(name)) => {
                own.mount_path(&volume_name(&project.summary.name), volume_part(name), &mount)
            }
            _ => own.mounts.push(mount),
        }
    }
    if is_pinned && group.pinned_node().is_none() {
        group.constraints.push(Constraint::on(home));
    }
    Ok(())
}
