//! Reads and writes the settings that the cluster gives each node. A node's own take precedence.

use gossip_core::object::{Kind, ObjectName};
use runtime::http::Proxies;
use starling_api::types::Complaint;
use starling_api::types::settings::{DefaultsChange, NodeDefaults};
use starling_core::Core;

use super::StoredValue;
use super::write::Write;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::authority::{Subject, public_part};
use crate::store::Commit;

/// A proxy for the internet usually cannot reach these, and must not see their secrets.
const LOCAL: &str = "localhost,127.0.0.0/8,::1,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7,.local,.lan,.internal,.home.arpa";

pub(crate) fn object() -> ObjectName {
    ObjectName::new(Kind::NodeDefaults, "", "")
}

pub(crate) fn sealed(core: &Core) -> Option<StoredValue> {
    StoredValue::named(core, &object())
}

/// `None` until this node has the key.
pub(crate) fn open(agent: &Agent, sealed: Option<StoredValue>) -> Option<NodeDefaults> {
    let Some(sealed) = sealed else { return Some(NodeDefaults::default()) };
    serde_json::from_slice(&sealed.plaintext(Kind::NodeDefaults, &agent.facts.key)?).ok()
}

/// Nothing is set until this node has the key.
pub(crate) async fn read(agent: &Agent) -> Result<NodeDefaults, Gone> {
    Ok(open(agent, agent.store.look(|core, _| sealed(core)).await?).unwrap_or_default())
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

/// Drops anything else that the text has, such as a private key.
fn certificates(pem: &str) -> Result<String, Complaint> {
    let public = public_part(pem);
    if !pem.is_empty() && Subject::of(&public).is_err() {
        return Err(Complaint::new("bad_request", "the registries' authority has no certificate")
            .hint("give a PEM file; `openssl x509 -inform der -in FILE` converts a binary one"));
    }
    Ok(public)
}

pub(crate) async fn stage(
    agent: &Agent,
    mut change: DefaultsChange,
    commit: &mut Commit,
) -> Result<(), ServiceError> {
    let write = Write::of(agent, Kind::NodeDefaults, object()).await?;
    let old = match write.exists() {
        true => write.value(agent).and_then(|bytes| serde_json::from_slice(&bytes).ok()),
        false => Some(NodeDefaults::default()),
    };
    let old = old.ok_or_else(|| {
        let complaint = Complaint::new("no_key", "this node cannot read the settings yet");
        ServiceError::conflict(complaint.hint("try again shortly, or on another node"))
    })?;
    let checked = change.registry_ca.as_deref().map(certificates).transpose();
    change.registry_ca = checked.map_err(ServiceError::invalid)?;
    let new = change.over(old).map_err(ServiceError::invalid)?;
    write.stage(serde_json::to_vec(&new).ok(), commit)
}
