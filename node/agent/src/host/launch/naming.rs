//! What an allocation is called in the runtime, and back.
//!
//! ```text
//! TENDER (16 hex digits) - INDEX - START        4f1c…-3-0
//! the same, and a sidecar's name                 4f1c…-3-7-proxy
//! ```
//!
//! A tender's random id and the index name one allocation in the whole
//! cluster; the last number tells a service's restarts apart, so that the logs
//! of the one before can still be read.

use std::collections::BTreeMap;

use gossip_core::fact::{Claim, TaskEnd};
use runtime::{End, FoundState, StartFault, TaskId, User};
use starling_core::core::{Found, SidecarFinds};
use starling_core::ledger::AllocationId;

use super::words;

/// Allocations by tender and index.
pub(crate) type Known = BTreeMap<(u64, u32), AllocationId>;

/// Plain processes of a root agent run as one of these: systemd's range for
/// dynamic users, which no host gives to people.
const USERS: std::ops::Range<u32> = 61_184..65_520;

/// Those of frameworks run as one of these, which lie above the ranges of containers and of SSSD.
const NAMESPACE_USERS: std::ops::Range<u32> = 2_001_000_000..2_147_000_000;

/// How much of a reason is told to the cluster.
const REASON_CHARS_MAX: usize = 400;

/// The runtime's id of one start of an allocation's task, or of a sidecar of it.
pub(crate) fn task_name(
    (tender, index): (u64, u32),
    sidecar: Option<&str>,
    start: u32,
) -> Option<TaskId> {
    let name = sidecar.map(|name| format!("-{name}")).unwrap_or_default();
    format!("{tender:016x}-{index}-{start}{name}").parse().ok()
}

/// The same of an allocation that is at hand.
pub(crate) fn part_id(id: &AllocationId, sidecar: Option<&str>, start: u32) -> Option<TaskId> {
    task_name((id.epoch.tender, id.slot.index), sidecar, start)
}

/// The same of its first task.
pub(crate) fn task_id(id: &AllocationId, start: u32) -> Option<TaskId> {
    part_id(id, None, start)
}

/// Reads an id back: tender, index, start, sidecar.
pub(crate) fn parse(id: &TaskId) -> Option<(u64, u32, u32, Option<&str>)> {
    let mut parts = id.as_str().splitn(4, '-');
    let tender = u64::from_str_radix(parts.next()?, 16).ok()?;
    let index = parts.next()?.parse().ok()?;
    let start = parts.next()?.parse().ok()?;
    Some((tender, index, start, parts.next()))
}

/// The starts of an allocation's tasks that the runtime knows, each with the name of its sidecar.
pub(crate) fn starts(
    runtime: &runtime::Runtime,
    (tender, index): (u64, u32),
) -> Vec<(TaskId, u32, Option<String>)> {
    let Ok(prefix) = format!("{tender:016x}-{index}-").parse() else { return Vec::new() };
    let describe = |task: TaskId| {
        let (.., start, sidecar) = parse(&task)?;
        Some((task.clone(), start, sidecar.map(str::to_owned)))
    };
    runtime.tasks_with_prefix(&prefix).into_iter().filter_map(describe).collect()
}

/// The numbers of those starts for one of its tasks.
pub(crate) fn starts_of(
    runtime: &runtime::Runtime,
    allocation: (u64, u32),
    sidecar: Option<&str>,
) -> std::collections::BTreeSet<u32> {
    let own =
        starts(runtime, allocation).into_iter().filter(|(.., name)| name.as_deref() == sidecar);
    own.map(|(_, start, _)| start).collect()
}

/// The tasks of these allocations that the runtime has now, each with the name of its sidecar.
pub(crate) fn running_parts(
    runtime: &runtime::Runtime,
    of: &[AllocationId],
) -> Vec<(TaskId, AllocationId, Option<String>)> {
    let part = |task: &TaskId| {
        let (tender, index, _, sidecar) = parse(task)?;
        let id = of.iter().find(|id| (id.epoch.tender, id.slot.index) == (tender, index))?;
        Some((task.clone(), id.clone(), sidecar.map(str::to_owned)))
    };
    runtime.active_tasks().iter().filter_map(part).collect()
}

/// A claim, by the name of its task.
pub(crate) fn known(claim: &Claim) -> ((u64, u32), AllocationId) {
    let id = AllocationId { slot: claim.slot.clone(), epoch: claim.epoch };
    ((claim.epoch.tender, claim.slot.index), id)
}

/// What the runtime found, by what it means.
#[derive(Debug, Default)]
pub(crate) struct Sorted {
    /// The newest start of each allocation that is held.
    pub(crate) held: BTreeMap<AllocationId, (u32, Found)>,
    /// The same of their sidecars.
    pub(crate) sidecars: SidecarFinds,
    /// Tasks that run for nobody.
    pub(crate) orphans: Vec<TaskId>,
    /// Tasks that ended before, of which only the output is left.
    pub(crate) ended: Vec<TaskId>,
}

