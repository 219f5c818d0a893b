//! Commands that are Python scripts in `testnet/scripts`, because they mostly drive other programs.

use std::os::unix::process::CommandExt;
use std::process::Command;

use testnet::complaint::Complaint;

use super::{Report, up, workspace};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Script {
    /// Passed to the script; see --help
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Replaces this process with the script. Builds Starling first unless a binary is named.
pub(crate) fn run(name: &str, script: &Script) -> Result<Report, Complaint> {
    let mut command = python(name, script);
    let needs_no_build =
        |word: &String| word.starts_with("--starling") || word == "--help" || word == "-h";
    if !script.arguments.iter().any(needs_no_build) {
        command.arg("--starling").arg(up::starling(None)?);
    }
    exec(command)
}

/// Replaces this process with a script that makes its own builds.
pub(crate) fn run_without_build(name: &str, script: &Script) -> Result<Report, Complaint> {
    exec(python(name, script))
}

fn python(name: &str, script: &Script) -> Command {
    let mut command = Command::new("python3");
    command.args(["-B", "-m", &format!("scripts.{name}")]).args(&script.arguments);
    command
}

fn exec(mut command: Command) -> Result<Report, Complaint> {
    let error = command.env("PYTHONPATH", workspace().join("testnet")).exec();
    Err(Complaint::caused("cannot run python3", &error, "install Python 3.11 or later"))
}

/// The benchmarks that are scripts. They are not part of a run of all benchmarks.
#[derive(clap::Subcommand, Clone, Debug)]
pub(crate) enum ScriptedBench {
    /// Planning a file of 200 jobs
    #[command(disable_help_flag = true)]
    Plan(Script),
    /// Moving a volume, beside rsync
    #[command(disable_help_flag = true)]
    Volumes(Script),
    /// Replicated volumes beside a directory, and backups beside restic
    #[command(disable_help_flag = true)]
    Storage(Script),
    /// A Compose project's commands beside Docker Compose, and its failover after a host is lost
    #[command(disable_help_flag = true)]
    Projects(Script),
    /// Offers, task throughput and fairness
    #[command(disable_help_flag = true)]
    Frameworks(Script),
    /// The overlay and ingress, beside wireguard-go, nebula and Caddy
    #[command(disable_help_flag = true)]
    Network(Script),
    /// `docker run` and `compose up`, beside dockerd
    #[command(disable_help_flag = true)]
    Docker(Script),
    /// Pods beside native replicas
    #[command(disable_help_flag = true)]
    Kubernetes(Script),
    /// Cost per operation as a node fills, and the idle footprint, beside dockerd
    #[command(disable_help_flag = true)]
    Growth(Script),
    /// Page loads with 10,000 tasks
    #[command(disable_help_flag = true)]
    Dashboard(Script),
}

pub(crate) fn bench(which: &ScriptedBench) -> Result<Report, Complaint> {
    match which {
        ScriptedBench::Plan(script) => run("bench_plan", script),
        ScriptedBench::Storage(script) => run("bench_storage", script),
        ScriptedBench::Volumes(script) => run("bench_volumes", script),
        ScriptedBench::Projects(script) => run("bench_projects", script),
        ScriptedBench::Frameworks(script) => run("bench_frameworks", script),
        ScriptedBench::Network(script) => run("bench_network", script),
        ScriptedBench::Docker(script) => run("bench_docker", script),
        ScriptedBench::Kubernetes(script) => run("bench_kubernetes", script),
        ScriptedBench::Growth(script) => run("bench_growth", script),
        ScriptedBench::Dashboard(script) => run("bench_dashboard", script),
    }
}
