//! The command line: what can be asked for, with an example for each.
//!
//! Only shapes and words live here. Must never do anything: by the time a
//! command runs, everything it was given has been parsed.

mod fabric;
mod proofs;

use crate::commands::script::Script;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{Parser, Subcommand};
use testnet::complaint::{Complaint, USAGE};

pub(crate) use self::fabric::*;
pub(crate) use self::proofs::*;

/// Runs real Starling agents on a network that can be broken at will.
#[derive(Debug, Parser)]
#[command(
    version,
    after_help = "Examples:\n  \
        testnet up 3                 three agents, one cluster, one fabric\n  \
        testnet cut h1 h2            h1 and h2 no longer reach each other\n  \
        testnet partition h1,h2 h3   two sides\n  \
        testnet heal                 the network is whole again\n  \
        testnet down                 nothing is left\n\n\
        Exit codes: 0 done, 1 failed, 2 usage, 69 nothing is up."
)]
pub(crate) struct Cli {
    /// Where the fabric keeps its record, sockets, logs and the hosts' data
    /// [default: starling-testnet-UID in $XDG_RUNTIME_DIR or /tmp]
    #[arg(long, global = true, value_name = "DIR", env = "TESTNET_DATA")]
    data: Option<PathBuf>,

    /// Print data as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,

    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// The fabric's directory.
    pub(crate) fn directory(&self) -> PathBuf {
        self.data.clone().unwrap_or_else(|| {
            let runtime = std::env::var_os("XDG_RUNTIME_DIR").filter(|dir| !dir.is_empty());
            let parent = runtime.map_or_else(|| PathBuf::from("/tmp"), PathBuf::from);
            let uid = rustix::process::geteuid().as_raw();
            parent.join(format!("starling-testnet-{uid}"))
        })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start N agents as one cluster on one fabric
    #[command(after_help = "Examples:\n  \
        testnet up 3\n  \
        testnet up 5 --delay 20 --jitter 5 --loss 0.1     as over a continent\n  \
        testnet up 3 --nat 2 --disks --clocks -- --cpus 1 with all that can fail\n  \
        testnet up 3 --starling ./starling --data /tmp/a  this binary, a second fabric\n\n\
        As root, every host gets a network namespace (10.83.0.1, ...). Otherwise, or with\n\
        --loopback, hosts share the loopback interface (127.83.0.1, ...) and links cannot be broken.")]
    Up(Up),
    /// Stop the agents and their tasks, and leave nothing behind
    #[command(after_help = "Example:\n  testnet down")]
    Down,
    /// List the hosts, how they are, and the links in trouble
    #[command(after_help = "Examples:\n  testnet ls\n  testnet ls --json")]
    Ls,
    /// Let nothing pass between two hosts
    #[command(after_help = "Examples:\n  \
        testnet cut h1 h2\n  \
        testnet cut h1 h2 --one-way   h2 still reaches h1, and gets no answer")]
    Cut(Cut),
    /// Make links what they were when the fabric came up
    #[command(after_help = "Examples:\n  \
        testnet heal           every link\n  \
        testnet heal h1 h2     both directions of this one\n  \
        testnet heal --cuts    end cuts, keep delay and loss")]
    Heal(Heal),
    /// Cut a host off from all others
    #[command(after_help = "Example:\n  testnet isolate h2")]
    Isolate(OneHost),
    /// Cut groups of hosts off from each other
    #[command(after_help = "Examples:\n  \
        testnet partition h1,h2 h3,h4,h5\n  \
        testnet partition h1 h2 h3\n\n\
        Hosts that are in no group keep all their links. Earlier cuts stay: heal first.")]
    Partition(Partition),
    /// Show or change what is wrong with a link
    #[command(after_help = "Examples:\n  \
        testnet link h1 h2                          show both directions\n  \
        testnet link h1 h2 --loss 5 --delay 20\n  \
        testnet link h1 '*' --rate 1000 --one-way   slow upload\n  \
        testnet link '*' '*' --loss 0               back to none")]
    Link(LinkArgs),
    /// Freeze a host's agent; its tasks go on
    #[command(after_help = "Examples:\n  \
        testnet pause h1         the agent\n  \
        testnet pause h1 --all   keeper, supervisors and tasks too")]
    Pause(Torment),
    /// Let a paused host go on
    #[command(after_help = "Example:\n  testnet resume h1")]
    Resume(OneHost),
    /// Kill everything a host runs, as a power cut would
    #[command(after_help = "Examples:\n  \
        testnet kill h1\n  \
        testnet kill h1 --agent-only   as a crash of the agent would")]
    Kill(Kill),
    /// Start a host's agent again
    #[command(after_help = "Example:\n  testnet kill h1 && testnet restart h1\n\n\
        An agent that runs is ended first (SIGTERM); tasks stay.")]
    Restart(OneHost),
    /// Fill, stall or fail a host's disk
    #[command(after_help = "Examples:\n  \
        testnet disk h1 full\n  \
        testnet disk h1 mend\n\n\
        Needs `testnet up --disks`.")]
    Disk(DiskArgs),
    /// Set the clock of a host's agent, or have it run wrong
    #[command(after_help = "Examples:\n  \
        testnet clock h1 --skew -86400    yesterday\n  \
        testnet clock h2 --drift 15000    1.5 % fast\n  \
        testnet clock h2                  neither\n\n\
        Needs `testnet up --clocks`. What a clock has gained stays until its agent ends.")]
    Clock(ClockArgs),
    /// Break and mend things as a file says
    #[command(after_help = "Example:\n  testnet play split.txt\n\nwhere split.txt holds\n  \
        0    partition h1 h2,h3\n  \
        8.5  kill h2\n  \
        20   restart h2\n  \
        20   heal")]
    Play(Play),
    /// Torment real agents at work, and judge by what their tasks wrote down
    #[command(after_help = "Examples:\n  \
        testnet chaos 5                      ten minutes of faults, and one to judge\n  \
        testnet chaos 3 --minutes 2 --seed 7\n  \
        testnet chaos 3 --script split.txt   faults of your own\n\n\
        Takes root. Exits with 1 if anything was violated. After Ctrl-C: testnet down.")]
    Chaos(Chaos),
    /// Have jobs, images and hosts come and go, and see whether anything grows
    #[command(
        after_help = "Examples:\n  testnet soak\n  testnet soak --deploys 40 --cron-runs 2000\n\n\
        Plots target/testnet/soak.html. Exits with 1 if anything grew. After Ctrl-C: testnet down."
    )]
    Soak(Soak),
    /// Run real applications and use them through their own clients
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet apps nginx postgres")]
    Apps(Script),
    /// Compare every `run` flag with Docker
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet compare tmpfs")]
    Compare(Script),
    /// Build the Debian package
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet deb")]
    Deb(Script),
    /// Build a signed release for amd64 and arm64
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet release --key my.key")]
    Release(Script),
    /// Test the package in an x86-64 or arm64 Debian guest
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet host --firewall ufw")]
    Host(Script),
    /// Check the API against its OpenAPI document with schemathesis
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet openapi")]
    Openapi(Script),
    /// Test volumes through node loss, moves and power cuts
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet volumes partition")]
    Volumes(Script),
    /// Test NFS and SMB volumes that cannot be mounted
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet shares")]
    Shares(Script),
    /// Destroy the shop's database host, then all hosts, and count the orders
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet survive")]
    Survive(Script),
    /// Test `starling upgrade` under load, with bad releases, through faults, or from a release
    #[command(
        disable_help_flag = true,
        after_help = "Examples:\n  testnet self-upgrade trials\n  testnet self-upgrade --from 6799d1ba"
    )]
    SelfUpgrade(Script),
    /// Test Compose projects with --copies: failover, conversion, edits and imports from Docker
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet projects wordpress")]
    Projects(Script),
    /// Test backups and restores with restic
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet backups recovery")]
    Backups(Script),
    /// Test the problem list, alerts, log forwarding and contexts
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet operations alerts")]
    Operations(Script),
    /// Run PostgreSQL and SQLite on replicated volumes under seeded faults
    #[command(
        disable_help_flag = true,
        after_help = "Example:\n  testnet chaos-mirror --faults 300 --seed 1"
    )]
    ChaosMirror(Script),
    /// Run a database, a web service and a batch task on small hosts under seeded partial faults
    #[command(
        disable_help_flag = true,
        after_help = "Example:\n  testnet degraded --faults 200 --seed 1"
    )]
    Degraded(Script),
    /// Test replicated volumes on hosts that lose power
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet replication failover")]
    Replication(Script),
    /// Test the space, repair, limits and placement of replicated volumes
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet storage spread")]
    Storage(Script),
    /// Test checkpoints, rollbacks of data, guarded updates and unattended ones
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet updates django")]
    Updates(Script),
    /// Test that no command of any front end loses data
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet data prune")]
    Data(Script),
    /// Test that all front ends report what runs, also after crashes and partitions
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet store crashes")]
    Store(Script),
    /// Test namespace isolation, revocation and request limits on every listener
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet access revocation")]
    Access(Script),
    /// Combine random commands and faults, and check that every record survives
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet stateful --steps 1000")]
    Stateful(Script),
    /// Compare random Compose commands and edits with dockerd
    #[command(
        disable_help_flag = true,
        after_help = "Example:\n  testnet differential --steps 1000"
    )]
    Differential(Script),
    /// Check that PostgreSQL keeps every committed row through ten minutes of faults
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet chaos-postgres --seed 7")]
    ChaosPostgres(Script),
    /// Test the Mesos and Marathon APIs with their clients, and tokens
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet frameworks")]
    Frameworks(Script),
    /// Test names, load balancing and ingress across nodes
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet network")]
    Network(Script),
    /// Test Compose projects and image builds
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet compose")]
    Compose(Script),
    /// Test the Docker Engine API with Docker's clients
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet docker sdk")]
    Docker(Script),
    /// Test the Kubernetes API and kube-node with kubectl
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet kubernetes real")]
    Kubernetes(Script),
    /// Scrape a cluster with Prometheus
    #[command(disable_help_flag = true, after_help = "Example:\n  testnet prometheus")]
    Prometheus(Script),

    /// Measure what a node costs among 10 to 10,000
    #[command(after_help = "Examples:\n  \
        testnet scale                                   half an hour, and 7 GiB\n  \
        testnet scale --agents 5,20 --cores --market    two small clusters, nothing simulated\n\n\
        Plots target/testnet/scale.html. Exits with 1 if a size could not be measured.")]
    Scale(Scale),
    /// Be one of its simulations
    #[command(hide = true)]
    Crowd(Crowd),
    /// Run a command on a host
    #[command(after_help = "Examples:\n  \
        testnet exec h1 -- starling status\n  \
        testnet exec h2 -- ping 10.83.0.1\n\n\
        STARLING_SOCKET is set, and `starling` is the one the fabric runs.")]
    Exec(Exec),
    /// Step the pure cores through seeded faults in virtual time
    #[command(after_help = "Examples:\n  \
        testnet sim --seeds 2000\n  \
        testnet sim --job shop.toml         the worst gap and overlap of your own jobs\n  \
        testnet sim --first 17 --trace      everything that happens in run 17\n  \
        testnet sim --mutant never-yield    a flaw on purpose, which a judge must catch\n\n\
        A run follows from its seed alone. Exits with 1 if anything was violated.")]
    Sim(Sim),
    /// Have hostile bytes read by everything that reads a member's
    #[command(after_help = "Examples:\n  \
        testnet fuzz state\n  \
        testnet fuzz state --minutes 60 --seed 7 --keep\n\n\
        It hunts on all processors. Exits with 1 if anything is found, and prints the input.")]
    Fuzz(Fuzz),
    /// Be one of its hunters
    #[command(hide = true)]
    FuzzHunt(FuzzHunt),
    /// Measure the shipped binary against what it must reach
    #[command(after_help = "Examples:\n  \
        testnet bench --install-peers                  all of them\n  \
        testnet bench run-latency --rounds 20 --json\n  \
        testnet bench runtime --install-peers          against crun, runc, bubblewrap\n  \
        testnet bench images --install-peers           against podman, docker, tar\n  \
        testnet bench gossip --install-peers           50 agents, against serf\n  \
        testnet bench market --install-peers           against Slurm, Ray, HyperQueue, Swarm\n  \
        testnet bench state                            what the cluster's state costs\n\n\
        Exits with 1 when a must is missed. A peer that is not there is named, and left out.")]
    Bench(Bench),
    /// Run the runtime's tests, or a command, in a virtual machine with cgroup v2
    #[command(after_help = "Examples:\n  \
        testnet vm                                the runtime's tests as root\n  \
        testnet vm --all                          and as both kinds of user, and the escapes, as one\n  \
        testnet vm --user                         as an ordinary user, with and without a cgroup\n  \
        testnet vm --user=undelegated --test tasks    one test binary, without a cgroup\n  \
        testnet vm --package testnet --test escape    the escapes, on the guest's kernel\n  \
        testnet vm --power-cuts 5                 an agent loses its power, and no job\n  \
        testnet vm --netem 'delay 100ms loss 5%'  two agents work over such a link\n  \
        testnet vm --filter crash -v              some of them, with all that is said\n  \
        testnet vm -- cat /sys/fs/cgroup/cgroup.controllers\n  \
        testnet vm --with ./starling -- ./starling --help\n\n\
        Needs apt, and installs QEMU if root. The first run downloads some 60 MB into target/vm.\n\
        Exit codes: 1 a test or the command failed, 3 the guest itself did.")]
    Vm(Vm),
    /// Try the escapes of the last years on a container
    #[command(after_help = "Examples:\n  \
        testnet escape\n  \
        testnet escape E8 E14           only these\n  \
        testnet escape --runtime runc   rows that must fail there do\n  \
        testnet escape --bless          write down anew what a container sees\n\n\
        Exits with 1 if anything got out, or if a row cannot fail.")]
    Escape(Escape),
    /// Be the switch of a fabric
    #[command(hide = true)]
    Switch,
    /// Put the state through a piece of `bench state`
    #[command(hide = true)]
    StateWork(StateWork),
}

