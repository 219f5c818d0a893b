//! Stores the keys of ConfigMaps and Secrets, each as a config or secret of its own.
//!
//! Those merge one by one, so after a conflict they are set again from the winning object. The
//! document of a Secret has no values. Each of its versions therefore comes with an encrypted bundle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::codec;
use gossip_core::object::{Blob, Kind, ObjectName};
use serde_json::Value;
use starling_api::access::Role;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::status::Snapshot;
use starling_api::frameworks::kubernetes::{
    Resource, is_value_name, meta, secrets, value_name, values_of,
};

use super::Kubernetes;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::objects::keyed::{Bundle, KeyedValues, bundle_of};
use crate::objects::retention;
use crate::objects::write::Write;
use crate::store::Commit;
use crate::usage::{Item, Usage};

/// A bundle must fit into one journal record. Kubernetes limits a Secret to 1 MiB.
const BUNDLE_BYTES_MAX: usize = 1000 * 1024;

fn value_of(object: &Value, kind: Kind, key: &str) -> ObjectName {
    ObjectName::new(kind, meta(object, "namespace"), &value_name(meta(object, "name"), key))
}

impl Kubernetes {
    /// Adds the values that differ. `is_changed` is set if the document is written in any case.
    pub(super) async fn stage_values(
        &self,
        (object, stored): (&Value, Option<&Document>),
        kind: Kind,
        is_changed: bool,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let values = secrets::contents(object);
        let mut bundle = match stored.filter(|stored| stored.has_conflict) {
            Some(stored) => self.contents(stored).await?,
            None => Bundle::new(),
        };
        bundle.retain(|key, _| values.iter().any(|(kept, _)| kept == key));
        for (key, sent) in values {
            let write = Write::of(&self.agent, kind, value_of(object, kind, &key)).await?;
            let Some(value) =
                sent.or_else(|| Some(bundle.remove(&key)?.0)).or_else(|| write.value(&self.agent))
            else {
                continue;
            };
            if !write.has(&self.agent, &value) && !commit.writes(&write.name) {
                write.stage_update(&self.agent, value.clone(), commit).await?;
            }
            bundle.insert(key, Blob(value));
        }
        if kind == Kind::Secret && (is_changed || !commit.is_empty()) {
            let encode = |bundle: &Bundle| {
                codec::to_cbor(bundle).ok().filter(|bytes| bytes.len() <= BUNDLE_BYTES_MAX)
            };
            // If kubectl's copy does not fit, a read builds it from the values.
            let (bare, copy) = (
                encode(&bundle),
                object["metadata"]["annotations"][secrets::LAST_APPLIED].as_str(),
            );
            bundle.extend(copy.map(|text| (secrets::LAST_APPLIED.to_owned(), Blob(text.into()))));
            let bytes = encode(&bundle).or(bare);
            let bytes = bytes.ok_or_else(|| {
                Bad::Invalid(
                    "data: the values are larger than 1000 KiB; split the Secret".to_owned(),
                )
            })?;
            Write::of(&self.agent, Kind::Retained, bundle_of(object))
                .await?
                .stage(Some(bytes), commit)?;
        }
        let Some(stored) = stored else { return Ok(()) };
        let before: BTreeSet<_> = stored
            .rivals
            .iter()
            .chain([stored])
            .flat_map(|old| values_of(&old.namespace, &old.value))
            .collect();
        let dropped = &before - &values_of(&stored.namespace, object).collect();
        self.stage_unused(dropped, [stored.id().to_owned()].into(), commit).await
    }

    /// Deletes those of these values that have no user but the objects with the `deleted` uids.
    pub(super) async fn stage_unused(
        &self,
        mut values: BTreeSet<ObjectName>,
        deleted: BTreeSet<String>,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        values.retain(|value| is_value_name(&value.name));
        if values.is_empty() {
            return Ok(());
        }
        let usage = self.agent.store.read(move |reader| Usage::without(reader, &deleted)).await?;
        values.retain(|value| !usage.is_used(&Item::Object(value.clone())));
        for value in values {
            let kind =
                if value.kind == Kind::Secret.as_str() { Kind::Secret } else { Kind::Config };
            let write = Write::of(&self.agent, kind, value).await?;
            if write.exists() {
                retention::before_removal(&self.agent, &usage, kind, &write.name).await?;
                write.stage(None, commit)?;
            }
        }
        Ok(())
    }

    /// Sets the values to those of the version that won a conflict.
    pub(super) async fn stage_winning_values(
        &self,
        winner: &Document,
        kind: Kind,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let newest = winner.rivals.iter().map(|rival| rival.updated).fold(winner.updated, Ord::max);
        let mut values = self.contents(winner).await?;
        values.remove(secrets::LAST_APPLIED);
        for (key, Blob(value)) in values {
            let write = Write::of(&self.agent, kind, value_of(&winner.value, kind, &key)).await?;
            if !write.has(&self.agent, &value) && !write.is_settled_after(newest) {
                write.stage_update(&self.agent, value, commit).await?;
            }
        }
        Ok(())
    }

    /// The values of one version. Empty if this node cannot read them.
    async fn contents(&self, document: &Document) -> Result<Bundle, ServiceError> {
        let document = Arc::new(document.clone());
        let values = self.agent.store.look(move |core, _| KeyedValues::of(core, document)).await?;
        Ok(values.open(&self.agent.facts.key).unwrap_or_default())
    }

    /// Gives the Secrets among these objects their values, unless the caller is a viewer.
    pub(super) async fn reveal(
        &self,
        principal: &Principal,
        snapshot: &Snapshot,
        objects: &mut [Value],
    ) -> Result<(), ServiceError> {
        let secrets =
            snapshot.stored(Resource::Secret).filter(|_| principal.role >= Role::Deployer);
        let documents: BTreeMap<_, _> = secrets.map(|document| (document.id(), document)).collect();
        for object in objects {
            if let Some(document) = documents.get(meta(object, "uid")) {
                secrets::reveal(object, &self.contents(document).await?);
            }
        }
        Ok(())
    }
}
