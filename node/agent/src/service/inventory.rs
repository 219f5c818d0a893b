//! Jobs with their tasks, and stored documents, for the front ends of other systems' APIs.

use std::sync::Arc;

use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::Ack;
use starling_api::access::Role;
use starling_api::frameworks::document::{Collection, DOCUMENT_BYTES_MAX, Document};
use starling_api::frameworks::inventory::Workload;
use starling_api::types::Complaint;
use starling_core::view::Ended;

use super::error::ServiceError;
use super::{Principal, Service};
use crate::objects::values;
use crate::store::Reader;

impl Service {
    /// The caller's jobs that `is_wanted` selects, oldest first.
    pub async fn list_workloads(
        &self,
        principal: &Principal,
        is_wanted: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<Vec<Workload>, ServiceError> {
        principal.authorize(Role::Viewer, "list_workloads")?;
        let caller = principal.clone();
        let list = move |reader: Reader<'_>| {
            reader.list(Ended::Shown, |spec| caller.sees(&spec.namespace) && is_wanted(spec))
        };
        Ok(self.store.read(list).await?)
    }

    /// The caller's documents of one collection.
    pub async fn list_documents(
        &self,
        principal: &Principal,
        collection: Collection,
    ) -> Result<Vec<Arc<Document>>, ServiceError> {
        principal.authorize(Role::Viewer, "list_documents")?;
        let only = principal.namespace.clone();
        Ok(self
            .store
            .read(move |reader| {
                reader.documents.list(collection, only.as_deref()).cloned().collect()
            })
            .await?)
    }

    /// Stores a document under `key`, or deletes it.
    pub async fn put_document(
        &self,
        principal: &Principal,
        (kind, namespace, key): (Kind, &str, &str),
        value: Option<&Value>,
        ack: Ack,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "put_document")?;
        principal.check_namespace(namespace)?;
        let text = value.map(Value::to_string);
        if text.as_ref().is_some_and(|it| it.len() > DOCUMENT_BYTES_MAX) {
            return Err(ServiceError::invalid(Complaint::new(
                "too_large",
                "the object is larger than 500 KiB",
            )));
        }
        values::put(self, ObjectName::new(kind, namespace, key), ack, text).await.map(drop)
    }

    /// Stores a short-lived document under a key of this node that is free, and returns that key.
    /// A deleted object leaves a tombstone, so new keys would grow the state without a bound.
    pub async fn add_document(
        &self,
        principal: &Principal,
        (kind, namespace): (Kind, &str),
        value: &Value,
        ack: Ack,
    ) -> Result<String, ServiceError> {
        let key = self.store.free_key(kind, namespace).await?;
        self.put_document(principal, (kind, namespace, &key.name), Some(value), ack)
            .await
            .map(|()| key.name.clone())
    }
}
