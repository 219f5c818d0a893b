//! Why a spec cannot be a job, in the words of its fields.

use super::{
    AFTER_MAX, COUNT_MAX, GROUPS_MAX, LABELS_MAX, PRIORITIES, RERUNS_MAX, SPEC_BYTES_MAX,
    SPEC_VERSION,
};
use crate::codec::CodecError;
use crate::job::constraint::CONSTRAINTS_MAX;
use crate::job::container::BadContainer;
use crate::job::gpus::BadGpus;
use crate::job::health::BadHealth;
use crate::job::limits::BadLimit;
use crate::job::slot::{BadName, GroupName};
use crate::job::spread::SPREADS_MAX;
use crate::protocol::lease::WITNESSES_MAX;
use crate::protocol::market::CALL_SLOTS_MAX;

/// Why a spec cannot be a job.
#[derive(Debug, thiserror::Error)]
pub enum BadSpec {
    /// A field of a Mesos task or a Marathon app is invalid.
    #[error("{0}")]
    Mesos(&'static str),
    /// Written by a newer Starling.
    #[error("the job is written in format {0}, and this Starling reads up to {SPEC_VERSION}")]
    Newer(u32),
    /// A reference to a secret or config.
    #[error("secrets and configs: {0}")]
    ObjectRef(String),
    /// The part of a task that only a pod has is invalid.
    #[error("{0}")]
    Pod(String),
    /// A `post_start` or `pre_stop` hook is invalid.
    #[error("{0}")]
    Hook(&'static str),
    /// The job's or a group's name.
    #[error(transparent)]
    Name(#[from] BadName),
    /// Nothing to run, or too much of it.
    #[error("a job must have 1 to {GROUPS_MAX} groups; this one has {0}")]
    Groups(usize),
    /// Two groups with one name.
    #[error("two groups are named {0}; group names must be unique")]
    GroupTwice(GroupName),
    /// Nothing to run, or too much beside it.
    #[error(
        "group {group} has {tasks} tasks; it must have one main task and at most {most} sidecars",
        most = super::SIDECARS_MAX
    )]
    Tasks {
        /// Which group.
        group: GroupName,
        /// How many it has.
        tasks: usize,
    },
    /// What cannot run beside a group's first task.
    #[error("sidecar {name:?}: {why}")]
    Sidecar {
        /// Which.
        name: String,
        /// In words.
        why: &'static str,
    },
    /// Too many copies.
    #[error("group {group} requests {count} replicas; at most {COUNT_MAX} are allowed")]
    Count {
        /// Which group.
        group: GroupName,
        /// How many it wants.
        count: u32,
    },
    /// An argv without a program.
    #[error("argv: there is no command to run")]
    NoCommand,
    /// An argument or variable that no process can be given.
    #[error("{0}: must not contain a NUL byte")]
    Nul(&'static str),
    /// A container that cannot be.
    #[error(transparent)]
    Container(#[from] BadContainer),
    /// No signal is called so.
    #[error("stop_signal: {0:?} is not a valid stop signal")]
    StopSignal(String),
    /// Not a limit, or too many.
    #[error("ulimits: {0:?} is not a valid limit; write it like 1024, 1024:2048 or unlimited")]
    Ulimit(String),
    /// A check that cannot be.
    #[error(transparent)]
    Health(#[from] BadHealth),
    /// Limits that cannot be.
    #[error(transparent)]
    Limits(#[from] BadLimit),
    /// GPUs that do not add up.
    #[error(transparent)]
    Gpus(#[from] BadGpus),
    /// A variable name that cannot be one.
    #[error("env: {0:?} is not a valid environment variable name")]
    Variable(String),
    /// Files where nobody would find them.
    #[error(
        "directory: cannot be set for a process with shipped files, which starts in its scratch \
         directory"
    )]
    Elsewhere,
    /// A user that cannot be one.
    #[error("user: must not be empty or contain a NUL byte")]
    User,
    /// A grace beyond reason.
    #[error("stop_grace_ms: {0} ms is more than a day")]
    Grace(u64),
    /// Beyond what the kernel knows.
    #[error("oom_score_adj: {0} is not between -1000 and 1000")]
    OomScore(i32),
    /// A label without a name, or with one that no screen can show.
    #[error("labels: {0:?} is not a valid label name")]
    Label(String),
    /// More labels than anybody reads.
    #[error("labels: {0} given; at most {LABELS_MAX} are allowed")]
    Labels(usize),
    /// More places within places than there are.
    #[error("spread: {0} labels given; at most {SPREADS_MAX} are allowed")]
    Spreads(usize),
    /// More witnesses than are ever chosen.
    #[error("witnesses: {0} given; at most {WITNESSES_MAX} are allowed")]
    Witnesses(usize),
    /// More constraints than any placement needs.
    #[error("constraints: {0} given; at most {CONSTRAINTS_MAX} are allowed")]
    Constraints(usize),
    /// A service with a rule that is a batch's.
    #[error("restart: a restart policy applies only to batch jobs; a service always restarts")]
    Restart,
    /// A number of copies, or an end, where each node has one.
    #[error("global: applies only to a service without a replica count")]
    Global,
    /// After itself, or too many.
    #[error("after: a job can depend on at most {AFTER_MAX} jobs, and not on itself")]
    After,
    /// No schedule, or no job that can have one.
    #[error("schedule: {0}")]
    Schedule(String),
    /// Watched for longer than anybody waits.
    #[error("update: the monitor period of {0} ms is more than a day")]
    Monitor(u64),
    /// More or less than anything can matter.
    #[error("priority: {0} is not in {range:?}", range = PRIORITIES)]
    Priority(u8),
    /// Copies that come and go, or more than one tender gives away.
    #[error("gang: applies only to a batch job with one group of at most {CALL_SLOTS_MAX} tasks")]
    Gang,
    /// A few at a time of what is all there at once.
    #[error("max_concurrent: applies only to an array job without gang scheduling")]
    Concurrent,
    /// Something that runs, in what says how much may.
    #[error("quota: applies to a namespace and cannot be set on a job")]
    Quota,
    /// Its own copies' network.
    #[error("network: a job cannot join its own network; name another job")]
    JoinsItself,
    /// Near to itself, or to what it avoids.
    #[error(
        "near, avoid: name at most {most} other jobs; a job cannot avoid one that it is near or \
         shares a network with",
        most = super::NEIGHBOURS_MAX
    )]
    Neighbours,
    /// Two copies at once of what has one place, or must be single.
    #[error(
        "update: start-first runs the old and new replica at once on different nodes; use \
         stop-first for a job that has a volume or a LAN address, shares a network, is global, or \
         has on-loss wait or never-twice"
    )]
    StartsFirst,
    /// A choice between two copies, of which there are never two.
    #[error(
        "heal: chooses between duplicate replicas after a partition, and this job never has \
         duplicates"
    )]
    Heal,
    /// A limit for what is always kept running, or one that is never reached.
    #[error("reruns: applies only to batch jobs and must be at most {RERUNS_MAX}")]
    Reruns,
    /// Never again, and elsewhere if its node is silent.
    #[error("reruns: a task with no reruns must use on-loss wait and cannot have a restart policy")]
    RunsOnce,
    /// Copies that have their place.
    #[error(
        "strategy: rebalance applies only to services, and not to one that has a volume, shares a \
         network, is global, is spread over a label, or must never run twice"
    )]
    Rebalance,
    /// Too often, or what cannot run elsewhere.
    #[error(
        "reschedule: must be at most {RERUNS_MAX}, and cannot be set on a job that has a volume, \
         shares a network, is global, is a gang, or allows no reruns"
    )]
    Reschedules,
    /// No time at all.
    #[error("time limit: must be more than 0")]
    TimeLimit,
    /// None of something, or too many things.
    #[error(
        "resources: a task can request at most {most} named resources, and each amount must be at \
         least 1",
        most = crate::job::pool::ASKED_MAX
    )]
    Amounts,
    /// More than a claim has room for.
    #[error(
        "ports: a task can have at most {most} dynamic host ports; set the others explicitly, as \
         in 80:80",
        most = crate::job::pool::OPEN_PORTS_MAX
    )]
    OpenPorts,
    /// More bytes than a record carries.
    #[error("the job spec is {0} bytes; at most {SPEC_BYTES_MAX} are allowed")]
    Large(usize),
    /// Not a spec at all.
    #[error("the job cannot be read")]
    Unreadable(#[from] CodecError),
}

