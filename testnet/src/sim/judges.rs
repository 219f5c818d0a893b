//! The judges of a run and the bench they sit on.
//!
//! They are told what can be observed from outside (tasks come and go, ledgers,
//! replies, final states) and the truth about what users asked for; never what
//! a core thinks beyond its public views. Each judge has a mutant that it must
//! catch. Must never influence a run.

pub(super) mod bounds;
pub(super) mod capacity;
pub(super) mod commits;
pub(super) mod copies;
mod data;
mod exits;
mod fair;
mod fitness;
mod frameworks;
mod gangs;
mod gaps;
mod harm;
mod joined;
mod once;
mod originals;
pub(super) mod priorities;
mod promises;
mod reboots;
mod replicas;
mod residue;
pub(super) mod restarts;
mod rules;
pub(super) mod sight;
mod single;
mod updates;
mod views;

use std::collections::BTreeSet;
use std::fmt;

use gossip_core::fact::TaskEnd;
use starling_core::core::{Finds, Found};

use self::bounds::Bounds;
use self::capacity::Capacity;
use self::copies::Healing;
use self::exits::Exits;
use self::joined::Joined;
use self::once::Once;
use self::priorities::Priorities;
use self::promises::Promises;
use self::reboots::Reboots;
use self::restarts::Restarts;
use self::sight::Sight;
use super::tasks::{TaskName, Tasks};
use super::{Situation, Weather};

/// Who complains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Judge {
    /// No node ever has more held, claimed or running than it has.
    Capacity,
    /// While nothing fails, each slot that fits is placed soon, and none has two tasks.
    WarmUp,
    /// No slot whose job says so ever has two tasks.
    Single,
    /// No task whose job says so is run again.
    Once,
    /// A bound after healing, each wanted slot that fits has exactly one task.
    Healed,
    /// What matters more has the room of what matters less.
    Priorities,
    /// Tasks that start together do so, or not at all.
    Gangs,
    /// Copies that share the network of another job's are where that is.
    Joined,
    /// An update takes no more copies at once than it may, and comes to its end.
    Updates,
    /// No wanted copy is stopped unless another one ran.
    Gaps,
    /// What was acknowledged is known everywhere at the end.
    Promises,
    /// A job and its document are stored together.
    Commits,
    /// Replicas that exchanged everything are equal.
    Replicas,
    /// What every node shows is what runs.
    Views,
    /// When all is stopped, everything is free.
    Residue,
    /// A batch's task is started again only as its job says.
    Restarts,
    /// How a task ended is written down, whatever befalls its agent.
    Exits,
    /// A host that is alone after a reboot starts what it holds.
    Reboots,
    /// Gap and overlap are within what `starling plan` says.
    Bounds,
    /// A task starts only where its volume's data is.
    Data,
    /// A healthy replica is not stopped for its replacement.
    Originals,
    /// Constraints, quotas, sidecars and rollbacks do what they say.
    Rules,
    /// A node holds exactly the offers that frameworks have.
    Offers,
    /// A framework gets each task's updates in order, up to the terminal one.
    Deliveries,
    /// One fault harms no healthy task.
    Harm,
    /// Work goes to fit nodes.
    Fitness,
}

impl fmt::Display for Judge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Judge::Capacity => "capacity",
            Judge::WarmUp => "exactly one in fair weather",
            Judge::Single => "never two where that is said",
            Judge::Once => "never again where that is said",
            Judge::Healed => "exactly one after healing",
            Judge::Priorities => "who matters more first",
            Judge::Gangs => "all or none",
            Judge::Joined => "side by side",
            Judge::Updates => "one after the other",
            Judge::Gaps => "no avoidable gap",
            Judge::Promises => "no lost promise",
            Judge::Commits => "no split commit",
            Judge::Replicas => "equal replicas",
            Judge::Views => "true views",
            Judge::Residue => "no residue",
            Judge::Exits => "no lost exit code",
            Judge::Reboots => "alone after a reboot",
            Judge::Bounds => "as planned",
            Judge::Data => "data stays with its task",
            Judge::Originals => "healthy originals stay",
            Judge::Harm => "healing does no harm",
            Judge::Fitness => "work is on fit nodes",
            Judge::Rules => "job rules hold",
            Judge::Offers => "no leaked offer",
            Judge::Deliveries => "no lost update",
            Judge::Restarts => "no restart without a rule",
        })
    }
}

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Who saw it.
    pub judge: Judge,
    /// Milliseconds into the run.
    pub at: u64,
    /// In words.
    pub what: String,
}

