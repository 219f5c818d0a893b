//! Requests and replies for the tie-breaker, rolling reboots and the stop of a whole cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::volumes::backups::RepositoryChange;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetTiebreaker {
    /// The default is that of the backups. It needs no password.
    pub repository: Option<RepositoryChange>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TiebreakerView {
    /// Null if the cluster has none.
    pub repository: Option<String>,
    pub volumes: Vec<TiebreakerVote>,
    /// Why nodes cannot use it.
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TiebreakerVote {
    pub volume: String,
    /// Whether the tie-breaker votes for it now.
    pub votes: bool,
    /// The names of the nodes that vote.
    pub voters: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RebootRequest {
    pub nodes: Vec<String>,
    /// Every member, instead of `nodes`.
    pub all: bool,
    /// A step that takes longer halts the reboot. From 10 s to a day; the default is 900.
    pub timeout_s: Option<u64>,
    /// Also reboot nodes with tasks that cannot move.
    pub allow_downtime: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RebootView {
    /// Random for each rolling reboot.
    pub attempt: u32,
    pub state: RebootState,
    /// In the order of their turns.
    pub nodes: Vec<NodeReboot>,
    /// Why it has halted.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RebootState {
    /// None was started, or it was cancelled.
    #[default]
    None,
    Running,
    Halted,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeReboot {
    pub node: String,
    /// `waiting`, `draining`, `rebooting`, `recovering`, `done`, `failed` or `removed`.
    pub step: String,
    /// What it waits for, or why it has failed.
    pub note: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStopped {
    pub stopped: Vec<String>,
    /// The nodes that may still run, each with the reason.
    pub not_stopped: Vec<String>,
}