/// A command line that does not parse, in three lines.
pub(crate) fn complaint(error: &clap::Error) -> Complaint {
    let text = error.to_string();
    let told: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let first = told.first().copied().unwrap_or("no command");
    let missing = told.iter().skip(1).take_while(|line| line.starts_with(['<', '-']));
    let mut what = first.trim_start_matches("error: ").to_owned();
    missing.for_each(|name| {
        what.push(' ');
        what.push_str(name);
    });
    let why = match error.get(ContextKind::Usage) {
        Some(ContextValue::StyledStr(usage)) => {
            let usage = usage.to_string();
            let usage = usage.trim_start_matches("Usage:").trim().replace('\n', " ");
            format!("the usage is `{usage}`")
        }
        _ => match what.split_once("': ") {
            Some((value, reason)) => {
                let reason = reason.to_owned();
                what = format!("{value}'");
                reason
            }
            None => "the command line does not say what it should".to_owned(),
        },
    };
    Complaint::new(what, why, "`testnet --help` and `testnet COMMAND --help` have examples")
        .with_code(USAGE)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_an_example() {
        for command in Cli::command().get_subcommands() {
            let help = command.get_after_help().map(ToString::to_string);
            let shown = help.is_some_and(|help| help.contains("Example"));
            assert!(shown || command.is_hide_set(), "{}", command.get_name());
        }
    }

    #[test]
    fn nonsense_is_refused_in_three_lines_with_the_usage_code() {
        for line in [
            &["testnet", "up"][..],
            &["testnet", "up", "x"],
            &["testnet", "heal", "h1"],
            &["testnet", "partition", "h1,h2"],
            &["testnet", "link", "h1", "h2", "--loss", "101"],
            &["testnet", "frobnicate"],
        ] {
            let error = Cli::try_parse_from(line).expect_err("nonsense");
            let complaint = complaint(&error);
            assert_eq!(complaint.code(), USAGE, "{line:?}");
            assert_eq!(complaint.to_string().lines().count(), 3, "{complaint}");
        }
    }
}
