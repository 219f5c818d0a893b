//! A task's deadline, kept even while its supervisor hangs in a write to the disk.
//!
//! Somebody else may start the task's successor when it has passed. So a task that is launched with
//! one has a guard: a thread that waits for nothing else, and must never touch a file on a disk.
//! Without control groups it reaches the task's process group, and what left that waits for the disk.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use super::group::Group;

/// Most tasks have none, and pay nothing for it.
#[derive(Debug, Default)]
pub(super) struct Alarm {
    timer: OnceLock<OwnedFd>,
    has_rung: AtomicBool,
}

impl Alarm {
    /// It rings at this moment of `CLOCK_BOOTTIME`, whatever the host sleeps; or never.
    pub(super) fn set(&self, boot_ns: Option<u64>) -> io::Result<()> {
        let timer = match self.timer.get() {
            Some(timer) => timer,
            None => {
                let made = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
                self.timer.get_or_init(|| made)
            }
        };
        // Zero disarms it.
        let at = Duration::from_nanos(boot_ns.map_or(0, |at| at.max(1)));
        let it_value = Timespec::try_from(at).map_err(io::Error::other)?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once)?;
        Ok(())
    }

    /// What is readable when it is due, until somebody heard that.
    pub(super) fn bell(&self) -> Option<BorrowedFd<'_>> {
        self.timer.get().filter(|_| !self.has_rung()).map(AsFd::as_fd)
    }

    pub(super) fn ring(&self) {
        self.has_rung.store(true, Ordering::SeqCst);
    }

    pub(super) fn has_rung(&self) -> bool {
        self.has_rung.load(Ordering::SeqCst)
    }

    /// Sets it and has it guarded, until what is returned is dropped.
    pub(super) fn guard<'a>(
        &'a self,
        scope: &'a thread::Scope<'a, '_>,
        boot_ns: u64,
        (task, group): (Pid, &'a Group),
    ) -> io::Result<io::PipeWriter> {
        self.set(Some(boot_ns))?;
        let (process, (relieved, duty)) = (pidfd_open(task, PidfdFlags::empty())?, io::pipe()?);
        thread::Builder::new().spawn_scoped(scope, move || {
            let Some(bell) = self.bell() else { return };
            let mut both =
                [bell, relieved.as_fd()].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            if retry_on_intr(|| poll(&mut both, None)).is_err() || !both[1].revents().is_empty() {
                return;
            }
            self.ring();
            // Its number is its own until it is reaped.
            if pidfd_send_signal(&process, Signal::KILL).is_ok() {
                let _has_no_group = kill_process_group(task, Signal::KILL);
            }
            group.kill();
        })?;
        Ok(duty)
    }
}
