//! One process tree of a job: what runs, with what, and how it ends.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BadSpec, Program, Unknown};
use crate::job::container::{ContainerSpec, Hooks, ImageSpec, PortSpec};
use crate::job::gpus::GpuSpec;
use crate::job::health::{HealthSpec, HealthTest};
use crate::job::limits::{OOM_SCORES, TaskLimits};
use crate::job::object_ref::{self, ObjectRef};
use crate::job::pool::{self, ASKED_MAX, Amounts, Items};
use crate::job::resources::{DEFAULT_ASK, Resources};
use crate::job::restart::Restart;
use crate::job::signal::{SIGTERM, signal_number};

/// Docker's grace between SIGTERM and SIGKILL.
pub const STOP_GRACE_MS: u64 = 10_000;

/// The longest grace a job may ask for: a day.
pub const STOP_GRACE_MS_MAX: u64 = 24 * 3600 * 1000;

/// Linux knows 16 kinds.
const ULIMITS_MAX: usize = 16;

/// One process tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskSpec {
    /// Unique within the group.
    pub name: String,
    /// What is started.
    pub run: Program,
    /// Added to the `STARLING_*` variables; nothing else is inherited.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// What is set aside for it.
    #[serde(default = "default_ask")]
    pub resources: Resources,
    /// Which GPUs, where not any `resources.gpus` of them.
    #[serde(default, skip_serializing_if = "GpuSpec::is_any")]
    pub gpus: GpuSpec,
    /// What is set aside for it of its node's pools.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub amounts: Amounts,
    /// How long each start of it may run before it is stopped, and has failed, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_ms: Option<u64>,
    /// What it may use at most, where that is not what is set aside.
    #[serde(default)]
    pub limits: TaskLimits,
    /// Limits of each of its processes, by Docker's names: `nofile = "1024:2048"`.
    #[serde(default)]
    pub ulimits: BTreeMap<String, String>,
    /// Its standard input, and whether it has a terminal.
    #[serde(default)]
    pub streams: Streams,
    /// What asks it to end, like `SIGTERM`, which it is where none is given.
    #[serde(default)]
    pub stop_signal: Option<String>,
    /// How long it may take to end after the stop signal, in milliseconds.
    #[serde(default = "default_stop_grace_ms")]
    pub stop_grace_ms: u64,
    /// Whether a batch's task is started again on its node before its end counts. A
    /// service's always is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
    /// How it is asked whether it is well; as its image says where nothing is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthSpec>,
    /// How it is asked whether it is ready. One that is not goes on, and others wait for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Box<HealthSpec>>,
    /// How willingly the kernel kills it when the node runs out of memory, -1000 to 1000;
    /// as its node's agent where none is given. Below 0 only for nodes that trust their jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oom_score_adj: Option<i32>,
    /// How much of its output is kept; two files of 8 MiB by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogSpec>,
    /// Docker's log driver `none`: its output reaches only the client that started it attached.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discards_output: bool,
    /// The secrets and configs that it receives.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub object_refs: Vec<ObjectRef>,
    /// A shell command that runs in the task before a backup of its data. It is stored in `extension`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_command: Option<String>,
    /// What runs in it after its start and before its stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hooks: Option<Box<Hooks>>,
    /// Set if it is a container of a Kubernetes pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Box<crate::pod::PodTask>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<Box<super::Sandbox>>,
    // The next two stay last and in this order: see `extension`.
    /// Whether a client reads all of its output. The task then blocks when that client is slow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub attached: bool,
    /// Whether its image declares a volume that no mount covers. Set at submission.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_image_volumes: bool,
    /// Set if a Mesos framework launched it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub framework: Option<Box<super::FrameworkTask>>,
    /// Set if it is a replica of a Marathon app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marathon: Option<Box<super::MarathonTask>>,
    /// What a newer version wrote.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// Log rotation limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpec {
    /// The size at which a new file begins.
    pub file_bytes: u64,
    /// The number of files kept.
    pub files: u32,
}

