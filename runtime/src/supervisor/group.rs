//! The control groups of a supervisor's tasks: made once, while it waits, and used
//! for one task after another.
//!
//! Where the machine has none for us there is no slot, and all this does nothing.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;

use rustix::io::retry_on_intr;
use rustix::process::{WaitOptions, waitpid};

use crate::cgroup::{
    CgroupError, Controller, DeviceRule, Joining, Limits, Measure, Slot, Tree, Usage,
};
use crate::proc::ProcessMark;
use crate::sys::clone::{self, Birth};
use crate::sys::{self, Fork};

/// How often a slot is looked at again that somebody else seems to remove meanwhile: he
/// may be a step ahead in each of its groups, of which v1 has most.
const BURIALS: u32 = 16;

/// Attempts to remove a group that somebody else may still come into.
const REMOVALS: usize = 3;

/// The cgroup tree of a runtime directory for an agent that is starting, if cgroups are usable.
pub(crate) fn tree(dir: impl AsFd) -> Option<Tree> {
    Tree::for_agent(dir.as_fd())
}

/// The name of a supervisor's slot.
fn slot_name(of: ProcessMark) -> String {
    format!("{}-{}", of.pid, of.start)
}

fn owner(name: &str) -> Option<ProcessMark> {
    let (pid, start) = name.split_once('-')?;
    Some(ProcessMark { pid: pid.parse().ok()?, start: start.parse().ok()? })
}

/// Kills what is in the slots of dead supervisors, and removes them. Blocks.
pub(crate) fn sweep_slots(tree: &Tree) -> Result<(), CgroupError> {
    let names = tree.slots()?;
    let lives = |name: &String| {
        let owner = owner(name).map(ProcessMark::open);
        !matches!(owner, Some(Ok(None)))
    };
    let keep: BTreeSet<String> = names.into_iter().filter(lives).collect();
    // A slot made meanwhile belongs to somebody who lives.
    for name in tree.slots()?.difference(&keep).filter(|name| !lives(name)) {
        bury(tree, name)?;
    }
    Ok(())
}

/// Kills what is in a slot and removes it; false if something does not die. Fine if somebody
/// else does the same meanwhile, as keeper and agent may. Blocks.
pub(crate) fn bury(tree: &Tree, name: &str) -> Result<bool, CgroupError> {
    let mut tries = 1..BURIALS;
    loop {
        let Some(slot) = Slot::open(tree, name)? else { return Ok(true) };
        match slot.kill().and_then(|dead| Ok(dead && slot.remove()?)) {
            Err(_) if tries.next().is_some() => {}
            done => return done,
        }
    }
}

/// Whether a child of this process can be born in a slot; see [`Slot::allow_births`].
/// Tries it, in a slot of its own.
pub(crate) fn try_birth(tree: &Tree) -> bool {
    let Ok(own) = ProcessMark::own() else { return false };
    let Ok(slot) = Slot::make(tree, &slot_name(own)) else { return false };
    slot.allow_births();
    let born = match slot.descriptors().into.map(|group| clone::fork_into(0, Some(group))) {
        Some(Ok((Fork::Child, _))) => sys::exit_now(0),
        Some(Ok((Fork::Parent(child), Birth::InGroup))) => {
            let ended = retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()));
            ended.is_ok_and(|ended| ended.is_some_and(|(_, how)| how.exit_status() == Some(0)))
        }
        Some(Ok((Fork::Parent(child), Birth::Outside))) => {
            let _ = retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()));
            false
        }
        Some(Err(_)) | None => false,
    };
    if let Err(error) = slot.remove() {
        complain!("starling keeper: a control group stays: {error}");
    }
    born
}

#[derive(Debug, Default)]
pub(super) struct Group {
    slot: Option<Slot>,
    slot_name: String,
    /// What it is made of.
    tree: Option<Tree>,
    /// Whether processes can be born in one that is new.
    births: bool,
    /// Counted from where another task ended.
    is_stale: bool,
}

