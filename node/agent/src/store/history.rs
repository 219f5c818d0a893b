//! The ordered transitions of containers and tasks. Each describes its subject, which may be gone
//! by the time that it is read.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use gossip_core::id::JobId;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::frameworks::docker::{Record, replica_id, text, user_labels};
pub use starling_core::changes::Step;
use tokio::sync::broadcast;

/// How many are kept for later readers.
const KEPT: usize = 1024;
/// How far a reader may fall behind.
const BEHIND_MAX: usize = 4096;

/// The recent transitions, and those that follow them.
pub type Transitions = (Vec<Arc<Transition>>, broadcast::Receiver<Arc<Transition>>);

#[derive(Debug)]
pub struct Transition {
    pub at: SystemTime,
    pub subject: Subject,
    pub step: Step,
}

#[derive(Debug)]
pub struct Subject {
    pub id: String,
    pub namespace: String,
    pub name: String,
    pub image: Option<String>,
    pub labels: Value,
}

impl Subject {
    pub(super) fn container(namespace: &str, record: &Record) -> Self {
        Self {
            id: record.id.clone(),
            namespace: namespace.to_owned(),
            name: record.name.clone(),
            image: Some(text(&record.config["Image"]).to_owned()),
            labels: record.labels(),
        }
    }

    pub(super) fn replica(origin: JobId, spec: &JobSpec, slot: &SlotId) -> Self {
        let group = if spec.groups.len() > 1 { format!(".{}", slot.group) } else { String::new() };
        let image = spec.group(&slot.group).and_then(|group| group.tasks.first()?.run.image());
        Self {
            id: replica_id(origin, slot),
            namespace: spec.namespace.clone(),
            name: format!("{}{group}.{}", spec.name, slot.index),
            image: image.map(|image| image.name.clone()),
            labels: user_labels(&spec.labels),
        }
    }
}

#[derive(Debug)]
pub(super) struct History {
    past: Mutex<VecDeque<Arc<Transition>>>,
    live: broadcast::Sender<Arc<Transition>>,
}

impl Default for History {
    fn default() -> Self {
        Self { past: Mutex::default(), live: broadcast::Sender::new(BEHIND_MAX) }
    }
}

impl History {
    pub(super) fn add(&self, subject: Subject, step: Step) {
        let transition = Arc::new(Transition { at: SystemTime::now(), subject, step });
        let mut past = self.past.lock().unwrap_or_else(PoisonError::into_inner);
        if past.len() == KEPT {
            past.pop_front();
        }
        past.push_back(Arc::clone(&transition));
        let _no_reader = self.live.send(transition);
    }

    pub(super) fn follow(&self) -> Transitions {
        let past = self.past.lock().unwrap_or_else(PoisonError::into_inner);
        (past.iter().cloned().collect(), self.live.subscribe())
    }
}
