//! Reads and stages the record of a Compose project.
//!
//! The previous release kept three documents for each project. They are read until one commit has
//! replaced them, and are written beside the record while an agent of that release is a member.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_core::fact::PROJECT_LEVEL;
use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::state::State;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use starling_api::file::project::ProjectRecord;
use starling_api::frameworks::document::{Collection, Document, Name};

use super::layouts::ProjectName;
use super::{Commit, Reader};
use crate::error::ServiceError;

const HOME: &str = "home/";
const STORAGE: &str = "storage/";
const PROFILES: &str = "";
const RELEASED: [&str; 3] = [HOME, STORAGE, PROFILES];

/// Whether every member reads the one record, and takes part in its order.
pub(crate) fn is_ordered(state: &State) -> bool {
    state.nodes().all(|(_, card)| card.level >= PROJECT_LEVEL)
}

/// The record in each version of its document.
fn versions(document: &Document) -> impl Iterator<Item = &Arc<ProjectRecord>> {
    document.rivals.iter().chain([document]).filter_map(Document::project)
}

impl ProjectName {
    pub(crate) fn of_document(name: &Name) -> Option<Self> {
        let project =
            name.name.rsplit('/').next().filter(|_| name.collection == Collection::Projects)?;
        Some(Self { namespace: name.namespace.clone(), name: project.to_owned() })
    }

    pub(crate) fn records(reader: Reader<'_>) -> impl Iterator<Item = (Self, Arc<ProjectRecord>)> {
        let documents = reader.documents.list(Collection::Projects, None);
        let names = documents.filter_map(|document| Self::of_document(&document.full_name()));
        BTreeSet::from_iter(names).into_iter().map(move |project| {
            let record = project.record(reader);
            (project, record)
        })
    }

    /// Those that are being updated under a guard, or rolled back with their data.
    pub(crate) fn in_cutover(reader: Reader<'_>) -> impl Iterator<Item = Self> {
        let all = Self::records(reader).filter(|(_, record)| record.history.cutover().is_some());
        all.map(|(project, _)| project)
    }

    fn document<'a>(&self, reader: Reader<'a>, prefix: &str) -> Option<&'a Arc<Document>> {
        let name =
            Name::new(Collection::Projects, &self.namespace, &format!("{prefix}{}", self.name));
        reader.documents.named(&name).next()
    }

    fn released<T: DeserializeOwned + Default>(&self, reader: Reader<'_>, prefix: &str) -> T {
        let document = self.document(reader, prefix);
        document.and_then(|document| T::deserialize(&document.value).ok()).unwrap_or_default()
    }

    /// A project that was never brought up has an empty one.
    pub(crate) fn record(&self, reader: Reader<'_>) -> Arc<ProjectRecord> {
        let document = self.document(reader, ProjectRecord::PREFIX);
        let own =
            document.and_then(|document| versions(document).max_by_key(|own| own.order.stamp));
        // A member may get the first part of a commit alone.
        let has_released = || RELEASED.iter().any(|prefix| self.document(reader, prefix).is_some());
        if let Some(own) = own.filter(|own| !own.is_shared || !has_released()) {
            return Arc::clone(own);
        }
        let (order, is_shared, history) =
            own.map(|own| (own.order, own.is_shared, own.history.clone())).unwrap_or_default();
        Arc::new(ProjectRecord {
            order,
            is_shared,
            history,
            storage: self.released(reader, STORAGE),
            profiles: self.released(reader, PROFILES),
            ..self.released(reader, HOME)
        })
    }

    /// The nodes that have written its documents last.
    pub(crate) fn authors(&self, reader: Reader<'_>) -> BTreeSet<NodeId> {
        let prefixes = RELEASED.into_iter().chain([ProjectRecord::PREFIX]);
        prefixes.filter_map(|prefix| self.document(reader, prefix)?.author).collect()
    }

    /// The records that were written concurrently with the one in effect.
    pub(crate) fn overruled(&self, reader: Reader<'_>) -> Vec<Arc<ProjectRecord>> {
        let document = self.document(reader, ProjectRecord::PREFIX);
        let mut all = Vec::from_iter(document.into_iter().flat_map(|own| versions(own)).cloned());
        all.sort_by_key(|record| record.order.stamp);
        all.pop();
        all
    }

    /// Whether its documents are not in the form that the members read.
    pub(crate) fn needs_migration(&self, reader: Reader<'_>) -> bool {
        let own = self.document(reader, ProjectRecord::PREFIX).is_some();
        match is_ordered(reader.core.state()) {
            true => RELEASED.iter().any(|prefix| self.document(reader, prefix).is_some()),
            false => own && !self.record(reader).is_shared,
        }
    }

    /// The object that has one chunk of a revision's content.
    pub(crate) fn chunk(&self, slot: u8, index: usize) -> ObjectName {
        ObjectName::new(Kind::Revision, &self.namespace, &format!("{}/{slot}/{index}", self.name))
    }

    /// Adds the record to a commit, unless a document has changed since this read.
    pub(crate) fn stage(
        &self,
        reader: Reader<'_>,
        record: &ProjectRecord,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let ProjectRecord { home, removed, data_paths, definitions, checkouts, hostnames, .. } =
            record;
        let home = json!({
            "home": home, "removed": removed, "data_paths": data_paths, "definitions": definitions,
            "checkouts": checkouts, "hostnames": hostnames,
        });
        let shared = |value: Value| record.is_shared.then_some(value);
        let own = [(ProjectRecord::PREFIX, Some(json!(record)))];
        let released = [
            (STORAGE, shared(json!(record.storage))),
            (PROFILES, shared(json!(record.profiles)).filter(|_| !record.profiles.is_empty())),
            (HOME, shared(home)),
        ];
        // What readers prefer comes first, for the members that get only a part.
        let mut all = Vec::from_iter(own.into_iter().chain(released));
        all.rotate_left(record.is_shared.into());
        for (prefix, value) in all {
            let key =
                ObjectName::new(Kind::Project, &self.namespace, &format!("{prefix}{}", self.name));
            match (self.document(reader, prefix), &value) {
                (Some(old), new) if old.has_conflict || new.as_ref() != Some(&old.value) => {
                    commit.replace(old, new.as_ref())?
                }
                (None, Some(new)) => commit.create(key, new)?,
                _ => {}
            }
        }
        Ok(())
    }
}
