//! The settings of the optional TCP listeners.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::service::Service;

/// Every listener is off unless it has an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TcpOptions {
    /// By protocol: `http`, `mesos`, `marathon` or `zk`. `None` turns a saved listener off.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, Option<SocketAddr>>,
    /// The certificate chain and the key of the `http` listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_certificate: Option<(PathBuf, PathBuf)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_anonymous: Option<bool>,
}

impl TcpOptions {
    /// These settings, and the saved ones where these say nothing.
    #[must_use]
    pub fn or(self, saved: Self) -> Self {
        Self {
            listeners: saved.listeners.into_iter().chain(self.listeners).collect(),
            http_certificate: self.http_certificate.or(saved.http_certificate),
            allow_anonymous: self.allow_anonymous.or(saved.allow_anonymous),
        }
    }
}

/// Listeners that are bound but not yet served.
pub struct TcpListeners {
    pub addresses: BTreeMap<String, SocketAddr>,
    pub start: Box<dyn FnOnce(&Service) + Send>,
}

impl std::fmt::Debug for TcpListeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.addresses.fmt(f)
    }
}