/// What a task's standard input is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Streams {
    /// Nothing to read.
    #[default]
    Closed,
    /// Whoever attaches may write to it.
    Input,
    /// A terminal, for all three.
    Terminal,
}

fn default_ask() -> Resources {
    DEFAULT_ASK
}

fn default_stop_grace_ms() -> u64 {
    STOP_GRACE_MS
}

impl TaskSpec {
    /// A task of this program, called `main`, with the defaults of everything else.
    pub fn of(run: Program) -> Self {
        Self {
            name: super::MAIN.to_owned(),
            run,
            env: BTreeMap::new(),
            resources: DEFAULT_ASK,
            gpus: GpuSpec::default(),
            amounts: Amounts::new(),
            time_limit_ms: None,
            limits: TaskLimits::default(),
            ulimits: BTreeMap::new(),
            streams: Streams::Closed,
            stop_signal: None,
            stop_grace_ms: STOP_GRACE_MS,
            restart: None,
            health: None,
            readiness: None,
            oom_score_adj: None,
            log: None,
            discards_output: false,
            object_refs: Vec::new(),
            backup_command: None,
            hooks: None,
            pod: None,
            sandbox: None,
            attached: false,
            has_image_volumes: false,
            framework: None,
            marathon: None,
            unknown: Unknown::new(),
        }
    }

    /// The signal that asks it to end, by its number on Linux.
    pub fn stop_signal_number(&self) -> Option<i32> {
        self.stop_signal.as_deref().map_or(Some(SIGTERM), signal_number)
    }

    /// Its `ulimits`: name, soft, hard; `u64::MAX` is unlimited.
    pub fn rlimits(&self) -> impl Iterator<Item = Option<(&str, u64, u64)>> {
        self.ulimits.iter().map(|(name, text)| {
            let (soft, hard) = text.split_once(':').unwrap_or((text, text));
            Some((name.as_str(), rlimit(soft)?, rlimit(hard)?))
                .filter(|(_, soft, hard)| soft <= hard)
        })
    }

    /// Its image and those of its shipped files.
    pub fn images(&self) -> impl Iterator<Item = &ImageSpec> {
        self.run
            .image()
            .into_iter()
            .chain(self.run.container().into_iter().flat_map(ContainerSpec::shipped))
    }

    /// The ports of its node that lead into it.
    pub fn ports(&self) -> &[PortSpec] {
        match &self.run {
            Program::Container(container) => &container.ports,
            Program::Process { .. } => &[],
        }
    }

    /// How many of those its node is to choose.
    pub fn open_ports(&self) -> usize {
        self.ports().iter().filter(|it| it.host == 0).count()
    }

    /// What it takes of its node's pools, those ports too.
    pub fn takes(&self) -> Amounts {
        let mut all = self.amounts.clone();
        if self.open_ports() > 0 {
            let ports = all.entry(pool::ports().0).or_default();
            *ports = ports.saturating_add(self.open_ports() as u64);
        }
        all
    }

    /// Its ports where these `items` are its own: the last ones are for those that it left open.
    pub fn ports_with(&self, items: &Items) -> Vec<PortSpec> {
        let mut ports = self.ports().to_vec();
        let chosen = items.get(&pool::ports().0).into_iter().flatten().rev();
        for (port, item) in ports.iter_mut().rev().filter(|it| it.host == 0).zip(chosen) {
            port.host = item.parse().unwrap_or(0);
        }
        ports.extend(self.published_app_ports(items));
        ports
    }

    /// Makes it what is launched where these `items` are its own.
    pub fn give(&mut self, items: &Items) {
        for (name, amount) in self.takes() {
            let items = items.get(&name).map(|items| items.join(","));
            self.env.insert(name.variable(), items.unwrap_or(amount.to_string()));
        }
        let ports = self.ports_with(items);
        if let Program::Container(container) = &mut self.run {
            container.ports = ports;
        }
        self.give_marathon_ports(items);
    }

