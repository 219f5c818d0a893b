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
    /// Run only on nodes that have a replica of this job
    #[arg(long, value_name = "JOB", value_parser = job_name, help_heading = "Placement")]
    near: Vec<String>,
    /// Never share a node with this job
    #[arg(long, value_name = "JOB", value_parser = job_name, help_heading = "Placement")]
    avoid: Vec<String>,
    /// Placement strategy: spread prefers the emptiest node, binpack the fullest that fits;
    /// rebalance also moves running replicas to a node that has two fewer [default: spread]
    #[arg(long, value_parser = ["spread", "binpack", "rebalance"], help_heading = "Placement")]
    strategy: Option<String>,
    /// Reserve a named resource (see `starling node resource`) per task: licence=1; 0 for none
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = amount, help_heading = "Resources")]
    generic_resource: Vec<(PoolName, u64)>,
    /// Disk space to reserve per task, such as 20g; used for scheduling and not enforced
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, help_heading = "Resources")]
    reserve_disk: Option<u64>,
    /// Stop a task after this time, such as 90m, with exit code 124; 0 for no limit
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
