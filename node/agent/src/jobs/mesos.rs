//! Fits a Mesos task or a Marathon app to the cluster, whichever front end it came through.

use gossip_core::container::{DEFAULT_NETWORK, Networking};
use gossip_core::spec::{GroupSpec, JobSpec, Program};
use gossip_core::state::State;
use starling_api::frameworks::marathon;
use starling_core::Core;

use crate::agent::Agent;
use crate::error::ServiceError;

/// Returns notices for the user.
pub(crate) fn fit(state: &State, spec: &mut JobSpec) -> Vec<String> {
    let (namespace, mut notices) = (spec.namespace.clone(), Vec::new());
    for task in spec.tasks_mut().filter(|task| task.is_mesos_task()) {
        let Program::Container(container) = &mut task.run else { continue };
        // Definitions name the networks that came with their Mesos cluster, such as `dcos`.
        let is_missing = |name: &String| {
            name != DEFAULT_NETWORK
                && !name.contains('/')
                && state.version_of(&Networking::network(name, &namespace)).is_none()
        };
        let networks = &mut container.networking.networks;
        let missing: Vec<_> = networks.extract_if(.., is_missing).collect();
        if !missing.is_empty() {
            networks.extend((!networks.is_empty()).then(|| DEFAULT_NETWORK.to_owned()));
            notices.push(format!("networks: the default network stands in for {:.200}; `starling network create` makes one", missing.join(", ")));
        }
    }
    notices
}

/// The same for a job that is about to be stored. `old` is the version that it replaces.
pub(super) async fn stage(
    agent: &Agent,
    spec: &mut JobSpec,
    old: Option<&JobSpec>,
) -> Result<Vec<String>, ServiceError> {
    // A definition says how many replicas there are, and not which.
    for group in spec.groups.iter_mut().filter(|group| group.order.is_empty()) {
        let old = old
            .filter(|old| old.kind == spec.kind && !spec.global)
            .and_then(|old| old.group(&group.name));
        group.order = old.map(|old| old.order.clone()).unwrap_or_default();
    }
    if !spec.labels.contains_key(marathon::ID_LABEL)
        && !spec.groups.iter().any(GroupSpec::has_mesos_options)
    {
        return Ok(Vec::new());
    }
    let (mut copy, is_new) = (spec.clone(), old.is_none());
    let look = move |core: &Core, _| {
        let earlier = is_new.then(|| earlier_volumes(core.state(), &copy)).flatten();
        (fit(core.state(), &mut copy), earlier, copy)
    };
    let (notices, earlier, fitted) = agent.store.look(look).await?;
    *spec = fitted;
    Ok(marathon::warnings(spec).into_iter().chain(notices).chain(earlier).collect())
}

/// As in Marathon, an app that is created again has new persistent volumes.
fn earlier_volumes(state: &State, spec: &JobSpec) -> Option<String> {
    let has_data = |job: &&gossip_core::id::JobId| {
        state.job(job).is_some_and(|intent| intent.stopped && !intent.removed)
            && state.spec_of(job).is_some_and(|(_, old)| {
                old.namespace == spec.namespace && old.has_anonymous_volumes()
            })
    };
    let job = state
        .jobs_named(&spec.name)
        .filter(has_data)
        .max_by_key(|job| state.job(job).map(|intent| intent.submitted))?;
    Some(format!(
        "id: this app starts with empty volumes; for the earlier data, delete it and run `starling start {}`",
        job.short()
    ))
}
