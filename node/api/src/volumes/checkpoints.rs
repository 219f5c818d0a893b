//! The checkpoints of a replicated volume.

use gossip_core::moment::WallTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Complaint;

pub const KEPT_S: u64 = 24 * 3600;
/// How many a volume has at most, beside those of its project's revisions.
pub const MANUAL_MAX: usize = 2;
const KEPT_S_MAX: u64 = 30 * KEPT_S;
const NAME_BYTES_MAX: usize = 63;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckpointView {
    /// 12 hexadecimal digits.
    pub id: String,
    pub name: String,
    /// Whether Starling has made it before a change.
    pub is_automatic: bool,
    #[schemars(with = "u64")]
    pub created: WallTime,
    #[schemars(with = "u64")]
    pub expires: WallTime,
    /// The most that it takes on one node's disk.
    pub bytes: u64,
    /// The names of the reachable nodes that have it.
    pub nodes: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CheckpointList {
    /// Oldest first.
    pub items: Vec<CheckpointView>,
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateCheckpoint {
    /// The default is its id.
    pub name: Option<String>,
    /// After how many seconds it expires. The default is a day.
    pub keep_s: Option<u64>,
}

impl CreateCheckpoint {
    pub fn check(&self) -> Result<(), Complaint> {
        let invalid =
            |why: String| Complaint::new("bad_request", "invalid checkpoint").because(why);
        let is_name = |name: &String| {
            name.len() <= NAME_BYTES_MAX
                && name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        };
        if !self.name.iter().all(is_name) {
            let rule =
                "letters, digits, dots, hyphens and underscores, and starts with a letter or digit";
            return Err(invalid(format!("a name has 1 to {NAME_BYTES_MAX} {rule}")));
        }
        if self.keep_s.is_some_and(|seconds| !(1..=KEPT_S_MAX).contains(&seconds)) {
            return Err(invalid("it can be kept for 1 s to 30 days".to_owned())
                .hint("make a backup to keep data for longer"));
        }
        Ok(())
    }
}
