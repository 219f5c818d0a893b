//! The words of `run` and `update` for what a copy wants of its node beside processors and memory:
//! neighbours, named resources, time. Pure; what is not said stays as it is.

use std::time::Duration;

use gossip_core::pool::{self, PoolName};
use gossip_core::resources::parse_bytes;
use gossip_core::spec::GroupSpec;

use super::job_name;
use super::options::{one_of, options};
use crate::times;

options! {
    /// Beside whom, with what, and for how long.
    #[derive(Clone, Debug, Default)]
    pub struct PlacementOptions {
        /// Run only on nodes that have a replica of this job
        near: Vec<String> = job_name,
        /// Never share a node with this job
        avoid: Vec<String> = job_name,
        /// Placement strategy: spread prefers the emptiest node, binpack the fullest that fits;
        /// rebalance also moves running replicas to a node that has two fewer [default: spread]
        strategy: Option<String> = one_of(&["spread", "binpack", "rebalance"]),
        /// Reserve a named resource (see `starling node resource`) per task: licence=1; 0 for none
        generic_resource: Vec<(PoolName, u64)> = amount,
        /// Disk space to reserve per task, such as 20g; used for scheduling and not enforced
        reserve_disk: Option<u64> = parse_bytes,
        /// Stop a task after this time, such as 90m, with exit code 124; 0 for no limit
        time_limit: Option<Duration> = times::parse,
    }
}

impl PlacementOptions {
    pub fn change(&self, group: &mut GroupSpec) {
        for (all, more) in [(&mut group.near, &self.near), (&mut group.avoid, &self.avoid)] {
            all.extend_from_slice(more);
            all.sort();
            all.dedup();
        }
        if let Some(strategy) = &self.strategy {
            (group.packs, group.rebalances) = (strategy == "binpack", strategy == "rebalance");
        }
        if let Some(task) = group.tasks.first_mut() {
            task.amounts.extend(self.reserve_disk.map(|bytes| (pool::disk(bytes).0, bytes)));
            task.amounts.extend(self.generic_resource.iter().cloned());
            task.amounts.retain(|_, amount| *amount > 0);
            if let Some(limit) = self.time_limit {
                task.time_limit_ms = u64::try_from(limit.as_millis()).ok().filter(|ms| *ms > 0);
            }
        }
    }
}

pub fn amount(text: &str) -> Result<(PoolName, u64), String> {
    let (name, amount) = text.split_once('=').unwrap_or((text, "1"));
    let amount =
        parse_bytes(amount).or(Err("use a whole amount, such as licence=1 or disk=20g"))?;
    Ok((name.parse::<PoolName>().map_err(|bad| bad.to_string())?, amount))
}
