//! Reads the values of secrets, configs and registry credentials on this node.
//!
//! Values are decrypted outside the event loop, for one use. They must never be logged or cached.

pub(crate) mod authority;
pub(crate) mod commands;
mod commits;
pub(crate) mod defaults;
pub(crate) mod delivery;
pub(crate) mod keyed;
pub(crate) mod projects;
pub(crate) mod references;
mod resealing;
pub(crate) mod retention;
pub(crate) mod staging;
pub(crate) mod values;
pub(crate) mod versions;
pub(crate) mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip::sealing::ValueKey;
use gossip_core::object::{Blob, Body, Kind, Object, ObjectName};
use gossip_core::sign::Key;
use gossip_core::slot::Generation;
use runtime::image::Credential;
use starling_core::Core;

use crate::agent::Agent;

/// The commands for secrets, configs and registry credentials.
#[derive(Clone, Debug)]
pub(crate) struct Objects {
    agent: Agent,
}

impl Objects {
    pub(crate) fn new(agent: &Agent) -> Self {
        Self { agent: agent.clone() }
    }
}

/// Starts the background tasks.
pub(crate) fn start(agent: &Agent) {
    agent.tasks.spawn(delivery::collect(agent.clone()));
    agent.tasks.spawn(resealing::run(agent.clone()));
    agent.tasks.spawn(retention::run(agent.clone()));
}

/// The current version of an object, with the keys that were sealed for this node.
#[derive(Debug)]
pub(crate) struct StoredValue {
    pub(crate) body: Arc<Body>,
    keys: BTreeSet<Blob>,
}

impl StoredValue {
    /// `None` if the object is deleted.
    pub(crate) fn of(core: &Core, object: &Object) -> Option<Self> {
        Some(Self::of_head(core, object, object.current()?))
    }

    /// Any of the versions of an object that was changed concurrently.
    pub(crate) fn of_head(
        core: &Core,
        object: &Object,
        (version, body): (Generation, &Arc<Body>),
    ) -> Self {
        let keys = object.keyring(&version).and_then(|it| it.sealed.get(&core.me()));
        Self { body: Arc::clone(body), keys: keys.cloned().unwrap_or_default() }
    }

    pub(crate) fn named(core: &Core, name: &ObjectName) -> Option<Self> {
        Self::of(core, core.state().object(&name.id())?)
    }

    pub(crate) fn has_key(&self) -> bool {
        !self.keys.is_empty()
    }

    fn decrypt(&self, node: &Key) -> Option<(ValueKey, Vec<u8>)> {
        ValueKey::decrypt(self.body.object.id(), self.body.data.as_ref()?, node, &self.keys)
    }

    pub(crate) fn plaintext(&self, kind: Kind, node: &Key) -> Option<Vec<u8>> {
        if kind.is_encrypted() {
            self.decrypt(node).map(|(_, value)| value)
        } else {
            self.body.data.clone().map(|Blob(value)| value)
        }
    }
}

/// Parses the value of a registry object.
pub(crate) fn parse_credential(value: &[u8]) -> Option<Credential> {
    let (user, password) = str::from_utf8(value).ok()?.split_once(':')?;
    (!user.is_empty() && !password.is_empty())
        .then(|| Credential::Password { user: user.to_owned(), password: password.to_owned() })
}

/// The credentials that `registry login` stored, by host.
pub(crate) async fn registry_credentials(agent: &Agent) -> BTreeMap<String, Credential> {
    let look = |core: &Core, _| {
        let all = core
            .state()
            .objects_of(Kind::Registry)
            .filter_map(|object| StoredValue::of(core, object));
        all.collect::<Vec<_>>()
    };
    let mut credentials = BTreeMap::new();
    for stored in agent.store.look(look).await.unwrap_or_default() {
        let host = stored.body.object.name.clone();
        let value = stored.plaintext(Kind::Registry, &agent.facts.key);
        match value.as_deref().and_then(parse_credential) {
            Some(credential) => _ = credentials.insert(host, credential),
            None => tracing::warn!(host, "this node has no key for the registry credentials yet"),
        }
    }
    credentials
}
