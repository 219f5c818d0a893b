//! Collects changes of documents, values and jobs, and stores them in one append.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use gossip_core::codec;
use gossip_core::id::JobId;
use gossip_core::object::{Blob, Kind, ObjectName};
use gossip_core::slot::Generation;
use gossip_core::state::State;
use serde::Serialize;
use serde_json::Value;
use starling_api::frameworks::document::{Collection, DOCUMENT_BYTES_MAX, Document};
use starling_api::frameworks::kubernetes::Resource;
use starling_api::types::{Accepted, Complaint, Durable};
use starling_core::Core;
use starling_core::effect::{self, Ack, Ask, JobEdit, Kept, ObjectWrite, Reply};

use super::Store;
use super::admission::Admitted;
use super::layouts::ProjectName;
use crate::error::{ErrorKind, Gone, ServiceError, refusal};

/// How often, and how far apart, a write is tried while others change the same things.
const TRIES_MAX: u32 = 50;
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(crate) struct Commit {
    pub(super) changes: effect::Commit,
    /// Documents that lost their key to another, and move to one of their own.
    displaced: Vec<ObjectWrite>,
    /// Each operation with its target, for the audit log. The last target names the commit.
    pub(crate) operations: Vec<(&'static str, String)>,
    pub(crate) notices: Vec<String>,
    /// It replaces a dead node, without which a project may have no majority.
    pub(crate) replaces_node: bool,
}

impl Commit {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.objects.is_empty() && self.changes.jobs.is_empty()
    }

    /// The Compose projects whose jobs, secrets or configs it changes.
    pub(crate) fn projects(&self, state: &State) -> BTreeSet<ProjectName> {
        let of_job = |edit: &JobEdit| {
            let new = match edit {
                JobEdit::Submit { spec, .. }
                | JobEdit::SubmitOnce { spec, .. }
                | JobEdit::SubmitStopped { spec, .. } => Some(&**spec),
                JobEdit::Update { .. } | JobEdit::Stop(_) | JobEdit::Remove(_) => None,
            };
            new.or_else(|| Some(state.spec_of(&edit.job())?.1)).and_then(ProjectName::of_job)
        };
        let of_jobs = self.changes.jobs.iter().filter_map(of_job);
        let names = self.changes.objects.iter().map(|write| &write.name);
        let is_value = |name: &&ObjectName| {
            [Kind::Secret, Kind::Config].iter().any(|kind| name.kind == kind.as_str())
        };
        let users = names.filter(is_value).flat_map(|name| {
            state.services().map(|(_, spec)| spec).filter(move |spec| {
                spec.object_refs().any(|reference| reference.object(&spec.namespace) == *name)
            })
        });
        of_jobs.chain(users.filter_map(ProjectName::of_job)).collect()
    }

    pub(crate) fn edit(&mut self, edit: JobEdit) {
        self.changes.jobs.push(edit);
    }

    /// New values do not restart these services.
    pub(crate) fn spare(&mut self, jobs: impl IntoIterator<Item = JobId>) {
        self.changes.spared.extend(jobs);
    }

    pub(crate) fn write(&mut self, write: ObjectWrite) {
        self.changes.objects.push(write);
    }

    /// Whether it gives this object a value.
    pub(crate) fn writes(&self, name: &ObjectName) -> bool {
        self.changes.objects.iter().any(|write| write.name == *name && write.data.is_some())
    }

    /// Stores an unencrypted value in place of the `expected` version, or deletes that.
    pub(crate) fn put(
        &mut self,
        name: ObjectName,
        expected: Option<Generation>,
        value: Option<impl Serialize>,
    ) -> Result<(), ServiceError> {
        let data = value.map(|value| encode(&value)).transpose()?;
        self.write(ObjectWrite { name, expected, data, keys: None });
        Ok(())
    }

    /// Stores a document under a key that must be free.
    pub(crate) fn create(&mut self, key: ObjectName, value: &Value) -> Result<(), ServiceError> {
        self.put(key, None, Some(text_of(value)?))
    }

    /// Replaces or deletes a document, which must not have changed since it was read.
    pub(crate) fn replace(
        &mut self,
        old: &Document,
        value: Option<&Value>,
    ) -> Result<(), ServiceError> {
        for rival in displaced_by(old) {
            let name = ObjectName { name: rival.id().to_owned(), ..rival.object() };
            if self.displaced.iter().all(|write| write.name != name) {
                let value = rival
                    .record()
                    .map_or_else(|| rival.value.clone(), |record| serde_json::json!(**record));
                let data = Some(encode(&text_of(&value)?)?);
                self.displaced.push(ObjectWrite { name, expected: None, data, keys: None });
            }
        }
        self.put(old.object(), Some(old.version), value.map(text_of).transpose()?)
    }
}

