//! Creates and deletes the pods of StatefulSets, and creates their claims.
//!
//! The node that accepts a StatefulSet creates its claims first. Both sides of a partition may
//! create its pods, but they then use the same volumes.

use std::collections::BTreeSet;

use gossip_core::container::Pull;
use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::Ack;
use starling_api::frameworks::document::{Collection, Name};
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::notes::{Author, Notes};
use starling_api::frameworks::kubernetes::stateful::{self, Action, Members, REVISION_ID_LABEL};
use starling_api::frameworks::kubernetes::workloads::translate;
use starling_api::frameworks::kubernetes::{Resource, is_terminating, items, meta, status};

use super::read::Scope;
use super::write::Write;
use super::{DeleteOptions, Kubernetes, Target, WriteMode};
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};
use crate::images::manage;
use crate::store::{Commit, Reader};

/// Checks a StatefulSet that is being written, and creates its claims. Returns warnings.
pub(super) async fn prepare(
    write: Write<'_>,
    set: &Value,
    old: Option<&Value>,
) -> Result<BTreeSet<String>, ServiceError> {
    let ordinals = stateful::ordinals(set);
    let is_new = old.is_none_or(|old| old["spec"]["template"] != set["spec"]["template"]);
    let dry_run = Write { mode: WriteMode::DryRun, ..write };
    let mut warnings = check_template(if is_new { write } else { dry_run }, set).await?;
    // The last one has the longest names.
    warnings.extend(create_claims(dry_run, set, ordinals.end.saturating_sub(1)).await?);
    for ordinal in ordinals.filter(|_| write.mode != WriteMode::DryRun) {
        create_claims(write, set, ordinal).await?;
    }
    Ok(warnings)
}

/// Fails if its pods would be refused. Unless it is a dry run, that includes a missing image.
async fn check_template(
    Write { kubernetes, principal, mode, .. }: Write<'_>,
    set: &Value,
) -> Result<BTreeSet<String>, ServiceError> {
    let (claims, stored) = (
        Vec::from_iter(stateful::claims(set, stateful::ordinals(set).start)),
        kubernetes.dependencies(meta(set, "namespace")).await?,
    );
    let others = Vec::from_iter(claims.iter().chain(stored.iter().map(|document| &document.value)));
    let mut job = translate(Resource::StatefulSet, set, &others)
        .map_err(|bad| Bad::Invalid(format!("spec.template.{bad}")))?;
    kubernetes.agent.check_job(principal, &mut job.spec).await?;
    crate::error::validation::check(&job.spec)?;
    if mode != WriteMode::DryRun {
        crate::error::validation::check_values(&job.spec)?;
        reuse_images(kubernetes, principal, &mut job.spec).await?;
        manage::pin(&kubernetes.images, principal, &mut job.spec).await?;
    }
    let waits = job.missing.map(|what| format!("its pods wait to start: {what}"));
    Ok(job.warnings.iter().map(|warning| format!("spec.template.{warning}")).chain(waits).collect())
}

/// Gives a StatefulSet's new pod the images of another pod of its revision, unless it always pulls.
pub(super) async fn reuse_images(
    kubernetes: &Kubernetes,
    principal: &Principal,
    spec: &mut JobSpec,
) -> Result<(), ServiceError> {
    let Some(revision) = spec.labels.get(REVISION_ID_LABEL).cloned() else { return Ok(()) };
    let namespace = spec.namespace.clone();
    let find = move |reader: Reader<'_>| {
        let state = reader.core.state();
        let siblings = state.jobs().filter_map(|(job, intent)| {
            let (_, other) = state.spec_of(job)?;
            (other.namespace == namespace && other.labels.get(REVISION_ID_LABEL) == Some(&revision))
                .then_some((intent, other))
        });
        siblings
            .max_by_key(|(intent, _)| (!intent.removed, intent.submitted))
            .map(|(intent, other)| (intent.removed, other.clone()))
    };
    let Some((is_deleted, sibling)) = kubernetes.agent.store.read(find).await? else {
        return Ok(());
    };
    // The images of a deleted pod may have been pruned, so they are only a fallback.
    if is_deleted && manage::pin(&kubernetes.images, principal, spec).await.is_ok() {
        return Ok(());
    }
    for (task, other) in spec.tasks_mut().zip(sibling.groups.iter().flat_map(|group| &group.tasks))
    {
        if let Some((image, pinned)) = task.run.image_mut().zip(other.run.image())
            && image.name == pinned.name
            && matches!(image.pull, Pull::Missing | Pull::Never)
        {
            image.clone_from(pinned);
        }
    }
    Ok(())
}

async fn create_claims(
    write: Write<'_>,
    set: &Value,
    ordinal: u64,
) -> Result<Vec<String>, ServiceError> {
    let mut warnings = Vec::new();
    for claim in Vec::from_iter(stateful::claims(set, ordinal)) {
        let target = Target::new(Resource::Claim, write.target.namespace, meta(&claim, "name"));
        let name =
            Name::new(Collection::Kubernetes(Resource::Claim), target.namespace, target.name);
        if write
            .kubernetes
            .agent
            .store
            .read(move |reader| reader.documents.named(&name).next().is_none())
            .await?
        {
            let written = Write { target, ..write }.run(Box::new(|_| Ok(claim.clone()))).await;
            let written = written.map_err(|error| {
                let error = error.told(|what| format!("claim {}: {what}", target.name));
                // `kubectl scale` retries a conflict without end.
                if error.kind() == ErrorKind::Conflict {
                    Bad::Invalid(error.one_line()).into()
                } else {
                    error
                }
            })?;
            warnings.extend(
                written
                    .warnings
                    .iter()
                    .map(|warning| format!("spec.volumeClaimTemplates: {warning}")),
            );
        }
    }
    Ok(warnings)
}

