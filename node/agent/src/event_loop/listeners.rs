//! The settings of the optional TCP listeners. It opens and closes those that the cluster asks for.
//!
//! Invariant: a listener for which this node has a flag, also `off`, never follows the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_api::types::Complaint;
use starling_api::types::settings::{LISTENERS, NodeDefaults};
use starling_core::effect::Input;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::agent::{Agent, SharedListeners};
use crate::error::Gone;
use crate::objects::defaults;
use crate::service::Service;
use crate::store::Interest;

/// How soon it tries again to open a listener, or to decrypt the settings.
const RETRY_AFTER: Duration = Duration::from_secs(1);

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
    /// Whether it opens the cluster's listeners. Giving `true` also drops the saved addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_listeners: Option<bool>,
}

impl TcpOptions {
    /// These settings, and the saved ones where these say nothing.
    #[must_use]
    pub fn or(self, saved: Self) -> Self {
        let kept = saved.listeners.into_iter().filter(|_| self.cluster_listeners != Some(true));
        Self {
            listeners: kept.chain(self.listeners).collect(),
            cluster_listeners: self.cluster_listeners.or(saved.cluster_listeners),
            http_certificate: self.http_certificate.or(saved.http_certificate),
            allow_anonymous: self.allow_anonymous.or(saved.allow_anonymous),
            docker_socket: self.docker_socket.or(saved.docker_socket),
        }
    }
}

/// What to bind.
#[derive(Clone, Debug)]
pub struct TcpRequest {
    pub data: PathBuf,
    /// The node's name.
    pub name: String,
    pub options: TcpOptions,
    /// The listeners that are open already.
    pub open: BTreeMap<String, SocketAddr>,
}

pub(super) type Bind = fn(&TcpRequest) -> Result<TcpListeners, Complaint>;

/// Starts serving, and accepts connections until the token is cancelled.
type Start = Box<dyn FnOnce(&Service, &CancellationToken) + Send>;

/// Listeners that are bound but not yet served.
pub struct TcpListeners {
    pub addresses: BTreeMap<String, SocketAddr>,
    /// The PEM certificate chain, if a listener uses TLS.
    pub certificate: Option<String>,
    pub start: Start,
}

impl std::fmt::Debug for TcpListeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.addresses.fmt(f)
    }
}

/// Keeps the cluster's listeners open on this node.
pub(super) struct Follower {
    pub(super) agent: Agent,
    pub(super) service: Service,
    pub(super) own: TcpRequest,
    pub(super) bind: Bind,
}

impl Follower {
    /// Runs until the agent stops.
    pub(super) async fn run(self) -> Result<(), Gone> {
        let objects =
            LISTENERS.map(|name| defaults::object(&NodeDefaults::listener_key(name)).id());
        let mut changes = self.agent.store.watch(Interest::Objects(objects.into()));
        let mut open = BTreeMap::new();
        while self.own.options.cluster_listeners != Some(false) {
            let sealed = self.agent.store.look(|core, _| defaults::sealed(core)).await?;
            let is_settled = match defaults::open(&self.agent, &sealed) {
                Some(shared) => self.apply(shared.listeners, &mut open).await,
                None => false,
            };
            let limit = if is_settled { Duration::MAX } else { RETRY_AFTER };
            tokio::time::timeout(limit, changes.next()).await.ok().transpose()?;
        }
        Ok(())
    }

    /// Returns whether all are open.
    async fn apply(
        &self,
        mut wanted: BTreeMap<String, SocketAddr>,
        open: &mut BTreeMap<String, (SocketAddr, DropGuard)>,
    ) -> bool {
        wanted.retain(|name, _| !self.own.options.listeners.contains_key(name));
        if self.own.options.listeners.get("mesos") == Some(&None) {
            wanted.remove("zk");
        }
        // It points to the Mesos listener.
        if open.get("mesos").map(|(address, _)| address) != wanted.get("mesos") {
            open.remove("zk");
        }
        open.retain(|name, (address, _)| wanted.get(name) == Some(address));
        let mut state = SharedListeners {
            certificate: self.agent.shared_listeners.borrow().certificate.clone(),
            ..SharedListeners::default()
        };
        let mut all = self.agent.facts.listeners.clone();
        for (name, address) in wanted {
            if !open.contains_key(&name) {
                let options = TcpOptions {
                    listeners: [(name.clone(), Some(address))].into(),
                    docker_socket: None,
                    ..self.own.options.clone()
                };
                let request = TcpRequest { options, open: all.clone(), ..self.own.clone() };
                let bound = match tokio::task::block_in_place(|| (self.bind)(&request)) {
                    Ok(bound) => bound,
                    Err(error) => {
                        state.failed.insert(name, error.one_line());
                        continue;
                    }
                };
                let stop = self.agent.stop.child_token();
                (bound.start)(&self.service, &stop);
                state.certificate = bound.certificate.or(state.certificate);
                open.insert(name.clone(), (address, stop.drop_guard()));
            }
            state.open.insert(name.clone(), address);
            all.insert(name, address);
        }
        let is_settled = state.failed.is_empty();
        self.agent.shared_listeners.send_if_modified(|old| {
            let is_new = *old != state;
            *old = state;
            is_new
        });
        self.agent.store.report(Input::Listeners(all)).await;
        is_settled
    }
}
