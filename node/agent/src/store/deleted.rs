//! Remembers the object of each deleted Kubernetes job until its pods have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::id::JobId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::UID_LABEL;
use gossip_core::state::State;
use starling_api::frameworks::document::Document;

use super::Documents;

/// Starts the name of a [`forced_deletion`].
pub(crate) const FORCED_PREFIX: &str = "forced-deletions/";

/// The object that exists if the pod with this placement is not awaited on an unreachable node.
pub(crate) fn forced_deletion(namespace: &str, placement: &str) -> ObjectName {
    ObjectName::new(Kind::Kubernetes, namespace, &format!("{FORCED_PREFIX}{placement}"))
}

#[derive(Debug, Default)]
pub(crate) struct DeletedWorkloads(BTreeMap<JobId, Arc<Document>>);

fn has_pods(state: &State, job: &JobId) -> bool {
    state.spec_of(job).is_some_and(|(_, spec)| {
        spec.labels.contains_key(UID_LABEL)
            && spec.groups.iter().any(|group| state.claims_in(*job, &group.name).next().is_some())
    })
}

impl DeletedWorkloads {
    pub(super) fn of(state: &State, documents: &Documents) -> Self {
        let mut all = Self::default();
        all.update(
            state,
            documents,
            state.all_claims().map(|(_, claim)| claim.slot.job).collect(),
            &[],
        );
        all
    }

    /// Takes the changed jobs and the former versions of changed documents. Returns the objects whose
    /// pods may have changed.
    pub(super) fn update(
        &mut self,
        state: &State,
        documents: &Documents,
        mut jobs: BTreeSet<JobId>,
        replaced: &[Arc<Document>],
    ) -> Vec<Arc<Document>> {
        let mut former = BTreeMap::new();
        for old in replaced
            .iter()
            .filter(|old| old.resource().is_some() && documents.get(old.id()).is_none())
        {
            former.extend(state.jobs_owned_by(old.id()).map(|job| (*job, old)));
        }
        jobs.extend(former.keys());
        let mut changed = Vec::new();
        for job in jobs {
            let known = self.0.remove(&job);
            changed.extend(known.clone());
            let Some((_, spec)) = state.spec_of(&job).filter(|_| has_pods(state, &job)) else {
                continue;
            };
            let is_removed = state.job(&job).is_some_and(|intent| intent.removed);
            let owner = match documents.owner_of(spec) {
                Some(present) => is_removed.then(|| present.clone()),
                // After a restart only the job is left.
                None => known
                    .or_else(|| {
                        former.remove(&job).filter(|old| old.namespace == spec.namespace).cloned()
                    })
                    .or_else(|| is_removed.then(|| Document::of_job(spec)).flatten().map(Arc::new)),
            };
            changed.extend(owner.clone());
            self.0.extend(owner.map(|owner| (job, owner)));
        }
        changed
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (JobId, &Arc<Document>)> {
        self.0.iter().map(|(job, owner)| (*job, owner))
    }
}
