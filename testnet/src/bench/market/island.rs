//! A network of the benchmark's own: the peers listen on ports of their choice, trust whoever
//! calls, and start daemons that nobody names.
//!
//! Must never let any of that be reached from outside, or outlive the benchmark.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use testnet::fabric::netns;

use crate::bench::run_to_end;

/// Slurm resolves no name on a host that has nothing but loopback.
const MAKE: &str = "ip netns add $0 && ip -n $0 link set lo up \
    && ip -n $0 link add near up type veth peer name far && ip -n $0 link set far up \
    && ip -n $0 address add 192.0.2.1/24 dev near";

/// Waits for the end of its input, which comes however the benchmark ends.
const REMOVE: &str = "cat; ip netns pids $0 | xargs -r kill -9; ip netns delete $0";

/// A network namespace that leads nowhere.
#[derive(Debug)]
pub(in crate::bench) struct Island {
    name: String,
    remover: Child,
}

impl Island {
    pub(in crate::bench) fn make() -> io::Result<Self> {
        netns::available().map_err(io::Error::other)?;
        let name = format!("starling-bench-{}", std::process::id());
        let mut remover = Command::new("sh");
        remover.args(["-c", REMOVE, &name]).stdin(Stdio::piped()).process_group(0);
        let island = Self { name, remover: remover.spawn()? };
        run_to_end(Command::new("sh").args(["-c", MAKE, &island.name]))?;
        Ok(island)
    }

    /// Whatever `work` starts is there.
    pub(in crate::bench) fn within<T: Send>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        netns::within(&self.name, work).map_err(io::Error::other)?
    }
}

impl Drop for Island {
    fn drop(&mut self) {
        if let Err(error) = self.remover.wait() {
            eprintln!("the network {} stays: {error}", self.name);
        }
    }
}
