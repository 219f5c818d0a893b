//! The changes that follow from time or from other objects: the pods of StatefulSets, the deadlines
//! and lifetimes of Jobs, the deletion of claims, and late bindings to classes and volumes.
//!
//! One reachable node does this for each namespace. It works from the state alone, so another can
//! take over. No running pod depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, ObjectName};
use starling_api::Ack;
use starling_api::frameworks::document::{Collection, Document, Name};
use starling_api::frameworks::kubernetes::stateful::owner_of;
use starling_api::frameworks::kubernetes::{Resource, is_terminating, status};
use starling_core::effect::JobEdit;
use starling_core::view::JobState;
use tokio::time::{Instant, sleep, timeout_at};

use super::read::documents;
use super::write::Write;
use super::{Kubernetes, Target, WriteMode, classes, stateful};
use crate::error::{Gone, ServiceError};
use crate::store::{Changes, Commit, Interest, Reader};

/// After a start, or when a member returns, this node may have an old state for this long.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The least time between two passes.
const PAUSE: Duration = Duration::from_millis(100);

/// How often something is checked that changes without a document.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CLAIM_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The node that writes a class or a volume binds what it knows of. A second write would conflict.
const BIND_AFTER_MS: u64 = 30_000;

/// Clocks may be set, so no wait is longer.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// What is due in one namespace.
#[derive(Default)]
struct Work {
    sets: Vec<Name>,
    claims: Vec<Arc<Document>>,
    unbound: Vec<(Resource, String)>,
    /// Expired Jobs, and pods whose StatefulSet is gone.
    garbage: Vec<Arc<Document>>,
    expired_runs: Vec<JobId>,
    overdue: Vec<JobId>,
    /// Until more is due.
    waits: Vec<Duration>,
}

impl Work {
    fn of(reader: Reader<'_>, namespace: &str) -> Self {
        let mut work = Self::default();
        if !reader.leads(namespace) {
            return work;
        }
        for document in documents(
            reader,
            [
                Resource::Claim,
                Resource::Ingress,
                Resource::StatefulSet,
                Resource::Pod,
                Resource::Job,
                Resource::CronJob,
            ],
            Some(namespace),
        ) {
            match document.resource() {
                Some(Resource::Claim) if is_terminating(&document.value) => {
                    work.claims.push(document)
                }
                Some(resource @ (Resource::Claim | Resource::Ingress))
                    if classes::is_unbound(reader, &document) =>
                {
                    let shared = documents(
                        reader,
                        [
                            Resource::PersistentVolume,
                            Resource::StorageClass,
                            Resource::IngressClass,
                        ],
                        None,
                    );
                    let due =
                        shared.iter().map(|other| WallTime(other.updated.0 + BIND_AFTER_MS)).max();
                    if work.is_due(reader.now.wall, due) {
                        work.unbound.push((resource, document.name.clone()));
                    }
                }
                Some(Resource::StatefulSet) => work.sets.push(document.full_name()),
                Some(Resource::Pod) if is_orphan(reader, &document) => work.garbage.push(document),
                Some(Resource::Job | Resource::CronJob) => work.add_jobs(reader, &document),
                _ => {}
            }
        }
        work
    }

    fn is_due(&mut self, now: WallTime, at: Option<WallTime>) -> bool {
        self.waits.extend(at.filter(|at| *at > now).map(|at| Duration::from_millis(at.0 - now.0)));
        at.is_some_and(|at| at <= now)
    }

    fn add_jobs(&mut self, reader: Reader<'_>, owner: &Arc<Document>) {
        let (own, is_job) = (&owner.value["spec"], owner.resource() == Some(Resource::Job));
        let spec = if is_job { own } else { &own["jobTemplate"]["spec"] };
        let lifetime = spec["ttlSecondsAfterFinished"].as_u64();
        if is_job && lifetime.is_none() && spec["activeDeadlineSeconds"].is_null() {
            return;
        }
        let mut kept = BTreeMap::<_, u64>::new();
        for job in reader.owned_by(owner).iter().rev().filter(|job| job.spec.schedule.is_none()) {
            if job.view.state.is_live() {
                if self.is_due(reader.now.wall, status::deadline(spec, job)) {
                    self.overdue.push(job.last);
                }
                continue;
            }
            let ended =
                job.tasks.iter().map(|task| task.view.since).max().unwrap_or(job.view.submitted);
            let limit = if job.view.state == JobState::Succeeded {
                "successfulJobsHistoryLimit"
            } else {
                "failedJobsHistoryLimit"
            };
            let count = *kept.entry(limit).and_modify(|count| *count += 1).or_insert(1);
            let is_expired = self.is_due(
                reader.now.wall,
                lifetime.map(|seconds| WallTime(ended.0 + seconds * 1000)),
            );
            // A schedule would repeat its latest run once that is forgotten.
            let is_latest = !is_job && kept.values().sum::<u64>() == 1;
            if is_expired && is_job {
                self.garbage.push(owner.clone());
            } else if !is_latest
                && (is_expired || own[limit].as_u64().is_some_and(|most| count > most))
            {
                self.expired_runs.push(job.last);
            }
        }
    }
}

