//! Reads all values of a ConfigMap or Secret.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::codec;
use gossip_core::id::ContentHash;
use gossip_core::object::{Blob, Kind, ObjectName};
use gossip_core::sign::Key;
use serde_json::Value;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::kubernetes::{Resource, meta, secrets, value_name};
use starling_core::Core;

use super::StoredValue;

/// The values by key. A TLS Secret also has its chain and key together under the empty key.
pub(crate) type Bundle = BTreeMap<String, Blob>;

/// The object that holds the encrypted [`Bundle`] of each version of a Secret.
pub(crate) fn bundle_of(secret: &Value) -> ObjectName {
    ObjectName::new(
        Kind::Retained,
        meta(secret, "namespace"),
        &format!("kubernetes/secrets/{}", meta(secret, "name")),
    )
}

/// The parts of a large bundle. They begin with its hash, because they are replicated one by one.
pub(crate) fn split(bundle: &[u8]) -> Vec<Vec<u8>> {
    let all = [ContentHash::of(bundle).as_bytes(), bundle].concat();
    all.chunks(all.len().div_ceil(secrets::PARTS)).map(<[u8]>::to_vec).collect()
}

/// One version of a ConfigMap or Secret, not yet decrypted.
#[derive(Debug)]
pub(crate) struct KeyedValues {
    document: Arc<Document>,
    /// Released agents and restores write none.
    bundle: Option<StoredValue>,
    single: BTreeMap<String, StoredValue>,
}

impl KeyedValues {
    pub(crate) fn of(core: &Core, document: Arc<Document>) -> Self {
        if document.resource() != Some(Resource::Secret) {
            return Self { document, bundle: None, single: BTreeMap::new() };
        }
        let bundle = core.state().object(&bundle_of(&document.value).id()).and_then(|bundle| {
            let head = bundle.heads().find(|(version, body)| {
                (body.at, bundle.author(version).copied()) == (document.updated, document.author)
            })?;
            Some(StoredValue::of_head(core, bundle, head))
        });
        let keys = secrets::contents(&document.value).into_iter().map(|(key, _)| key);
        let single = keys.chain(secrets::part_keys(&document.value)).filter_map(|key| {
            let name = ObjectName::new(
                Kind::Secret,
                &document.namespace,
                &value_name(&document.name, &key),
            );
            Some((key, StoredValue::named(core, &name)?))
        });
        Self { single: single.collect(), document, bundle }
    }

    /// `None` while this node lacks a value or its key.
    pub(crate) fn open(&self, node: &Key) -> Option<Bundle> {
        if let Some(bytes) =
            self.bundle.as_ref().and_then(|bundle| bundle.plaintext(Kind::Retained, node))
        {
            return codec::from_cbor(&bytes).ok();
        }
        let parts = secrets::part_keys(&self.document.value)
            .map(|key| self.single.get(&key)?.plaintext(Kind::Secret, node));
        if let Some((hash, bytes)) = parts.collect::<Option<Vec<_>>>()?.concat().split_first_chunk()
        {
            return codec::from_cbor(bytes)
                .ok()
                .filter(|_| ContentHash::of(bytes) == ContentHash::new(*hash));
        }
        let value = |(key, plain): (String, Option<Vec<u8>>)| {
            let value = plain.or_else(|| self.single.get(&key)?.plaintext(Kind::Secret, node))?;
            Some((key, Blob(value)))
        };
        secrets::contents(&self.document.value).into_iter().map(value).collect()
    }
}
