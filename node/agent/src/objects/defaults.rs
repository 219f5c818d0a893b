//! Reads and writes the settings that the cluster gives each node. A node's own take precedence.

use std::collections::BTreeSet;

use gossip_core::object::{Kind, ObjectName};
use runtime::http::Proxies;
use starling_api::types::Complaint;
use starling_api::types::settings::{DefaultsChange, NodeDefaults};
use starling_core::Core;

use super::StoredValue;
use super::write::Write;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::authority::trusted_part;
use crate::store::Commit;

/// A proxy for the internet usually cannot reach these, and must not see their secrets.
const LOCAL: &str = "localhost,127.0.0.0/8,::1,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7,.local,.lan,.internal,.home.arpa";

pub(crate) fn object(key: &str) -> ObjectName {
    ObjectName::new(Kind::NodeDefaults, "", key)
}

pub(crate) fn sealed(core: &Core) -> Vec<StoredValue> {
    core.state()
        .objects_of(Kind::NodeDefaults)
        .filter_map(|own| StoredValue::of(core, own))
        .collect()
}

/// `None` until this node has all keys.
pub(crate) fn open(agent: &Agent, sealed: &[StoredValue]) -> Option<NodeDefaults> {
    sealed.iter().try_fold(NodeDefaults::default(), |all, own| {
        let bytes = own.plaintext(Kind::NodeDefaults, &agent.facts.key)?;
        Some(all.merge(serde_json::from_slice(&bytes).unwrap_or_default()))
    })
}

/// Nothing is set until this node has the keys.
pub(crate) async fn read(agent: &Agent) -> Result<NodeDefaults, Gone> {
    Ok(open(agent, &agent.store.look(|core, _| sealed(core)).await?).unwrap_or_default())
}

/// The cluster's proxy alone.
pub(crate) fn proxies(defaults: &NodeDefaults) -> Proxies {
    let NodeDefaults { proxy, no_proxy, .. } = defaults;
    let no_proxy = no_proxy.clone().or(proxy.as_ref().map(|_| LOCAL.to_owned()));
    Proxies { http_proxy: proxy.clone(), https_proxy: proxy.clone(), no_proxy }
}

/// The proxy for this node's own requests: that of its environment, or else the cluster's.
pub(crate) async fn own_proxies(agent: &Agent) -> Result<Proxies, Gone> {
    Ok(Proxies::default().or_environment().or(proxies(&read(agent).await?)))
}

/// Returns whether it has added anything to the commit.
pub(crate) async fn stage(
    agent: &Agent,
    mut change: DefaultsChange,
    commit: &mut Commit,
) -> Result<bool, ServiceError> {
    let old = open(agent, &agent.store.look(|core, _| sealed(core)).await?).ok_or_else(|| {
        let complaint = Complaint::new("no_key", "this node cannot read the settings yet");
        ServiceError::conflict(complaint.hint("try again shortly, or on another node"))
    })?;
    if let Some(pem) = change.registry_ca.as_mut().filter(|pem| !pem.is_empty()) {
        *pem = trusted_part(pem).map_err(ServiceError::invalid)?;
    }
    // A value that is given again settles its conflict.
    let given = change.clone().over(NodeDefaults::default()).unwrap_or_default().split();
    let (new, old) =
        (change.over(old.clone()).map_err(ServiceError::invalid)?.split(), old.split());
    let mut keys = BTreeSet::from_iter(old.keys().chain(new.keys()));
    keys.retain(|key| given.contains_key(*key) || old.get(*key) != new.get(*key));
    for key in &keys {
        let value = new.get(*key).and_then(|own| serde_json::to_vec(own).ok());
        Write::of(agent, Kind::NodeDefaults, object(key)).await?.stage(value, commit)?;
    }
    Ok(!keys.is_empty())
}