impl Group {
    /// Makes the slot of a supervisor. `births` says whether [`try_birth`] went well.
    pub(super) fn new(tree: Option<&Tree>, births: bool, own: ProcessMark) -> Self {
        let mut group = Self {
            slot: None,
            slot_name: slot_name(own),
            tree: tree.cloned(),
            births,
            is_stale: true,
        };
        group.make();
        group
    }

    fn make(&mut self) {
        self.slot = None;
        let name = self.slot_name.as_str();
        let Some(tree) = &self.tree else { return };
        let mut made = Slot::make(tree, name);
        if made.is_err()
            && let Ok(tree) = tree.again()
        {
            // A keeper that leaves removes an empty tree, and may not know of its successor.
            made = Slot::make(self.tree.insert(tree), name);
        }
        match made {
            Ok(slot) => {
                if self.births {
                    slot.allow_births();
                }
                self.slot = Some(slot);
                self.is_stale = true;
            }
            Err(error) => complain!("starling supervisor: no control group: {error}"),
        }
    }

    /// Makes ready for the next task: best while nobody waits for that.
    pub(super) fn renew(&mut self) {
        // One that was killed is of little use; see `Slot::allow_births`.
        let killed = self.slot.as_ref().filter(|slot| self.births && !slot.has_births());
        if let Some(slot) = killed
            && slot.remove().is_ok_and(|removed| removed)
        {
            self.make();
        }
        if let Some(slot) = &mut self.slot
            && self.is_stale
        {
            slot.renew();
            self.is_stale = false;
        }
    }

    /// Has what was used until now counted for nobody, once the next task begins.
    pub(super) fn count_anew(&mut self) {
        self.is_stale = true;
    }

    /// Lets the next task use these devices only, or all if none are named. After
    /// [`fit`](Self::fit).
    pub(super) fn devices(&mut self, rules: Option<&[DeviceRule]>) -> Result<(), CgroupError> {
        match (&mut self.slot, rules) {
            (Some(slot), Some(rules)) => slot.devices(rules),
            (Some(slot), None) => slot.all_devices(),
            (None, Some(_)) => Err(CgroupError::NoGroup),
            (None, None) => Ok(()),
        }
    }

    /// Limits the next task.
    pub(super) fn fit(&mut self, limits: &Limits, measure: Measure) -> Result<(), CgroupError> {
        // systemd removes the empty cgroups of a unit when the unit stops.
        if self.slot.as_ref().is_none_or(Slot::was_removed) {
            self.make();
        }
        self.renew();
        self.is_stale = true;
        let missing = match &mut self.slot {
            Some(slot) => {
                slot.measure(measure);
                Some(slot.limit(limits)?)
            }
            None => None,
        };
        for (limit, is_set, controller) in [
            ("memory_max", limits.memory_max.is_some(), Controller::Memory),
            ("cpu_quota_milli", limits.cpu_quota_milli.is_some(), Controller::Cpu),
            ("pids_max", limits.pids_max.is_some(), Controller::Pids),
        ] {
            if is_set
                && missing.as_ref().is_none_or(|missing| missing.contains(&limit))
                && self.tree.as_ref().is_some_and(|tree| tree.advertises(controller))
            {
                return Err(CgroupError::Unenforced { limit });
            }
        }
        limits.insist(missing.as_deref()).map_err(|source| CgroupError::Limits { source })
    }

    /// Replaces the limits of the task that runs in it.
    pub(super) fn change_limits(&self, limits: &Limits) -> Result<(), String> {
        let (slot, tree) =
            self.slot.as_ref().zip(self.tree.as_ref()).ok_or("this node enforces no limits")?;
        let missing =
            slot.change_limits(tree, limits).map_err(|error| crate::order::chain(&error))?;
        if missing.is_empty() {
            Ok(())
        } else {
            Err(format!("this node cannot enforce {}", missing.join(", ")))
        }
    }

