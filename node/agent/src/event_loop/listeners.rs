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
    /// By protocol: `http`, `kube`, `mesos`, `marathon` or `zk`. `None` turns a saved listener off.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, Option<SocketAddr>>,
    /// The certificate chain and the key of the `http` listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_certificate: Option<(PathBuf, PathBuf)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_anonymous: Option<bool>,
    /// Where the Docker Engine API is served. `off` turns a saved socket off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub docker_socket: Option<PathBuf>,
}

impl TcpOptions {
    /// These settings, and the saved ones where these say nothing.
    #[must_use]
    pub fn or(self, saved: Self) -> Self {
        Self {
            listeners: saved.listeners.into_iter().chain(self.listeners).collect(),
            http_certificate: self.http_certificate.or(saved.http_certificate),
            allow_anonymous: self.allow_anonymous.or(saved.allow_anonymous),
            docker_socket: self.docker_socket.or(saved.docker_socket),
        }
    }
}

/// Listeners that are bound but not yet served.
pub struct TcpListeners {
    pub addresses: BTreeMap<String, SocketAddr>,
    /// The PEM certificate chain, if a listener uses TLS.
    pub certificate: Option<String>,
    pub start: Box<dyn FnOnce(&Service) + Send>,
}

impl std::fmt::Debug for TcpListeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.addresses.fmt(f)
    }
}
