//! The flags that fill in a `PlacementOptions`.

use std::time::Duration;

use clap::Args;
use gossip_core::pool::PoolName;
use gossip_core::resources::parse_bytes;
use starling_api::job::job_name;
use starling_api::job::placement::{PlacementOptions, amount};
use starling_api::times;

/// Beside whom, with what, and for how long.
#[derive(Args, Clone, Debug)]
pub(crate) struct PlacementArgs {
    /// Run on nodes alone that have a copy of this job
    #[arg(long, value_name = "JOB", value_parser = job_name)]
    near: Vec<String>,
    /// Share no node with this job
    #[arg(long, value_name = "JOB", value_parser = job_name)]
    avoid: Vec<String>,
    /// Prefer the emptiest node, or with binpack the fullest that has room; rebalance also moves
    /// copies that run to a node that has two fewer [default: spread]
    #[arg(long, value_parser = ["spread", "binpack", "rebalance"])]
    strategy: Option<String>,
    /// Set aside for each some of what `starling node resource` says a node has: licence=1; 0 for none
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = amount, help_heading = "Resources")]
    generic_resource: Vec<(PoolName, u64)>,
    /// Set aside so much of its node's disk for each, like 20g; it is counted, and limits no file
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, help_heading = "Resources")]
    reserve_disk: Option<u64>,
    /// Stop a task that has run this long, like 90m: it has failed, with 124; 0 for no limit
    #[arg(long, value_name = "TIME", value_parser = times::parse, help_heading = "Resources")]
    time_limit: Option<Duration>,
}

impl From<PlacementArgs> for PlacementOptions {
    fn from(args: PlacementArgs) -> Self {
        Self {
            near: args.near,
            avoid: args.avoid,
            strategy: args.strategy,
            generic_resource: args.generic_resource,
            reserve_disk: args.reserve_disk,
            time_limit: args.time_limit,
        }
    }
}
