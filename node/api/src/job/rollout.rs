//! How an update goes about it: Docker's words and two of Kubernetes, for `run` and for `update`.

use std::num::NonZeroU32;
use std::time::Duration;

use gossip_core::spec::{COUNT_MAX, UpdateSpec};

use super::options::{one_of, options, parsed, within};
use crate::times;
use crate::types::Complaint;

options! {
    /// The rule of a service's updates.
    #[derive(Clone, Debug, Default)]
    pub struct RollOptions {
        /// Number of replicas to replace at once; 0 for all [default: 1]
        update_parallelism: Option<u32> = within(0..=COUNT_MAX),
        /// Time that a new replica must run before the update continues, unless its checks pass
        /// sooner [default: 5s]
        update_monitor: Option<Duration> = times::parse,
        /// Update order; start-first keeps a replica until its replacement is ready [default:
        /// stop-first]
        update_order: Option<String> = one_of(&["stop-first", "start-first"]),
        /// Maximum extra replicas during an update; replaces order and parallelism [default: 0]
        update_max_surge: Option<u16> = parsed,
        /// Maximum replicas that stop before their replacements start [default: 1]
        update_max_unavailable: Option<u16> = parsed,
        /// Action when a new replica fails before it is ready [default: pause]
        update_failure_action: Option<String> = one_of(&["pause", "rollback"]),
    }
}

impl RollOptions {
    /// What was said comes into the spec, the rest stays.
    pub fn change(&self, spec: &mut UpdateSpec) -> Result<(), Complaint> {
        if let Some(parallelism) = self.update_parallelism {
            spec.parallelism = parallelism;
        }
        if let Some(order) = &self.update_order {
            (spec.starts_first, spec.unavailable) = (order == "start-first", None);
        }
        if let Some(action) = &self.update_failure_action {
            spec.rolls_back = action == "rollback";
        }
        if let Some(monitor) = self.update_monitor {
            spec.monitor_ms = u64::try_from(monitor.as_millis()).unwrap_or(u64::MAX);
        }
        if self.update_max_surge.or(self.update_max_unavailable).is_none() {
            return Ok(());
        }
        let (surge, down) = spec.surge_and_unavailable();
        let surge = self.update_max_surge.map_or(surge, u32::from);
        let down = self.update_max_unavailable.map_or(down, u32::from);
        if (surge, down) == (0, 0) {
            return Err(Complaint::new("bad_spec", "no replica could be replaced")
                .because("max surge and max unavailable are both 0")
                .hint(
                    "--update-max-surge 1 --update-max-unavailable 0   keeps all replicas ready",
                ));
        }
        (spec.parallelism, spec.starts_first) = (surge.saturating_add(down), surge > 0);
        spec.unavailable = NonZeroU32::new(down).filter(|_| surge > 0);
        Ok(())
    }
}
