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
    /// Written by a newer Starling.
    #[error("the job is written in format {0}, and this Starling reads up to {SPEC_VERSION}")]
    Newer(u32),
    /// The job's or a group's name.
    #[error(transparent)]
    Name(#[from] BadName),
    /// Nothing to run, or too much of it.
    #[error("a job has 1 to {GROUPS_MAX} groups, this one has {0}")]
    Groups(usize),
    /// Two groups with one name.
    #[error("two groups are called {0}")]
    GroupTwice(GroupName),
    /// Nothing to run, or too much beside it.
    #[error("group {group} has {tasks} tasks, and not one with up to {most} sidecars", most = super::SIDECARS_MAX)]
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
    #[error("group {group} wants {count} copies, and at most {COUNT_MAX} are possible")]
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
    #[error("{0}: it holds a NUL byte")]
    Nul(&'static str),
    /// A container that cannot be.
    #[error(transparent)]
    Container(#[from] BadContainer),
    /// No signal is called so.
    #[error("stop_signal: {0:?} names no signal that a task can be stopped with")]
    StopSignal(String),
    /// Not a limit, or too many.
    #[error("ulimits: {0:?} is no limit; write it like 1024, 1024:2048 or unlimited")]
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
    #[error("env: {0:?} cannot be the name of an environment variable")]
    Variable(String),
    /// Files where nobody would find them.
    #[error("directory: a process starts where its files are, which is its scratch directory")]
    Elsewhere,
    /// A user that cannot be one.
    #[error("user: it is empty or holds a NUL byte")]
    User,
    /// A grace beyond reason.
    #[error("stop_grace_ms: {0} ms is more than a day")]
    Grace(u64),
    /// Beyond what the kernel knows.
    #[error("oom_score_adj: {0} is not between -1000 and 1000")]
    OomScore(i32),
    /// A label without a name, or with one that no screen can show.
    #[error("labels: {0:?} cannot be the name of a label")]
    Label(String),
    /// More labels than anybody reads.
    #[error("labels: {0} of them, and at most {LABELS_MAX} are possible")]
    Labels(usize),
    /// More places within places than there are.
    #[error("spread: {0} labels, and at most {SPREADS_MAX} are possible")]
    Spreads(usize),
    /// More witnesses than are ever chosen.
    #[error("witnesses: {0} of them, and at most {WITNESSES_MAX} are possible")]
    Witnesses(usize),
    /// More constraints than any placement needs.
    #[error("constraints: {0} of them, and at most {CONSTRAINTS_MAX} are possible")]
    Constraints(usize),
    /// A service with a rule that is a batch's.
    #[error("restart: a service is started again however it ended; a rule is for a batch")]
    Restart,
    /// A number of copies, or an end, where each node has one.
    #[error("global: only a service has a copy on each node, and no number of them")]
    Global,
    /// After itself, or too many.
    #[error("after: a job starts after others, at most {AFTER_MAX} of them")]
    After,
    /// No schedule, or no job that can have one.
    #[error("schedule: {0}")]
    Schedule(String),
    /// Watched for longer than anybody waits.
    #[error("update: {0} ms to watch a new copy is more than a day")]
    Monitor(u64),
    /// More or less than anything can matter.
    #[error("priority: {0} is not in {range:?}", range = PRIORITIES)]
    Priority(u8),
    /// Copies that come and go, or more than one tender gives away.
    #[error("gang: tasks of a batch start together, at most {CALL_SLOTS_MAX} of them")]
    Gang,
    /// A few at a time of what is all there at once.
    #[error("max_concurrent: it is for the tasks of an array that need not start together")]
    Concurrent,
    /// Something that runs, in what says how much may.
    #[error("quota: it is a namespace's, and no job has one")]
    Quota,
    /// Its own copies' network.
    #[error("network: a copy shares that of another job's, and not its own")]
    JoinsItself,
    /// Near to itself, or to what it avoids.
    #[error("near, avoid: they name other jobs, none in both, and at most {most}", most = super::NEIGHBOURS_MAX)]
    Neighbours,
    /// Two copies at once of what has one place, or must be single.
    #[error(
        "update: with start-first a copy's successor runs beside it, on another node; that cannot be \
         where it keeps files, shares a network, is on each node, or must never run twice"
    )]
    StartsFirst,
    /// A choice between two copies, of which there are never two.
    #[error("heal: it says which of two copies stays, and this job never has two")]
    Heal,
    /// A limit for what is always kept running, or one that is never reached.
    #[error("reruns: a limit is for a batch, and at most {RERUNS_MAX}")]
    Reruns,
    /// Never again, and elsewhere if its node is silent.
    #[error(
        "reruns: a task that never runs again waits for its node, and is not replaced or restarted"
    )]
    RunsOnce,
    /// Copies that have their place.
    #[error(
        "strategy: rebalance moves copies of a service; not those that keep files, share a network, \
         are on each node, are spread over a label, or must never run twice"
    )]
    Rebalance,
    /// Too often, or what cannot run elsewhere.
    #[error(
        "reschedule: at most {RERUNS_MAX} times, and not what keeps files, shares a network, is on \
         each node, starts together, or is never to run again"
    )]
    Reschedules,
    /// No time at all.
    #[error("time limit: it must be more than 0")]
    TimeLimit,
    /// None of something, or too many things.
    #[error("resources: a task asks for at least 1 of each, of at most {most}", most = crate::job::pool::ASKED_MAX)]
    Amounts,
    /// More than a claim has room for.
    #[error("ports: a node chooses at most {most} for a task; name the others, as in 80:80", most = crate::job::pool::ITEMS_MAX)]
    OpenPorts,
    /// More bytes than a record carries.
    #[error("the job takes {0} bytes, and at most {SPEC_BYTES_MAX} are possible")]
    Large(usize),
    /// Not a spec at all.
    #[error("the job cannot be read")]
    Unreadable(#[from] CodecError),
}