/// At most this many violations are kept of one run.
const KEPT_MAX: usize = 20;

/// All judges of one run.
#[derive(Debug, Default)]
pub(super) struct Bench {
    pub(super) sight: Sight,
    pub(super) capacity: Capacity,
    pub(super) promises: Promises,
    pub(super) healing: Healing,
    pub(super) restarts: Restarts,
    pub(super) priorities: Priorities,
    pub(super) joined: Joined,
    exits: Exits,
    once: Once,
    pub(super) reboots: Reboots,
    pub(super) bounds: Bounds,
    pub(super) reached: BTreeSet<Situation>,
    is_calm: bool,
    pub(super) is_trial: bool,
    pub(super) is_mixed: bool,
    pub(super) homes: data::Homes,
    healthy: originals::Healthy,
    pub(super) harm: harm::Harm,
    deliveries: frameworks::Deliveries,
    /// Hosts that their users want to be empty, whatever that interrupts.
    pub(super) emptied: BTreeSet<usize>,
    pub(super) violations: Vec<Violation>,
    /// When somebody last wrote a record.
    pub(super) written_at: u64,
}

impl Bench {
    pub(super) fn new(weather: &Weather) -> Self {
        let (is_calm, is_trial) =
            (matches!(weather, Weather::Calm), matches!(weather, Weather::Trial(_)));
        Self { is_calm, is_trial, is_mixed: matches!(weather, Weather::Mixed), ..Self::default() }
    }

    pub(super) fn reach(&mut self, situation: Situation) {
        self.reached.insert(situation);
    }

    pub(super) fn complain(&mut self, judge: Judge, at: u64, what: String) {
        // These take for granted that a copy fits wherever there is room.
        let knows_jobs =
            [Judge::WarmUp, Judge::Healed, Judge::Updates, Judge::Priorities, Judge::Views];
        if self.is_trial && knows_jobs.contains(&judge) {
            return;
        }
        // These assume that a task may run wherever it fits, and stops only when it is replaced.
        let is_replaced =
            [Judge::Healed, Judge::Updates, Judge::Gaps, Judge::Views, Judge::Priorities]
                .contains(&judge);
        if self.is_mixed && is_replaced {
            return;
        }
        let again = self.violations.iter().any(|it| (it.judge, &it.what) == (judge, &what));
        if !again && self.violations.len() < KEPT_MAX {
            self.violations.push(Violation { judge, at, what });
        }
    }

    pub(super) fn wrote(&mut self, at: u64) {
        self.written_at = at;
    }

    pub(super) fn task_started(&mut self, at: u64, host: usize, name: &TaskName) {
        let copies = self.sight.appeared(host, name);
        if copies > 1 {
            self.reach(if copies > 2 { Situation::Tripled } else { Situation::Doubled });
            self.judge_fair(at, &name.0.slot);
            self.judge_single(at, &name.0.slot);
        }
        self.note_update(at, &name.0.slot);
        self.gap_ends(at, &name.0.slot);
        self.judge_restart(at, host, name);
        self.judge_again(at, &name.0);
        self.judge_once(at, host, name);
        self.judge_gang(at, name);
        self.check_takeover(at, host, name);
        self.check_placement(at, host, name);
        self.judge_home(at, host, &name.0.slot);
        let tasks = self
            .sight
            .spec(&name.0.slot.job)
            .into_iter()
            .flat_map(|it| &it.groups)
            .flat_map(|it| &it.tasks);
        if self.is_mixed && tasks.into_iter().all(|it| it.health.is_none()) {
            self.healthy.begin(at, host, name);
        }
    }

    pub(super) fn task_ended(&mut self, at: u64, host: usize, name: &TaskName) {
        self.sight.vanished(at, host, name);
        self.healthy.end(at, host, name);
        self.copy_ends(at, &name.0.slot);
        // Its agent has to write it down first.
        self.wrote(at);
    }

    /// An agent starts, and finds this of its tasks.
    pub(super) fn agent_started(&mut self, at: u64, host: usize, found: &Finds) {
        for (id, (start, it)) in found {
            if *it == Found::Ended(TaskEnd::Stopped) {
                self.restarts.found_stopped(host, (id.clone(), *start));
            }
            self.reach(if *it == Found::Running {
                Situation::Adopted
            } else {
                Situation::EndFound
            });
        }
        self.reboots.started(at, host);
    }

    pub(super) fn power_failed(&mut self, host: usize, tasks: &Tasks) {
        self.exits.power_failed(host);
        self.deliveries.power_failed(host);
        self.reboots.power_failed(host, tasks);
    }
}