/// Where a new replicated claim begins: on this node, or on the next ones for later ordinals.
pub(super) async fn home_of_claim(agent: &Agent, name: &str) -> Result<NodeId, ServiceError> {
    let ordinal =
        name.rsplit_once('-').and_then(|(_, ordinal)| ordinal.parse::<u8>().ok()).unwrap_or(0);
    let choose = move |Reader { core, .. }: Reader<'_>| {
        let others = core.state().nodes().filter(|(node, card)| {
            **node != core.me()
                && card.mirror_port.is_some()
                && !card.witness
                && !card.cordoned
                && !core.is_lost(node)
        });
        let all = Vec::from_iter([core.me()].into_iter().chain(others.map(|(node, _)| *node)));
        all[usize::from(ordinal) % all.len()]
    };
    Ok(agent.store.read(choose).await?)
}

/// Takes the next step. Returns whether one may become due without a change of a document.
pub(super) async fn advance(kubernetes: &Kubernetes, name: Name) -> Result<bool, ServiceError> {
    let (_alone, own) = (kubernetes.manifests.lock().await, kubernetes.agent.own_principal());
    let target = Target::new(Resource::StatefulSet, &name.namespace, &name.name);
    let snapshot = kubernetes.snapshot(&own, target.resource, Scope::of(target)).await?;
    let Some(set) = target
        .document(&snapshot)
        .map(|document| &document.value)
        .filter(|set| !Notes::is_orphaned(set))
    else {
        return Ok(false);
    };
    let pods = snapshot.list(Resource::Pod);
    let members = Members::of(set, &pods, snapshot.now);
    let principal = &match Notes::of(set).author {
        Author::Admin => own,
        author => {
            Principal::deployer(&own.name, (author == Author::Confined).then_some(target.namespace))
        }
    };
    let (write, mut result) =
        (Write { kubernetes, principal, target, mode: WriteMode::Edit, manager: None }, Ok(()));
    for action in members.plan() {
        result = result.and(perform(write, set, action).await);
    }
    let failure = result.err().map(ServiceError::one_line);
    report(kubernetes, set, failure.as_deref()).await?;
    failure.map_or(Ok(members.is_maturing()), |why| Err(Bad::Invalid(why).into()))
}

async fn perform(write: Write<'_>, set: &Value, action: Action) -> Result<(), ServiceError> {
    let Write { kubernetes, principal, target: Target { namespace, .. }, .. } = write;
    match action {
        Action::Adopt { name, owner } => {
            let target = Target::new(Resource::Pod, namespace, &name);
            Write { target, ..write }
                .amend(|pod| {
                    let owners = &mut pod["metadata"]["ownerReferences"];
                    *owners = items(owners).cloned().chain([owner]).collect();
                })
                .await
                .map(drop)
        }
        Action::Delete { name, is_update } => {
            // A pod that works is not given up for one that would be refused.
            if is_update {
                check_template(write, set).await?;
            }
            kubernetes
                .delete_object(
                    principal,
                    Target::new(Resource::Pod, namespace, &name),
                    DeleteOptions::default(),
                )
                .await
                .map(drop)
        }
        Action::Create { ordinal, pod } => {
            let others = kubernetes.dependencies(namespace).await?;
            let is_leaving = |claim: &Value| {
                others
                    .iter()
                    .any(|other| other.name == meta(claim, "name") && is_terminating(&other.value))
            };
            if let Some(claim) = stateful::claims(set, ordinal).find(is_leaving) {
                let name = meta(&claim, "name");
                let why = format!("the claim {name} is being deleted; see `starling volume ls`");
                return Err(Bad::Invalid(why).into());
            }
            create_claims(write, set, ordinal).await?;
            let target = Target::new(Resource::Pod, namespace, meta(&pod, "name"));
            let taken =
                || Bad::Invalid(format!("another pod is named {}; delete it", target.name)).into();
            Write { target, ..write }
                .run(Box::new(|old| old.map_or_else(|| Ok(pod.clone()), |_| Err(taken()))))
                .await
                .map(drop)
        }
    }
}

/// Stores a failure as an Event, so that every node shows it, or deletes that Event.
async fn report(
    Kubernetes { agent, .. }: &Kubernetes,
    set: &Value,
    failure: Option<&str>,
) -> Result<(), ServiceError> {
    let event = status::event(set, "FailedCreate", &Value::Null, failure.unwrap_or_default());
    let (uid, mut commit) = (meta(&event, "uid").to_owned(), Commit::default());
    match (agent.store.read(move |reader| reader.documents.get(&uid).cloned()).await?, failure) {
        (Some(stored), None) => commit.replace(&stored, None)?,
        (Some(stored), Some(_)) if stored.value != event => {
            commit.replace(&stored, Some(&event))?
        }
        (None, Some(_)) => commit.create(
            ObjectName::new(
                Kind::Kubernetes,
                meta(set, "namespace"),
                &format!("events/{}", meta(&event, "name")),
            ),
            &event,
        )?,
        _ => return Ok(()),
    }
    agent.commit(&agent.own_principal(), commit, Ack::Local).await.map(drop)
}
