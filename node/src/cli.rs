//! The command line: what may be typed, and which file answers it.
//!
//! One short file per command under `cli/`; they share a client (`client`,
//! `door`, `lines`), one printer (`output`, `table`, `times`) and one way to
//! fail (`errors`). The client runs on one thread and looks nothing up: a `run`
//! of a short program is mostly the program.
//!
//! Must never: decide anything that the agent decides. It asks and shows.

mod bundle;
pub(crate) mod cluster;
mod command;
mod compose;
mod docker;
pub(crate) mod errors;
mod flags;
mod help;
mod host;
mod image;
mod interrupt;
mod job;
mod kube;
mod manual;
pub(crate) mod output;
mod release;
mod task;
mod upgrade;
pub(crate) mod usage;
mod version;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, FromArgMatches, Parser};
use gossip_core::object::Kind;
use starling_api::types::Complaint;

use self::cluster::{events, invite, login, node, objects, quota, status, token};
use self::host::backup::BackupArgs;
use self::host::paths::{Places, Surroundings};
use self::host::{backup, doctor, down, plan, service, up};
use self::job::{conflicts, deploy, dispatch, inspect, ps, run, start, stop, update, wait, why};
use self::task::{cp, exec, logs, tasks};
use crate::cli::command::Command;
use crate::cli::errors::Failed;
use crate::cli::image::ImageCommand;
use crate::cli::output::{Format, Output};
use crate::client::door::Door;
use crate::client::{Client, contexts};

/// Turns a handful of machines into one computer: any peer takes a job, peers bid, the best one runs it
#[derive(Debug, Parser)]
#[command(name = "starling", version = version::FULL, subcommand_required = true, disable_help_subcommand = true)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Args, Clone, Debug)]
struct Global {
    /// The agent's data directory
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        env = "STARLING_DATA",
        hide_env = true,
        help_heading = "Global options"
    )]
    data: Option<PathBuf>,
    /// The agent's socket
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "STARLING_SOCKET",
        hide_env = true,
        help_heading = "Global options"
    )]
    socket: Option<PathBuf>,
    /// Connect to another host's agent
    #[arg(long, global = true, value_name = "HOST[:PORT]", help_heading = "Global options")]
    peer: Option<String>,
    /// Use this saved login, or `local` for this host's agent
    #[arg(
        id = "saved_context",
        long = "context",
        global = true,
        value_name = "NAME",
        env = "STARLING_CONTEXT",
        hide_env = true,
        help_heading = "Global options"
    )]
    context: Option<String>,
    /// Print the API response as JSON
    #[arg(long, global = true, help_heading = "Global options")]
    json: bool,
    /// Print only names, without notes
    #[arg(short, long, global = true, conflicts_with = "json", help_heading = "Global options")]
    quiet: bool,
}

/// All that may be typed.
fn command() -> clap::Command {
    help::grouped(flags::hostname(Cli::command()))
}

/// Reads the command line and does what it says.
pub(crate) fn main() -> ExitCode {
    token::hide();
    let words: Vec<_> = std::env::args_os().collect();
    host::confirmed::exec(&words);
    let parsed = flags::read_run(&words).map_or_else(|| flags::read(command, &words), Ok);
    let cli = match parsed.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(help) if is_help(help.kind()) => {
            // Nobody is left to be told that the stream is closed.
            let _closed = help.print();
            return ExitCode::SUCCESS;
        }
        Err(usage) => {
            let words = words.get(1..).unwrap_or_default();
            return ExitCode::from(usage::told(&command(), &usage, words));
        }
    };
    let out = Output { format: format_of(&cli.global) };
    let exit = match dispatch(cli, out) {
        Ok(exit) => exit,
        Err(failed) => failed.report(out.format.failures()),
    };
    ExitCode::from(exit)
}

/// Whether somebody asked for help.
fn is_help(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
}

