//! `JobRequest`, and the function that turns it into a `JobSpec` and applies the defaults.

pub mod change;
pub mod container;
pub mod gpus;
pub mod health;
pub mod job_name;
pub mod json;
pub mod listed;
pub mod log_options;
pub mod loss;
pub mod mounts;
pub mod names;
pub mod objects;
pub mod options;
pub mod placement;
pub mod ports;
pub mod resources;
pub mod restart;
pub mod rollout;
pub mod security;
pub mod ship;

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gossip_core::constraint::Constraint;
use gossip_core::container::RootSpec;
use gossip_core::health::HealthSpec;
use gossip_core::schedule::Schedule;
use gossip_core::slot::{check_job_name, check_name};
use gossip_core::spec::{
    COUNT_MAX, JobSpec, PRIORITIES, Program, STOP_GRACE_MS, Streams, TaskSpec,
};
use gossip_core::spread::Spread;

use self::container::ContainerOptions;
use self::health::{HealthOptions, ReadyOptions};
use self::job_name::{image_label, name_for};
use self::listed::Pair;
use self::log_options::LogOptions;
use self::loss::LossOptions;
use self::objects::ObjectOptions;
use self::options::{parsed, within};
use self::placement::PlacementOptions;
use self::resources::ResourceOptions;
use self::restart::RestartWord;
use self::rollout::RollOptions;
use self::ship::Shipment;
use crate::file::Files;
use crate::times;
use crate::types::Complaint;

/// Says which parts of NVIDIA's driver a container uses, as Docker does.
const DRIVER_PARTS: &str = "NVIDIA_DRIVER_CAPABILITIES";

options::options! {
    /// The public description of a job. Its fields are the flags of `starling run`.
    #[derive(Clone, Debug, Default)]
    pub struct JobRequest {
        /// Job name; generated from the command by default
        name: Option<String> = job_name,
        /// Run a process directly on the node, without a container
        exec: bool = parsed,
        /// Run a service with this many replicas
        replicas: Option<u32> = within(0..=COUNT_MAX),
        /// Run one replica on every eligible node, including nodes that join later
        global: bool = parsed,
        /// Run an array of this many tasks to completion
        array: Option<u32> = within(1..=COUNT_MAX),
        /// Start the array only when there is capacity for all its tasks
        gang: bool = parsed,
        /// Maximum number of array tasks that run at once
        max_concurrent: Option<NonZeroU32> = parsed,
        /// Restart policy: no, on-failure[:MAX], always, unless-stopped
        restart: Option<RestartWord> = restart::word,
        /// Start after this job is healthy or has succeeded
        after: Vec<String> = job_name,
        /// Run on a cron schedule (minute, hour, day, month, weekday) or @daily; @never runs only
        /// when dispatched
        cron: Option<String> = parsed,
        /// The time zone of --cron, such as Europe/Berlin [default: UTC]
        time_zone: Option<String> = parsed,
        /// Run only on nodes that match this constraint: node.labels.zone==attic, node.hostname!=h3
        constraint: Vec<Constraint> = parsed,
        /// Spread replicas over the values of a node label: spread=node.labels.zone
        placement_pref: Vec<Spread> = parsed,
        /// Maximum replicas per node
        replicas_max_per_node: Option<NonZeroU32> = parsed,
        /// Namespace of the job, whose quota applies [default: default]
        namespace: Option<String> = namespace,
        /// Priority, 1 to 100; lower-priority jobs are preempted when capacity runs out [default:
        /// 50]
        priority: Option<u8> = within(PRIORITIES),
        /// Set a job label: NAME[=VALUE]
        label: Vec<Pair> = variable,
        /// Read labels from a file, one per line
        label_file: Vec<PathBuf> = parsed,
        /// Limit each process: nofile=1024:2048, core=0, memlock=unlimited
        ulimit: Vec<(String, String)> = ulimit,
        /// Set an environment variable; NAME alone copies its current value
        env: Vec<Pair> = variable,
        /// Read environment variables from a file, one NAME=VALUE or NAME per line
        env_file: Vec<PathBuf> = parsed,
        /// Working directory in the container, or on the host for a process [default: / or scratch]
        workdir: Option<String> = directory,
        /// Run as USER[:GROUP], by name or number; a process needs a node with --trust-jobs for it
        user: Option<String> = parsed,
        /// Signal that stops the task, such as SIGINT [default: SIGTERM]
        stop_signal: Option<String> = parsed,
        /// Shell command to run in each task before a backup of its data
        backup_command: Option<String> = parsed,
        /// Time between the stop signal and SIGKILL, such as 10, 30s or 5m [default: 10s]
        stop_timeout: Option<Duration> = times::parse,
        /// Keep standard input open, and attach to it in the foreground
        interactive: bool = parsed,
        /// Allocate a terminal
        tty: bool = parsed,
        /// Copy a file or directory (DIR/. for its contents) to the process's working directory, as
        /// ./NAME
        ship: Vec<PathBuf> = parsed,
        /// Container image
        image: Option<String> = parsed,
        /// Command and arguments, or arguments for the image's entrypoint
        command: Vec<String> = parsed,
    }
    flatten loss: LossOptions;
    flatten placement: PlacementOptions;
    flatten resources: ResourceOptions;
    flatten log: LogOptions;
    flatten objects: ObjectOptions;
    flatten health: HealthOptions;
    flatten ready: ReadyOptions;
    flatten roll: RollOptions;
    flatten container: ContainerOptions;
}

