//! The judges of a run and the bench they sit on.
//!
//! They are told what can be observed from outside (tasks come and go, ledgers,
//! replies, final states) and the truth about what users asked for; never what
//! a core thinks beyond its public views. Each judge has a mutant that it must
//! catch. Must never influence a run.

pub(super) mod capacity;
pub(super) mod copies;
pub(super) mod finale;
mod gangs;
mod joined;
pub(super) mod priorities;
pub(super) mod promises;
pub(super) mod restarts;
pub(super) mod sight;

use std::collections::BTreeSet;
use std::fmt;

use gossip_core::spec::{JobSpec, OnLoss};

use self::capacity::Capacity;
use self::copies::Healing;
use self::joined::Joined;
use self::priorities::Priorities;
use self::promises::Promises;
use self::restarts::Restarts;
use self::sight::Sight;
use super::tasks::TaskName;
use super::{HEAL_AT, HEAL_MS_MAX, WARM_UP};

/// Another copy counts as running this long after it was seen: a probe is
/// answered within its half second, and its answer is acted on at once.
const SEEN_MS: u64 = 1500;

/// Who complains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Judge {
    /// No node ever has more held, claimed or running than it has.
    Capacity,
    /// While nothing fails, no slot ever has two tasks.
    WarmUp,
    /// No slot whose job says so ever has two tasks.
    Single,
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
    /// Replicas that exchanged everything are equal.
    Replicas,
    /// What every node shows is what runs.
    Views,
    /// When all is stopped, everything is free.
    Residue,
    /// A batch's task is started again only as its job says.
    Restarts,
}

impl fmt::Display for Judge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Judge::Capacity => "capacity",
            Judge::WarmUp => "two in fair weather",
            Judge::Single => "never two where that is said",
            Judge::Healed => "exactly one after healing",
            Judge::Priorities => "who matters more first",
            Judge::Gangs => "all or none",
            Judge::Joined => "side by side",
            Judge::Updates => "one after the other",
            Judge::Gaps => "no avoidable gap",
            Judge::Promises => "no lost promise",
            Judge::Replicas => "equal replicas",
            Judge::Views => "true views",
            Judge::Residue => "no residue",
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
    /// Hosts that their users want to be empty, whatever that interrupts.
    pub(super) emptied: BTreeSet<usize>,
    pub(super) violations: Vec<Violation>,
    /// When somebody last wrote a record.
    pub(super) written_at: u64,
}

impl Bench {
    pub(super) fn complain(&mut self, judge: Judge, at: u64, what: String) {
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
        if copies > 1 && at < WARM_UP {
            let what = format!("{copies} copies of {:?}", name.0.slot);
            self.complain(Judge::WarmUp, at, what);
        }
        let is_single = |spec: &JobSpec| spec.on_loss != OnLoss::Replace;
        if copies > 1 && self.sight.spec(&name.0.slot.job).is_some_and(is_single) {
            let what = format!("{:?} has {}", name.0.slot, self.sight.places(&name.0.slot));
            self.complain(Judge::Single, at, what);
        }
        self.judge_restart(at, host, name);
        self.judge_gang(at, name);
    }

    pub(super) fn task_ended(&mut self, at: u64, host: usize, name: &TaskName) {
        self.sight.vanished(at, host, name);
        // Its agent has to write it down first.
        self.wrote(at);
    }

    /// A host's agent ordered its copy of a slot to stop.
    pub(super) fn stop_ordered(&mut self, at: u64, host: usize, name: &TaskName) {
        let slot = &name.0.slot;
        let running = self.sight.ordered(host, name);
        // It stops where it is not heard: that is what its job asks for.
        let needs_leave = |spec: &JobSpec| spec.on_loss == OnLoss::NeverTwice;
        let needs_leave = self.sight.spec(&slot.job).is_some_and(needs_leave);
        if needs_leave {
            self.restarts.has_no_leave(host, name);
        }
        if self.emptied.contains(&host) {
            // Another one may have given way to it, and hears of this too late.
            return self.sight.was_seen(at, slot);
        }
        // It goes with another one.
        let joins = self.sight.joined(slot).is_some();
        if needs_leave || joins || self.sight.matters_less(&slot.job) {
            return;
        }
        // In peace all are ready, and so none of these makes way for an update.
        let serves_on = at > HEAL_AT + HEAL_MS_MAX
            && self.sight.starts_first(slot)
            && self.sight.slots().iter().any(|it| it.slot == *slot);
        if running
            && (serves_on || self.sight.is_wanted(slot))
            && !self.sight.ran_lately(at, slot, SEEN_MS)
        {
            let what = format!("h{} stops the only copy of {slot:?}", host + 1);
            self.complain(Judge::Gaps, at, what);
        }
    }
}
