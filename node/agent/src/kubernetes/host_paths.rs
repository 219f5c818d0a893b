//! Finds the node that a workload's `hostPath` volumes refer to.
//!
//! Any node may submit the job of a StatefulSet's pod, or of an object that waited for another one.
//! Its paths still mean those of the node that accepted the object.

use gossip_core::id::NodeId;
use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::frameworks::kubernetes::notes::Notes;
use starling_api::frameworks::kubernetes::{meta, stateful};

use crate::agent::Agent;
use crate::error::ServiceError;
use crate::store::Reader;

/// Sets the source node of an object's new job.
pub(super) async fn set_source_node(
    agent: &Agent,
    object: &Value,
    spec: &mut JobSpec,
) -> Result<(), ServiceError> {
    if !spec.groups.iter().any(|group| spec.needs_source_node(group)) {
        return Ok(());
    }
    let set = stateful::owner_of(object).and_then(|owner| owner["uid"].as_str());
    let own = Notes::of(object).source_node.filter(|_| set.is_none());
    let (uid, job) = (set.unwrap_or(meta(object, "uid")).to_owned(), spec.clone());
    let find = move |reader: Reader<'_>| {
        let document = reader.documents.get(&uid)?;
        let noted = Notes::of(&document.value).source_node;
        noted.or_else(|| predecessor_node(reader, &job)).or(document.author)
    };
    let node = own.or(agent.store.read(find).await?);
    spec.groups.iter_mut().for_each(|group| group.source_node = node);
    Ok(())
}

/// Where the last pod of this name ran, for an object that an older agent accepted.
fn predecessor_node(Reader { core, .. }: Reader<'_>, spec: &JobSpec) -> Option<NodeId> {
    let namesakes = core.state().jobs().filter_map(|(job, intent)| {
        let (_, old) = core.state().spec_of(job)?;
        let is_namesake = old.name == spec.name && old.namespace == spec.namespace;
        let group = old.groups.first().filter(|group| is_namesake && group.has_host_paths())?;
        Some((intent.submitted, core.used_nodes(*job, group).pop_first().or(group.source_node)?))
    });
    namesakes.max().map(|(_, node)| node)
}
