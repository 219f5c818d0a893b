//! A task's process before there is a task, made while its supervisor waits.
//!
//! ```text
//! supervisor  make ─▶ waits ─▶ order ─▶ open trees, map ids ─▶ lend its memory ─▶ …
//! standby      └▶ session, loopback ─▶ waits ───────────────────┘└▶ … ─▶ exec
//! ```
//!
//! For a container it is in its namespaces already: these, that of the network above all, are
//! the longest part of a start, and the same for nearly all containers. Its mounts it has from
//! its order on: a copy of the host's made earlier would be an old one, and keep the host's
//! from being given back. A plain process is in its control groups.
//!
//! It is on its supervisor's memory (see `sys::guest`), which it has to itself from its order
//! until its program. For the sake of that a container that finds none has one made at once.
//!
//! Invariants: it serves one task, and none was before. It is hidden from all that cannot
//! look into its supervisor, whose open files it shares, and ends with it.

use std::ffi::CStr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::{Arc, OnceLock};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{UnshareFlags, set_name};

use super::chamber::Chamber;
use super::outside::end;
use super::process::begin_session;
use super::program::Program;
use super::report::{Failure, NO_STEP};
use super::{Order, Spawned};
use crate::cgroup::Joining;
use crate::launch::Launch;
use crate::plan::{Facts, Namespaces, Plan, Step};
use crate::proc::ProcessMark;
use crate::sys;
use crate::sys::clone::{self, Birth};
use crate::sys::guest::{Guest, part_files};

/// How `ps` calls it; fifteen bytes are shown.
const NAME: &CStr = c"starling-stands";

/// How it is called from its order to its program: as one that was not made ahead, which has
/// its supervisor's name.
const AT_WORK: &CStr = c"starling-superv";

/// Bit of `CAP_SYS_PTRACE` of `linux/capability.h`: who has it sees what is hidden.
const SYS_PTRACE: u64 = 1 << 19;

/// Least memory of a task whose process is on its supervisor's: what the kernel needs to set
/// it up counts as the task's, and whoever is killed for want of memory takes all with him
/// that share his own.
const MEMORY_LEAST: u64 = 16 << 20;

/// Exit status of a supervisor whose memory cannot be trusted any more.
const SPOILT: i32 = 71;

/// A step that failed, and why.
type Failed = (usize, Failure);

/// What a process can be made for ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ahead {
    /// A plain process.
    Process,
    /// A container with these namespaces.
    Container(Namespaces),
}

/// Killed when it is dropped.
#[derive(Debug)]
pub(crate) struct Standby {
    guest: Guest,
    mark: ProcessMark,
    ahead: Ahead,
    /// The groups that it joined, by what the supervisor has open of them.
    joined: Vec<RawFd>,
    /// Written by it before it gives up on its own.
    fault: Arc<Fault>,
}