/// What words alone do not say.
pub struct Outside<'a> {
    /// How the name of a job without one ends.
    pub made_up: &'a str,
    /// The value that a variable has here.
    pub variable: &'a dyn Fn(&str) -> Option<String>,
    pub file: Files<'a>,
}

/// Where a keyboard goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keyboard {
    /// Nowhere.
    #[default]
    Unused,
    /// Into the job, as it is typed line by line or read from a pipe.
    Lines,
    /// Into the job's terminal, key by key.
    Terminal,
}

impl JobRequest {
    /// What it brings along.
    pub fn shipment(&self) -> Result<Option<Shipment>, Complaint> {
        Shipment::of(&self.ship)
    }

    /// Writes directories in full that are said from here, for an agent of this machine; what to
    /// tell of that.
    pub fn stand_in(&mut self, here: Option<&Path>) -> Result<Vec<String>, Complaint> {
        self.container.stand_in(here)
    }

    /// Where the keyboard of whoever runs it in the foreground goes.
    pub fn keyboard(&self) -> Keyboard {
        match (self.interactive, self.tty) {
            (false, _) => Keyboard::Unused,
            (true, false) => Keyboard::Lines,
            (true, true) => Keyboard::Terminal,
        }
    }

    /// The job, checked.
    pub fn spec(mut self, outside: &Outside<'_>, check: Check) -> Result<JobSpec, Complaint> {
        if self.exec && self.container.says_anything() {
            return Err(Complaint::new("bad_spec", "these options need a container")
                .because("--exec cannot be combined with container flags")
                .hint("starling run --help   lists them under Container"));
        }
        self.container.check_ports()?;
        let (mut env, labels) = (self.variables(outside)?, self.labels(outside)?);
        let (gpus, driver_parts) = self.resources.gpus();
        if let Some(parts) = driver_parts {
            env.entry(DRIVER_PARTS.to_owned()).or_insert(parts);
        }
        let (label, run) = self.program()?;
        let health = std::mem::take(&mut self.health).spec();
        check_health(health.as_ref(), &run)?;
        let name = self.name.unwrap_or_else(|| name_for(&label, outside.made_up));
        let copies = self.replicas.or(self.global.then_some(1));
        let (kind, count, restart) = restart::kind(self.restart, copies, self.array)?;
        let grace = self
            .stop_timeout
            .map_or(STOP_GRACE_MS, |grace| u64::try_from(grace.as_millis()).unwrap_or(u64::MAX));
        let task = TaskSpec {
            env,
            restart,
            health,
            readiness: self.ready.over(None),
            resources: self.resources.ask(),
            gpus,
            oom_score_adj: self.resources.oom_score_adj,
            limits: self.resources.limits()?,
            ulimits: self.ulimit.into_iter().collect(),
            streams: match (self.tty, self.interactive) {
                (true, _) => Streams::Terminal,
                (false, true) => Streams::Input,
                (false, false) => Streams::Closed,
            },
            stop_signal: self.stop_signal,
            backup_command: self.backup_command,
            stop_grace_ms: grace,
            log: self.log.over(None),
            discards_output: self.log.discards_output().unwrap_or(false),
            object_refs: self.objects.over(Vec::new()),
            ..TaskSpec::of(run)
        };
        let mut spec = JobSpec::of_task(name, kind, count, task);
        for group in &mut spec.groups {
            group.constraints.clone_from(&self.constraint);
            group.spread.clone_from(&self.placement_pref);
            group.max_per_node = self.replicas_max_per_node;
            self.placement.change(group);
        }
        spec.labels = labels;
        self.roll.change(&mut spec.update)?;
        (spec.after, spec.global, spec.gang) = (self.after, self.global, self.gang);
        spec.schedule = self.cron.map(|cron| Box::new(Schedule::new(cron, self.time_zone)));
        spec.max_concurrent = self.max_concurrent;
        self.loss.change(&mut spec);
        spec.priority = self.priority.unwrap_or(spec.priority);
        spec.namespace = self.namespace.unwrap_or(spec.namespace);
        check(&spec)?;
        Ok(spec)
    }

