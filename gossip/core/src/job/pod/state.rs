//! What a node reports about each container of a pod. The entry of the first container is set
//! only once that has ended for good; until then the claim describes it.
//!
//! The stored names are short, because a log's opening holds many claims.

use serde::{Deserialize, Serialize};

use crate::fact::Shortage;
use crate::moment::WallTime;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerState {
    #[serde(rename = "p")]
    pub phase: ContainerPhase,
    #[serde(rename = "r")]
    pub restarts: u32,
    /// When it last started or ended.
    #[serde(rename = "t")]
    pub since: WallTime,
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub last_exit: Option<Exit>,
    /// Set if its node caused that exit.
    #[serde(rename = "v", default, skip_serializing_if = "Option::is_none")]
    pub evicted_for: Option<Shortage>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerPhase {
    #[default]
    Waiting,
    /// Its startup probe or its hook has not succeeded yet.
    Running,
    Started,
    Ready,
    /// It will not be restarted.
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    #[serde(rename = "c")]
    Code(i32),
    #[serde(rename = "m")]
    OutOfMemory,
}