fn format_of(global: &Global) -> Format {
    match (global.json, global.quiet) {
        (true, _) => Format::Json,
        (false, true) => Format::Quiet,
        (false, false) => Format::Human,
    }
}

fn dispatch(cli: Cli, out: Output) -> Result<u8, Failed> {
    let Global { data, socket, peer, context, .. } = cli.global;
    match cli.command {
        Command::Version => return version::run(out),
        Command::UpgradeCheck { formats } => return upgrade::check(&formats, data.as_deref()),
        Command::UpgradeGuard => return block_on(host::guard::run()),
        Command::Manual(ref command) => return manual::run(command),
        Command::Demo { ui } => return block_on(crate::demo::run(ui.then_some(out))).map(|()| 0),
        Command::PiSlice => {
            crate::demo::pi_slice();
            return Ok(0);
        }
        _ => {}
    }
    if let Command::Bundle { command: bundle::BundleCommand::Show(args) } = &cli.command {
        return bundle::show(args, out);
    }
    if let Command::Compose(args) = &cli.command
        && let Some(exit) = args.run_alone(out)
    {
        return exit;
    }
    if matches!(cli.command, Command::Schema) {
        return deploy::schema(out);
    }
    if let Command::Login(args) = cli.command {
        return block_on(login::run(args, out));
    }
    if let Command::Context { command } = cli.command {
        return login::context::run(command, out);
    }
    let context = context.filter(|name| !name.is_empty());
    let remote = context.as_deref().filter(|name| *name != contexts::LOCAL);
    if peer.is_some() || remote.is_some() {
        let door = Door::remote(remote, peer.as_deref());
        return match cli.command {
            Command::Up(_)
            | Command::Join(_)
            | Command::Agent(_)
            | Command::AgentStart(_)
            | Command::Service(_) => {
                Err(Complaint::new("local_only", "cannot start an agent remotely")
                    .hint("run this command there, without --peer or --context")
                    .into())
            }
            Command::Backup(BackupArgs { command: None, .. }) | Command::Restore(_) => Err(
                Complaint::new("local_only", "a host's key cannot be transferred over the network")
                    .hint("run this command there, without --peer or --context")
                    .into(),
            ),
            Command::Doctor(_) | Command::Runtime { .. } => {
                Err(Complaint::new("local_only", "cannot check a host remotely")
                    .hint("run this command there, without --peer or --context")
                    .into())
            }
            Command::Down(_) if peer.is_none() => {
                Err(Complaint::new("usage", "a context does not name the node to stop")
                    .hint("add --peer HOST, or use --context local")
                    .into())
            }
            Command::Down(args) => block_on(down::run(args, &mut Client::new(door), None, out)),
            command => block_on(ask_remote(command, door, out)),
        };
    }
    let places = Places::choose(data.as_deref(), socket.as_deref(), &Surroundings::here())?;
    match cli.command {
        Command::Up(args) => up::up(args, &places, out),
        Command::Join(args) => up::join(args, &places, out),
        Command::Agent(args) => up::agent(args, &places),
        Command::AgentStart(args) => up::agent_start(args, &places),
        Command::Service(command) => service::run(command, &places, out),
        Command::Doctor(args) => doctor::run(args, &places, out),
        Command::DialStdio => block_on(crate::client::stdio::relay(places.socket_to_ask())),
        Command::Backup(BackupArgs { file: Some(file), command: None }) => {
            block_on(backup::back_up(&file, &places, out))
        }
        Command::Restore(args) => backup::restore(&args, &places, out),
        Command::Runtime { command: plan::RuntimeCommand::Plan(args) } => {
            block_on(plan::run(*args, &places, out))
        }
        Command::Down(args) => {
            let mut client = Client::new(Door::Unix(places.socket));
            block_on(down::run(args, &mut client, Some(&places.data), out))
        }
        command => {
            let is_named =
                [&data, &socket].into_iter().flatten().any(|path| !path.as_os_str().is_empty());
            let saved = (!is_named && context.is_none())
                .then(|| contexts::default(places.is_node()))
                .flatten();
            let local = Door::Unix(places.socket_to_ask().to_owned());
            match (saved.map(|name| Door::remote(Some(&name), None)), command) {
                (door, Command::Node { command: Some(node::NodeCommand::Add(args)) }) => {
                    let has_agent = is_named || context.is_some() || places.is_member();
                    block_on(node::add::run(*args, door.or(has_agent.then_some(local)), out))
                }
                (Some(door), command) => block_on(ask_remote(command, door, out)),
                (None, command) => block_on(ask(command, &mut Client::new(local), out)),
            }
        }
    }
}

