//! `/v1/upgrade`.

use std::collections::BTreeSet;

use gossip_core::upgrade::{Action, BuildId, SignedManifest, Step};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

type Object = serde_json::Map<String, serde_json::Value>;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeRequest {
    /// `install`, `undo` or `daemons`.
    #[schemars(with = "String")]
    pub action: Action,
    /// For `install`: the texts `manifest` and `signature`.
    #[schemars(with = "Option<Object>")]
    pub release: Option<SignedManifest>,
    /// How long each new agent must work before it is confirmed: 5 to 3600, by default 60.
    pub trial_s: Option<u64>,
    #[serde(default)]
    pub dry_run: bool,
    /// Restart nodes even where that interrupts a degraded replicated volume.
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UpgradePreview {
    pub attempt: u32,
    pub nodes: Vec<NodeUpgrade>,
    /// The release's files that must be uploaded first.
    pub missing: BTreeSet<String>,
    /// What will be interrupted or delayed.
    pub notices: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeState {
    None,
    Running,
    Failed,
    Complete,
    Finalized,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeView {
    pub state: UpgradeState,
    pub attempt: Option<u32>,
    #[schemars(with = "Option<String>")]
    pub action: Option<Action>,
    /// The build that is being installed or undone.
    #[schemars(with = "Option<Object>")]
    pub release: Option<BuildId>,
    pub nodes: Vec<NodeUpgrade>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeUpgrade {
    pub name: String,
    #[schemars(with = "Object")]
    pub build: BuildId,
    /// What an undo returns it to.
    #[schemars(with = "Option<Object>")]
    pub previous: Option<BuildId>,
    pub reachable: bool,
    pub old_daemons: BTreeSet<String>,
    /// `fetching`, `staged`, `trial`, `confirmed`, `handover`, `done`, `finalized` or `failed`.
    #[schemars(with = "Option<String>")]
    pub step: Option<Step>,
    /// Why it has failed, or what it is waiting for.
    pub note: Option<String>,
}

/// The checks that fail on this node. A trial tolerates only those that failed before it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeHealth {
    pub failing: BTreeSet<String>,
}
