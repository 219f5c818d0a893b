//! Runs the daemon's tasks on as many threads as are busy, so that a task may block on a disk.
//!
//! Idle threads wait in one epoll instance. The thread that receives an event runs the task itself, and
//! then the tasks that this one wakes, so a request costs no handoff. The last idle thread starts another.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::task::{Poll, Waker};

use async_task::Runnable;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};

use crate::locked;

/// A thread ends after this long without work, if enough others are idle.
const KEEP_ALIVE: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };
const IDLE_MIN: usize = 3;
/// The key of the event that announces a queued task.
const QUEUED: u64 = 0;

struct Pool {
    epoll: OwnedFd,
    queued: OwnedFd,
    queue: Mutex<VecDeque<Runnable>>,
    idle: AtomicUsize,
    last_key: AtomicU64,
    readers: Mutex<BTreeMap<u64, Arc<Readers>>>,
}

static POOL: LazyLock<Pool> =
    LazyLock::new(|| Pool::new().expect("the daemon can open two descriptors"));

thread_local! {
    /// On the pool's threads, whether this one has queued a task and told no other.
    static HAS_QUEUED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// A task calls this before it blocks, so that those that it has woken do not wait for it.
pub(super) fn share_work() {
    if HAS_QUEUED.get() == Some(true) {
        HAS_QUEUED.set(Some(false));
        POOL.signal();
    }
}

pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    let (runnable, handle) = async_task::spawn(task, |runnable| {
        locked(&POOL.queue).push_back(runnable);
        match HAS_QUEUED.get() {
            Some(_) => HAS_QUEUED.set(Some(true)),
            None => POOL.signal(),
        }
    });
    handle.detach();
    POOL.keep_one_idle();
    runnable.schedule();
    share_work();
}

impl Pool {
    fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let queued = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &queued, EventData::new_u64(QUEUED), EventFlags::IN | EventFlags::ET)?;
        let (queue, idle, last_key, readers) = Default::default();
        Ok(Self { epoll, queued, queue, idle, last_key, readers })
    }

    /// Each write is an edge, so the counter is never read.
    fn signal(&self) {
        let _cannot_overflow = rustix::io::write(&self.queued, &1_u64.to_ne_bytes());
    }

    fn keep_one_idle(&'static self) {
        if self.idle.compare_exchange(0, 1, Ordering::SeqCst, Ordering::SeqCst).is_ok()
            && let Err(error) = std::thread::Builder::new().spawn(|| self.work())
        {
            self.idle.fetch_sub(1, Ordering::SeqCst);
            tracing::warn!(%error, "cannot start a thread");
        }
    }

    /// It starts as an idle thread.
    fn work(&'static self) {
        HAS_QUEUED.set(Some(false));
        loop {
            let mut events = [MaybeUninit::uninit()];
            let event = epoll::wait(&self.epoll, &mut events, Some(&KEEP_ALIVE));
            let Some(key) = event.ok().and_then(|(ready, _)| Some(ready.first()?.data.u64()))
            else {
                let leave = |idle: usize| (idle > IDLE_MIN).then(|| idle - 1);
                match self.idle.try_update(Ordering::SeqCst, Ordering::SeqCst, leave) {
                    Ok(_) => return,
                    Err(_) => continue,
                }
            };
            self.idle.fetch_sub(1, Ordering::SeqCst);
            if let Some(readers) = self.readers_of(key) {
                readers.wake_one();
            }
            while let Some(task) = self.next_task() {
                self.keep_one_idle();
                task.run();
            }
            self.idle.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn readers_of(&self, key: u64) -> Option<Arc<Readers>> {
        locked(&self.readers).get(&key).cloned()
    }

    /// Several signals may have become one event, and this task may block.
    fn next_task(&self) -> Option<Runnable> {
        let (task, has_more) = {
            let mut queue = locked(&self.queue);
            (queue.pop_front(), !queue.is_empty())
        };
        HAS_QUEUED.set(Some(false));
        if has_more {
            self.signal();
        }
        task
    }
}

/// Whether input has arrived, and the tasks that wait for it.
#[derive(Default)]
struct Readers(Mutex<(bool, Vec<Waker>)>);

impl Readers {
    fn wake_one(&self) {
        let waker = {
            let (is_ready, wakers) = &mut *locked(&self.0);
            *is_ready = true;
            wakers.pop()
        };
        waker.into_iter().for_each(Waker::wake);
    }
}

/// A descriptor for whose input tasks can wait without a thread.
pub(super) struct Watched<T: AsFd> {
    pub(super) inner: T,
    key: u64,
    readers: Arc<Readers>,
}

impl<T: AsFd> Watched<T> {
    pub(super) fn new(inner: T) -> io::Result<Self> {
        let (key, readers) = (POOL.last_key.fetch_add(1, Ordering::Relaxed) + 1, Arc::default());
        locked(&POOL.readers).insert(key, Arc::clone(&readers));
        let this = Self { inner, key, readers };
        epoll::add(&POOL.epoll, &this.inner, EventData::new_u64(key), EventFlags::ONESHOT)?;
        POOL.keep_one_idle();
        Ok(this)
    }

    /// Present or later input will wake one of the waiting tasks. Until then it wakes no thread.
    pub(super) fn arm(&self) {
        let (key, flags) = (EventData::new_u64(self.key), EventFlags::IN | EventFlags::ONESHOT);
        let _was_added = epoll::modify(&POOL.epoll, &self.inner, key, flags);
    }

    /// It may also end without input.
    pub(super) async fn readable(&self) {
        self.arm();
        poll_fn(|context| {
            let (is_ready, wakers) = &mut *locked(&self.readers.0);
            wakers.retain(|waker| !waker.will_wake(context.waker()));
            if std::mem::take(is_ready) {
                return Poll::Ready(());
            }
            wakers.push(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl<T: AsFd> Drop for Watched<T> {
    fn drop(&mut self) {
        let _never_added = epoll::delete(&POOL.epoll, &self.inner);
        locked(&POOL.readers).remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};
    use std::time::Duration;

    use super::*;

    #[test]
    fn blocked_tasks_hold_up_no_other() {
        let (barrier, (done, results)) = (Arc::new(Barrier::new(40)), mpsc::channel());
        for _ in 0..40 {
            let (barrier, done) = (Arc::clone(&barrier), done.clone());
            spawn(async move { _ = done.send(barrier.wait()) });
        }
        assert!((0..40).all(|_| results.recv_timeout(Duration::from_secs(60)).is_ok()));
    }
}
