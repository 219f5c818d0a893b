//! A stream that is asked only when it may have something to say.
//!
//! `select!` asks all its sources whichever of them woke it, and to ask the swarm is to ask each
//! transport and behaviour. Must never leave one unasked that was woken, that has just said
//! something, or that somebody could have given an order: whoever borrows it to change it marks it.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use futures::{Stream, StreamExt as _};

/// Around a stream without an end.
#[derive(Debug)]
pub(crate) struct Lazy<S> {
    stream: S,
    bell: Arc<Bell>,
}

#[derive(Debug)]
struct Bell {
    has_rung: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

impl<S: Stream + Unpin> Lazy<S> {
    pub(crate) fn new(stream: S) -> Self {
        let bell = Bell { has_rung: AtomicBool::new(true), task: AtomicWaker::new() };
        Self { stream, bell: Arc::new(bell) }
    }

    /// What it says next. To give that up loses nothing.
    pub(crate) async fn said(&mut self) -> S::Item {
        std::future::poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &Context<'_>) -> Poll<S::Item> {
        self.bell.task.register(context.waker());
        if !self.bell.has_rung.swap(false, Ordering::SeqCst) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(&self.bell));
        let Poll::Ready(Some(item)) = self.stream.poll_next_unpin(&mut Context::from_waker(&waker))
        else {
            return Poll::Pending;
        };
        self.bell.has_rung.store(true, Ordering::SeqCst);
        Poll::Ready(item)
    }
}

impl<S> Deref for Lazy<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.stream
    }
}

impl<S> DerefMut for Lazy<S> {
    fn deref_mut(&mut self) -> &mut S {
        self.bell.has_rung.store(true, Ordering::SeqCst);
        &mut self.stream
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn it_is_asked_when_woken_or_touched_or_it_has_spoken_and_else_not() {
        let ((mut sender, mut receiver), asked) =
            (futures::channel::mpsc::channel(2), Cell::new(0));
        let mut lazy = Lazy::new(futures::stream::poll_fn(|context| {
            asked.set(asked.get() + 1);
            receiver.poll_next_unpin(context)
        }));
        let next = |lazy: &mut _| (Lazy::said(lazy).now_or_never(), asked.get());
        assert_eq!([next(&mut lazy), next(&mut lazy)], [(None, 1), (None, 1)]);
        [7, 8].into_iter().for_each(|it| sender.try_send(it).expect("room"));
        let all = [(); 4].map(|()| next(&mut lazy));
        assert_eq!(all, [(Some(7), 2), (Some(8), 3), (None, 4), (None, 4)]);
        let _ordered = &mut *lazy;
        assert_eq!(next(&mut lazy), (None, 5));
    }
}
