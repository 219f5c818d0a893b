//! The flags that fill in a `JobRequest`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use gossip_core::constraint::Constraint;
use gossip_core::spec::COUNT_MAX;
use gossip_core::spread::Spread;
use starling_api::job::listed::Pair;
use starling_api::job::restart::{self, RestartWord};
use starling_api::job::{JobRequest, directory, job_name, namespace, ulimit, variable};
use starling_api::times;

use crate::cli::flags::container::ContainerArgs;
use crate::cli::flags::health::{HealthArgs, ReadyArgs};
use crate::cli::flags::log_options::LogArgs;
use crate::cli::flags::loss::LossArgs;
use crate::cli::flags::placement::PlacementArgs;
use crate::cli::flags::priorities;
use crate::cli::flags::resources::ResourceArgs;
use crate::cli::flags::rollout::RollArgs;

/// What should run, and how.
#[derive(Args, Clone, Debug)]
pub(crate) struct JobArgs {
    /// What to call the job; a name is made up from the command if not said
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Run a plain process of whichever node, in no container
    #[arg(long, conflicts_with = "rootfs")]
    exec: bool,
    /// Keep this many copies running: a service
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)),
        conflicts_with = "array", help_heading = "Copies")]
    replicas: Option<u32>,
    /// Keep a copy running on each node that may run it, and on each that joins
    #[arg(long, conflicts_with_all = ["replicas", "array", "cron", "interactive", "tty"],
        help_heading = "Copies")]
    global: bool,
    /// Run this many tasks to their end: an array
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(COUNT_MAX)),
        help_heading = "Copies")]
    array: Option<u32>,
    /// Start none of them before there is room for all
    #[arg(long, requires = "array", help_heading = "Copies")]
    gang: bool,
    /// Run no more of them than this at a time
    #[arg(
        long,
        value_name = "N",
        requires = "array",
        conflicts_with = "gang",
        help_heading = "Copies"
    )]
    max_concurrent: Option<NonZeroU32>,
    /// When what ended is started again: no, on-failure[:MAX], always, unless-stopped
    #[arg(long, value_name = "WHEN", value_parser = restart::word, help_heading = "Copies")]
    restart: Option<RestartWord>,
    #[command(flatten)]
    loss: LossArgs,
    /// Start once this job is well, or has ended well
    #[arg(long, value_name = "JOB", value_parser = job_name, help_heading = "Copies")]
    after: Vec<String>,
    /// Run it again and again: minute, hour, day, month, weekday, as cron does, or @daily; or
    /// @never, but for when it is dispatched
    #[arg(long, value_name = "WHEN",
        conflicts_with_all = ["replicas", "interactive", "tty"], help_heading = "Copies")]
    cron: Option<String>,
    /// The time zone of --cron, like Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "cron", help_heading = "Copies")]
    time_zone: Option<String>,
    /// Run on nodes alone that are so: node.labels.zone==attic, node.hostname!=h3
    #[arg(long, value_name = "CONSTRAINT")]
    constraint: Vec<Constraint>,
    /// Share the copies out over what this label says of nodes: spread=node.labels.zone
    #[arg(long, value_name = "spread=LABEL")]
    placement_pref: Vec<Spread>,
    /// Have no more copies than this on one node
    #[arg(long, value_name = "N")]
    replicas_max_per_node: Option<NonZeroU32>,
    #[command(flatten)]
    placement: PlacementArgs,
    /// The namespace that it belongs to, which may have a quota [default: default]
    #[arg(long, value_name = "NAME", value_parser = namespace)]
    namespace: Option<String>,
    /// How much it matters, 1 to 100: where there is no room, what matters less makes way for it
    /// [default: 50]
    #[arg(long, value_name = "N", value_parser = priorities())]
    priority: Option<u8>,
    /// Say something about the job: NAME[=VALUE]
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable)]
    label: Vec<Pair>,
    /// Take labels from a file, a line each
    #[arg(long, value_name = "FILE")]
    label_file: Vec<PathBuf>,
    #[command(flatten)]
    resources: ResourceArgs,
    /// Limit each process: nofile=1024:2048, core=0, memlock=unlimited
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = ulimit, help_heading = "Resources")]
    ulimit: Vec<(String, String)>,
    /// Set a variable; NAME alone takes its value from here
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable, help_heading = "Process")]
    env: Vec<Pair>,
    /// Take variables from a file, a line each: NAME=VALUE, or NAME alone
    #[arg(long, value_name = "FILE", help_heading = "Process")]
    env_file: Vec<PathBuf>,
    /// Start in this directory: of the container, or of the host for a process [default: / or scratch]
    #[arg(short, long, value_name = "DIR", value_parser = directory, help_heading = "Process")]
    workdir: Option<String>,
    /// Run as USER[:GROUP], by name or number; a process needs a node with --trust-jobs for it
    #[arg(short, long, help_heading = "Process")]
    user: Option<String>,
    /// What asks it to end, like SIGINT [default: SIGTERM]
    #[arg(long, value_name = "SIGNAL", help_heading = "Process")]
    stop_signal: Option<String>,
    /// Time between the stop signal and SIGKILL, like 10, 30s or 5m [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = times::parse, help_heading = "Process")]
    stop_timeout: Option<Duration>,
    /// Keep its standard input open; in the foreground, type into it
    #[arg(short, long, conflicts_with_all = ["replicas", "array"], help_heading = "Process")]
    interactive: bool,
    /// Give it a terminal
    #[arg(short, long, conflicts_with_all = ["replicas", "array"], help_heading = "Process")]
    tty: bool,
    /// Bring a file or a directory (DIR/. for what is in it) to where a process starts, so
    /// that ./NAME is there on whichever node
    #[arg(
        long,
        value_name = "PATH",
        requires = "exec",
        conflicts_with = "workdir",
        help_heading = "Process"
    )]
    ship: Vec<PathBuf>,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    health: HealthArgs,
    #[command(flatten)]
    ready: ReadyArgs,
    #[command(flatten)]
    roll: RollArgs,
    #[command(flatten)]
    container: ContainerArgs,
    /// An image, and what runs in it where not its own program; behind --exec and --rootfs
    /// the program and its arguments alone
    #[arg(
        value_name = "IMAGE|CMD",
        help_heading = None,
        trailing_var_arg = true,
        required_unless_present = "entrypoint"
    )]
    command: Vec<String>,
}

