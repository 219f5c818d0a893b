//! The settings of a replicated volume, as every front end writes them.

use gossip_core::mirror::{Replication, default_rebuild_after};
use gossip_core::resources::{parse_bytes, show_bytes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::types::Complaint;

/// The Kubernetes storage class of volumes with two copies.
pub const STORAGE_CLASS: &str = "replicated";
pub const SIZE_MIN: u64 = 64 << 20;
pub const SIZE_MAX: u64 = 4 << 40;
/// ext4 would leave a smaller remainder unused.
pub const SIZE_STEP: u64 = 16 << 20;
pub(crate) const COPIES_MAX: u8 = 3;
const REBUILD_AFTER_S: std::ops::RangeInclusive<u32> = 10..=7 * 24 * 3600;

/// What is left out stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicationRequest {
    /// 2 or 3. With 1 it is a plain volume.
    pub copies: Option<u8>,
    /// With fewer copies in sync, writes wait. The default is 1.
    pub min_copies: Option<u8>,
    /// In bytes, rounded up to 16 MiB.
    pub size: Option<u64>,
    /// For how many seconds a replica may be away before it is rebuilt elsewhere. The default is 300.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild_after_s: Option<u32>,
}

/// Reads a duration such as `5m`, in seconds.
pub fn parse_rebuild_after(text: &str) -> Result<u32, String> {
    crate::times::parse(text).map(|time| time.as_secs().try_into().unwrap_or(u32::MAX))
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct PromoteQuery {
    pub node: Option<String>,
    /// Accept that the copy may lack acknowledged writes.
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
pub struct RepairQuery {
    /// Go on if the disk has no space to keep the old state.
    #[serde(default)]
    pub force: bool,
}

fn invalid(why: impl std::fmt::Display) -> Complaint {
    Complaint::new("bad_replication", "invalid replication settings")
        .because(why)
        .hint("give 2 or 3 copies and a size, such as `--copies 2 --size 20G`")
}

impl ReplicationRequest {
    /// Reads the table of a job file, `x-starling` or Docker's driver options.
    pub fn from_table(table: &Value) -> Result<Self, Complaint> {
        let mut request = Self::default();
        for (key, value) in table.as_object().ok_or_else(|| invalid("they are not a table"))? {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let count =
                || text.parse().map(Some).map_err(|error| invalid(format!("{key}: {error}")));
            match key.as_str() {
                "copies" => request.copies = count()?,
                "min_copies" | "min-copies" => request.min_copies = count()?,
                "rebuild_after" | "rebuild-after" => {
                    let seconds = parse_rebuild_after(&text);
                    request.rebuild_after_s =
                        Some(seconds.map_err(|error| invalid(format!("{key}: {error}")))?)
                }
                "size" => {
                    request.size = Some(
                        parse_bytes(&text).map_err(|error| invalid(format!("size: {error}")))?,
                    )
                }
                _ => {
                    return Err(invalid(format!(
                        "unknown key {key:.40}; use copies, size, min_copies and rebuild_after"
                    )));
                }
            }
        }
        request.over(None).map(|_| request)
    }

    /// What declaring this does to a volume that exists, as the end of a sentence.
    pub fn effect_on(self, old: Option<Replication>) -> Option<String> {
        let size = self.size.map(|size| size.max(old.map_or(0, |old| old.size)));
        Some(match (old, Self { size, ..self }.over(old).ok()?) {
            (None, Some(_)) => {
                "is converted to a replicated one, which restarts its tasks".to_owned()
            }
            (Some(_), None) => {
                "is converted to a plain one, which restarts its tasks and deletes its replicas"
                    .to_owned()
            }
            (Some(old), Some(new)) if (old.copies, old.size) != (new.copies, new.size) => {
                format!("gets {} copies of {}", new.copies, show_bytes(new.size))
            }
            _ => return None,
        })
    }

    /// The new settings. `None` stands for a plain volume.
    pub fn over(self, old: Option<Replication>) -> Result<Option<Replication>, Complaint> {
        let copies = self
            .copies
            .or(old.map(|old| old.copies))
            .ok_or_else(|| invalid("the number of copies is missing"))?;
        let min_copies = self.min_copies.or(old.map(|old| old.min_copies.min(copies))).unwrap_or(1);
        if !(1..=COPIES_MAX).contains(&copies) || !(1..=copies).contains(&min_copies) {
            return Err(invalid(format!(
                "a volume has 1 to {COPIES_MAX} copies, and min-copies is from 1 to that number"
            )));
        }
        if copies == 1 {
            return match (self.size, self.rebuild_after_s) {
                (None, None) => Ok(None),
                _ => Err(invalid("a volume with one copy has no size, and is not rebuilt")),
            };
        }
        // An elastic volume takes what it needs.
        let is_elastic = old.is_some_and(|old| old.is_elastic);
        let size = self
            .size
            .filter(|_| !is_elastic)
            .or(old.map(|old| old.size))
            .ok_or_else(|| invalid("the size is missing"))?;
        if !(SIZE_MIN..=SIZE_MAX).contains(&size) {
            return Err(invalid(format!(
                "the size must be from {} to {}",
                show_bytes(SIZE_MIN),
                show_bytes(SIZE_MAX)
            )));
        }
        let size = size.next_multiple_of(SIZE_STEP);
        if let Some(old) = old.filter(|old| old.size > size) {
            return Err(invalid(format!(
                "the volume has {} and cannot shrink",
                show_bytes(old.size)
            ))
            .hint("convert it with --copies 1, and then back with the new size"));
        }
        let rebuild_after_s = self.rebuild_after_s.or(old.map(|old| old.rebuild_after_s));
        let rebuild_after_s = rebuild_after_s.unwrap_or(default_rebuild_after());
        if !REBUILD_AFTER_S.contains(&rebuild_after_s) {
            return Err(invalid("rebuild-after must be from 10 seconds to 7 days")
                .hint("give a time such as `--rebuild-after 5m`"));
        }
        Ok(Some(Replication { copies, min_copies, size, is_elastic, rebuild_after_s }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_are_rounded_up_and_never_shrink() {
        let read = |table| ReplicationRequest::from_table(&table);
        let request =
            read(json!({ "copies": "2", "size": "100Mi", "rebuild_after": "2m" })).expect("valid");
        let settings = Replication {
            copies: 2,
            min_copies: 1,
            size: 112 << 20,
            is_elastic: false,
            rebuild_after_s: 120,
        };
        assert_eq!(request.over(None), Ok(Some(settings)));
        assert!(request.over(Some(Replication { size: 128 << 20, ..settings })).is_err());
        for table in [
            json!({ "copies": 2 }),
            json!({ "size": "1G" }),
            json!({ "copies": 2, "size": "1G", "rebuild_after": "1s" }),
            json!({ "copies": 2, "size": "1G", "rebuild_after": "soon" }),
            json!({ "copies": 1, "rebuild_after": "1m" }),
            json!({ "copies": 4, "size": "1G" }),
            json!({ "copies": 2, "size": u64::MAX }),
            json!({ "copies": 2, "size": "1G", "min_copies": 3 }),
        ] {
            assert!(read(table).is_err());
        }
    }
}
