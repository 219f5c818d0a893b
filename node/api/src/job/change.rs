//! What `update` changes of a job's spec: what is named, in the words of `run`. The rest stays.
//!
//! ```text
//! one thing          the new one takes its place         --image, -u, --cpus
//! several by name    added, or put over the one so named  -e, -l, -p, -v, --device
//!                    taken away                           --env-rm, --publish-rm, --mount-rm
//! ```
//!
//! Pure, but for the files that are named.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use gossip_core::constraint::Constraint;
use gossip_core::spec::{COUNT_MAX, JobSpec, Program, TaskSpec};
use gossip_core::spread::Spread;

use super::words::RollArgs;
use crate::api::types::Complaint;
use crate::cli::container::ContainerArgs;
use crate::cli::health::{HealthArgs, ReadyArgs};
use crate::cli::job::{Outside, PlacementArgs, directory, priorities, ulimit, variable, variables};
use crate::cli::listed::{self, Pair};
use crate::cli::log_options::LogArgs;
use crate::cli::resources::ResourceArgs;
use crate::cli::times;

/// All that can be changed.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangeArgs {
    /// Run this image from now on
    #[arg(long, conflicts_with = "rootfs")]
    image: Option<String>,
    /// Keep this many copies running
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)))]
    replicas: Option<u32>,
    /// Run on nodes alone that are so, too: node.labels.zone==attic, node.hostname!=h3
    #[arg(long, alias = "constraint-add", value_name = "CONSTRAINT")]
    constraint: Vec<Constraint>,
    /// Ask this of nodes no more
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_rm: Vec<Constraint>,
    /// Share new copies out over what this label says, too: spread=node.labels.zone
    #[arg(long, alias = "placement-pref-add", value_name = "spread=LABEL")]
    placement_pref: Vec<Spread>,
    /// Do not look at this label any more
    #[arg(long, value_name = "spread=LABEL")]
    placement_pref_rm: Vec<Spread>,
    /// Place no more copies than this on one node; 0 is no bound. What runs stays
    #[arg(long, value_name = "N")]
    replicas_max_per_node: Option<u32>,
    #[command(flatten)]
    placement: PlacementArgs,
    /// Need not be near this job any more
    #[arg(long, value_name = "JOB")]
    near_rm: Vec<String>,
    /// Avoid this job no more
    #[arg(long, value_name = "JOB")]
    avoid_rm: Vec<String>,
    /// How much it matters, 1 to 100; no copy is replaced for that
    #[arg(long, value_name = "N", value_parser = priorities())]
    priority: Option<u8>,
    /// Say something about the job: NAME[=VALUE]
    #[arg(short, long, alias = "label-add", value_name = "NAME[=VALUE]", value_parser = variable)]
    label: Vec<Pair>,
    /// Say it no more
    #[arg(long, value_name = "NAME")]
    label_rm: Vec<String>,
    #[command(flatten)]
    resources: ResourceArgs,
    /// Limit each process: nofile=1024:2048, core=0, memlock=unlimited
    #[arg(long, alias = "ulimit-add", value_name = "NAME=SOFT[:HARD]", value_parser = ulimit,
        help_heading = "Resources")]
    ulimit: Vec<(String, String)>,
    /// Set a variable; NAME alone takes its value from here
    #[arg(short, long, alias = "env-add", value_name = "NAME[=VALUE]", value_parser = variable,
        help_heading = "Process")]
    env: Vec<Pair>,
    /// Take variables from a file, a line each: NAME=VALUE, or NAME alone
    #[arg(long, value_name = "FILE", help_heading = "Process")]
    env_file: Vec<PathBuf>,
    /// Set a variable no more
    #[arg(long, value_name = "NAME", help_heading = "Process")]
    env_rm: Vec<String>,
    /// Start in this directory
    #[arg(short, long, value_name = "DIR", value_parser = directory, help_heading = "Process")]
    workdir: Option<String>,
    /// Run as USER[:GROUP], by name or number
    #[arg(short, long, help_heading = "Process")]
    user: Option<String>,
    /// What asks it to end, like SIGINT
    #[arg(long, value_name = "SIGNAL", help_heading = "Process")]
    stop_signal: Option<String>,
    #[command(flatten)]
    log: LogArgs,
    /// Time between the stop signal and SIGKILL, like 10, 30s or 5m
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
    /// Lead this port of the container nowhere any more, like 80 or 53/udp
    #[arg(long, value_name = "PORT", value_parser = port, help_heading = "Container")]
    publish_rm: Vec<(u16, bool)>,
    /// Show nothing any more at this place of the container
    #[arg(long, value_name = "TARGET", help_heading = "Container")]
    mount_rm: Vec<String>,
    /// What runs in place of what ran before: the program and its arguments, or those of its
    /// image's entrypoint
    #[arg(last = true, value_name = "CMD", help_heading = None)]
    command: Vec<String>,
}

