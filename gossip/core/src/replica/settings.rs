//! The settings of the whole cluster.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::object::{Kind, ObjectName};

/// Less would declare a node lost while its agent restarts.
pub const LOST_AFTER_S: RangeInclusive<u32> = 5..=3600;
pub const DELAY_S: RangeInclusive<u32> = 0..=3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSettings {
    /// The silence after which a node is lost.
    pub lost_after_s: u32,
    /// How much longer a node that suspects its own link waits before it takes over work.
    pub isolation_delay_s: u32,
    /// The longest silence that is allowed to a node that was falsely declared lost.
    pub flap_delay_s: u32,
    /// Whether the effects of a node's failure are part of its alert.
    pub group_alerts: bool,
    /// The number of copies for new Compose projects.
    pub compose_copies: u8,
    /// Whether an unused image stays after another has taken its last name.
    pub keep_replaced_images: bool,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            lost_after_s: 5,
            isolation_delay_s: 60,
            flap_delay_s: 30,
            group_alerts: true,
            compose_copies: 1,
            keep_replaced_images: false,
        }
    }
}

fn seconds(value: u32, range: RangeInclusive<u32>) -> Duration {
    Duration::from_secs(value.clamp(*range.start(), *range.end()).into())
}

impl ClusterSettings {
    pub fn object() -> ObjectName {
        ObjectName::new(Kind::Settings, "", "")
    }

    pub fn lost_after(&self) -> Duration {
        seconds(self.lost_after_s, LOST_AFTER_S)
    }

    pub fn isolation_delay(&self) -> Duration {
        seconds(self.isolation_delay_s, DELAY_S)
    }

    pub fn flap_delay(&self) -> Duration {
        seconds(self.flap_delay_s, DELAY_S)
    }
}
