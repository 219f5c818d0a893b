//! What `status` says about volumes.

use gossip_core::id::NodeId;
use gossip_core::spec::{DEFAULT_NAMESPACE, reference};
use starling_api::volumes::CopyRole;
use starling_core::Core;

use crate::access::Principal;

/// A copy that was removed, and whose data waits for members to confirm that.
pub(super) struct Retired {
    pub(super) name: (String, String),
    pub(super) holder: NodeId,
    pub(super) id: u64,
    pub(super) notice: String,
}

pub(super) fn retired(core: &Core) -> Vec<Retired> {
    let mut all = Vec::new();
    for (holder, card) in core.state().nodes() {
        for copy in card.volumes.values().filter(|copy| !copy.unconfirmed.is_empty()) {
            let namespace = copy.namespaces.first().map_or(DEFAULT_NAMESPACE, String::as_str);
            let awaited: Vec<_> =
                copy.unconfirmed.iter().map(|node| core.node_name(node)).collect();
            let (volume, awaited) = (reference(namespace, &copy.name), awaited.join(", "));
            let notice = format!(
                "the data of the removed volume {volume} stays on {} until {awaited} can confirm \
                 that it is unused; `starling volume rm --force {volume}` deletes it now",
                card.name
            );
            let name = (namespace.to_owned(), copy.name.clone());
            all.push(Retired { name, holder: *holder, id: copy.id, notice });
        }
    }
    all
}

pub(crate) fn warnings(core: &Core, caller: &Principal) -> Vec<String> {
    let (volumes, mut all) = (core.volume_views(), Vec::new());
    for volume in volumes.iter().filter(|volume| caller.sees(&volume.namespace)) {
        let missing = volume.copies.iter().filter(|copy| copy.state == CopyRole::Missing);
        all.extend(missing.filter_map(|copy| copy.error.clone()));
        all.extend(volume.replication.iter().flat_map(|replication| replication.problems.clone()));
        if volume.split {
            let needed = volume.copies.iter().filter(|copy| copy.is_needed());
            let nodes: Vec<_> = needed.map(|copy| copy.node.as_str()).collect();
            all.push(format!(
                "volume {0} is split: its copies on {1} hold different data; save each with \
                 `starling volume export {0} --node NODE`, stop its tasks, and delete all but one \
                 with `starling volume rm {0} --node NODE`",
                volume.reference(),
                nodes.join(", ")
            ));
        }
    }
    // The advice would delete a new volume of the same name.
    let is_reused = |(namespace, name): &(String, String)| {
        volumes.iter().any(|volume| volume.namespace == *namespace && volume.name == *name)
    };
    let visible = |copy: &Retired| caller.sees(&copy.name.0) && !is_reused(&copy.name);
    all.extend(retired(core).into_iter().filter(visible).map(|copy| copy.notice));
    all
}