    /// Whether it uses a feature of format 21.
    pub(super) fn has_docker_options(&self) -> bool {
        self.log.is_some()
            || self.framework.is_some()
            || self.marathon.is_some()
            || !self.object_refs.is_empty()
            || self.run.container().is_some_and(ContainerSpec::has_docker_options)
    }

    /// Whether it goes on when its checks fail.
    pub fn is_spared(&self) -> bool {
        self.health.as_ref().is_some_and(|health| health.spares)
    }

    /// Whether it asks for what came with format 14.
    pub(super) fn has_words_of_life(&self) -> bool {
        let is_new =
            |it: &HealthSpec| it.spares || matches!(it.test, Some(HealthTest::Port { .. }));
        self.time_limit_ms.is_some() || !self.amounts.is_empty() || self.health.iter().any(is_new)
    }

    pub(super) fn check(&self) -> Result<(), BadSpec> {
        let argv = self.run.argv();
        let directory = match &self.run {
            Program::Process { directory, user, files, .. } => {
                files.as_ref().map_or(Ok(()), ImageSpec::check)?;
                if files.is_some() && directory.is_some() {
                    return Err(BadSpec::Elsewhere);
                }
                if user.as_ref().is_some_and(|user| user.is_empty() || user.contains('\0')) {
                    return Err(BadSpec::User);
                }
                directory.as_ref()
            }
            Program::Container(container) => {
                container.check()?;
                None
            }
        };
        if self.stop_signal_number().is_none() {
            return Err(BadSpec::StopSignal(self.stop_signal.clone().unwrap_or_default()));
        }
        if self.ulimits.len() > ULIMITS_MAX {
            return Err(BadSpec::Ulimit(format!("{} of them", self.ulimits.len())));
        }
        if let Some((_, (name, text))) =
            self.rlimits().zip(&self.ulimits).find(|(limit, _)| limit.is_none())
        {
            return Err(BadSpec::Ulimit(format!("{name}={text}")));
        }
        if self.time_limit_ms == Some(0) {
            return Err(BadSpec::TimeLimit);
        }
        if self.amounts.len() > ASKED_MAX || self.amounts.values().any(|amount| *amount == 0) {
            return Err(BadSpec::Amounts);
        }
        if self.open_ports() as u64 > pool::OPEN_PORTS_MAX {
            return Err(BadSpec::OpenPorts);
        }
        object_ref::check_all(self).map_err(BadSpec::ObjectRef)?;
        self.pod.iter().try_for_each(|pod| pod.check(self)).map_err(BadSpec::Pod)?;
        self.check_hooks().map_err(BadSpec::Hook)?;
        self.check_mesos_options().map_err(BadSpec::Mesos)?;
        self.limits.check()?;
        self.gpus.check(self.resources.gpus)?;
        self.health.as_ref().map_or(Ok(()), HealthSpec::check)?;
        self.readiness.as_deref().map_or(Ok(()), HealthSpec::check_as_readiness)?;
        if let Some(score) = self.oom_score_adj.filter(|score| !OOM_SCORES.contains(score)) {
            return Err(BadSpec::OomScore(score));
        }
        if argv.first().is_none_or(String::is_empty) && !self.run.has_own_command() {
            return Err(BadSpec::NoCommand);
        }
        if argv.iter().any(|arg| arg.contains('\0')) {
            return Err(BadSpec::Nul("argv"));
        }
        if directory.is_some_and(|path| path.contains('\0')) {
            return Err(BadSpec::Nul("directory"));
        }
        for (name, value) in &self.env {
            if name.is_empty() || name.contains(['=', '\0']) {
                return Err(BadSpec::Variable(name.clone()));
            }
            if value.contains('\0') {
                return Err(BadSpec::Nul("env"));
            }
        }
        if self.stop_grace_ms > STOP_GRACE_MS_MAX {
            return Err(BadSpec::Grace(self.stop_grace_ms));
        }
        Ok(())
    }
}

fn rlimit(text: &str) -> Option<u64> {
    if matches!(text, "unlimited" | "-1") { Some(u64::MAX) } else { text.parse().ok() }
}
