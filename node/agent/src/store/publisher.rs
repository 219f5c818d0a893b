//! The event loop's end of the store. It updates the documents and announces changes.

use std::sync::Arc;

use gossip_core::state::State;
use starling_api::frameworks::document::Document;
use starling_core::Core;
use starling_core::changes::{Changed, Step};
use starling_core::effect::Now;
use tokio::sync::watch;

use super::deleted::{DeletedWorkloads, FORCED_PREFIX};
use super::reader::Counters;
use super::{Changes, Documents, Reader, Shared, Subject};

#[derive(Debug)]
pub(crate) struct Publisher {
    documents: Documents,
    counters: Counters,
    deleted: DeletedWorkloads,
    version: watch::Sender<u64>,
    shared: Arc<Shared>,
}

impl Publisher {
    pub(super) fn new(core: &Core, version: watch::Sender<u64>, shared: Arc<Shared>) -> Self {
        let documents = Documents::of(core.state());
        Self {
            deleted: DeletedWorkloads::of(core.state(), &documents),
            documents,
            counters: Counters::default(),
            version,
            shared,
        }
    }

    pub(crate) fn reader<'a>(&'a self, core: &'a Core, now: Now) -> Reader<'a> {
        Reader {
            core,
            now,
            documents: &self.documents,
            deleted: &self.deleted,
            counters: &self.counters,
        }
    }

    /// Announces what the core's last input changed.
    pub(crate) fn publish(&mut self, core: &Core) {
        let (state, changed) = (core.state(), core.changed());
        let Changed { jobs, objects, nodes, .. } = changed;
        let mut changes = Changes {
            jobs: jobs.clone(),
            objects: objects.clone(),
            nodes: nodes.clone(),
            ..Changes::default()
        };
        if changes.is_empty() {
            return;
        }
        let (mut replaced, mut written) = (Vec::new(), Vec::new());
        for (id, object) in objects.iter().filter_map(|id| Some((*id, state.object(id)?))) {
            let [old, new] = self.documents.update(id, object);
            replaced.extend(old);
            written.extend(new);
        }
        changes.jobs.extend(jobs.iter().map(|job| state.origin(job)));
        // A removed node takes its pods with it, and a forced deletion hides one.
        let is_forced = objects
            .iter()
            .filter_map(|id| state.object(id)?.current())
            .any(|(_, body)| body.object.name.starts_with(FORCED_PREFIX));
        let affected = self
            .deleted
            .iter()
            .take_while(|_| is_forced || !nodes.is_empty())
            .map(|(job, _)| job)
            .chain(jobs.iter().copied())
            .collect();
        let deleted = self.deleted.update(state, &self.documents, affected, &replaced);
        let owners = jobs.iter().filter_map(|job| self.documents.owner_of(state.spec_of(job)?.1));
        let documents = owners.chain(&replaced).chain(&written).chain(&deleted);
        changes
            .documents
            .extend(documents.map(|document| (document.full_name(), document.id().to_owned())));
        self.record_containers(&written, &replaced, Step::Created);
        self.record_tasks(state, changed, &replaced);
        self.record_containers(&replaced, &written, Step::Removed);
        self.shared.watchers.announce(&changes);
        self.version.send_modify(|version| *version += 1);
    }

    fn record_containers(&self, all: &[Arc<Document>], except: &[Arc<Document>], step: Step) {
        for document in all {
            if let Some(record) = document.record()
                && except.iter().all(|other| other.id() != record.id)
            {
                self.shared.history.add(Subject::container(&document.namespace, record), step);
            }
        }
    }

    fn record_tasks(&self, state: &State, changed: &Changed, replaced: &[Arc<Document>]) {
        for (slot, step) in &changed.steps {
            let Some((_, spec)) = state.spec_of(&slot.job).filter(|(_, spec)| !spec.is_held())
            else {
                continue;
            };
            let deleted = || {
                replaced.iter().find(|old| {
                    spec.document_id() == Some(old.id()) && old.namespace == spec.namespace
                })
            };
            let owner = self.documents.owner_of(spec).or_else(deleted).filter(|_| slot.index == 1);
            let subject = match owner.and_then(|owner| owner.record()) {
                Some(_) if matches!(step, Step::Created | Step::Removed) => continue,
                Some(record) => Subject::container(&spec.namespace, record),
                None => Subject::replica(state.origin(&slot.job), spec, slot),
            };
            self.shared.history.add(subject, *step);
        }
    }
}