/// Pairs what the runtime found with the allocations that are held.
pub(crate) fn sort_found(found: &[runtime::Found], held: &Known) -> Sorted {
    let mut sorted = Sorted::default();
    let mut named: Vec<_> = found.iter().map(|task| (parse(&task.id), task)).collect();
    // Sidecars last, and later starts after earlier ones.
    named.sort_by_key(|(name, _)| name.map(|(.., start, sidecar)| (sidecar, start)));
    // The containers of a pod run before its first one does.
    let pods: Vec<_> = named
        .iter()
        .filter_map(|(name, _)| name.filter(|name| name.3 == Some(gossip_core::pod::SANDBOX)))
        .map(|name| (name.0, name.1))
        .collect();
    for (name, task) in named {
        let runs = matches!(task.state, FoundState::Running { .. });
        let of = name.and_then(|(tender, index, start, sidecar)| {
            Some((held.get(&(tender, index))?.clone(), start, sidecar))
        });
        match of {
            Some((id, start, None)) => {
                _ = sorted.held.insert(id, (start, found_state(&task.state)))
            }
            // A fetcher is no sidecar. The next start fetches again.
            Some((.., Some(name))) if name.starts_with('.') => {
                sorted.orphans.extend(runs.then(|| task.id.clone()))
            }
            Some((id, start, Some(name)))
                if sorted.held.contains_key(&id)
                    || pods.contains(&(id.epoch.tender, id.slot.index)) =>
            {
                sorted.sidecars.entry(id).or_default().insert(name.to_owned(), (start, runs));
            }
            _ if runs => sorted.orphans.push(task.id.clone()),
            _ => sorted.ended.push(task.id.clone()),
        }
    }
    sorted
}

fn found_state(state: &FoundState) -> Found {
    match state {
        FoundState::Running { .. } => Found::Running,
        FoundState::Ended(end) => Found::Ended(task_end(end)),
    }
}

/// A reason that is short enough for a record.
pub(crate) fn short(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}

/// An end in the cluster's words.
pub(crate) fn task_end(end: &End) -> TaskEnd {
    match end {
        End::Exited { code } => TaskEnd::Exited { code: *code },
        End::Signalled { signal } => TaskEnd::signalled(*signal),
        End::OutOfMemory => TaskEnd::OutOfMemory,
        End::Expired => TaskEnd::Expired,
        End::TimedOut => TaskEnd::TimedOut,
        End::Stopped => TaskEnd::Stopped,
        // The agent or the machine died, which is not the task's doing: it may run again.
        End::NotStarted { fault: StartFault::Interrupted, reason, .. } => {
            TaskEnd::Lost { reason: short(reason) }
        }
        End::NotStarted { fault, reason, detail } => {
            let reason = short(&words::in_words(*fault, reason, detail.as_deref()));
            TaskEnd::NotStarted { code: end.exit_code(), reason }
        }
        End::Lost { reason } => TaskEnd::Lost { reason: short(reason) },
    }
}

/// The unprivileged user of an allocation's process. Two allocations share one
/// only by chance; files that one leaves behind are gone with its scratch directory.
pub(crate) fn user(id: &AllocationId) -> User {
    user_of(id.epoch.tender.wrapping_add(u64::from(id.slot.index)))
}

pub(crate) fn user_of(number: u64) -> User {
    let mixed = number % u64::from(USERS.end - USERS.start);
    let uid = USERS.start + u32::try_from(mixed).unwrap_or(0);
    User { uid, gid: uid }
}

/// The user of all Mesos tasks and Marathon apps of a namespace. Files outlive tasks, so this
/// function must never change.
pub(crate) fn namespace_user(namespace: &str) -> User {
    // An agent in a system container has only 65,536 ids.
    static HAS_ALL_IDS: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
        std::fs::read_to_string("/proc/self/uid_map")
            .ok()
            .is_none_or(|map| map.contains(&u32::MAX.to_string()))
    });
    let range = if *HAS_ALL_IDS { NAMESPACE_USERS } else { USERS };
    let [a, b, c, d, ..] = *gossip_core::id::ContentHash::of(namespace.as_bytes()).as_bytes();
    let uid = range.start + u32::from_be_bytes([a, b, c, d]) % (range.end - range.start);
    User { uid, gid: uid }
}

#[cfg(test)]
mod tests {
    use gossip_core::id::JobId;
    use gossip_core::slot::{Epoch, GroupName, SlotId};

    use super::*;

    fn id(index: u32) -> AllocationId {
        let slot = SlotId { job: JobId::new([0; 16]), group: GroupName::main(), index };
        AllocationId { slot, epoch: Epoch { counter: 1, tender: 0xabc } }
    }

    #[test]
    fn a_task_is_named_after_its_allocation_and_back() {
        let task = task_id(&id(3), 2).expect("a name");
        assert_eq!(task.as_str(), "0000000000000abc-3-2");
        assert_eq!(parse(&task), Some((0xabc, 3, 2, None)));
        let longest =
            task_name((u64::MAX, 20_000), Some(&"x-y".repeat(8)), u32::MAX).expect("a name");
        assert_eq!(parse(&longest).and_then(|it| it.3).map(str::len), Some(24));
        for odd in ["x", "1-2", "zz-1-1"] {
            assert_eq!(parse(&odd.parse().expect("an id")), None, "{odd}");
        }
    }

    #[test]
    fn of_several_starts_the_last_counts_and_strangers_are_orphans() {
        let held = Known::from([((0xabc, 3), id(3))]);
        let task = |text: &str, state| runtime::Found { id: text.parse().expect("id"), state };
        let ended = || FoundState::Ended(End::Exited { code: 1 });
        let found = [
            task("0000000000000abc-3-1", FoundState::Running { pid: 1 }),
            task("0000000000000abc-3-0", ended()),
            task("0000000000000abc-3-10-log", FoundState::Running { pid: 3 }),
            task("0000000000000abc-3-9-log", ended()),
            task("0000000000000def-1-0", FoundState::Running { pid: 2 }),
            task("0000000000000def-2-0", ended()),
        ];
        let sorted = sort_found(&found, &held);
        assert_eq!(sorted.held, BTreeMap::from([(id(3), (1, Found::Running))]));
        assert_eq!(sorted.sidecars[&id(3)]["log"], (10, true));
        assert_eq!((sorted.orphans.len(), sorted.ended.len()), (1, 1));
    }

    #[test]
    fn users_are_unprivileged() {
        assert!((0..10_000).all(|index| USERS.contains(&user(&id(index)).uid)));
    }
}
