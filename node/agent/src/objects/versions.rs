//! Chooses which versions of its secrets and configs a service's spec names.

use gossip_core::id::JobId;
use gossip_core::spec::{JobSpec, PROJECT_LABEL};
use starling_core::Core;

use crate::agent::Agent;
use crate::error::ServiceError;

/// Ties a new service to the current values of its secrets and configs.
pub(crate) async fn pin(agent: &Agent, mut spec: JobSpec) -> Result<JobSpec, ServiceError> {
    if spec.object_refs().next().is_none() {
        return Ok(spec);
    }
    let pin = move |core: &Core, _| {
        core.state().pin_versions(&mut spec);
        spec
    };
    Ok(agent.store.look(pin).await?)
}

/// A rollback keeps the values of its target, and an update that replaces no replica keeps those
/// of `old`. Any other update, and a file that is applied again, gets the current ones.
pub(crate) async fn pin_update(
    agent: &Agent,
    (job, old): (JobId, &JobSpec),
    mut spec: JobSpec,
) -> Result<JobSpec, ServiceError> {
    if spec.object_refs().next().is_none() {
        return Ok(spec);
    }
    let target = agent.store.look(move |core, _| core.before(&job)).await?;
    let is_restart = spec.update.anew != old.update.anew;
    // A file names no versions either, so only a marked spec returns to a target without them.
    let is_explicit =
        spec.update.went_back.is_some() || spec.object_refs().any(|used| used.version.is_some());
    if is_explicit && !is_restart && target.is_some_and(|target| spec.runs_like(&target)) {
        return Ok(spec);
    }
    // Kubernetes and Swarm clients scale by sending the whole object. Compose sends the whole file.
    let is_scaled = spec.groups.iter().zip(&old.groups).any(|(new, old)| new.count != old.count)
        && !spec.labels.contains_key(PROJECT_LABEL);
    let is_reapplied =
        !is_explicit && !is_scaled && old.object_refs().any(|used| used.version.is_some());
    spec.set_versions(|name| old.version_of(name));
    if spec.runs_like(old) && !is_restart && !is_reapplied {
        Ok(spec)
    } else {
        pin(agent, spec).await
    }
}
