//! The upgrade that an admin has requested, and what each node reports of its software.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::fact::{LEVEL, NodeCard};
use crate::moment::WallTime;
use crate::object::{Kind, ObjectName};

/// What `starling version --json` prints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildId {
    pub version: String,
    pub commit: String,
}

impl BuildId {
    pub fn of(card: &NodeCard) -> Self {
        Self {
            version: card.version.clone(),
            commit: card.commit.clone().unwrap_or_else(|| "unknown".to_owned()),
        }
    }
}

impl fmt::Display for BuildId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.version, self.commit)
    }
}

/// The texts of `manifest.json` and its signature. Each node verifies them with its own keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedManifest {
    pub manifest: String,
    pub signature: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Install,
    /// The upgraded nodes return to their previous build.
    Undo,
    /// Only old daemons are replaced.
    Daemons,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// Random. Progress and failures of other attempts do not count.
    pub attempt: u32,
    pub action: Action,
    pub release: Option<SignedManifest>,
    /// How long a new agent must work before it is confirmed.
    pub trial_s: u32,
    /// Nodes restart even where that interrupts a replicated volume, or another node is stuck.
    pub is_forced: bool,
    pub earlier: Earlier,
    pub is_finalized: bool,
}

/// Counts of the earlier upgrades, for a node that has missed how they ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Earlier {
    /// An undo goes back no further than to the last of these.
    pub complete: u32,
    pub finalized: u32,
}

impl Upgrade {
    pub fn object() -> ObjectName {
        ObjectName::new(Kind::Upgrade, "", "")
    }
}

/// The newest replicated formats that a build reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Formats {
    pub level: u32,
    pub job: u32,
}

impl Formats {
    pub const OWN: Self = Self { level: LEVEL, job: crate::spec::SPEC_VERSION };
}

pub const MIRROR_DAEMON: &str = "mirror";
pub const PROXY_DAEMON: &str = "proxy";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Software {
    pub architecture: String,
    /// The public keys whose releases it runs.
    pub release_keys: Vec<String>,
    /// The daemons of another build than the agent's.
    pub old_daemons: BTreeSet<String>,
    /// What an undo returns it to.
    pub previous: Option<BuildId>,
    /// Those of its last finalized build.
    pub held: Option<Formats>,
    pub progress: Option<Progress>,
}

impl Software {
    pub fn level(&self) -> u32 {
        self.held.map_or(LEVEL, |held| held.level.min(LEVEL))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub attempt: u32,
    pub step: Step,
    /// Why it has failed, or cannot go on.
    pub note: Option<String>,
    pub done_at: Option<WallTime>,
}

/// A node's steps, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Failed,
    Fetching,
    Staged,
    Trial,
    /// Its agent is upgraded, and its mirror daemon is not.
    Confirmed,
    Handover,
    Done,
    Finalized,
}

impl Step {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Fetching => "fetching",
            Self::Staged => "staged",
            Self::Trial => "trial",
            Self::Confirmed => "confirmed",
            Self::Handover => "handover",
            Self::Done => "done",
            Self::Finalized => "finalized",
        }
    }
}
