//! A network of the benchmark's own: the peers listen on ports of their choice, trust whoever
//! calls, and start daemons that nobody names.
//!
//! Must never let any of that be reached from outside, or outlive the benchmark.

use std::io;
use std::process::Command;

use testnet::fabric::netns;

use crate::bench::run_to_end;

/// Slurm resolves no name on a host that has nothing but loopback.
const MAKE: &str = "ip netns add $0 && ip -n $0 link set lo up \
    && ip -n $0 link add near up type veth peer name far && ip -n $0 link set far up \
    && ip -n $0 address add 192.0.2.1/24 dev near";

const REMOVE: &str = "ip netns pids $0 | xargs -r kill -9; ip netns delete $0";

/// A network namespace that leads nowhere.
#[derive(Debug)]
pub(super) struct Island(String);

impl Island {
    pub(super) fn make() -> io::Result<Self> {
        netns::available().map_err(io::Error::other)?;
        let island = Self(format!("starling-bench-{}", std::process::id()));
        run_to_end(Command::new("sh").args(["-c", MAKE, &island.0]))?;
        Ok(island)
    }

    /// Whatever `work` starts is there.
    pub(super) fn within<T: Send>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        netns::within(&self.0, work).map_err(io::Error::other)?
    }
}

impl Drop for Island {
    fn drop(&mut self) {
        if let Err(error) = run_to_end(Command::new("sh").args(["-c", REMOVE, &self.0])) {
            eprintln!("the network {} stays: {error}", self.0);
        }
    }
}