    /// What runs, and what it is called after.
    fn program(&mut self) -> Result<(String, Program), Complaint> {
        let mut words: Vec<_> =
            self.image.take().into_iter().chain(self.command.drain(..)).collect();
        let (directory, user) = (self.workdir.take(), self.user.take());
        let container = std::mem::take(&mut self.container);
        let first = words.first().cloned();
        let (label, root) = match (&container.rootfs, first) {
            (None, Some(label)) if self.exec => {
                let files = Shipment::of(&self.ship)?.map(|shipment| shipment.spec());
                return Ok((label, Program::Process { argv: words, directory, user, files }));
            }
            (Some(path), first) => {
                container.check_without_image()?;
                let label = container.entrypoint.clone().filter(|word| !word.is_empty());
                (label.or(first).unwrap_or_default(), RootSpec::Path(path.clone()))
            }
            (None, Some(name)) => {
                words.remove(0);
                let label = image_label(&name)?;
                (label, RootSpec::Image(container.image(name)))
            }
            (None, None) => {
                return Err(Complaint::new("usage", "there is nothing to run")
                    .because("no image specified")
                    .hint("starling run --entrypoint PROGRAM IMAGE ARGUMENTS"));
            }
        };
        let container = container.spec(root, words, directory, user);
        Ok((label, Program::Container(Box::new(container))))
    }

    fn variables(&mut self, outside: &Outside<'_>) -> Result<BTreeMap<String, String>, Complaint> {
        let env = std::mem::take(&mut self.env);
        let given = listed::all("--env-file", &self.env_file, env, outside.file)?;
        Ok(variables(given, outside.variable))
    }

    /// As Docker: a label without a value has an empty one.
    fn labels(&mut self, outside: &Outside<'_>) -> Result<BTreeMap<String, String>, Complaint> {
        let labels = std::mem::take(&mut self.label);
        let given = listed::all("--label-file", &self.label_file, labels, outside.file)?;
        Ok(given.into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect())
    }
}

/// Refuses what changes a check that is not there.
fn check_health(health: Option<&HealthSpec>, run: &Program) -> Result<(), Complaint> {
    let image = matches!(run, Program::Container(container) if container.image().is_some());
    if image || health.is_none_or(|health| health.test.is_some()) {
        return Ok(());
    }
    Err(Complaint::new("bad_spec", "invalid job")
        .because("health: there is no image health check to override")
        .hint("define a check with --health-cmd LINE, --health-http or --health-tcp"))
}

pub fn job_name(text: &str) -> Result<String, String> {
    check_job_name(text).map(|()| text.to_owned()).map_err(|bad| bad.to_string())
}

pub fn namespace(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned()).map_err(|bad| bad.to_string())
}

pub fn directory(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        return Ok(text.to_owned());
    }
    Err("it must be an absolute path, such as /srv/app".to_owned())
}

pub fn ulimit(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("use a value such as nofile=1024 or nofile=1024:2048".to_owned()),
    }
}

/// `NAME=VALUE`, or `NAME` for the value that it has here.
pub fn variable(text: &str) -> Result<Pair, String> {
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (text, None),
    };
    if name.is_empty() {
        return Err("it needs a name, such as NAME=VALUE".to_owned());
    }
    Ok((name.to_owned(), value))
}

/// As Docker: what is named alone and not set here is not set there.
pub fn variables(
    given: Vec<Pair>,
    here: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    let valued = |(name, value): Pair| {
        let value = value.or_else(|| here(&name))?;
        Some((name, value))
    };
    given.into_iter().filter_map(valued).collect()
}

/// Validates a finished spec. The caller supplies it, because the rules belong to the runtime.
pub type Check = fn(&JobSpec) -> Result<(), Complaint>;

impl Outside<'_> {
    /// For a named request that refers to no variable or file of its sender.
    pub const NONE: Self = Outside {
        made_up: "",
        variable: &|_| None,
        file: &|_, _| Err(io::ErrorKind::Unsupported.into()),
    };
}

impl std::fmt::Debug for Outside<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outside").field("made_up", &self.made_up).finish_non_exhaustive()
    }
}

/// A signal by name, with or without `SIG`, or by number.
pub fn signal(text: &str) -> Option<i32> {
    let run = Program::Process { argv: Vec::new(), directory: None, user: None, files: None };
    TaskSpec { stop_signal: Some(text.to_owned()), ..TaskSpec::of(run) }.stop_signal_number()
}
