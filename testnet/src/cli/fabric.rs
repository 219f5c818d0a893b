//! The words of the commands that build a fabric and break it.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, value_parser};
use testnet::fabric::amount::{Chance, Rate, Span};
use testnet::fabric::link::Change;

#[derive(Debug, Default, Args)]
pub(crate) struct Up {
    /// How many hosts
    #[arg(value_name = "N")]
    pub(crate) hosts: usize,
    /// The agent's binary [default: built with cargo]
    #[arg(long, value_name = "PATH")]
    pub(crate) starling: Option<PathBuf>,
    /// Use loopback addresses even as root
    #[arg(long)]
    pub(crate) loopback: bool,
    /// Let hosts send up to 64 KiB as one frame: much faster, and lost at once
    #[arg(long)]
    pub(crate) bulk: bool,
    /// Keep what came up when something fails
    #[arg(long)]
    pub(crate) keep: bool,
    /// Seed of the switch's dice [default: a new one, printed]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Put each of the last so many hosts behind a router of its own
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) nat: usize,
    /// Give each host a disk for `testnet disk`; `kill` then loses what was not synced
    #[arg(long)]
    pub(crate) disks: bool,
    /// Give each host a clock for `testnet clock`
    #[arg(long)]
    pub(crate) clocks: bool,
    #[command(flatten)]
    pub(crate) faults: FaultArgs,
    /// Flags for each `starling up`
    #[arg(last = true, value_name = "FLAG")]
    pub(crate) flags: Vec<String>,
}

#[derive(Debug, Default, Args)]
pub(crate) struct FaultArgs {
    /// Frames that vanish
    #[arg(long, value_name = "PERCENT")]
    loss: Option<Chance>,
    /// Added to every frame
    #[arg(long, value_name = "MS")]
    delay: Option<Span>,
    /// Up to this much more, different for each frame
    #[arg(long, value_name = "MS")]
    jitter: Option<Span>,
    /// What passes per second; 0 is unlimited
    #[arg(long, value_name = "KBIT")]
    rate: Option<Rate>,
    /// Frames that arrive twice
    #[arg(long, value_name = "PERCENT")]
    duplicate: Option<Chance>,
    /// Frames that arrive with one bit wrong, past all checksums
    #[arg(long, value_name = "PERCENT")]
    corrupt: Option<Chance>,
}

impl FaultArgs {
    pub(crate) fn change(&self) -> Change {
        Change {
            cut: None,
            loss: self.loss,
            delay: self.delay,
            jitter: self.jitter,
            rate: self.rate,
            duplicate: self.duplicate,
            corrupt: self.corrupt,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Cut {
    pub(crate) a: String,
    pub(crate) b: String,
    /// Only what A sends to B
    #[arg(long)]
    pub(crate) one_way: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Heal {
    #[arg(requires = "b")]
    pub(crate) a: Option<String>,
    pub(crate) b: Option<String>,
    /// End cuts only
    #[arg(long)]
    pub(crate) cuts: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OneHost {
    pub(crate) host: String,
}

#[derive(Debug, Args)]
pub(crate) struct Partition {
    /// Hosts that stay together, separated by commas
    #[arg(value_name = "A,B", num_args = 2.., required = true)]
    pub(crate) groups: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LinkArgs {
    /// A host, or * for all
    pub(crate) a: String,
    /// A host, or * for all
    pub(crate) b: String,
    /// Only what A sends to B
    #[arg(long)]
    pub(crate) one_way: bool,
    #[command(flatten)]
    pub(crate) faults: FaultArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Torment {
    pub(crate) host: String,
    /// Everything the host runs, not only the agent
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Kill {
    pub(crate) host: String,
    /// The agent only; keeper, supervisors and tasks live on
    #[arg(long)]
    pub(crate) agent_only: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Exec {
    pub(crate) host: String,
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct DiskArgs {
    pub(crate) host: String,
    pub(crate) what: DiskFault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DiskFault {
    /// No block is free; a stall ends
    Full,
    /// Every write waits, and its agent can neither end nor start
    Stall,
    /// Everything fails with EIO, until the host is killed
    Fail,
    /// It is neither full nor stalled any more
    Mend,
}

#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct ClockArgs {
    pub(crate) host: String,
    /// How far its time of day is ahead
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = value_parser!(i64).range(-1_700_000_000..=1_700_000_000))]
    pub(crate) skew: i64,
    /// Millionths that its timers and its time of day gain
    #[arg(long, value_name = "PPM", default_value_t = 0, value_parser = value_parser!(i64).range(-500_000..=500_000))]
    pub(crate) drift: i64,
}

#[derive(Debug, Args)]
pub(crate) struct Play {
    /// On each line the seconds since the start, and a command
    #[arg(value_name = "FILE")]
    pub(crate) script: PathBuf,
}
