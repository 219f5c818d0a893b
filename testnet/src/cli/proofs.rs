//! The words of the commands that come to a verdict: simulations, torments, benchmarks.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, value_parser};
use testnet::sim::Mutant;
use testnet::vm::suite;

use crate::bench::ROUNDS_MIN;
use crate::bench::state::Work;

#[derive(Debug, Args)]
pub(crate) struct StateWork {
    /// Which
    pub(crate) work: Work,
    /// In which directory
    pub(crate) data: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Sim {
    /// How many runs
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// The seed of the first run; the others follow
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    pub(crate) first: u64,
    /// How many nodes a run has
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(crate) nodes: usize,
    /// Tamper with the shell around the cores
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<Mutant>,
    /// Run the first seed only, and write down everything that happens
    #[arg(long)]
    pub(crate) trace: bool,
    /// Of a seed's faults only these, as shrinking names them
    #[arg(long, value_name = "N,N", value_delimiter = ',', num_args = 0..)]
    pub(crate) only: Option<Vec<usize>>,
    /// Slow disks and stalling agents alone, under which nothing may run twice
    #[arg(long)]
    pub(crate) calm: bool,
    /// Run volumes, health checks, constraints, cron, quotas, sidecars, rollbacks and frameworks
    #[arg(long, conflicts_with_all = ["calm", "job"])]
    pub(crate) mixed: bool,
    /// Try the jobs of this file, and hold them to what `starling plan` promises
    #[arg(long, value_name = "FILE", conflicts_with = "calm")]
    pub(crate) job: Option<PathBuf>,
    /// The binary that reads that file [default: built with cargo]
    #[arg(long, value_name = "PATH", requires = "job")]
    pub(crate) starling: Option<PathBuf>,
    /// Run the watch ring alone, with 2 to 60 members: who knows of whose death, and how soon
    #[arg(long, conflicts_with_all = ["nodes", "mutant", "only", "calm", "job"])]
    pub(crate) ring: bool,
    /// Only rings of 18 and more, where not all are connected
    #[arg(long, requires = "ring")]
    pub(crate) many: bool,
    /// Simulate the protocol of replicated volumes instead, and check it with stateright
    #[arg(long, conflicts_with_all = ["nodes", "mutant", "only", "calm", "job", "ring", "mixed", "trace"])]
    pub(crate) mirror: bool,
    /// How many reorderings and faults stateright adds to each critical moment
    #[arg(long, value_name = "N", default_value_t = 2, requires = "mirror")]
    pub(crate) deviations: u8,
}

#[derive(Debug, Args)]
pub(crate) struct Fuzz {
    /// Whose reading is tried
    #[arg(value_name = "WHAT")]
    pub(crate) what: Reader,
    /// For how long
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) minutes: u64,
    /// What it is bred from [default: the time of day]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Add to the corpus what panics in a library, and is held off
    #[arg(long)]
    pub(crate) keep: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Reader {
    /// Documents, logs and streams between members; parsers of job fields and network settings
    State,
}

#[derive(Debug, Args)]
pub(crate) struct FuzzHunt {
    pub(crate) seed: u64,
    pub(crate) seconds: u64,
    pub(crate) note: PathBuf,
}

/// Which cgroups ordinary users have in a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Users {
    /// One of its own, as from systemd
    Delegated,
    /// None
    Undelegated,
    /// First the one, then the other
    Both,
}

