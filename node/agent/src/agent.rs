//! `Agent`: the handles that every part has, to the store, to other members and to this host.

pub(crate) mod events;
pub(crate) mod flaws;
pub(crate) mod stop_order;
pub(crate) mod stream;
pub(crate) mod symptoms;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use gossip::Gossip;
use gossip_core::id::{ClusterId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::room::Room;
use runtime::Runtime;
use starling_core::effect::Fate;
use starling_core::event::What;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::events::Events;
use self::symptoms::Symptoms;
use crate::access::Principal;
use crate::error::{ServiceError, no_room};
use crate::host::hooks::PreStops;
use crate::store::Store;
use crate::store::layouts::ProjectName;

#[derive(Clone, Debug)]
pub(crate) struct Agent(Arc<Handles>);

#[derive(Debug)]
pub(crate) struct Handles {
    pub(crate) store: Store,
    pub(crate) gossip: Gossip,
    pub(crate) runtime: Runtime,
    pub(crate) events: Events,
    pub(crate) symptoms: Arc<Symptoms>,
    pub(crate) pre_stops: PreStops,
    /// Who has last changed the jobs or values of each project through this node, until its history has that.
    pub(crate) project_actors: Mutex<BTreeMap<ProjectName, String>>,
    pub(crate) facts: Facts,
    pub(crate) shared_listeners: tokio::sync::watch::Sender<SharedListeners>,
    /// Owns what outlives a request, such as a log being followed.
    pub(crate) tasks: TaskTracker,
    /// Cancelled when the agent shuts down.
    pub(crate) stop: CancellationToken,
}

impl std::ops::Deref for Agent {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.0
    }
}

/// The listeners that this node has from the cluster's settings, by protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SharedListeners {
    pub(crate) open: BTreeMap<String, std::net::SocketAddr>,
    /// Why it cannot open the others.
    pub(crate) failed: BTreeMap<String, String>,
    /// The PEM certificate chain, once one has used TLS.
    pub(crate) certificate: Option<String>,
}

/// What does not change while an agent runs.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub(crate) commit: &'static str,
    pub(crate) release_keys: Vec<String>,
    pub(crate) runs_containers: bool,
    pub(crate) allows_reboot: bool,
    /// This node.
    pub(crate) node: NodeId,
    /// Its private key, which decrypts secrets.
    pub(crate) key: gossip_core::sign::Key,
    /// Its name.
    pub(crate) name: String,
    /// Its agent's own directory.
    pub(crate) data: PathBuf,
    /// Its cluster.
    pub(crate) cluster: ClusterId,
    /// Where it listens.
    pub(crate) addresses: Vec<String>,
    /// The values of `--advertise`.
    pub(crate) advertised: Vec<std::net::IpAddr>,
    /// Where operators reach it, as `host:port`.
    pub(crate) operator_addresses: Vec<String>,
    /// The TCP listeners of its own flags, by protocol.
    pub(crate) listeners: BTreeMap<String, std::net::SocketAddr>,
    /// The PEM certificate chain, if one of those uses TLS.
    pub(crate) certificate: Option<String>,
    /// Where its mirror daemon listens, or why it cannot run one.
    pub(crate) mirror_listener: Result<std::net::SocketAddr, String>,
    /// The value of `--reserved-memory`.
    pub(crate) reserved_memory: Option<u64>,
    /// The cap on the memory of all tasks when it started, if they have one.
    pub(crate) memory_cap: Option<u64>,
    /// When it started.
    pub(crate) started: WallTime,
    /// What the host cannot do.
    pub(crate) warnings: Vec<String>,
}

impl Agent {
    pub(crate) fn new(
        store: Store,
        gossip: Gossip,
        runtime: Runtime,
        facts: Facts,
        stop: CancellationToken,
    ) -> Self {
        Self(Arc::new(Handles {
            store,
            gossip,
            runtime,
            events: Events::open(&facts.data),
            symptoms: Arc::default(),
            pre_stops: PreStops::default(),
            project_actors: Mutex::default(),
            facts,
            shared_listeners: tokio::sync::watch::Sender::default(),
            tasks: TaskTracker::new(),
            stop,
        }))
    }

    /// All open TCP listeners, by protocol.
    pub(crate) fn listeners(&self) -> BTreeMap<String, std::net::SocketAddr> {
        let shared = self.shared_listeners.borrow().open.clone();
        self.facts.listeners.clone().into_iter().chain(shared).collect()
    }

    /// The PEM certificate chain of the HTTPS listeners.
    pub(crate) fn certificate(&self) -> Option<String> {
        let shared = || self.shared_listeners.borrow().certificate.clone();
        self.facts.certificate.clone().or_else(shared)
    }

    /// The caller of what the agent does by itself.
    pub(crate) fn own_principal(&self) -> Principal {
        Principal::admin(format!("node:{}", self.facts.name))
    }

    /// Records who made a change, in the event feed and in the agent's log.
    pub(crate) fn audit(&self, principal: &Principal, operation: &str, target: &str) {
        let (actor, operation, target) =
            (principal.name.clone(), operation.to_owned(), target.to_owned());
        tracing::info!(actor, operation, ?target, "change");
        self.events.tell(What::Changed { actor, operation, target });
    }
}

/// Refuses what would be written on a full disk.
pub(crate) async fn check_room(agent: &Agent) -> Result<(), ServiceError> {
    match agent.store.look(|core, _| core.room()).await? {
        Room::Enough => Ok(()),
        Room::Reserve | Room::Nothing => Err(no_room(Fate::Dropped)),
    }
}
