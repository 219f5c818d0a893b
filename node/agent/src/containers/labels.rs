//! The Docker labels of volumes, secrets and configs, which have none of their own.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use starling_api::Ack;
use starling_api::file::volume_options;
use starling_api::frameworks::document::{Collection, Name};
use starling_api::frameworks::json::entries;

use super::Containers;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::store::Reader;

impl Containers {
    /// Those of the caller's namespace, by `KIND/NAME`.
    pub(crate) async fn list_docker_labels(
        &self,
        principal: &Principal,
    ) -> Result<BTreeMap<String, Value>, ServiceError> {
        let (namespace, caller) = (principal.default_namespace().to_owned(), principal.clone());
        let entry = move |name: &str, labels: Value| {
            let is_options = name.starts_with(volume_options::LABELS_KIND);
            (name.to_owned(), if is_options { caller.redact(labels) } else { labels })
        };
        let list = move |reader: Reader<'_>| {
            reader
                .documents
                .list(Collection::Labels, Some(&namespace))
                .map(|document| entry(&document.name, document.value["Labels"].clone()))
                .collect()
        };
        Ok(self.agent.store.read(list).await?)
    }

    pub(crate) async fn set_docker_labels(
        &self,
        principal: &Principal,
        kind: &str,
        name: &str,
        labels: &Value,
    ) -> Result<(), ServiceError> {
        let name =
            Name::new(Collection::Labels, principal.default_namespace(), &format!("{kind}/{name}"));
        let value = entries(labels).next().map(|_| json!({ "Labels": labels }));
        self.agent.set_document(principal, name, value, Ack::default()).await
    }
}
