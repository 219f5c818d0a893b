//! The agent's side of a trial. Its guard is a child process that runs the confirmed binary.

use std::collections::BTreeSet;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use gossip_core::upgrade::BuildId;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde::{Deserialize, Serialize};
use starling_api::types::upgrade::UpgradeHealth;

use super::Upgrades;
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
            ("containers", self.agent.facts.runs_containers),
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

    async fn starts_task(&self) -> bool {
        static HAS_STARTED: tokio::sync::OnceCell<()> = tokio::sync::OnceCell::const_new();
        let (runtime, Ok(id)) = (&self.agent.runtime, "upgrade-check".parse::<runtime::TaskId>())
        else {
            return false;
        };
        let start = async || {
            let _none_left = runtime.remove(&id).await;
            runtime.launch(runtime::Launch::new(id.clone(), ["/bin/sh", "-c", ":"])).await?;
            for _ in 0..REMOVE_TRIES {
                tokio::time::sleep(REMOVE_EVERY).await;
                if runtime.remove(&id).await.is_ok() {
                    break;
                }
            }
            Ok::<_, runtime::LaunchError>(())
        };
        HAS_STARTED.get_or_try_init(start).await.is_ok()
    }
}
