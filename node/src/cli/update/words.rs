//! How an update goes about it: Docker's words, for `run` and for `update`.

use std::time::Duration;

use clap::Args;
use gossip_core::spec::{COUNT_MAX, UpdateSpec};

use crate::cli::times;

/// The rule of a service's updates.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Updates")]
pub(crate) struct RollArgs {
    /// Replace this many copies of a service at a time, 0 for all at once [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)))]
    update_parallelism: Option<u32>,
    /// How long a new copy must run before the next one is replaced, unless its checks go well
    /// sooner [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    update_monitor: Option<Duration>,
    /// With start-first a copy goes on until its successor is ready, on another node
    /// [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = ["stop-first", "start-first"])]
    update_order: Option<String>,
    /// What becomes of an update when a new copy fails before it is ready [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = ["pause", "rollback"])]
    update_failure_action: Option<String>,
}

impl RollArgs {
    /// What was said comes into the spec, the rest stays.
    pub(crate) fn change(&self, spec: &mut UpdateSpec) {
        if let Some(parallelism) = self.update_parallelism {
            spec.parallelism = parallelism;
        }
        if let Some(order) = &self.update_order {
            spec.starts_first = order == "start-first";
        }
        if let Some(action) = &self.update_failure_action {
            spec.rolls_back = action == "rollback";
        }
        if let Some(monitor) = self.update_monitor {
            spec.monitor_ms = u64::try_from(monitor.as_millis()).unwrap_or(u64::MAX);
        }
    }
}
