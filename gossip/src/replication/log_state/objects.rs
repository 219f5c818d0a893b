//! The documents of objects. Every change passes the quarantine, including this node's own.

use std::sync::Arc;

use gossip_core::fact::Update;
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::log::{LogId, Vector};
use gossip_core::object::{Blob, ObjectChange, ObjectId, ObjectUpdate};

use super::{Knowledge, News};
use crate::replication::document::Chapter;
use crate::replication::documents::{Offer, Outcome};

impl Knowledge {
    /// What the documents of each object contain.
    pub(crate) fn object_histories(&self) -> impl Iterator<Item = (ObjectId, &Arc<JobIntent>)> {
        self.objects.intents().map(|(id, history)| (ObjectId(*id), history))
    }

    /// For each log, the first change of a job or object that waits for its dependencies.
    pub(crate) fn first_waiting(&self) -> Vector {
        let mut first = self.documents.first_waiting();
        for (log, number) in self.objects.first_waiting() {
            let known = first.entry(log).or_insert(number);
            *known = number.min(*known);
        }
        first
    }

    /// The change that `edit` makes when `log` writes it. Nothing is applied.
    pub(crate) fn draft_object_change(
        &self,
        log: &LogId,
        object: ObjectId,
        edit: &Edit,
    ) -> Result<ObjectChange, String> {
        let chapter = Chapter { job: object.0, number: edit.chapter() };
        let drafted = self.objects.attempt_edit(log, &chapter, edit, None)?;
        let (change, _) = drafted.ok_or("the object was changed concurrently")?;
        let (start, nonce) = (log.start, log.nonce);
        Ok(ObjectChange { object, chapter: chapter.number, start, nonce, change: Blob(change) })
    }

    /// Applies record `number` of `log`, and the changes that waited for it.
    pub(super) fn change_object(
        &mut self,
        log: LogId,
        number: u64,
        record: ObjectChange,
        news: &mut News,
    ) {
        let ObjectChange { object, chapter, start, nonce, change: Blob(change) } = record;
        let writer = LogId { node: log.node, start, nonce };
        let mut is_changed = false;
        for outcome in self.objects.offer(object.0, Offer { log, number, writer, chapter, change })
        {
            match outcome {
                Outcome::Applied(_) => is_changed = true,
                Outcome::Refused(log, number, reason) => news.rejected.push((log, number, reason)),
            }
        }
        if is_changed {
            self.objects.pack(object.0);
        }
        if is_changed && let Some(history) = self.objects.intent(&object.0) {
            news.updates
                .push((log, Update::Object(object, ObjectUpdate::History(history.clone()))));
        }
    }
}
