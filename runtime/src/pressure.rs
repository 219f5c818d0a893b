//! What an agent needs to protect its host from its tasks. Every function blocks.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::AsFd as _;

use crate::cgroup::{CgroupError, Controller, HostLoad, Load, Slot};
use crate::{Runtime, TaskId, record, spare};

/// The cgroups of a running task. Using them needs neither its supervisor nor a disk.
#[derive(Clone, Debug)]
pub struct TaskGroup(String);

impl Runtime {
    pub fn host_load(&self) -> Option<HostLoad> {
        HostLoad::measure(self.shared().host.tree.as_ref())
    }

    /// Limits the memory or the process ids of all tasks together, if a cgroup can.
    pub fn cap_tasks(&self, controller: Controller, limit: Option<u64>) -> Result<(), CgroupError> {
        self.shared().host.tree.as_ref().map_or(Ok(()), |tree| tree.cap(controller, limit))
    }

    pub fn task_group(&self, id: &TaskId) -> Option<TaskGroup> {
        let state = record::read(spare::hold(&self.shared().tasks, id).ok()?.as_fd()).ok()?;
        state.claim.slot.filter(|_| state.end.is_none()).map(TaskGroup)
    }

    pub fn task_load(&self, group: &TaskGroup) -> Load {
        self.shared().host.tree.as_ref().map(|tree| tree.load_of(&group.0)).unwrap_or_default()
    }

    /// Gives each process of a task the OOM score for its resident bytes, unless it has a negative one of
    /// its own. Setting a score at the launch would rule out the processes that are prepared in advance.
    pub fn set_oom_scores(&self, group: &TaskGroup, score: impl Fn(u64) -> i32) -> Option<()> {
        self.replace_oom_scores(group, |own| !own.starts_with(b"-"), score)
    }

    /// Scores only the processes that have no score yet, so it never undoes [`Self::set_oom_scores`].
    pub fn init_oom_scores(&self, group: &TaskGroup, score: i32) -> Option<()> {
        self.replace_oom_scores(group, |own| own == b"0\n", |_| score)
    }

    fn replace_oom_scores(
        &self,
        group: &TaskGroup,
        is_replaced: fn(&[u8]) -> bool,
        score: impl Fn(u64) -> i32,
    ) -> Option<()> {
        let slot = Slot::open(self.shared().host.tree.as_ref()?, &group.0).ok()??;
        let inherited = fs::read("/proc/self/oom_score_adj").ok()?;
        let set = |pid: i32| {
            let (path, sizes) = (
                format!("/proc/{pid}/oom_score_adj"),
                fs::read_to_string(format!("/proc/{pid}/statm")).ok()?,
            );
            let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
            fs::read(&path).ok().filter(|own| *own == inherited || is_replaced(own))?;
            fs::write(path, score(pages * rustix::param::page_size() as u64).to_string()).ok()
        };
        // The second pass finds what was forked during the first.
        let mut done = BTreeSet::new();
        (0..2)
            .flat_map(|_| slot.processes())
            .filter(|pid| done.insert(*pid))
            .for_each(|pid| _ = set(pid));
        Some(())
    }

    /// Kills all processes of a task.
    pub fn evict(&self, id: &TaskId, group: &TaskGroup) -> Result<(), CgroupError> {
        let tree = self.shared().host.tree.as_ref().ok_or(CgroupError::NoGroup)?;
        // Its supervisor uses the same cgroups for its next task.
        let slot = Slot::open(tree, &group.0)?.filter(|_| self.is_active(id));
        slot.map_or(Ok(()), |slot| slot.kill_members())
    }
}
