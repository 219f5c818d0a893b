//! The decoded documents, by key, by name and by id. Each version is decoded once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::object::{Object, ObjectId};
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use gossip_core::state::State;
use starling_api::frameworks::document::{Collection, Document, KINDS, Name};

#[derive(Debug, Default)]
pub(crate) struct Documents {
    /// Each with the versions that it was decoded from.
    all: BTreeMap<ObjectId, (Vec<Generation>, Arc<Document>)>,
    names: Index<Name>,
    ids: Index<String>,
}

type Index<K> = BTreeMap<K, BTreeSet<ObjectId>>;

fn remove<K: Ord>(index: &mut Index<K>, key: &K, id: &ObjectId) {
    if index.get_mut(key).is_some_and(|all| all.remove(id) && all.is_empty()) {
        index.remove(key);
    }
}

impl Documents {
    pub(super) fn of(state: &State) -> Self {
        let mut documents = Self::default();
        for object in KINDS.into_iter().flat_map(|kind| state.objects_of(kind)) {
            if let Some((_, body)) = object.current() {
                documents.update(body.object.id(), object);
            }
        }
        documents
    }

    /// Returns the old and the new document, if they differ.
    pub(super) fn update(&mut self, id: ObjectId, object: &Object) -> [Option<Arc<Document>>; 2] {
        let heads: Vec<_> = object.heads().map(|(version, _)| version).collect();
        // Between a change and its body the object has no version. The last one stays in effect.
        if heads.is_empty() || self.all.get(&id).is_some_and(|(known, _)| *known == heads) {
            return [None, None];
        }
        let old = self.all.remove(&id).map(|(_, old)| old);
        if let Some(old) = &old {
            remove(&mut self.names, &old.full_name(), &id);
            remove(&mut self.ids, &old.id().to_owned(), &id);
        }
        let new = Document::of(object).map(Arc::new);
        if let Some(new) = &new {
            self.names.entry(new.full_name()).or_default().insert(id);
            if !new.id().is_empty() {
                self.ids.entry(new.id().to_owned()).or_default().insert(id);
            }
            self.all.insert(id, (heads, Arc::clone(new)));
        }
        [old, new]
    }

    fn resolve<'a>(
        &'a self,
        ids: &'a BTreeSet<ObjectId>,
    ) -> impl Iterator<Item = &'a Arc<Document>> {
        ids.iter().filter_map(|id| Some(&self.all.get(id)?.1))
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Arc<Document>> {
        self.resolve(self.ids.get(id)?).next()
    }

    pub(crate) fn of_object(&self, id: &ObjectId) -> Option<&Arc<Document>> {
        self.all.get(id).map(|(_, document)| document)
    }

    pub(crate) fn with_id_prefix(&self, prefix: &str) -> impl Iterator<Item = &Arc<Document>> {
        let ids =
            self.ids.range(prefix.to_owned()..).take_while(move |(id, _)| id.starts_with(prefix));
        ids.flat_map(|(_, ids)| self.resolve(ids))
    }

    /// The container or Kubernetes object that a job belongs to.
    pub(crate) fn owner_of(&self, job: &JobSpec) -> Option<&Arc<Document>> {
        self.get(job.document_id()?).filter(|owner| owner.namespace == job.namespace)
    }

    /// There are several only if they were created concurrently on different nodes.
    pub(crate) fn named(&self, name: &Name) -> impl Iterator<Item = &Arc<Document>> + use<'_> {
        self.names.get(name).into_iter().flat_map(|ids| self.resolve(ids))
    }

    /// A collection in one namespace, or in all.
    pub(crate) fn list(
        &self,
        collection: Collection,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &Arc<Document>> {
        let from = self.names.range(Name::new(collection, namespace.unwrap_or_default(), "")..);
        let is_inside = move |name: &Name| {
            name.collection == collection && namespace.is_none_or(|only| name.namespace == only)
        };
        from.take_while(move |(name, _)| is_inside(name)).flat_map(|(_, ids)| self.resolve(ids))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Document>> {
        self.all.values().map(|(_, document)| document)
    }
}