impl ChangeArgs {
    /// Changes the spec of a job of one group.
    pub(super) fn change(self, spec: &mut JobSpec, outside: &Outside<'_>) -> Result<(), Complaint> {
        let [group] = spec.groups.as_mut_slice() else {
            return Err(refused("it has several groups, and these words are for one"));
        };
        group.near.retain(|job| !self.near_rm.contains(job));
        group.avoid.retain(|job| !self.avoid_rm.contains(job));
        self.placement.change(group);
        let Some(task) = group.tasks.first_mut() else {
            return Err(refused("its group has no task"));
        };
        group.count = self.replicas.unwrap_or(group.count);
        alter(&mut group.constraints, &self.constraint_rm, self.constraint);
        alter(&mut group.spread, &self.placement_pref_rm, self.placement_pref);
        if let Some(most) = self.replicas_max_per_node {
            group.max_per_node = NonZeroU32::new(most);
        }
        self.roll.change(&mut spec.update)?;
        spec.priority = self.priority.unwrap_or(spec.priority);
        // What goes goes first, so that something else may take its place.
        spec.labels.retain(|name, _| !self.label_rm.contains(name));
        let labels = self.label.into_iter();
        spec.labels.extend(labels.map(|(name, value)| (name, value.unwrap_or_default())));
        let env = listed::all("--env-file", &self.env_file, self.env, outside.file)?;
        task.env.retain(|name, _| !self.env_rm.contains(name));
        task.env.extend(variables(env, outside.variable));
        self.resources.change(task)?;
        task.ulimits.extend(self.ulimit);
        task.log = self.log.over(task.log);
        // The agent finds this out again.
        task.has_image_volumes = false;
        if let Some(signal) = self.stop_signal {
            task.stop_signal = Some(signal);
        }
        if let Some(grace) = self.stop_timeout {
            task.stop_grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        }
        self.health.change(&mut task.health);
        task.readiness = self.ready.over(task.readiness.take());
        let program = ProgramWords {
            image: self.image,
            directory: self.workdir,
            user: self.user,
            container: self.container,
            publish_rm: self.publish_rm,
            mount_rm: self.mount_rm,
            command: self.command,
        };
        program.change(task)
    }
}

/// What is said of what runs.
struct ProgramWords {
    image: Option<String>,
    directory: Option<String>,
    user: Option<String>,
    container: ContainerArgs,
    publish_rm: Vec<(u16, bool)>,
    mount_rm: Vec<String>,
    command: Vec<String>,
}

impl ProgramWords {
    fn change(self, task: &mut TaskSpec) -> Result<(), Complaint> {
        match &mut task.run {
            Program::Process { argv, directory, user, .. } => {
                let is_containers = self.image.is_some() || self.container.says_anything();
                if is_containers || !self.publish_rm.is_empty() || !self.mount_rm.is_empty() {
                    return Err(refused("it runs plain processes, and this is for containers"));
                }
                if !self.command.is_empty() {
                    *argv = self.command;
                }
                *directory = self.directory.or(directory.take());
                *user = self.user.or(user.take());
            }
            Program::Container(spec) => {
                spec.ports.retain(|it| !self.publish_rm.contains(&(it.container, it.udp)));
                spec.mounts.retain(|it| !self.mount_rm.iter().any(|target| target == it.target()));
                let place = (self.directory, self.user);
                self.container.change(spec, self.image, self.command, place);
            }
        }
        Ok(())
    }
}

pub(super) fn refused(why: &str) -> Complaint {
    Complaint::new("bad_spec", "this cannot be changed so")
        .because(why)
        .hint("starling update --help   what can be")
}

/// Takes some away, and adds others that are not there yet.
fn alter<T: PartialEq>(all: &mut Vec<T>, gone: &[T], new: Vec<T>) {
    all.retain(|it| !gone.contains(it));
    for it in new {
        if !all.contains(&it) {
            all.push(it);
        }
    }
}

/// A port of a container, and whether it is one of UDP.
fn port(text: &str) -> Result<(u16, bool), String> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let is_udp = match protocol {
        "tcp" => Some(false),
        "udp" => Some(true),
        _ => None,
    };
    let port = port.parse().ok().zip(is_udp);
    port.ok_or_else(|| "write the container's port, like 80 or 53/udp".to_owned())
}

#[cfg(test)]
#[path = "change_tests.rs"]
mod tests;
