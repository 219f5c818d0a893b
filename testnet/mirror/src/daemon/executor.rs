//! Runs tasks on one thread in a seeded order, with a clock that jumps to the next timer.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use mirror_core::Millis;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::locked;

/// Owns tasks, which end with it.
pub(super) type Process = u64;
type TaskId = (Process, u64);

struct Task {
    future: BoxFuture<'static, ()>,
    waker: Waker,
}

struct Core {
    now: Millis,
    rng: SmallRng,
    next: u64,
    tasks: BTreeMap<TaskId, Task>,
    ready: Vec<TaskId>,
    timers: BTreeMap<Millis, Vec<Waker>>,
}

#[derive(Clone)]
pub(super) struct Executor(Arc<Mutex<Core>>);

struct Alarm(Weak<Mutex<Core>>, TaskId);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.0.upgrade().iter().for_each(|core| locked(core).ready.push(self.1));
    }
}

impl Executor {
    pub(super) fn new(seed: u64) -> Self {
        let (now, next, tasks, ready, timers) = Default::default();
        let rng = SmallRng::seed_from_u64(seed);
        Self(Arc::new(Core { now, rng, next, tasks, ready, timers }.into()))
    }

    pub(super) fn now(&self) -> Millis {
        locked(&self.0).now
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        locked(&self.0).rng.random_range(0..end)
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize].clone()
    }

    pub(super) fn new_process(&self) -> Process {
        let core = &mut *locked(&self.0);
        core.next += 1;
        core.next
    }

    pub(super) fn spawn(&self, process: Process, future: BoxFuture<'static, ()>) {
        let core = &mut *locked(&self.0);
        core.next += 1;
        let id = (process, core.next);
        let waker = Arc::new(Alarm(Arc::downgrade(&self.0), id)).into();
        core.tasks.insert(id, Task { future, waker });
        core.ready.push(id);
    }

    pub(super) fn kill(&self, process: Process) {
        // Dropping a task may spawn another.
        loop {
            let own = (process, 0)..(process + 1, 0);
            let tasks = Vec::from_iter(locked(&self.0).tasks.extract_if(own, |_, _| true));
            if tasks.is_empty() {
                return;
            }
        }
    }

    pub(super) fn wake_at(&self, time: Millis, waker: &Waker) {
        locked(&self.0).timers.entry(time).or_default().push(waker.clone());
    }

    /// Other tasks may run even if the time is zero.
    pub(super) fn sleep(&self, time: Millis) -> BoxFuture<'static, ()> {
        let (executor, until, mut is_armed) = (self.clone(), self.now() + time, false);
        Box::pin(poll_fn(move |context| {
            match (std::mem::replace(&mut is_armed, true), time) {
                (true, _) if executor.now() >= until => return Poll::Ready(()),
                (true, _) => {}
                (false, 0) => context.waker().wake_by_ref(),
                (false, _) => executor.wake_at(until, context.waker()),
            }
            Poll::Pending
        }))
    }

    /// Polls one task, or advances the clock. Returns false at `end`.
    pub(super) fn step(&self, end: Millis) -> bool {
        let mut core = locked(&self.0);
        let count = core.ready.len();
        if count == 0 {
            let due = core.timers.first_entry().filter(|timer| *timer.key() <= end);
            let (time, wakers) = due.map_or((end, Vec::new()), |timer| timer.remove_entry());
            core.now = core.now.max(time);
            drop(core);
            wakers.iter().for_each(Waker::wake_by_ref);
            return !wakers.is_empty();
        }
        let index = core.rng.random_range(0..count);
        let id = core.ready.swap_remove(index);
        let task = core.tasks.remove(&id);
        drop(core);
        if let Some(mut task) = task
            && task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_pending()
        {
            locked(&self.0).tasks.insert(id, task);
        }
        true
    }
}
