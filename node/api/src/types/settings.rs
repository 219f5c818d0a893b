//! `GET` and `POST /v1/settings`.

use std::ops::RangeInclusive;

use gossip_core::settings::{ClusterSettings, DELAY_S, LOST_AFTER_S};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Complaint;

/// A reply has all fields. A request changes only those that it has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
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
    pub fn over(self, old: ClusterSettings) -> Result<ClusterSettings, Complaint> {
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
