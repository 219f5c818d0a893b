//! The flags that fill in a `RollOptions`.

use std::time::Duration;

use clap::Args;
use gossip_core::spec::COUNT_MAX;
use starling_api::job::rollout::RollOptions;
use starling_api::times;

/// The rule of a service's updates.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Updates")]
pub(crate) struct RollArgs {
    /// Number of replicas to replace at once; 0 for all [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)))]
    update_parallelism: Option<u32>,
    /// Time that a new replica must run before the update continues, unless its checks pass sooner
    /// [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    update_monitor: Option<Duration>,
    /// Update order; start-first keeps a replica until its replacement is ready
    /// [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = ["stop-first", "start-first"])]
    update_order: Option<String>,
    /// Maximum extra replicas during an update; replaces order and parallelism [default: 0]
    #[arg(long, value_name = "N", conflicts_with_all = ["update_parallelism", "update_order"])]
    update_max_surge: Option<u16>,
    /// Maximum replicas that stop before their replacements start [default: 1]
    #[arg(long, value_name = "N", conflicts_with_all = ["update_parallelism", "update_order"])]
    update_max_unavailable: Option<u16>,
    /// Action when a new replica fails before it is ready [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = ["pause", "rollback"])]
    update_failure_action: Option<String>,
}

impl From<RollArgs> for RollOptions {
    fn from(args: RollArgs) -> Self {
        Self {
            update_parallelism: args.update_parallelism,
            update_monitor: args.update_monitor,
            update_order: args.update_order,
            update_max_surge: args.update_max_surge,
            update_max_unavailable: args.update_max_unavailable,
            update_failure_action: args.update_failure_action,
        }
    }
}
