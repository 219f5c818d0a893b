//! Shows the revisions of a workload as ReplicaSets or ControllerRevisions.

use serde_json::{Value, json};

use super::{child, is_ready};
use crate::frameworks::kubernetes::notes::{CHANGE_CAUSE, Notes, REVISION, Revision};
use crate::frameworks::kubernetes::{labels, meta, uid_of};

pub(super) const HASH_LABEL: &str = "pod-template-hash";

/// The object of a revision, with only what identifies it.
pub(super) fn identity(owner: &Value, hash: &str) -> Value {
    let (name, uid) = (
        format!("{}-{hash}", meta(owner, "name")),
        uid_of(&format!("{} {hash}", meta(owner, "uid"))),
    );
    let kind = if owner["kind"] == "Deployment" { "ReplicaSet" } else { "ControllerRevision" };
    json!({ "apiVersion": "apps/v1", "kind": kind, "metadata": child(owner, &name, &uid, None) })
}

fn object(owner: &Value, revision: &Revision, rest: &Value) -> Value {
    let mut object = identity(owner, &revision.hash);
    let metadata = json!({
        "generation": 1,
        "labels": labels(&revision.template),
        "annotations": { REVISION: revision.number.to_string(), CHANGE_CAUSE: revision.cause },
    });
    json_patch::merge(&mut object["metadata"], &metadata);
    if let Some(created) = revision.created {
        object["metadata"]["creationTimestamp"] = crate::times::timestamp(created).into();
    }
    json_patch::merge(&mut object, rest);
    object
}

pub(super) fn replica_sets(deployment: &Value, pods: &[Value]) -> Vec<Value> {
    let one = |(age, mut revision): (usize, Revision)| {
        let own: Vec<_> = pods
            .iter()
            .filter(|pod| pod["metadata"]["labels"][HASH_LABEL] == revision.hash)
            .collect();
        let ready = own.iter().filter(|pod| is_ready(pod)).count();
        let (label, mut selector) =
            (json!({ HASH_LABEL: revision.hash }), deployment["spec"]["selector"].clone());
        json_patch::merge(&mut selector, &json!({ "matchLabels": label }));
        json_patch::merge(&mut revision.template, &json!({ "metadata": { "labels": label } }));
        let wanted =
            if age == 0 { deployment["spec"]["replicas"].clone() } else { own.len().into() };
        let rest = json!({
            "spec": { "replicas": wanted, "selector": selector, "template": revision.template },
            "status": {
                "observedGeneration": 1,
                "replicas": own.len(),
                "fullyLabeledReplicas": own.len(),
                "readyReplicas": ready,
                "availableReplicas": ready,
            },
        });
        object(deployment, &revision, &rest)
    };
    Notes::revisions(deployment).into_iter().rev().enumerate().map(one).collect()
}

/// `kubectl rollout undo` sends the `data` of one as a patch.
pub(super) fn controller_revisions(owner: &Value) -> Vec<Value> {
    let one = |mut revision: Revision| {
        json_patch::merge(&mut revision.template, &json!({ "$patch": "replace" }));
        let data = json!({ "spec": { "template": revision.template } });
        object(owner, &revision, &json!({ "revision": revision.number, "data": data }))
    };
    Notes::revisions(owner).into_iter().map(one).collect()
}
