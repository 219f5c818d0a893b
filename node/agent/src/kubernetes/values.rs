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
use starling_api::access::redact::Redact;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::notes::Notes;
use starling_api::frameworks::kubernetes::status::Snapshot;
use starling_api::frameworks::kubernetes::{
    Resource, is_value_name, meta, secrets, uid_of, value_name, values_of,
};
use starling_api::objects::VALUE_BYTES_MAX;

use super::Kubernetes;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::objects::keyed::{Bundle, KeyedValues, bundle_of, split};
use crate::objects::retention;
use crate::objects::write::Write;
use crate::store::Commit;
use crate::usage::{Item, Usage};

fn value_of(object: &Value, kind: Kind, key: &str) -> ObjectName {
    ObjectName::new(kind, meta(object, "namespace"), &value_name(meta(object, "name"), key))
}

impl Kubernetes {
    /// Adds the values that differ. `is_changed` is set if `document`, the stored form of `object`,
    /// is written in any case.
    pub(super) async fn stage_values(
        &self,
        (object, stored): (&Value, Option<&Document>),
        document: &mut Value,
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
        let mut oversized = BTreeSet::new();
        for (key, sent) in values {
            let write = Write::of(&self.agent, kind, value_of(object, kind, &key)).await?;
            let Some(value) =
                sent.or_else(|| Some(bundle.remove(&key)?.0)).or_else(|| write.value(&self.agent))
            else {
                continue;
            };
            if value.len() > VALUE_BYTES_MAX {
                // Only the bundle has it.
                oversized.insert(write.name);
            } else if !write.has(&self.agent, &value) && !commit.writes(&write.name) {
                write.stage_update(&self.agent, value.clone(), commit).await?;
            }
            bundle.insert(key, Blob(value));
        }
        if kind == Kind::Secret && (is_changed || !commit.is_empty()) {
            self.stage_bundle(object, document, bundle, commit).await?;
        }
        let Some(stored) = stored else { return Ok(()) };
        let before: BTreeSet<_> = stored
            .rivals
            .iter()
            .chain([stored])
            .flat_map(|old| values_of(&old.namespace, &old.value))
            .collect();
        let dropped = &before - &values_of(&stored.namespace, document).collect();
        self.stage_unused(&dropped | &oversized, [stored.id().to_owned()].into(), commit).await
    }

    /// Stores the values of a Secret together. If that takes several parts, `document` names them.
    async fn stage_bundle(
        &self,
        secret: &Value,
        document: &mut Value,
        mut bundle: Bundle,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let (is_large, mut notes) = (secrets::needs_parts(secret)?, Notes::of(document));
        let limit = secrets::BUNDLE_BYTES_MAX * if is_large { secrets::PARTS } else { 1 };
        let encode =
            |bundle: &Bundle| codec::to_cbor(bundle).ok().filter(|bytes| bytes.len() <= limit);
        // If kubectl's copy does not fit, a read builds it from the values.
        let (bare, copy) =
            (encode(&bundle), secret["metadata"]["annotations"][secrets::LAST_APPLIED].as_str());
        bundle.extend(
            copy.filter(|_| !is_large)
                .map(|text| (secrets::LAST_APPLIED.to_owned(), Blob(text.into()))),
        );
        let bytes = encode(&bundle)
            .or(bare)
            .ok_or_else(|| Bad::Invalid("data: it is too large; split the Secret".to_owned()))?;
        // Each node has parts of its own, so those of concurrent writes do not mix.
        notes.parts =
            is_large.then(|| format!("{:.8}", uid_of(&self.agent.facts.node.to_string())));
        notes.store(document);
        let whole = Write::of(&self.agent, Kind::Retained, bundle_of(secret)).await?;
        if !is_large {
            return whole.stage(Some(bytes), commit);
        }
        for (key, part) in secrets::part_keys(document).zip(split(&bytes)) {
            Write::of(&self.agent, Kind::Secret, value_of(secret, Kind::Secret, &key))
                .await?
                .stage(Some(part), commit)?;
        }
        if whole.exists() { whole.stage(None, commit) } else { Ok(()) }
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
        values
            .retain(|key, value| key != secrets::LAST_APPLIED && value.0.len() <= VALUE_BYTES_MAX);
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

    /// Gives the Secrets among these objects their values. A viewer gets none, in any object.
    pub(super) async fn reveal(
        &self,
        principal: &Principal,
        snapshot: &Snapshot,
        objects: &mut [Value],
    ) -> Result<(), ServiceError> {
        if principal.role == Role::Viewer {
            objects.iter_mut().for_each(Redact::redact);
            return Ok(());
        }
        let secrets = snapshot.stored(Resource::Secret);
        let documents: BTreeMap<_, _> = secrets.map(|document| (document.id(), document)).collect();
        for object in objects {
            if let Some(document) = documents.get(meta(object, "uid")) {
                secrets::reveal(object, &self.contents(document).await?);
            }
        }
        Ok(())
    }
}
