//! Starts, checks and stops tasks through the runtime.

pub(crate) mod calls;
pub(crate) mod collector;
mod fetch;
pub(crate) mod follower;
pub(crate) mod health;
pub(crate) mod inside;
pub(crate) mod machine;
pub(crate) mod pod;
mod project;
pub(crate) mod provided;
pub(crate) mod remains;
pub(crate) mod sandbox;
pub(crate) mod shares;
pub(crate) mod tmpfs_volumes;

use std::net::SocketAddr;
use std::sync::Arc;

use gossip_core::moment::WallTime;
use gossip_core::slot::Generation;
use starling_core::ledger::AllocationId;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{OnceCell, broadcast, mpsc};

use crate::access::Principal;
use crate::agent::Agent;
use crate::images::ImageManager;
use crate::network::NetworkManager;
use crate::volumes::VolumeManager;

/// Starts a task with what it needs.
#[derive(Clone, Debug)]
pub(crate) struct Launcher {
    agent: Agent,
    images: ImageManager,
    volumes: VolumeManager,
    network: NetworkManager,
    /// The Docker API sockets that tasks mount.
    task_sockets: Arc<provided::Sockets>,
    pods: Arc<pod::Pods>,
    /// Where executors connect, once one has started.
    executors: Arc<OnceCell<SocketAddr>>,
    /// There is at most one for each namespace and kind of access.
    listeners: mpsc::UnboundedSender<Listener>,
    started: broadcast::Sender<(WallTime, Started)>,
}

/// A task that has started, with its allocation and its version.
pub(crate) type Started = (runtime::TaskId, AllocationId, Generation);

/// How far a subscriber to starts may fall behind.
const STARTS_BEHIND: usize = 1024;

impl Launcher {
    pub(crate) fn new(
        agent: &Agent,
        images: &ImageManager,
        volumes: &VolumeManager,
        network: &NetworkManager,
        listeners: mpsc::UnboundedSender<Listener>,
    ) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            task_sockets: Arc::default(),
            pods: Arc::default(),
            executors: Arc::default(),
            listeners,
            started: broadcast::Sender::new(STARTS_BEHIND),
        }
    }

    /// Yields the tasks that start from now on, each with that time.
    pub(crate) fn follow_starts(&self) -> broadcast::Receiver<(WallTime, Started)> {
        self.started.subscribe()
    }

    pub(crate) fn executor_address(&self) -> Option<SocketAddr> {
        self.executors.get().copied()
    }

    fn serve(&self, listener: Listener) {
        let _shutting_down = self.listeners.send(listener);
    }
}

/// A socket that was opened for tasks, and that a front end must serve.
#[derive(Debug)]
pub(crate) enum Listener {
    Api(UnixListener, Principal),
    Docker(UnixListener, Principal),
    Executors(TcpListener),
    /// With its certificate and key, as PEM.
    Pods(TcpListener, String),
}
