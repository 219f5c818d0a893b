//! Reads PodDisruptionBudgets.

use gossip_core::pod::budget::{Amount, Budget};
use serde::Deserialize as _;
use serde_json::Value;

/// `None` without a selector, because it then selects no pod.
pub fn of(object: &Value) -> Option<Budget> {
    let amount = |name: &str| match &object["spec"][name] {
        Value::String(text) => Some(Amount::Percent(text.strip_suffix('%')?.parse().ok()?)),
        count => u32::deserialize(count).ok().map(Amount::Pods),
    };
    Some(Budget {
        selector: serde_json::from_value(object["spec"]["selector"].clone()).ok()?,
        min_available: amount("minAvailable"),
        max_unavailable: amount("maxUnavailable"),
    })
}