pub(crate) fn follower_main() -> ExitCode {
    block_on(compose::follower::run())
        .unwrap_or_else(|failed| failed.report(errors::Json::No))
        .into()
}

async fn ask_remote(command: Command, door: Door, out: Output) -> Result<u8, Failed> {
    let mut client = Client::new(door);
    contexts::learn_members(&mut client).await?;
    Box::pin(ask(command, &mut client, out)).await
}

async fn ask(command: Command, client: &mut Client, out: Output) -> Result<u8, Failed> {
    match command {
        Command::Run(args) => run::run(*args, client, out).await,
        Command::Update(args) => update::run(*args, client, out).await,
        Command::Dispatch(args) => dispatch::run(args, client, out).await,
        Command::Restart(args) => update::restart(args, client, out).await,
        Command::Rollout { command } => update::rollout(command, client, out).await,
        Command::Plan(args) => deploy::plan(args, client, out).await,
        Command::Deploy(args) => deploy::run(args, client, out).await,
        Command::Compose(args) => compose::run(*args, client, out).await,
        Command::Build(args) => image::build::run(args, client, out).await,
        Command::Kubeconfig(args) => kube::config::run(args, client, out).await,
        Command::KubeNode(args) => kube::node::run(args, client, out).await,
        Command::Scale(args) => deploy::scale(args, client, out).await,
        Command::Secret { command } => objects::run(Kind::Secret, command, client, out).await,
        Command::Config { command } => objects::run(Kind::Config, command, client, out).await,
        Command::Registry { command } => objects::registry(command, client, out).await,
        Command::Operator { command } => cluster::operator::run(command, client, out).await,
        Command::Namespace { command } => cluster::namespace::run(command, client, out).await,
        Command::Reservation { command } => cluster::reservation::run(command, client, out).await,
        Command::Quota { command } => quota::run(command, client, out).await,
        Command::Backup(BackupArgs { file: None, command: Some(command) }) => {
            cluster::backups::run(*command, client, out).await
        }
        Command::Backup(_) => {
            Err(Complaint::new("usage", "backup takes a file or a command, not both")
                .hint("see `starling backup --help`")
                .into())
        }
        Command::Volume { command } => cluster::volume::run(command, client, out).await,
        Command::Network { command } => cluster::network::run(command, client, out).await,
        Command::PortForward(args) => task::port_forward::run(args, client, out).await,
        Command::Ui(args) => cluster::ui::run(args, client, out).await,
        Command::Framework { command } => cluster::framework::run(command, client, out).await,
        Command::Token { command } => cluster::access::run(command, client, out).await,
        Command::Ps(args) => ps::ps(args, client, out).await,
        Command::Jobs(args) => ps::jobs(args, client, out).await,
        Command::Logs(args) => logs::run(args, client, out).await,
        Command::Exec(args) => exec::exec(args, client).await,
        Command::Cp(args) => cp::run(args, client, out).await,
        Command::Attach(args) => exec::attach(args, client).await,
        Command::Kill(args) => tasks::kill(args, client, out).await,
        Command::Pause(args) => tasks::pause(args, client, out).await,
        Command::Unpause(args) => tasks::unpause(args, client, out).await,
        Command::Stats(args) => tasks::stats(args, client, out).await,
        Command::Top { task } => tasks::top(&task, client, out).await,
        Command::Wait(args) => wait::run(args, client, out).await,
        Command::Stop(args) => stop::stop(args, client, out).await,
        Command::Start(args) => start::run(args, client, out).await,
        Command::Inspect { jobs } => inspect::run(&jobs, client, out).await,
        Command::Rm(args) => stop::rm(args, client, out).await,
        Command::Image { command } => image::run(command, client, out).await,
        Command::Images(args) => image::run(ImageCommand::Ls(args), client, out).await,
        Command::Load(args) => image::run(ImageCommand::Load(args), client, out).await,
        Command::Pull(args) => image::run(ImageCommand::Pull(args), client, out).await,
        Command::Push(args) => image::run(ImageCommand::Push(args), client, out).await,
        Command::Save(args) => image::run(ImageCommand::Save(args), client, out).await,
        Command::Import(args) => image::run(ImageCommand::Import(args), client, out).await,
        Command::Tag(args) => image::run(ImageCommand::Tag(args), client, out).await,
        Command::Rmi(args) => image::run(ImageCommand::Rm(args), client, out).await,
        Command::Bundle { command } => bundle::run(command, client, out).await,
        Command::Status { check } => status::run(check, client, out).await,
        Command::Alert { command } => cluster::monitoring::alert(command, client, out).await,
        Command::Cluster { command } => cluster::settings::run(command, client, out).await,
        Command::Syslog { command } => cluster::monitoring::syslog(command, client, out).await,
        Command::Upgrade(args) => upgrade::run(args, client, out).await,
        Command::Why { job } => why::run(&job, client, out).await,
        Command::Conflicts => conflicts::run(client, out).await,
        Command::Events(args) => events::run(args, client, out).await,
        Command::Invite(args) => invite::run(args, client, out).await,
        Command::Node { command } => node::run(command, client, out).await,
        Command::Up(_)
        | Command::Join(_)
        | Command::Down(_)
        | Command::Agent(_)
        | Command::AgentStart(_)
        | Command::Service(_)
        | Command::Manual(_)
        | Command::Login(_)
        | Command::Context { .. }
        | Command::Restore(_)
        | Command::Doctor(_)
        | Command::DialStdio
        | Command::Runtime { .. }
        | Command::Demo { .. }
        | Command::Schema
        | Command::PiSlice
        | Command::UpgradeCheck { .. }
        | Command::UpgradeGuard
        | Command::Version => {
            Err(Complaint::new("usage", "this command does not use an agent").into())
        }
    }
}

