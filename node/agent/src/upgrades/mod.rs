//! Upgrades this node when the cluster's [`Upgrade`](gossip_core::upgrade::Upgrade) asks for it.
//!
//! ```text
//! fetching ─▶ staged ─▶ trial ─▶ confirmed ─▶ handover ─▶ done ─▶ finalized
//!                         └─▶ failed ◀───────────┘ and the earlier binary runs again
//! ```
//!
//! Invariant: it runs only a binary that a key of this host has signed, or that has run here before.

mod archives;
mod commands;
mod driver;
mod installation;
mod staging;
mod trial;
mod view;
mod workload;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::Router;
use axum::routing::get;
use gossip_core::id::NodeId;
use gossip_core::upgrade::{BuildId, Software};

pub use self::installation::{Installation, Record};
pub use self::staging::{check_formats, check_previous};
pub use self::trial::{GUARD_PID, Restart, Trial, dismiss_guard};
pub(crate) use self::view::conditions;
use crate::agent::Agent;
use crate::network::NetworkManager;
use crate::volumes::VolumeManager;

type Error = axum::BoxError;

#[derive(Clone, Debug)]
pub(crate) struct Upgrades {
    agent: Agent,
    volumes: VolumeManager,
    network: NetworkManager,
    installation: Installation,
    build: BuildId,
    /// Set while this node restarts something, or is asking its peers whether it may.
    is_busy: Arc<AtomicBool>,
}

impl Upgrades {
    pub(crate) fn new(agent: &Agent, volumes: &VolumeManager, network: &NetworkManager) -> Self {
        Self {
            agent: agent.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            installation: Installation::new(&agent.facts.data),
            build: build(agent.facts.commit),
            is_busy: Arc::new(trial::is_guarded().into()),
        }
    }
}

pub fn build(commit: &str) -> BuildId {
    BuildId { version: env!("CARGO_PKG_VERSION").to_owned(), commit: commit.to_owned() }
}

fn software(record: &Record, keys: &[String]) -> Software {
    Software {
        architecture: gossip_core::container::local_architecture().to_owned(),
        release_keys: keys.to_vec(),
        held: record.held,
        previous: record.previous.clone(),
        ..Software::default()
    }
}

/// The entry on the first card. Call it once the data directory is locked.
pub(crate) fn at_start(data: &Path, node: NodeId, commit: &str, keys: &[String]) -> Software {
    let installation = Installation::new(data);
    if let Err(error) =
        installation.note_identity(node).and_then(|()| installation.note_start(&build(commit)))
    {
        tracing::warn!(%error, "cannot record that another build was installed");
    }
    software(&installation.record(), keys)
}

pub(crate) fn routes() -> Router<Upgrades> {
    Router::new()
        .route("/v1/local/upgrade/archives/{sha256}/{offset}", get(archives::serve))
        .route("/v1/local/upgrade/obstacle/{attempt}", get(driver::obstacle))
}

/// Keeps a slow disk off the threads that serve requests.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
