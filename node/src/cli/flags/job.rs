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
use crate::cli::flags::objects::ObjectArgs;
use crate::cli::flags::placement::PlacementArgs;
use crate::cli::flags::priorities;
use crate::cli::flags::resources::ResourceArgs;
use crate::cli::flags::rollout::RollArgs;

/// What should run, and how.
#[derive(Args, Clone, Debug)]
pub(crate) struct JobArgs {
    /// Job name; generated from the command by default
    #[arg(long, value_parser = job_name, help_heading = "Job")]
    name: Option<String>,
    /// Run a process directly on the node, without a container
    #[arg(long, conflicts_with = "rootfs", help_heading = "Job")]
    exec: bool,
    /// Run a service with this many replicas
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)),
        conflicts_with = "array", help_heading = "Lifecycle")]
    replicas: Option<u32>,
    /// Run one replica on every eligible node, including nodes that join later
    #[arg(long, conflicts_with_all = ["replicas", "array", "cron", "interactive", "tty"],
        help_heading = "Lifecycle")]
    global: bool,
    /// Run an array of this many tasks to completion
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(COUNT_MAX)),
        help_heading = "Lifecycle")]
    array: Option<u32>,
    /// Start the array only when there is capacity for all its tasks
    #[arg(long, requires = "array", help_heading = "Lifecycle")]
    gang: bool,
    /// Maximum number of array tasks that run at once
    #[arg(
        long,
        value_name = "N",
        requires = "array",
        conflicts_with = "gang",
        help_heading = "Lifecycle"
    )]
    max_concurrent: Option<NonZeroU32>,
    /// Restart policy: no, on-failure[:MAX], always, unless-stopped
    #[arg(long, value_name = "WHEN", value_parser = restart::word, help_heading = "Lifecycle")]
    restart: Option<RestartWord>,
    #[command(flatten)]
    loss: LossArgs,
    /// Start after this job is healthy or has succeeded
    #[arg(long, value_name = "JOB", value_parser = job_name, help_heading = "Lifecycle")]
    after: Vec<String>,
    /// Run on a cron schedule (minute, hour, day, month, weekday) or @daily; @never runs only when
    /// dispatched
    #[arg(long, value_name = "WHEN",
        conflicts_with_all = ["replicas", "interactive", "tty"], help_heading = "Lifecycle")]
    cron: Option<String>,
    /// The time zone of --cron, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "cron", help_heading = "Lifecycle")]
    time_zone: Option<String>,
    /// Run only on nodes that match this constraint: node.labels.zone==attic, node.hostname!=h3
    #[arg(long, value_name = "CONSTRAINT", help_heading = "Placement")]
    constraint: Vec<Constraint>,
    /// Spread replicas over the values of a node label: spread=node.labels.zone
    #[arg(long, value_name = "spread=LABEL", help_heading = "Placement")]
    placement_pref: Vec<Spread>,
    /// Maximum replicas per node
    #[arg(long, value_name = "N", help_heading = "Placement")]
    replicas_max_per_node: Option<NonZeroU32>,
    #[command(flatten)]
    placement: PlacementArgs,
    /// Namespace of the job, whose quota applies [default: default]
    #[arg(long, value_name = "NAME", value_parser = namespace, help_heading = "Job")]
    namespace: Option<String>,
    /// Priority, 1 to 100; lower-priority jobs are preempted when capacity runs out [default: 50]
    #[arg(long, value_name = "N", value_parser = priorities(), help_heading = "Placement")]
    priority: Option<u8>,
    /// Set a job label: NAME[=VALUE]
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable,
        help_heading = "Job")]
    label: Vec<Pair>,
    /// Read labels from a file, one per line
    #[arg(long, value_name = "FILE", help_heading = "Job")]
    label_file: Vec<PathBuf>,
    #[command(flatten)]
    resources: ResourceArgs,
    /// Limit each process: nofile=1024:2048, core=0, memlock=unlimited
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = ulimit, help_heading = "Resources")]
    ulimit: Vec<(String, String)>,
    /// Set an environment variable; NAME alone copies its current value
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable, help_heading = "Process")]
    env: Vec<Pair>,
    /// Read environment variables from a file, one NAME=VALUE or NAME per line
    #[arg(long, value_name = "FILE", help_heading = "Process")]
    env_file: Vec<PathBuf>,
    /// Working directory in the container, or on the host for a process [default: / or scratch]
    #[arg(short, long, value_name = "DIR", value_parser = directory, help_heading = "Process")]
    workdir: Option<String>,
    /// Run as USER[:GROUP], by name or number; a process needs a node with --trust-jobs for it
    #[arg(short, long, help_heading = "Process")]
    user: Option<String>,
    /// Signal that stops the task, such as SIGINT [default: SIGTERM]
    #[arg(long, value_name = "SIGNAL", help_heading = "Process")]
    stop_signal: Option<String>,
    /// Shell command to run in each task before a backup of its data
    #[arg(long, value_name = "COMMAND", help_heading = "Process")]
    backup_command: Option<String>,
    /// Time between the stop signal and SIGKILL, such as 10, 30s or 5m [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = times::parse, help_heading = "Process")]
    stop_timeout: Option<Duration>,
    /// Keep standard input open, and attach to it in the foreground
    #[arg(short, long, conflicts_with_all = ["replicas", "array"], help_heading = "Process")]
    interactive: bool,
    /// Allocate a terminal
    #[arg(short, long, conflicts_with_all = ["replicas", "array"], help_heading = "Process")]
    tty: bool,
    /// Copy a file or directory (DIR/. for its contents) to the process's working directory, as
    /// ./NAME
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
    objects: ObjectArgs,
    #[command(flatten)]
    health: HealthArgs,
    #[command(flatten)]
    ready: ReadyArgs,
    #[command(flatten)]
    roll: RollArgs,
    #[command(flatten)]
    container: ContainerArgs,
    /// Image and optional command; with --exec or --rootfs, only the command and its arguments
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
            backup_command: args.backup_command,
            stop_timeout: args.stop_timeout,
            interactive: args.interactive,
            tty: args.tty,
            ship: args.ship,
            log: args.log.into(),
            objects: args.objects.into(),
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
