//! The agent's side of a trial. Its guard is a child process that runs the confirmed binary.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use gossip_core::container::NetworkSpec;
use gossip_core::fact::ClaimState;
use gossip_core::upgrade::BuildId;
use runtime::{
    Container, Ids, Launch, LaunchError, Network, Place, RemoveError, Root, StartFault, TaskId,
};
use rustix::process::{Pid, Signal, WaitOptions, geteuid, kill_process, waitpid};
use serde::{Deserialize, Serialize};
use starling_api::types::upgrade::UpgradeHealth;
use starling_core::Core;
use tokio::sync::OnceCell;

use super::{Error, Upgrades};
use crate::error::Gone;

/// The variable that tells an agent on trial its guard's process id.
pub const GUARD_PID: &str = "STARLING_GUARD_PID";
const REMOVE_EVERY: Duration = Duration::from_millis(20);
const REMOVE_TRIES: u32 = 250;

/// What is to run in the agent's process once the agent is down.
#[derive(Clone, Debug)]
pub struct Restart {
    pub confirmed: BuildId,
    pub trial: Option<Trial>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Trial {
    pub candidate: BuildId,

    pub duration: Duration,
    /// The checks that failed before.
    pub tolerated: BTreeSet<String>,
}

fn guard() -> Option<Pid> {
    static GUARD: LazyLock<Mutex<Option<Pid>>> = LazyLock::new(|| {
        std::env::var(GUARD_PID).ok().and_then(|pid| Pid::from_raw(pid.parse().ok()?)).into()
    });
    let mut guard = GUARD.lock().unwrap_or_else(PoisonError::into_inner);
    guard.take_if(|pid| !matches!(waitpid(Some(*pid), WaitOptions::NOHANG), Ok(None)));
    *guard
}

pub(super) fn is_guarded() -> bool {
    guard().is_some()
}

/// An agent that was told to stop must stay down. The next start runs the confirmed binary.
pub fn dismiss_guard() {
    let _gone = guard().map(|pid| kill_process(pid, Signal::KILL));
}

impl Upgrades {
    pub(crate) async fn health(&self) -> Result<UpgradeHealth, Gone> {
        let hears_peer =
            self.agent.store.look(|core, now| core.freshness(now.moment).heard > 1).await?;
        let checks = [
            ("peers", hears_peer && !self.agent.gossip.peers().is_empty()),
            ("tasks", self.starts_task().await),
            ("containers", self.starts_container().await),
            ("workload", self.keeps_workload().await?),
            ("network", self.network.works()),
            ("mirror", self.volumes.mirror_daemon_works()),
        ];
        Ok(UpgradeHealth {
            failing: checks
                .into_iter()
                .filter(|(_, works)| !works)
                .map(|(name, _)| name.to_owned())
                .collect(),
        })
    }

    /// Whether the tasks that were healthy before this agent's trial still are.
    async fn keeps_workload(&self) -> Result<bool, Gone> {
        if !is_guarded() {
            return Ok(true);
        }
        Ok(self.broken_tasks(self.installation.record().healthy_tasks).await?.0.is_empty())
    }

    async fn starts_task(&self) -> bool {
        static HAS_STARTED: OnceCell<()> = OnceCell::const_new();
        let start = async || {
            let id = "upgrade-check".parse::<TaskId>()?;
            self.run_once(Launch::new(id, ["/bin/sh", "-c", ":"])).await?;
            Ok::<_, Error>(())
        };
        HAS_STARTED.get_or_try_init(start).await.is_ok()
    }

    async fn starts_container(&self) -> bool {
        static HAS_STARTED: OnceCell<()> = OnceCell::const_new();
        let start = async || {
            let directory = self.agent.facts.data.join("upgrade-check");
            let result = self.start_empty_container(&directory).await;
            let _never_created = tokio::fs::remove_dir_all(&directory).await;
            result.inspect_err(|error| tracing::warn!(%error, "cannot start a container"))
        };
        self.agent.facts.runs_containers && HAS_STARTED.get_or_try_init(start).await.is_ok()
    }

    /// Its layers are empty, so it needs no image. Only the last step of a start, which executes the
    /// program, reports that the program is missing.
    async fn start_empty_container(&self, directory: &Path) -> Result<(), Error> {
        let layers = ["lower", "upper"].map(|name| directory.join(name));
        for layer in &layers {
            tokio::fs::create_dir_all(layer).await?;
        }
        let mut container = Container::new(Root::Layers(layers.into()));
        if self.agent.runtime.support().await?.no_user_namespaces.is_some() {
            container.ids = Ids::Host;
        }
        if geteuid().is_root() && self.agent.store.look(|core, _| uses_bridge(core)).await? {
            container.network = Network::Bridge { publish: Vec::new() };
        }
        let mut launch = Launch::new("upgrade-check-container".parse::<TaskId>()?, ["/missing"]);
        launch.place = Place::Container(Box::new(container));
        match self.run_once(launch).await {
            Ok(()) | Err(LaunchError::NotStarted { fault: StartFault::NotFound, .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Starts a task that ends at once, and removes it.
    async fn run_once(&self, launch: Launch) -> Result<(), LaunchError> {
        let (runtime, id) = (&self.agent.runtime, launch.id.clone());
        let _none_left = runtime.remove(&id).await;
        let result = runtime.launch(launch).await.map(drop);
        for _ in 0..REMOVE_TRIES {
            if matches!(runtime.remove(&id).await, Ok(()) | Err(RemoveError::Unknown { .. })) {
                break;
            }
            tokio::time::sleep(REMOVE_EVERY).await;
        }
        result
    }
}

/// Whether a container runs on this node's bridge, which shows that the host supports one.
fn uses_bridge(core: &Core) -> bool {
    let running = core.allocations().values().filter(|own| own.claim.state == ClaimState::Running);
    running
        .filter_map(|own| own.task.as_ref()?.run.container())
        .any(|container| matches!(container.network, NetworkSpec::Bridge))
}