/// Whether its StatefulSet was deleted or replaced, or another pod has won its name.
fn is_orphan(reader: Reader<'_>, pod: &Document) -> bool {
    let Some((uid, name)) =
        owner_of(&pod.value).and_then(|owner| owner["uid"].as_str().zip(owner["name"].as_str()))
    else {
        return false;
    };
    // One that is unknown may not have been replicated yet.
    let set = reader.core.state().object(
        &ObjectName::new(Kind::Kubernetes, &pod.namespace, &format!("statefulsets/{name}")).id(),
    );
    (set.is_some_and(|set| !set.is_incomplete()) && reader.documents.get(uid).is_none())
        || reader
            .documents
            .named(&pod.full_name())
            .any(|other| (other.updated, &other.key) > (pod.updated, &pod.key))
}

pub(super) async fn run(kubernetes: Kubernetes) -> Result<(), Gone> {
    let store = &kubernetes.agent.store;
    let (mut watch, mut due) =
        (store.watch(Interest::Everything), BTreeMap::<String, Instant>::new());
    let mut changes = Changes { has_lagged: true, ..Changes::default() };
    let mut absent: BTreeSet<_> = store
        .look(|core, _| {
            core.state().nodes().map(|(node, _)| *node).filter(|node| *node != core.me()).collect()
        })
        .await?;
    loop {
        let is_ours = |collection| matches!(collection, Collection::Kubernetes(_));
        let mut changed: BTreeSet<_> = changes
            .documents
            .into_iter()
            .filter(|(name, _)| is_ours(name.collection))
            .map(|(name, _)| name.namespace)
            .collect();
        // Classes and PersistentVolumes have no namespace, and concern all.
        if changes.has_lagged || changed.contains("") || !changes.nodes.is_empty() {
            let survey = move |Reader { core, documents, .. }: Reader<'_>| {
                let namespaces = documents
                    .iter()
                    .filter(|document| is_ours(document.collection))
                    .map(|document| &document.namespace);
                let lost: BTreeSet<_> = core
                    .state()
                    .nodes()
                    .map(|(node, _)| *node)
                    .filter(|node| core.is_lost(node))
                    .collect();
                (BTreeSet::from_iter(namespaces).into_iter().cloned().collect(), lost)
            };
            let before = absent;
            (changed, absent) = store.read(survey).await?;
            if !changed.is_empty() && !before.is_subset(&absent) {
                sleep(CATCH_UP).await;
            }
        }
        changed.extend(
            due.extract_if(.., |_, at| *at <= Instant::now()).map(|(namespace, _)| namespace),
        );
        for namespace in changed {
            let wanted = namespace.clone();
            let work = store.read(move |reader| Work::of(reader, &wanted)).await?;
            due.extend(
                perform(&kubernetes, &namespace, work)
                    .await
                    .map(|wait| (namespace, Instant::now() + wait.min(WAIT_MAX))),
            );
        }
        sleep(PAUSE).await;
        let next = due.values().min().copied().unwrap_or_else(|| Instant::now() + WAIT_MAX);
        changes = timeout_at(next, watch.next()).await.ok().transpose()?.unwrap_or_default();
    }
}

/// Returns how long it is until more may be due.
async fn perform(kubernetes: &Kubernetes, namespace: &str, mut work: Work) -> Option<Duration> {
    let (agent, own) = (&kubernetes.agent, kubernetes.agent.own_principal());
    let mut note = |polls: Result<bool, ServiceError>| match polls {
        Ok(polls) => work.waits.extend(polls.then_some(POLL_INTERVAL)),
        Err(error) if matches!(error.code(), "in_use" | "unconfirmed") => {
            work.waits.push(CLAIM_INTERVAL)
        }
        Err(error) => {
            tracing::warn!(
                namespace,
                error = error.one_line(),
                "cannot update a Kubernetes object"
            );
            work.waits.push(RETRY_AFTER);
        }
    };
    let mut commit = Commit::default();
    work.overdue
        .into_iter()
        .map(JobEdit::Stop)
        .chain(work.expired_runs.into_iter().map(JobEdit::Remove))
        .for_each(|edit| commit.edit(edit));
    if !commit.is_empty() {
        commit.operations.push(("expire_kubernetes", namespace.to_owned()));
        note(agent.commit(&own, commit, Ack::Local).await.map(|_| false));
    }
    for document in work.garbage {
        let (_alone, path) =
            (kubernetes.manifests.lock().await, format!("{namespace}/{}", document.name));
        note(kubernetes.delete_documents(&own, (vec![document], None), path).await.map(|_| false));
    }
    for claim in work.claims {
        let _alone = kubernetes.manifests.lock().await;
        note(kubernetes.free_claim(&own, claim.id()).await.map(|()| false));
    }
    for (resource, name) in work.unbound {
        let (_alone, target) =
            (kubernetes.manifests.lock().await, Target::new(resource, namespace, &name));
        let write =
            Write { kubernetes, principal: &own, target, mode: WriteMode::Edit, manager: None };
        note(write.amend(|_| ()).await.map(|_| false));
    }
    for set in work.sets {
        note(stateful::advance(kubernetes, set).await);
    }
    work.waits.into_iter().min()
}