impl From<JobArgs> for JobRequest {
    fn from(mut args: JobArgs) -> Self {
        let has_image = !args.exec && args.container.rootfs.is_none() && !args.command.is_empty();
        let image = has_image.then(|| args.command.remove(0));
        Self {
            name: args.name,
            exec: args.exec,
            replicas: args.replicas,
            global: args.global,
            array: args.array,
            gang: args.gang,
            max_concurrent: args.max_concurrent,
            restart: args.restart,
            loss: args.loss.into(),
            after: args.after,
            cron: args.cron,
            time_zone: args.time_zone,
            constraint: args.constraint,
            placement_pref: args.placement_pref,
            replicas_max_per_node: args.replicas_max_per_node,
            placement: args.placement.into(),
            namespace: args.namespace,
            priority: args.priority,
            label: args.label,
            label_file: args.label_file,
            resources: args.resources.into(),
            ulimit: args.ulimit,
            env: args.env,
            env_file: args.env_file,
            workdir: args.workdir,
            user: args.user,
            stop_signal: args.stop_signal,
            stop_timeout: args.stop_timeout,
            interactive: args.interactive,
            tty: args.tty,
            ship: args.ship,
            log: args.log.into(),
            health: args.health.into(),
            ready: args.ready.into(),
            roll: args.roll.into(),
            container: args.container.into(),
            image,
            command: args.command,
        }
    }
}

#[cfg(test)]
mod tests;
