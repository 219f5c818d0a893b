//! Running containers whose networks were changed by `docker network connect` or `disconnect`.

use std::collections::BTreeMap;

use gossip_core::container::Networking;
use gossip_core::id::JobId;
use gossip_core::overlay::NetworkSettings;
use runtime::TaskId;
use starling_api::frameworks::document::{Collection, Content};
use starling_core::Core;

use crate::host::launch::naming;
use crate::store::Reader;

/// What replaces the `networking` of these jobs. None for one that has left all networks.
pub(super) struct Attachments(BTreeMap<JobId, Option<Networking>>);

impl Attachments {
    pub(super) fn of(reader: Reader<'_>) -> Self {
        let all = reader.documents.list(Collection::Attachments, None).filter_map(|document| {
            let Content::Attachment(attachment) = &document.content else { return None };
            let (_, spec) = reader.core.state().spec_of(&attachment.job)?;
            (spec.namespace == document.namespace)
                .then(|| (attachment.job, attachment.networking.clone()))
        });
        Self(all.collect())
    }

    /// The networking that is in effect for a job whose spec has `own`.
    pub(super) fn apply<'a>(&'a self, job: &JobId, own: &'a Networking) -> Option<&'a Networking> {
        self.0.get(job).map_or(Some(own), Option::as_ref)
    }

    /// Their tasks on this node, and whether each may reach what is outside the cluster network.
    pub(super) fn outside_access(&self, core: &Core) -> Vec<(TaskId, bool)> {
        let own = core.allocations().values().filter_map(|it| {
            let networking = self.0.get(&it.id.slot.job)?;
            let namespace = &core.state().spec_of(&it.id.slot.job)?.1.namespace;
            let is_allowed =
                networking.as_ref().is_some_and(|it| !lacks_bridge_route(core, it, namespace));
            Some((naming::task_id(&it.id, it.restarts)?, is_allowed))
        });
        own.collect()
    }
}

fn are_all(
    core: &Core,
    own: &Networking,
    namespace: &str,
    test: fn(NetworkSettings) -> bool,
) -> bool {
    own.networks_in(namespace).iter().all(|name| core.state().value(name).is_some_and(test))
}

/// Whether all of these networks are internal.
pub(super) fn is_internal(core: &Core, networking: &Networking, namespace: &str) -> bool {
    are_all(core, networking, namespace, |settings| settings.internal)
}

/// Whether none of these networks leads outside through the node. A LAN has its own gateway.
pub(super) fn lacks_bridge_route(core: &Core, networking: &Networking, namespace: &str) -> bool {
    are_all(core, networking, namespace, |settings| settings.internal || settings.lan.is_some())
}