    /// What a later agent finds it by.
    pub(super) fn name(&self) -> Option<String> {
        self.slot.as_ref().map(|slot| slot.name().to_owned())
    }

    /// Where its counters stood before the present task.
    pub(super) fn baseline(&self) -> Option<Usage> {
        self.slot.as_ref().map(Slot::baseline)
    }

    /// By which a process joins.
    pub(super) fn join(&self) -> Option<Joining<'_>> {
        self.slot.as_ref().map(Slot::descriptors)
    }

    /// Kills all that is in it; false if something may be left. Failing that, the rest of
    /// the tree is killed one by one.
    pub(super) fn kill(&self) -> bool {
        let killed = self.slot.as_ref().map_or(Ok(true), Slot::kill);
        killed.unwrap_or_else(|error| {
            complain!("starling supervisor: cannot kill a control group: {error}");
            false
        })
    }

    /// Stops all that is in it, or lets it go on.
    pub(super) fn freeze(&self, frozen: bool) -> io::Result<()> {
        let none = "no control groups are available to the agent";
        let unsupported = || io::Error::new(io::ErrorKind::Unsupported, none);
        let slot = self.slot.as_ref().ok_or_else(unsupported)?;
        let done = if frozen { slot.freeze() } else { slot.thaw() };
        match done {
            Ok(true) => Ok(()),
            Ok(false) => Err(io::ErrorKind::TimedOut.into()),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Whether the kernel killed in it for want of memory during the present task.
    pub(super) fn ran_out_of_memory(&self) -> bool {
        let kills = self.slot.as_ref().and_then(Slot::oom_kills);
        kills.is_some_and(|kills| kills > 0)
    }

    /// Removes it; false if it stays. Who entered the last task may have come into it
    /// behind the end, and is killed.
    pub(super) fn remove(&self) -> bool {
        let Some(slot) = &self.slot else { return true };
        for _ in 0..REMOVALS {
            match slot.remove() {
                Ok(true) => return true,
                Ok(false) if self.kill() => {}
                Ok(false) => break,
                Err(error) => {
                    complain!("starling supervisor: a control group stays: {error}");
                    return false;
                }
            }
        }
        complain!("starling supervisor: a control group stays: something lives in it");
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::{Layout, Legacy};

    fn fit_memory_limit(group: &mut Group) -> Result<(), CgroupError> {
        group.fit(&Limits { memory_max: Some(32 << 20), ..Limits::default() }, Measure::Limited)
    }

    #[test]
    fn an_advertised_limit_that_cannot_be_set_fails_the_start() {
        let home = tempfile::tempdir().expect("a directory");
        let (mount, base) = (home.path().to_owned(), Some(home.path().join("gone")));
        let legacy = vec![Legacy { controllers: vec![Controller::Memory], mount, base }];
        let tree = Tree::open(&Layout { legacy, ..Layout::default() }, "test").expect("a tree");
        let own = ProcessMark::own().expect("this process");
        let result = fit_memory_limit(&mut Group::new(Some(&tree), false, own));
        assert!(matches!(result, Err(CgroupError::Unenforced { limit: "memory_max" })));
        assert!(fit_memory_limit(&mut Group::new(None, false, own)).is_ok());
    }

    #[test]
    fn a_slot_that_was_removed_while_idle_is_created_again() {
        let home = tempfile::tempdir().expect("a directory");
        let Some(tree) = tree(std::fs::File::open(home.path()).expect("opened")) else {
            eprintln!("SKIPPED: this user has no cgroups");
            return;
        };
        let own = ProcessMark::own().expect("this process");
        let mut group = Group::new(Some(&tree), false, own);
        assert!(bury(&tree, &slot_name(own)).expect("removed"));
        fit_memory_limit(&mut group).expect("limited");
        assert!(tree.slots().expect("listed").contains(&slot_name(own)));
        assert!(group.remove() && tree.remove_if_empty().expect("removed"));
    }
}