/// The other containers or pods under a document's key. A node reused that key while another node
/// changed its earlier holder.
pub(crate) fn displaced_by(document: &Document) -> impl Iterator<Item = &Document> {
    let is_reused = [Collection::Containers, Collection::Kubernetes(Resource::Pod)]
        .contains(&document.collection);
    document.rivals.iter().filter(move |rival| is_reused && rival.id() != document.id())
}

fn text_of(document: &Value) -> Result<String, ServiceError> {
    let too_large =
        || ServiceError::invalid(Complaint::new("too_large", "the object is larger than 500 KiB"));
    Some(document.to_string()).filter(|text| text.len() <= DOCUMENT_BYTES_MAX).ok_or_else(too_large)
}

fn encode(value: &impl Serialize) -> Result<Blob, ServiceError> {
    codec::to_cbor(value).map(Blob).map_err(|error| {
        ServiceError::new(
            ErrorKind::Internal,
            Complaint::new("internal", "cannot store the value").because(error),
        )
    })
}

/// The keys that [`Store::free_key`] has handed out and that are still held.
#[derive(Debug, Default)]
pub(super) struct ReservedKeys {
    held: Mutex<Vec<Weak<ObjectName>>>,
    /// The number of the last one, which is often free again.
    last: AtomicU64,
}

impl Store {
    /// Stores all of the changes or none. It refuses a stale version with the code `changed_before`.
    pub(crate) async fn commit(
        &self,
        admitted: Admitted,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let Commit { mut changes, displaced, mut operations, notices, .. } = admitted.into_commit();
        for write in displaced {
            let over_any = move |core: &Core, _| ObjectWrite {
                expected: core.state().version_of(&write.name),
                ..write
            };
            changes.objects.insert(0, self.look(over_any).await?);
        }
        let objects: Vec<_> = changes.objects.iter().map(|write| write.name.clone()).collect();
        let name = operations
            .pop()
            .map(|(_, target)| target)
            .or_else(|| objects.last().map(ObjectName::to_string))
            .unwrap_or_default();
        match self.ask(Ask::Commit(Box::new(changes)), ack).await? {
            Reply::Accepted { job, kept } => {
                let (durable, on) = self.kept_on(kept).await?;
                Ok(Accepted { job, name, durable, on, notices })
            }
            Reply::ChangedBefore { job } if objects.iter().any(|object| object.id().0 == job) => {
                Err(ServiceError::conflict(
                    Complaint::new("changed_before", format!("{name} was changed concurrently"))
                        .hint("try again"),
                ))
            }
            other => Err(refusal(&other)),
        }
    }

    /// A key of this node for a short-lived document. It is reserved until it is dropped. A deleted
    /// object leaves a tombstone, so new keys would grow the state without a bound.
    pub(crate) async fn free_key(
        &self,
        kind: Kind,
        namespace: &str,
    ) -> Result<Arc<ObjectName>, Gone> {
        let (shared, namespace) = (Arc::clone(&self.shared), namespace.to_owned());
        self.look(move |core, _| {
            let mut reserved = shared.keys.held.lock().unwrap_or_else(PoisonError::into_inner);
            reserved.retain(|key| key.strong_count() > 0);
            let (node, mut number, mut next) =
                (core.me().short(), shared.keys.last.load(Ordering::Relaxed), 0);
            loop {
                let key = Arc::new(ObjectName::new(kind, &namespace, &format!("{node}-{number}")));
                // Other kinds and namespaces share `last`, so it must not add a key.
                let is_free = core
                    .state()
                    .object(&key.id())
                    .map_or(next > 0, |object| object.current().is_none());
                if is_free && reserved.iter().filter_map(Weak::upgrade).all(|other| other != key) {
                    reserved.push(Arc::downgrade(&key));
                    shared.keys.last.store(number, Ordering::Relaxed);
                    return key;
                }
                (number, next) = (next, next + 1);
            }
        })
        .await
    }

    /// How safe a change is, and the names of those who have it, this host's first.
    pub(crate) async fn kept_on(&self, kept: Kept) -> Result<(Durable, Vec<String>), ServiceError> {
        let durable = match kept {
            Kept { is_enough: false, .. } => Durable::NotReplicated,
            Kept { ref by, .. } if by.is_empty() => Durable::Local,
            Kept { .. } => Durable::Replicated,
        };
        let named = move |core: &Core, _| {
            [core.me()].iter().chain(&kept.by).map(|node| core.node_name(node)).collect()
        };
        Ok((durable, self.look(named).await?))
    }
}

/// Bounds the attempts of a write that reads again after a stale version.
#[derive(Debug, Default)]
pub(crate) struct Retries(u32);

impl Retries {
    /// Whether to try again after this result. It pauses first.
    pub(crate) async fn again<T>(&mut self, result: &Result<T, ServiceError>) -> bool {
        self.0 += 1;
        let is_due = self.0 < TRIES_MAX
            && result.as_ref().is_err_and(|error| error.code() == "changed_before");
        if is_due {
            tokio::time::sleep(PAUSE).await;
        }
        is_due
    }
}
