//! In-memory indexes: jobs by name, spec, owner and project, and objects by kind and namespace.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{ContentHash, JobId};
use crate::object::{Kind, ObjectId, ObjectName};
use crate::spec::JobSpec;

/// Follows from the jobs, specs and objects that are known, and from nothing else.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index {
    /// The jobs that are to run a spec, whether it is known or not.
    jobs: BTreeMap<ContentHash, BTreeSet<JobId>>,
    /// The specs of a name, in whatever namespace.
    specs: BTreeMap<String, BTreeSet<ContentHash>>,
    /// The specs of each [`JobSpec::document_id`].
    owned: BTreeMap<String, BTreeSet<ContentHash>>,
    /// The specs of the projects of a name, in whatever namespace.
    projects: BTreeMap<String, BTreeSet<ContentHash>>,
    /// By kind, then by namespace. Deleted objects stay.
    objects: BTreeMap<String, BTreeMap<String, BTreeSet<ObjectId>>>,
}

fn remove<K: Ord, V: Ord>(from: &mut BTreeMap<K, BTreeSet<V>>, key: K, value: &V) {
    if let Some(all) = from.get_mut(&key)
        && all.remove(value)
        && all.is_empty()
    {
        from.remove(&key);
    }
}

impl Index {
    /// `job` is to run another spec than before.
    pub(crate) fn runs(
        &mut self,
        job: JobId,
        before: Option<ContentHash>,
        now: Option<ContentHash>,
    ) {
        if before == now {
            return;
        }
        if let Some(before) = before {
            remove(&mut self.jobs, before, &job);
        }
        if let Some(now) = now {
            self.jobs.entry(now).or_default().insert(job);
        }
    }

    /// A spec is known.
    pub(crate) fn knows(&mut self, spec: &JobSpec, hash: ContentHash) {
        self.specs.entry(spec.name.clone()).or_default().insert(hash);
        if let Some(id) = spec.document_id() {
            self.owned.entry(id.to_owned()).or_default().insert(hash);
        }
        if let Some(project) = spec.project() {
            self.projects.entry(project.to_owned()).or_default().insert(hash);
        }
    }

    /// It is not any more.
    pub(crate) fn forgets(&mut self, spec: &JobSpec, hash: &ContentHash) {
        remove(&mut self.specs, spec.name.clone(), hash);
        if let Some(id) = spec.document_id() {
            remove(&mut self.owned, id.to_owned(), hash);
        }
        if let Some(project) = spec.project() {
            remove(&mut self.projects, project.to_owned(), hash);
        }
    }

    pub(crate) fn add_object(&mut self, name: &ObjectName, id: ObjectId) {
        let of_kind = self.objects.entry(name.kind.clone()).or_default();
        of_kind.entry(name.namespace.clone()).or_default().insert(id);
    }

    /// In the order of their namespaces.
    pub(crate) fn objects(&self, kind: Kind) -> impl Iterator<Item = &ObjectId> {
        self.objects.get(kind.as_str()).into_iter().flat_map(BTreeMap::values).flatten()
    }

    pub(crate) fn owned_by(&self, id: &str) -> impl Iterator<Item = &JobId> + use<'_> {
        self.owned.get(id).into_iter().flatten().flat_map(|spec| self.of_spec(spec))
    }

    pub(crate) fn of_project(&self, name: &str) -> impl Iterator<Item = &JobId> + use<'_> {
        self.projects.get(name).into_iter().flatten().flat_map(|spec| self.of_spec(spec))
    }

    pub(crate) fn of_spec(&self, spec: &ContentHash) -> impl Iterator<Item = &JobId> {
        self.jobs.get(spec).into_iter().flatten()
    }

    pub(crate) fn named(&self, name: &str) -> impl Iterator<Item = &JobId> {
        self.specs.get(name).into_iter().flatten().flat_map(|spec| self.of_spec(spec))
    }
}