#[derive(Debug, Args)]
pub(crate) struct Vm {
    /// The runtime's tests as root and as both kinds of user, and the escapes: half an hour
    #[arg(long, conflicts_with_all = ["user", "package", "tests", "command"])]
    pub(crate) all: bool,
    /// Instead, cut the power of a busy agent so often: all that it acknowledged must be there
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=100), group = "agent",
        conflicts_with_all = ["all", "user", "package", "tests", "command"])]
    pub(crate) power_cuts: Option<u32>,
    /// Instead, have two agents join and work over a link with these options of netem
    #[arg(long, value_name = "OPTIONS", group = "agent",
        conflicts_with_all = ["all", "user", "package", "tests", "command"])]
    pub(crate) netem: Option<String>,
    /// The binary of such agents [default: built with cargo]
    #[arg(long, value_name = "PATH", requires = "agent")]
    pub(crate) starling: Option<PathBuf>,
    /// As an ordinary user: with a cgroup of its own, without, or once each
    #[arg(long, value_enum, num_args(0..=1), require_equals(true), value_name = "CGROUP",
        default_missing_value = "both")]
    pub(crate) user: Option<Users>,
    /// Whose tests
    #[arg(long, value_name = "NAME", default_value = suite::PACKAGE, conflicts_with = "command")]
    pub(crate) package: String,
    /// Only these test binaries; `lib` are the tests in the package itself
    #[arg(long = "test", value_name = "NAME", conflicts_with = "command")]
    pub(crate) tests: Vec<String>,
    /// Only tests whose name holds this
    #[arg(long, value_name = "TEXT", conflicts_with = "command")]
    pub(crate) filter: Option<String>,
    /// A file or tree to bring along, at the same path
    #[arg(long = "with", value_name = "PATH")]
    pub(crate) carry: Vec<PathBuf>,
    /// Main memory of the guest
    #[arg(long, value_name = "MIB", default_value_t = 1536,
        value_parser = value_parser!(u32).range(256..=65536))]
    pub(crate) memory: u32,
    /// Processors of the guest
    #[arg(long, value_name = "N", default_value_t = 2,
        value_parser = value_parser!(u32).range(1..=64))]
    pub(crate) cpus: u32,
    /// How long each command (each test binary) may take
    #[arg(long, value_name = "SECONDS", default_value_t = 1800,
        value_parser = value_parser!(u64).range(1..=86400))]
    pub(crate) timeout: u64,
    /// Use the processor instead of emulating one
    #[arg(long)]
    pub(crate) kvm: bool,
    /// Keep the guest's initramfs, and say how to start it again
    #[arg(long)]
    pub(crate) keep: bool,
    /// Show both serial ports as they speak
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// What to run instead of the tests
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Bench {
    #[command(subcommand)]
    pub(crate) script: Option<crate::commands::script::ScriptedBench>,
    /// What to measure [default: all, for an hour]
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<Benchmark>,
    /// Interleaved rounds, at least five
    #[arg(long, value_name = "N", default_value_t = ROUNDS_MIN,
        value_parser = value_parser!(u32).range(i64::from(ROUNDS_MIN)..))]
    pub(crate) rounds: u32,
    /// The agent's binary [default: built with cargo, for `gossip` in the slow profile `dist`; `runtime` takes its own keeper]
    #[arg(long, value_name = "PATH")]
    pub(crate) starling: Option<PathBuf>,
    /// runtime, market, array: no-op processes in all
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    pub(crate) tasks: u32,
    /// runtime: containers that sleep at once
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) crowd: u32,
    /// gossip, calm: agents on this machine
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = value_parser!(u32).range(3..=1000))]
    pub(crate) members: u32,
    /// market: the real agents alone, or the simulated cores, which need no root
    #[arg(long, value_name = "PART")]
    pub(crate) only: Option<crate::bench::market::Part>,
    /// Install the peers first: from the distribution, which may start their services; Ray and HyperQueue with pip
    #[arg(long)]
    pub(crate) install_peers: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Benchmark {
    /// Of `market` the array alone, against xargs, Slurm, Ray and HyperQueue
    Array,
    /// That nobody is thought dead who lives: idle, on lossy links, beside burners (root; 17 minutes)
    Calm,
    /// How soon a crowd of agents knows of each other, of news and of deaths, against serf
    Gossip,
    /// Loading, pulling and running an image, against podman, Docker and the machine
    Images,
    /// From a submission to its result, against Slurm, Ray, HyperQueue and Docker Swarm
    Market,
    /// A container's and a process's start, against crun, runc, bubblewrap and the machine
    Runtime,
    /// `run --exec -- true` on another peer, from the CLI's start to its exit, against srun
    RunLatency,
    /// Commits, writes against etcd's, news for 16 members, a start with 10,000 jobs, a year of changes
    State,
}

#[derive(Debug, Args)]
pub(crate) struct Escape {
    /// Rows to try [default: all]
    #[arg(value_name = "ROW")]
    pub(crate) rows: Vec<String>,
    /// On whose containers
    #[arg(long, value_name = "NAME", default_value = "ours")]
    pub(crate) runtime: Isolator,
    /// Show what every payload said
    #[arg(long)]
    pub(crate) trace: bool,
    /// Write down anew what a default container sees
    #[arg(long)]
    pub(crate) bless: bool,
    /// The program that becomes the keeper [default: this one]
    #[arg(long, value_name = "PATH")]
    pub(crate) starling: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Isolator {
    /// Ours
    Ours,
    /// Debian's runc, with what `runc spec` says
    Runc,
}

#[derive(Debug, Args)]
pub(crate) struct Chaos {
    /// How many hosts
    #[arg(value_name = "N", default_value_t = 5, value_parser = value_parser!(u8).range(3..=32))]
    pub(crate) hosts: u8,
    /// For how long there are faults
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u64).range(1..=30))]
    pub(crate) minutes: u64,
    /// What the faults follow from [default: a new one, printed]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// These faults instead, as `testnet play` takes them
    #[arg(long, value_name = "FILE", conflicts_with = "minutes")]
    pub(crate) script: Option<PathBuf>,
    /// Put each of the last so many hosts behind a router of its own
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) nat: usize,
    /// The agent's binary [default: built with cargo]
    #[arg(long, value_name = "PATH")]
    pub(crate) starling: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Soak {
    /// Rounds, each of which deploys a new image with a new secret
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = value_parser!(u16).range(10..))]
    pub(crate) deploys: u16,
    /// Runs of schedules, spread over the rounds
    #[arg(long, value_name = "N", default_value_t = 20_000)]
    pub(crate) cron_runs: u32,
    /// Hosts that are removed and replaced, at most one in each round
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) replacements: u16,
    /// The agent's binary [default: built with cargo]
    #[arg(long, value_name = "PATH")]
    pub(crate) starling: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Scale {
    /// Sizes with real agents
    #[arg(long, value_name = "N,N", value_delimiter = ',', num_args = 0.., default_value = "10,25,50,100",
        value_parser = value_parser!(u16).range(3..=200))]
    pub(crate) agents: Vec<u16>,
    /// Sizes with all cores, simulated; 5000 need a machine with 11 GiB
    #[arg(long, value_name = "N,N", value_delimiter = ',', num_args = 0.., default_value = "100,1000,2000,5000",
        value_parser = value_parser!(u16).range(3..=20_000))]
    pub(crate) cores: Vec<u16>,
    /// Sizes with the market's core alone
    #[arg(long, value_name = "N,N", value_delimiter = ',', num_args = 0.., default_value = "100,2000,10000",
        value_parser = value_parser!(u16).range(3..=20_000))]
    pub(crate) market: Vec<u16>,
    /// The agent's binary [default: built with cargo]
    #[arg(long, value_name = "PATH")]
    pub(crate) starling: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Crowd {
    pub(crate) nodes: usize,
    #[arg(long)]
    pub(crate) watches: bool,
}