/// What a standby could not do on its own, and why.
type Fault = OnceLock<(&'static str, Errno)>;

/// What a container's process for this plan can be made for ahead; none if it cannot.
pub(super) fn container(plan: &Plan, launch: &Launch, facts: &Facts) -> Option<Ahead> {
    // It hides, and its supervisor must find its namespaces all the same.
    let may_look = facts.privileged() && facts.capabilities & SYS_PTRACE != 0;
    let is_small = launch.limits.memory_max.is_some_and(|bytes| bytes < MEMORY_LEAST);
    // What stays on the memory that it has, reads an image's files there, changes what is said
    // of all on it, or must tell its supervisor more than that it runs.
    let is_unfit = |step: &Step| {
        let keeps = matches!(step, Step::Hold | Step::Reaper | Step::Fill { .. });
        let scores = matches!(step, Step::ScoreIt(_));
        keeps || scores || matches!(step, Step::OwnClocks | Step::Terminal { .. })
    };
    let steps = plan.steps();
    if !may_look || is_small || !steps.contains(&Step::Loopback) || steps.iter().any(is_unfit) {
        return None;
    }
    let is_before = |step: &&Step| !matches!(step, Step::Open(_) | Step::PrepareChanges { .. });
    match steps.iter().find(is_before) {
        Some(Step::Clone(namespaces)) => Some(Ahead::Container(*namespaces)),
        _ => None,
    }
}

impl Standby {
    /// Makes one in the control groups behind `join`. None where the kernel cannot do that.
    /// The caller has one thread.
    pub(crate) fn make(ahead: Ahead, join: Option<&Joining<'_>>) -> Option<Self> {
        // One that must join by hand what others are born in waits long for that.
        if join.is_some_and(|join| join.into.is_none()) {
            return None;
        }
        let joined: Vec<_> = join.iter().flat_map(|join| join.rest()).collect();
        let groups = joined.iter().map(|group| group.try_clone_to_owned());
        let groups: Vec<_> = groups.collect::<Result<_, _>>().ok()?;
        let namespaces = match ahead {
            Ahead::Process => Namespaces::NONE,
            Ahead::Container(all) => all.without(Namespaces::MOUNTS),
        };
        let (into, mut guest) = (join.and_then(|join| join.into), None);
        let fault = Arc::new(Fault::new());
        let its_fault = Arc::clone(&fault);
        let first = move || {
            if let Err(failed) = prepare(ahead, &groups) {
                let _ = its_fault.set(failed);
                sys::exit_now(127);
            }
        };
        let made = ProcessMark::of_new(|| {
            let made = Guest::make(namespaces.bits(), into, first);
            made.map(|made| guest.insert(made).pid())
        });
        let (Ok((_, Ok(mark))), Some(guest)) = (made, guest) else { return None };
        let joined = joined.iter().map(AsRawFd::as_raw_fd).collect();
        Some(Self { guest, mark, ahead, joined, fault })
    }

    /// What it was made for.
    pub(crate) fn ahead(&self) -> Ahead {
        self.ahead
    }

    /// Whether it is what such a task would be made as now.
    pub(super) fn suits(&self, ahead: Option<Ahead>, order: &Order<'_>) -> bool {
        let wanted = order.join.iter().flat_map(Joining::rest).map(|group| group.as_raw_fd());
        ahead == Some(self.ahead) && wanted.eq(self.joined.iter().copied())
    }

    pub(super) fn pid(&self) -> Pid {
        self.guest.pid()
    }

    /// Why it gave up, if it did: whatever fails with it then follows from that.
    pub(super) fn failure(&self) -> Option<Failed> {
        failure(&self.fault)
    }

    /// Whether it can still be used; somebody may have killed it.
    pub(crate) fn lives(&mut self) -> bool {
        self.guest.lives()
    }

    /// Has it do what is left to do for a plain process: `work` returns only with the step
    /// that failed, and allocates nothing. Returns once its program runs; after a failure
    /// nothing is left of it.
    pub(super) fn run(self, work: impl Fn() -> (usize, Errno)) -> Result<Spawned, (usize, Errno)> {
        let Self { guest, mark, ahead, .. } = self;
        let (pid, mut failure) = (guest.pid(), None);
        let told = guest.lend(&mut || {
            sys::forget_signals();
            failure = Some(part_files().map_or_else(|error| (0, error), |()| work()));
        });
        told.map_err(|error| (0, error))?;
        match failure {
            None => Ok(Spawned { mark: Some(mark), ahead: Some(ahead), ..Spawned::of(pid) }),
            Some(failed) => {
                end(pid);
                Err(failed)
            }
        }
    }

    /// Has it do all steps of a container's process; the supervisor's are done. Returns once
    /// its program runs; after a failure nothing is left of it.
    pub(super) fn live(
        self,
        plan: &Plan,
        order: &Order<'_>,
        trees: &mut [Option<OwnedFd>],
    ) -> Result<Spawned, Failed> {
        let Self { guest, mark, ahead, fault, .. } = self;
        let pid = guest.pid();
        let (mut began, mut settled, mut refused, mut mounts) = (false, None, None, None);
        let told = guest.lend(&mut || {
            began = true;
            let own = own_mounts(ahead).map(|own| mounts = own);
            let done = own.and_then(|()| part_files()).map_err(|error| (NO_STEP, error.into()));
            let done = done.and_then(|()| settle(plan, order, trees));
            // Behind this nothing is allocated or freed.
            if let Ok((at, program)) = settled.insert(done) {
                refused = Some((*at, program.execute()));
            }
        });
        told.map_err(|error| (NO_STEP, error.into()))?;
        if began && settled.is_none() {
            // It was killed on the way, perhaps as it changed the heap that is ours too.
            complain!("starling supervisor: a container's process was killed as it was made");
            sys::exit_now(SPOILT);
        }
        let failed = match (settled, refused) {
            (Some(Ok(_)), None) => {
                return Ok(Spawned {
                    mark: Some(mark),
                    ahead: Some(ahead),
                    mounts,
                    ..Spawned::of(pid)
                });
            }
            (Some(Ok(_)), Some((at, error))) => (at, error.into()),
            (Some(Err(failed)), _) => failed,
            (None, _) => failure(&fault)
                .unwrap_or((NO_STEP, Failure::because("the process that stood by is gone"))),
        };
        end(pid);
        Err(failed)
    }
}

fn failure(fault: &Fault) -> Option<Failed> {
    fault.get().map(|(what, error)| (NO_STEP, Failure::at(what)(*error)))
}

/// What it does on its own. Allocates nothing.
fn prepare(ahead: Ahead, groups: &[OwnedFd]) -> Result<(), (&'static str, Errno)> {
    let _ = set_name(NAME);
    let joined = groups.iter().try_for_each(|group| rustix::io::write(group, b"0").map(drop));
    joined.map_err(|error| ("its control groups", error))?;
    if ahead == Ahead::Process {
        return begin_session().map_err(|error| ("its session", error));
    }
    // Root without a capability has them all in the namespaces here, and could come in.
    let errno = |error| Errno::from_io_error(&error).unwrap_or(Errno::IO);
    clone::hide_memory().map_err(|error| ("hiding its memory", errno(error)))?;
    crate::net::raise_loopback().map_err(|error| ("its loopback device", error))
}

/// Mounts of its own, if it is to have some, and a handle to them, which is the supervisor's.
fn own_mounts(ahead: Ahead) -> Result<Option<OwnedFd>, Errno> {
    match ahead {
        Ahead::Container(all) if all != all.without(Namespaces::MOUNTS) => {}
        _ => return Ok(None),
    }
    clone::unshare(UnshareFlags::NEWNS)?;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    rustix::fs::open(c"/proc/self/ns/mnt", flags, Mode::empty()).map(Some)
}

/// Makes it the process of a container, up to its program. Leaves nothing on the heap but
/// what it returns.
fn settle(
    plan: &Plan,
    order: &Order<'_>,
    trees: &mut [Option<OwnedFd>],
) -> Result<(usize, Program), Failed> {
    // What it was sent as it waited was not meant for the container.
    sys::forget_signals();
    let _ = set_name(AT_WORK);
    Chamber::new(plan, order, trees, None, Birth::InGroup).settle()
}
