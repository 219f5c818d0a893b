//! Jobs by what they are called and by what they run, so that nobody has to look through all.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{ContentHash, JobId};

/// Follows from the jobs and specs that are known, and from nothing else.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index {
    /// The jobs that are to run a spec, whether it is known or not.
    jobs: BTreeMap<ContentHash, BTreeSet<JobId>>,
    /// The specs of a name, in whatever namespace.
    specs: BTreeMap<String, BTreeSet<ContentHash>>,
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

    /// A spec of this name is known.
    pub(crate) fn knows(&mut self, name: &str, spec: ContentHash) {
        self.specs.entry(name.to_owned()).or_default().insert(spec);
    }

    /// It is not any more.
    pub(crate) fn forgets(&mut self, name: &str, spec: &ContentHash) {
        remove(&mut self.specs, name.to_owned(), spec);
    }

    pub(crate) fn of_spec(&self, spec: &ContentHash) -> impl Iterator<Item = &JobId> {
        self.jobs.get(spec).into_iter().flatten()
    }

    pub(crate) fn named(&self, name: &str) -> impl Iterator<Item = &JobId> {
        self.specs.get(name).into_iter().flatten().flat_map(|spec| self.of_spec(spec))
    }
}
