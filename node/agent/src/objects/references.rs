//! Resolves the names of objects, and checks that those of a job exist.

use gossip_core::object::{Kind, ObjectName};
use gossip_core::object_ref::Retained;
use gossip_core::spec::JobSpec;
use starling_api::objects::parse_name;
use starling_api::types::Complaint;
use starling_core::Core;

use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};

pub(crate) fn permitted_name(
    principal: &Principal,
    kind: Kind,
    text: &str,
) -> Result<ObjectName, ServiceError> {
    let text = if kind == Kind::Registry { text.to_owned() } else { principal.qualify(text) };
    let name = parse_name(kind, &text).map_err(ServiceError::invalid)?;
    principal.check_namespace(&name.namespace).map(|()| name)
}

pub(crate) fn not_found(name: &ObjectName) -> ServiceError {
    let complaint = Complaint::new("no_such_object", format!("there is no {name}"))
        .hint(format!("`starling {} ls` lists those that exist", name.kind));
    ServiceError::new(ErrorKind::NotFound, complaint)
}

/// Refuses a job whose network was removed. Its tasks would start without that network's isolation.
pub(crate) async fn check_networks(agent: &Agent, spec: &JobSpec) -> Result<(), ServiceError> {
    let names = network_objects(spec).filter(|name| name.kind == Kind::Network.as_str());
    check_exist(agent, spec, names.collect()).await
}

/// Refuses a job that refers to a missing secret or config that is not about to be added.
pub(crate) async fn check_references(
    agent: &Agent,
    spec: &JobSpec,
    is_added: impl Fn(&ObjectName) -> bool,
) -> Result<(), ServiceError> {
    let names: Vec<_> =
        spec.objects().chain(network_objects(spec)).filter(|name| !is_added(name)).collect();
    // A suspended Marathon app may be defined before its secrets.
    let is_suspended = spec
        .groups
        .iter()
        .all(|group| group.count == 0 && group.tasks.iter().all(|task| task.marathon.is_some()));
    if is_suspended { Ok(()) } else { check_exist(agent, spec, names).await }
}

async fn check_exist(
    agent: &Agent,
    spec: &JobSpec,
    names: Vec<ObjectName>,
) -> Result<(), ServiceError> {
    if names.is_empty() {
        return Ok(());
    }
    let spec = spec.clone();
    let look = move |core: &Core, _| {
        let exists = |name: &ObjectName| core.state().version_of(name).is_some();
        let is_rollback = || {
            let mut targets =
                core.state().jobs_named(&spec.name).filter_map(|job| core.before(job));
            targets.any(|target| target.namespace == spec.namespace && target.runs_like(&spec))
        };
        // A task can read a retained secret or config, but would start without its network's settings.
        let returns = |name: &ObjectName| {
            name.kind != Kind::Network.as_str()
                && exists(&Retained::Removed.object(name))
                && is_rollback()
        };
        names.into_iter().find(|name| !exists(name) && !returns(name))
    };
    match agent.store.look(look).await? {
        Some(missing) => Err(ServiceError::invalid(not_found(&missing).complaint())),
        None => Ok(()),
    }
}

/// The networks of a job, and the secrets of its routes.
pub(super) fn network_objects(spec: &JobSpec) -> impl Iterator<Item = ObjectName> {
    spec.groups
        .iter()
        .filter_map(|it| it.networking())
        .flat_map(|it| it.objects_in(&spec.namespace))
}