/// Runs a client's command on this thread; what still writes then is left behind.
fn block_on<T>(command: impl Future<Output = Result<T, Failed>>) -> Result<T, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failed::from(Complaint::new("start", "the command cannot run").because(error))
    })?;
    let result = runtime.block_on(command);
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        command().debug_assert();
    }

    #[test]
    fn commands_are_found_by_their_other_names() {
        let read = |words: &[&str]| {
            Cli::try_parse_from(std::iter::once(&"starling").chain(words)).map(|cli| cli.command)
        };
        assert!(matches!(read(&["ls"]), Ok(Command::Jobs(_))));
        assert!(matches!(read(&["nodes"]), Ok(Command::Node { command: None })));
        assert!(matches!(read(&["node", "ls"]), Ok(Command::Node { command: Some(_) })));
        assert!(matches!(read(&["ps", "-a", "web", "--json"]), Ok(Command::Ps(_))));
        let typo = read(&["statsu"]).expect_err("a typo").to_string();
        assert!(typo.contains("status"), "{typo}");
    }

    #[test]
    fn global_flags_stand_anywhere_but_after_a_command_to_run() {
        let words = ["starling", "run", "--exec", "--json", "--", "echo", "--quiet", "--peer", "x"];
        let cli = Cli::try_parse_from(words).expect("parses");
        assert!(cli.global.json && !cli.global.quiet && cli.global.peer.is_none());
    }
}
