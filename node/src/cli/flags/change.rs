//! The flags that fill in a `JobChange`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use gossip_core::constraint::Constraint;
use gossip_core::spec::COUNT_MAX;
use gossip_core::spread::Spread;
use starling_api::job::change::{JobChange, port};
use starling_api::job::listed::Pair;
use starling_api::job::{directory, ulimit, variable};
use starling_api::times;

use crate::cli::flags::container::ContainerArgs;
use crate::cli::flags::health::{HealthArgs, ReadyArgs};
use crate::cli::flags::log_options::LogArgs;
use crate::cli::flags::objects::ObjectArgs;
use crate::cli::flags::placement::PlacementArgs;
use crate::cli::flags::priorities;
use crate::cli::flags::resources::ResourceArgs;
use crate::cli::flags::rollout::RollArgs;

/// All that can be changed.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangeArgs {
    /// Change the image
    #[arg(long, conflicts_with = "rootfs", help_heading = "Job")]
    image: Option<String>,
    /// Set the number of replicas
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)),
        help_heading = "Job")]
    replicas: Option<u32>,
    /// Add a constraint: node.labels.zone==attic, node.hostname!=h3
    #[arg(long, alias = "constraint-add", value_name = "CONSTRAINT", help_heading = "Placement")]
    constraint: Vec<Constraint>,
    /// Remove a constraint
    #[arg(long, value_name = "CONSTRAINT", help_heading = "Placement")]
    constraint_rm: Vec<Constraint>,
    /// Also spread new replicas over the values of a label: spread=node.labels.zone
    #[arg(
        long,
        alias = "placement-pref-add",
        value_name = "spread=LABEL",
        help_heading = "Placement"
    )]
    placement_pref: Vec<Spread>,
    /// Remove a placement preference
    #[arg(long, value_name = "spread=LABEL", help_heading = "Placement")]
    placement_pref_rm: Vec<Spread>,
    /// Maximum replicas per node; 0 for no limit. Running replicas are not moved
    #[arg(long, value_name = "N", help_heading = "Placement")]
    replicas_max_per_node: Option<u32>,
    #[command(flatten)]
    placement: PlacementArgs,
    /// Remove a --near rule
    #[arg(long, value_name = "JOB", help_heading = "Placement")]
    near_rm: Vec<String>,
    /// Remove an --avoid rule
    #[arg(long, value_name = "JOB", help_heading = "Placement")]
    avoid_rm: Vec<String>,
    /// Set the priority, 1 to 100, without replacing replicas
    #[arg(long, value_name = "N", value_parser = priorities(), help_heading = "Placement")]
    priority: Option<u8>,
    /// Set a job label: NAME[=VALUE]
    #[arg(short, long, alias = "label-add", value_name = "NAME[=VALUE]", value_parser = variable,
        help_heading = "Job")]
    label: Vec<Pair>,
    /// Remove a job label
    #[arg(long, value_name = "NAME", help_heading = "Job")]
    label_rm: Vec<String>,
    #[command(flatten)]
    resources: ResourceArgs,
    /// Limit each process: nofile=1024:2048, core=0, memlock=unlimited
    #[arg(long, alias = "ulimit-add", value_name = "NAME=SOFT[:HARD]", value_parser = ulimit,
        help_heading = "Resources")]
    ulimit: Vec<(String, String)>,
    /// Set an environment variable; NAME alone copies its current value
    #[arg(short, long, alias = "env-add", value_name = "NAME[=VALUE]", value_parser = variable,
        help_heading = "Process")]
    env: Vec<Pair>,
    /// Read environment variables from a file, one NAME=VALUE or NAME per line
    #[arg(long, value_name = "FILE", help_heading = "Process")]
    env_file: Vec<PathBuf>,
    /// Remove an environment variable
    #[arg(long, value_name = "NAME", help_heading = "Process")]
    env_rm: Vec<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR", value_parser = directory, help_heading = "Process")]
    workdir: Option<String>,
    /// Run as USER[:GROUP], by name or number
    #[arg(short, long, help_heading = "Process")]
    user: Option<String>,
    /// Signal that stops the task, such as SIGINT
    #[arg(long, value_name = "SIGNAL", help_heading = "Process")]
    stop_signal: Option<String>,
    /// Shell command to run in each task before a backup of its data
    #[arg(long, value_name = "COMMAND", help_heading = "Process")]
    backup_command: Option<String>,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    objects: ObjectArgs,
    /// Remove a secret
    #[arg(long, value_name = "NAME", help_heading = "Process")]
    secret_rm: Vec<String>,
    /// Remove a config
    #[arg(long, value_name = "NAME", help_heading = "Process")]
    config_rm: Vec<String>,
    /// Time between the stop signal and SIGKILL, such as 10, 30s or 5m
    #[arg(long, alias = "stop-grace-period", value_name = "TIME", value_parser = times::parse,
        help_heading = "Process")]
    stop_timeout: Option<Duration>,
    #[command(flatten)]
    health: HealthArgs,
    #[command(flatten)]
    ready: ReadyArgs,
    #[command(flatten)]
    roll: RollArgs,
    #[command(flatten)]
    container: ContainerArgs,
    /// Stop publishing a container port, such as 80 or 53/udp
    #[arg(long, value_name = "PORT", value_parser = port, help_heading = "Container")]
    publish_rm: Vec<(u16, bool)>,
    /// Remove the mount at this container path
    #[arg(long, value_name = "TARGET", help_heading = "Container")]
    mount_rm: Vec<String>,
    /// Remove a route
    #[arg(long, value_name = "HOST[/PATH]", help_heading = "Container")]
    route_rm: Vec<String>,
    /// Remove a DNS name
    #[arg(long, value_name = "NAME", help_heading = "Container")]
    network_alias_rm: Vec<String>,
    /// New command and arguments, or new arguments for the image's entrypoint
    #[arg(last = true, value_name = "CMD", help_heading = None)]
    command: Vec<String>,
}

impl From<ChangeArgs> for JobChange {
    fn from(args: ChangeArgs) -> Self {
        Self {
            image: args.image,
            replicas: args.replicas,
            constraint: args.constraint,
            constraint_rm: args.constraint_rm,
            placement_pref: args.placement_pref,
            placement_pref_rm: args.placement_pref_rm,
            replicas_max_per_node: args.replicas_max_per_node,
            placement: args.placement.into(),
            near_rm: args.near_rm,
            avoid_rm: args.avoid_rm,
            priority: args.priority,
            label: args.label,
            label_rm: args.label_rm,
            resources: args.resources.into(),
            ulimit: args.ulimit,
            env: args.env,
            env_file: args.env_file,
            env_rm: args.env_rm,
            workdir: args.workdir,
            user: args.user,
            stop_signal: args.stop_signal,
            backup_command: args.backup_command,
            log: args.log.into(),
            objects: args.objects.into(),
            secret_rm: args.secret_rm,
            config_rm: args.config_rm,
            stop_timeout: args.stop_timeout,
            health: args.health.into(),
            ready: args.ready.into(),
            roll: args.roll.into(),
            container: args.container.into(),
            publish_rm: args.publish_rm,
            mount_rm: args.mount_rm,
            route_rm: args.route_rm,
            network_alias_rm: args.network_alias_rm,
            command: args.command,
        }
    }
}

#[cfg(test)]
mod tests;