impl BadSpec {
    /// The field at fault, if the message begins with one.
    #[must_use]
    pub fn field(&self) -> Option<&'static str> {
        Some(match self {
            Self::Container(bad) => bad.field(),
            Self::Limits(bad) => bad.field,
            Self::Nul(field) => field,
            Self::After => "after",
            Self::Amounts => "resources",
            Self::Concurrent => "max_concurrent",
            Self::Constraints(_) => "constraints",
            Self::Elsewhere => "directory",
            Self::Gang => "gang",
            Self::Global => "global",
            Self::Gpus(_) => "gpus",
            Self::Grace(_) => "stop_grace_ms",
            Self::Heal => "heal",
            Self::Health(_) => "health",
            Self::JoinsItself => "network",
            Self::Label(_) | Self::Labels(_) => "labels",
            Self::Monitor(_) | Self::StartsFirst => "update",
            Self::NoCommand => "argv",
            Self::OomScore(_) => "oom_score_adj",
            Self::OpenPorts => "ports",
            Self::Priority(_) => "priority",
            Self::Quota => "quota",
            Self::Rebalance => "strategy",
            Self::Reruns | Self::RunsOnce => "reruns",
            Self::Reschedules => "reschedule",
            Self::Restart => "restart",
            Self::Schedule(_) => "schedule",
            Self::Spreads(_) => "spread",
            Self::StopSignal(_) => "stop_signal",
            Self::Ulimit(_) => "ulimits",
            Self::User => "user",
            Self::Variable(_) => "env",
            Self::Witnesses(_) => "witnesses",
            Self::Count { .. }
            | Self::GroupTwice(_)
            | Self::Groups(_)
            | Self::Hook(_)
            | Self::Large(_)
            | Self::Mesos(_)
            | Self::Name(_)
            | Self::Neighbours
            | Self::Newer(_)
            | Self::ObjectRef(_)
            | Self::Pod(_)
            | Self::Sidecar { .. }
            | Self::Tasks { .. }
            | Self::TimeLimit
            | Self::Unreadable(_) => return None,
        })
    }
}
