//! `GET` and `POST /v1/settings`, and the change of a quota. Both keep what a request omits.

use std::ops::RangeInclusive;

use gossip_core::quota::Quota;
use gossip_core::settings::{ClusterSettings, DELAY_S, LOST_AFTER_S};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::Complaint;

mod defaults;

pub use self::defaults::{DefaultsChange, LISTENERS, NodeDefaults};

/// A reply has all fields. A request changes only those that it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterSettings")]
pub struct Settings {
    /// The silence after which a node is lost.
    pub lost_after_s: Option<u64>,
    /// How much longer a node that suspects its own link waits before it takes over work.
    pub isolation_delay_s: Option<u64>,
    /// The longest silence that is allowed to a node that was falsely declared lost.
    pub flap_delay_s: Option<u64>,
    /// Whether the effects of a node's failure are part of its alert.
    pub group_alerts: Option<bool>,
    /// The number of copies for new Compose projects, from 1 to 3.
    pub compose_copies: Option<u64>,
    /// Whether an unused image stays after another has taken its last name.
    pub keep_replaced_images: Option<bool>,
    /// What each node uses unless it has a setting of its own. A reply omits it if nothing is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<DefaultsChange>,
}

impl From<ClusterSettings> for Settings {
    fn from(stored: ClusterSettings) -> Self {
        Self {
            lost_after_s: Some(stored.lost_after_s.into()),
            isolation_delay_s: Some(stored.isolation_delay_s.into()),
            flap_delay_s: Some(stored.flap_delay_s.into()),
            group_alerts: Some(stored.group_alerts),
            keep_replaced_images: Some(stored.keep_replaced_images),
            compose_copies: Some(stored.compose_copies.into()),
            nodes: None,
        }
    }
}

fn seconds(
    name: &str,
    given: Option<u64>,
    range: RangeInclusive<u32>,
) -> Result<Option<u32>, Complaint> {
    let Some(given) = given else { return Ok(None) };
    u32::try_from(given).ok().filter(|value| range.contains(value)).map(Some).ok_or_else(|| {
        Complaint::new("bad_request", format!("{name} cannot be {given} s")).hint(format!(
            "use {} to {} s",
            range.start(),
            range.end()
        ))
    })
}

impl Settings {
    pub fn over(&self, old: ClusterSettings) -> Result<ClusterSettings, Complaint> {
        Ok(ClusterSettings {
            lost_after_s: seconds("lost-after", self.lost_after_s, LOST_AFTER_S)?
                .unwrap_or(old.lost_after_s),
            isolation_delay_s: seconds("isolation-delay", self.isolation_delay_s, DELAY_S)?
                .unwrap_or(old.isolation_delay_s),
            flap_delay_s: seconds("flap-delay", self.flap_delay_s, DELAY_S)?
                .unwrap_or(old.flap_delay_s),
            group_alerts: self.group_alerts.unwrap_or(old.group_alerts),
            keep_replaced_images: self.keep_replaced_images.unwrap_or(old.keep_replaced_images),
            compose_copies: self
                .compose_copies
                .map_or(Ok(old.compose_copies), crate::file::storage::check_copies)?,
        })
    }
}

/// Reads a field that is present, so that null differs from an omission.
pub(crate) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// An omitted limit stays, and null removes one. A request without any field removes the quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct QuotaChange {
    #[serde(deserialize_with = "present")]
    cpu_milli: Option<Option<u64>>,
    #[serde(deserialize_with = "present")]
    memory_bytes: Option<Option<u64>>,
    #[serde(deserialize_with = "present")]
    gpus: Option<Option<u64>>,
    #[serde(deserialize_with = "present")]
    tasks: Option<Option<u64>>,
    #[serde(deserialize_with = "present")]
    volumes: Option<Option<u64>>,
    #[serde(deserialize_with = "present")]
    volume_bytes: Option<Option<u64>>,
}

impl QuotaChange {
    pub fn over(self, old: Quota) -> Quota {
        if self == Self::default() {
            return Quota::default();
        }
        Quota {
            cpu_milli: self.cpu_milli.unwrap_or(old.cpu_milli),
            memory_bytes: self.memory_bytes.unwrap_or(old.memory_bytes),
            gpus: self.gpus.unwrap_or(old.gpus),
            tasks: self.tasks.unwrap_or(old.tasks),
            volumes: self.volumes.unwrap_or(old.volumes),
            volume_bytes: self.volume_bytes.unwrap_or(old.volume_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_keeps_the_limits_that_a_change_omits() {
        let old = Quota { gpus: Some(1), tasks: Some(2), ..Quota::default() };
        let after = |text| serde_json::from_str::<QuotaChange>(text).ok().map(|new| new.over(old));
        assert_eq!(after(r#"{"tasks": 3}"#), Some(Quota { tasks: Some(3), ..old }));
        assert_eq!(after(r#"{"tasks": null}"#), Some(Quota { tasks: None, ..old }));
        assert_eq!(after("{}"), Some(Quota::default()));
        assert_eq!(after(r#"{"cpus": 3}"#), None);
    }
}
