//! The objects that exist without being stored.

use serde_json::{Value, json};

use super::Snapshot;
use crate::frameworks::kubernetes::storage::LOCAL_CLASS;
use crate::frameworks::kubernetes::{Resource, rbac, uid_of};
use crate::volumes::replication::STORAGE_CLASS;

pub(super) fn of(snapshot: &Snapshot, resource: Resource) -> Vec<Value> {
    let object = |name: &str, namespace: Option<&str>, mut rest: Value| {
        let (names, uid) = (
            resource.names(),
            uid_of(
                &namespace
                    .map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}")),
            ),
        );
        let metadata = json!({ "name": name, "namespace": namespace, "uid": uid });
        json_patch::merge(
            &mut rest,
            &json!({ "apiVersion": names.api_version, "kind": names.kind, "metadata": metadata }),
        );
        rest
    };
    match resource {
        Resource::Namespace => {
            let used: std::collections::BTreeSet<_> = snapshot
                .documents
                .iter()
                .map(|document| document.namespace.as_str())
                .chain(["default"])
                .collect();
            used.into_iter()
                .filter(|name| !name.is_empty())
                .map(|name| object(name, None, json!({ "status": { "phase": "Active" } })))
                .collect()
        }
        Resource::ServiceAccount => Vec::from_iter(
            snapshot
                .namespace
                .as_deref()
                .map(|namespace| object("default", Some(namespace), json!({}))),
        ),
        Resource::ClusterRole => rbac::BUILT_IN
            .into_iter()
            .filter_map(|name| Some(object(name, None, rbac::built_in(name)?)))
            .collect(),
        Resource::StorageClass => [LOCAL_CLASS, STORAGE_CLASS]
            .map(|name| {
                object(name, None, json!({ "provisioner": "starling", "reclaimPolicy": "Delete" }))
            })
            .into(),
        _ => Vec::new(),
    }
}
