//! Tells watchers what has changed. Changes accumulate until a watcher takes them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use gossip_core::id::{JobId, NodeId};
use gossip_core::object::ObjectId;
use starling_api::frameworks::document::Name;
use tokio::sync::{Notify, mpsc};

use super::Question;
use crate::error::Gone;

/// The most ids that wait for one watcher.
const PENDING_MAX: usize = 4096;

#[derive(Debug, Default)]
pub struct Changes {
    /// Each changed job, and the first job of its lineage.
    pub jobs: BTreeSet<JobId>,
    pub objects: BTreeSet<ObjectId>,
    pub nodes: BTreeSet<NodeId>,
    /// The name and the id of each document that changed, or of which a job did.
    pub documents: BTreeSet<(Name, String)>,
    /// The watcher fell behind, and must list again. The ids are incomplete.
    pub has_lagged: bool,
}

impl Changes {
    fn len(&self) -> usize {
        self.jobs.len() + self.objects.len() + self.nodes.len() + self.documents.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0 && !self.has_lagged
    }

    fn extend(&mut self, more: &Self) {
        if self.has_lagged || self.len() + more.len() > PENDING_MAX {
            *self = Self { has_lagged: true, ..Self::default() };
            return;
        }
        self.jobs.extend(&more.jobs);
        self.objects.extend(&more.objects);
        self.nodes.extend(&more.nodes);
        self.documents.extend(more.documents.iter().cloned());
    }
}

/// What wakes a watcher.
#[derive(Debug)]
pub(crate) enum Interest {
    Everything,
    /// A job. The first of a lineage also stands for the others.
    Job(JobId),
    /// The document with this id, and its jobs.
    Document(String),
    Objects(BTreeSet<ObjectId>),
}

#[derive(Debug)]
struct Subscription {
    interest: Interest,
    pending: Mutex<Changes>,
    wake: Notify,
}

#[derive(Debug, Default)]
pub(super) struct Watchers(Mutex<Vec<Weak<Subscription>>>);

impl Watchers {
    pub(super) fn add(&self, interest: Interest, agent: mpsc::Sender<Question>) -> Watch {
        let subscription =
            Arc::new(Subscription { interest, pending: Mutex::default(), wake: Notify::new() });
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&subscription));
        Watch { subscription, agent }
    }

    pub(super) fn announce(&self, changes: &Changes) {
        for watcher in
            self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().filter_map(Weak::upgrade)
        {
            let is_concerned = match &watcher.interest {
                Interest::Everything => true,
                Interest::Job(job) => changes.jobs.contains(job),
                Interest::Objects(all) => !changes.objects.is_disjoint(all) || changes.has_lagged,
                Interest::Document(wanted) => changes.documents.iter().any(|(_, id)| id == wanted),
            };
            if is_concerned {
                watcher.pending.lock().unwrap_or_else(PoisonError::into_inner).extend(changes);
                watcher.wake.notify_one();
            }
        }
    }
}

#[derive(Debug)]
pub struct Watch {
    subscription: Arc<Subscription>,
    agent: mpsc::Sender<Question>,
}

impl Watch {
    /// Waits for changes. Nothing is lost if the call is cancelled.
    pub async fn next(&mut self) -> Result<Changes, Gone> {
        loop {
            let changes = self.take();
            if !changes.is_empty() {
                return Ok(changes);
            }
            tokio::select! {
                () = self.subscription.wake.notified() => {}
                () = self.agent.closed() => return Err(Gone),
            }
        }
    }

    /// The changes so far, without waiting.
    pub(crate) fn take(&mut self) -> Changes {
        std::mem::take(
            &mut self.subscription.pending.lock().unwrap_or_else(PoisonError::into_inner),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_watcher_lists_again_and_others_are_not_woken() {
        let (watchers, (agent, _queue)) = (Watchers::default(), mpsc::channel(1));
        let job = |number: usize| JobId::of_quota(&number.to_string());
        let announce = |number| {
            watchers.announce(&Changes { jobs: [job(number)].into(), ..Changes::default() })
        };
        let mut all = watchers.add(Interest::Everything, agent.clone());
        let mut one = watchers.add(Interest::Job(job(0)), agent);
        (1..=PENDING_MAX + 1).for_each(announce);
        assert!(all.take().has_lagged && one.take().is_empty());
        announce(0);
        for changes in [all.take(), one.take()] {
            assert_eq!((changes.jobs, changes.has_lagged), ([job(0)].into(), false));
        }
    }
}
