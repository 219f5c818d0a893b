//! `up`, `join` and `agent`: this host becomes a node.
//!
//! `up` and `join` are idempotent: an agent that answers already is reported,
//! not started twice. Whether this host founds a cluster or resumes its own is
//! the agent's to decide, since it alone reads its journal.

use std::net::{IpAddr, SocketAddr};
use std::path::{PathBuf, absolute};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use gossip_core::grant::Role;
use gossip_core::invite::Token;
use gossip_core::resources::{parse_bytes, parse_cpu};
use gossip_core::slot::check_name;
use starling_agent::event_loop::{Options, Purpose};
use starling_agent::host::systemd;
use starling_api::member_types::{Seek, Sought};
use starling_api::types::{Complaint, Status};

use crate::cli::block_on;
use crate::cli::cluster::token;
use crate::cli::errors::Failed;
use crate::cli::host::paths::Places;
use crate::cli::host::settings::Settings;
use crate::cli::host::{daemon, listeners, service};
use crate::cli::output::{Format, Output};
use crate::client::door::Door;
use crate::client::{Answer, Client, Patience};

/// What the agent logs if nothing else is said. What looks for members on the network names each
/// that it finds, and each interface that it cannot look on; and what relays warns of members that
/// merely started again. The documents' library calls a change that has to wait for another an error.
const FILTER: &str = "info,automerge=off,libp2p_mdns=off,libp2p_relay=error";

const JOINED: &str = "joined";

const PORT: u16 = 7827;
const OPERATOR_PORT: u16 = 7828;
/// Each takes two of the 32 addresses of a card.
const ADVERTISED_MAX: usize = 2;

/// How long a killed agent's socket may still take connections and break them off.
const DYING_FOR: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// What this host offers, and where it is reached.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct HostArgs {
    /// Node name; defaults to the hostname
    #[arg(long, env = "STARLING_NAME", value_parser = node_name, help_heading = "This host")]
    name: Option<String>,
    /// Addresses for cluster traffic: IP[:PORT], repeated or comma-separated [default: port 7827,
    /// IPv4 and IPv6]
    #[arg(long, value_name = "ADDR", env = "STARLING_LISTEN", value_delimiter = ',',
        value_parser = member_address, help_heading = "This host")]
    listen: Vec<SocketAddr>,
    /// Addresses that lead to this host although it does not hold them, as with 1:1 NAT; repeated
    /// or comma-separated, or `none`
    #[arg(long, value_name = "IP", env = "STARLING_ADVERTISE", value_delimiter = ',',
        value_parser = advertised, help_heading = "This host")]
    advertise: Vec<Advertised>,
    /// Address for remote operators: IP[:PORT]; defaults to the --listen port plus one
    #[arg(long, value_name = "ADDR", env = "STARLING_OPERATOR_LISTEN",
        value_parser = operator_address, help_heading = "This host")]
    operator_listen: Option<SocketAddr>,
    /// CPUs available to tasks, such as 2, 0.5 or 500m; defaults to all
    #[arg(long, value_name = "CORES", env = "STARLING_CPUS", value_parser = parse_cpu,
        help_heading = "This host")]
    cpus: Option<u64>,
    /// Memory available to tasks, such as 512m or 8GiB; defaults to most of the host's
    #[arg(long, env = "STARLING_MEMORY", value_parser = parse_bytes, help_heading = "This host")]
    memory: Option<u64>,
    /// Memory that tasks must leave to the host and the agent; defaults to 64 MiB plus a sixteenth
    /// of the host's, at most 2 GiB. With 0, tasks are neither capped nor evicted
    #[arg(long, value_name = "SIZE", env = "STARLING_RESERVED_MEMORY", value_parser = parse_reserve, help_heading = "This host")]
    reserved_memory: Option<u64>,
    /// Accept jobs that can take over this host through its user ids or system files
    #[arg(long, value_name = "BOOL", env = "STARLING_TRUST_JOBS", num_args = 0..=1,
        require_equals = true, default_missing_value = "true", help_heading = "This host")]
    trust_jobs: Option<bool>,
    /// Vote for replicated volumes, but keep no copies of them
    #[arg(long, value_name = "BOOL", env = "STARLING_WITNESS", num_args = 0..=1,
        require_equals = true, default_missing_value = "true", help_heading = "This host")]
    witness: Option<bool>,
    /// Let `starling node reboot` reboot this host
    #[arg(long, value_name = "BOOL", env = "STARLING_ALLOW_REBOOT", num_args = 0..=1,
        require_equals = true, default_missing_value = "true", help_heading = "This host")]
    allow_reboot: Option<bool>,
    /// Let `starling upgrade` install releases that this minisign public key has signed; repeat it for
    /// several keys, or give `none`
    #[arg(long, value_name = "KEY|FILE", value_parser = release_key, help_heading = "This host")]
    release_key: Vec<String>,
    /// Use multicast DNS to find members whose addresses changed; defaults to true
    #[arg(long, value_name = "BOOL", env = "STARLING_MDNS", num_args = 0..=1,
        require_equals = true, default_missing_value = "true", help_heading = "This host")]
    mdns: Option<bool>,
    /// Limit image uploads to other hosts in bytes per second, such as 10m; the default 0 is no
    /// limit
    #[arg(long, value_name = "BYTES", env = "STARLING_IMAGE_RATE", value_parser = parse_bytes,
        help_heading = "This host")]
    image_rate: Option<u64>,
    /// Directories with CDI specs for GPUs, repeated or comma-separated [default:
    /// /etc/cdi,/var/run/cdi]
    #[arg(
        long,
        value_name = "DIR",
        env = "STARLING_CDI",
        value_delimiter = ',',
        help_heading = "This host"
    )]
    cdi: Vec<PathBuf>,
    #[command(flatten)]
    tcp: crate::cli::flags::listeners::ListenerArgs,
}

/// The flags of `up`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    host: HostArgs,
    /// Create a new identity for a host that was removed from its cluster
    #[arg(long)]
    new: bool,
    /// Stay in the foreground instead of starting a daemon
    #[arg(long)]
    foreground: bool,
    /// Start a plain daemon instead of installing and starting the systemd service
    #[arg(long)]
    no_service: bool,
    /// Set the address range of the cluster network, on all nodes [default: 10.64.0.0/12]
    #[arg(long, value_name = "RANGE", conflicts_with = "foreground")]
    subnet: Option<gossip_core::overlay::Range>,
}

/// The flags of `join`.
#[derive(Args, Clone, Debug)]
pub(crate) struct JoinArgs {
    /// Token from `starling invite`; `-` reads it from standard input
    #[arg(value_name = "TOKEN|-")]
    token: String,
    #[command(flatten)]
    host: HostArgs,
    /// Create a new identity for a host that was removed from its cluster
    #[arg(long)]
    new: bool,
    /// Stay in the foreground instead of starting a daemon
    #[arg(long)]
    foreground: bool,
    /// Start a plain daemon instead of installing and starting the systemd service
    #[arg(long)]
    no_service: bool,
}

/// The flags of the hidden `agent-start`, which `daemon` runs.
#[derive(Args, Clone, Debug)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    host: HostArgs,
    #[arg(long)]
    purpose: PurposeWord,
    #[arg(long)]
    new: bool,
}

/// A purpose without its token, which never is an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum PurposeWord {
    Resume,
    Found,
    Join,
}

fn node_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned()).map_err(|bad| bad.to_string())
}

fn release_key(text: &str) -> Result<String, String> {
    if text == "none" { Ok(text.to_owned()) } else { crate::cli::release::read_key(text) }
}

fn address(text: &str, port: u16) -> Result<SocketAddr, String> {
    let ip = |ip: IpAddr| SocketAddr::new(ip, port);
    text.parse().or_else(|_no_port| text.parse().map(ip)).map_err(|_not_an_address| {
        format!(
            "{text:?} is not an address; use a value such as 0.0.0.0:{port}, 192.168.1.20 or \
             [::]:{port}"
        )
    })
}

/// An address, or `none`.
#[derive(Clone, Copy, Debug)]
struct Advertised(Option<IpAddr>);

fn advertised(text: &str) -> Result<Advertised, &'static str> {
    match text.parse::<IpAddr>() {
        Ok(ip) if !(ip.is_unspecified() || ip.is_multicast() || ip.is_loopback()) => {
            Ok(Advertised(Some(ip)))
        }
        Err(_) if text == "none" => Ok(Advertised(None)),
        _ => Err(
            "use an address that other hosts reach, without a port, such as 203.0.113.7; the ports must be this host's",
        ),
    }
}

pub(super) fn member_address(text: &str) -> Result<SocketAddr, String> {
    address(text, PORT)
}

pub(super) fn operator_address(text: &str) -> Result<SocketAddr, String> {
    address(text, OPERATOR_PORT)
}

impl HostArgs {
    pub(crate) fn settings(self) -> Settings {
        Settings {
            name: self.name,
            listen: self.listen,
            advertise: (!self.advertise.is_empty())
                .then(|| self.advertise.into_iter().filter_map(|own| own.0).collect()),
            operator_listen: self.operator_listen,
            cpu_milli: self.cpus,
            memory_bytes: self.memory,
            reserved_memory_bytes: self.reserved_memory,
            trust_jobs: self.trust_jobs,
            witness: self.witness,
            allow_reboot: self.allow_reboot,
            release_keys: (!self.release_key.is_empty())
                .then(|| self.release_key.into_iter().filter(|key| key != "none").collect()),
            mdns: self.mdns,
            image_rate: self.image_rate,
            tcp: self.tcp.options(),
            // The daemon starts elsewhere.
            cdi: self.cdi.into_iter().map(|dir| absolute(&dir).unwrap_or(dir)).collect(),
        }
    }
}

/// `starling up`.
pub(crate) fn up(args: UpArgs, places: &Places, out: Output) -> Result<u8, Failed> {
    let UpArgs { host, new, foreground, no_service, subnet } = args;
    let start = Start { host, new, foreground, no_service, purpose: Purpose::Found };
    let code = start.run(places, out, |_status| Ok("is already running"))?;
    let mut client = Client::new(Door::Unix(places.socket.clone()));
    match subnet {
        Some(range) => block_on(crate::cli::cluster::network::set_subnet(&mut client, range))?,
        None if !foreground => block_on(super::subnet::avoid_site(&mut client, out))?,
        None => {}
    }
    Ok(code)
}

/// `starling join`.
pub(crate) fn join(args: JoinArgs, places: &Places, out: Output) -> Result<u8, Failed> {
    let (token, text) = token::read(args.token)?;
    if token.invitation.role == Role::Operator {
        return Err(Complaint::new("bad_token", "this token is for an operator, not a node")
            .because("it was made by `starling invite --operator`")
            .hint("run `starling invite` on a member to create a host token")
            .into());
    }
    let cluster = token.invitation.cluster;
    let purpose = Purpose::Join(text);
    let start = Start {
        host: args.host,
        new: args.new,
        foreground: args.foreground,
        no_service: args.no_service,
        purpose,
    };
    start.run(places, out, |status| {
        if let Some(removed) = &status.removed {
            let new = if removed.whom.id == status.node { "--new " } else { "" };
            return Err(Complaint::new(
                "removed",
                "this host is no longer a member of its cluster",
            )
            .because(format!("{} removed {}", removed.by.name, removed.whom.name))
            .hint(format!("starling down, then starling join {new}TOKEN")));
        }
        if status.cluster == cluster {
            return Ok("is already a member");
        }
        let (own, other) = (status.cluster.short(), cluster.short());
        Err(Complaint::new("other_cluster", "this host is a member of another cluster")
            .because(format!("its cluster is {own}, and the token is for {other}"))
            .hint("starling down, then starling join --data DIR TOKEN   with a new directory"))
    })
}

/// The others may have moved while this member was away: it looks where its token says.
fn seek(token: &str, places: &Places, out: Output) {
    let addresses = Token::from_text(token).map(|it| it.addresses).unwrap_or_default();
    let mut client = Client::new(Door::Unix(places.socket.clone()));
    let answer = block_on(client.post("/v1/seek", &Seek { addresses }, Patience::Ordinary));
    match answer.and_then(|it| it.parse()) {
        Ok(Sought { dialed: 0 }) => {}
        Ok(_) => out.note("the agent is contacting the token's addresses; see starling node ls"),
        // An agent of an earlier version does not know how.
        Err(_) => out.warn(
            "the agent did not use the token's addresses; run starling down, then join again",
        ),
    }
}

struct Start {
    host: HostArgs,
    new: bool,
    foreground: bool,
    no_service: bool,
    purpose: Purpose,
}

impl Start {
    fn run(
        self,
        places: &Places,
        out: Output,
        runs_already: impl Fn(&Status) -> Result<&'static str, Complaint>,
    ) -> Result<u8, Failed> {
        let said = self.host.settings();
        if said.advertise.as_ref().is_some_and(|all| all.len() > ADVERTISED_MAX) {
            let message = format!("a node advertises at most {ADVERTISED_MAX} addresses");
            return Err(Complaint::new("usage", message)
                .hint("name one of each IP version")
                .into());
        }
        let some_said = !said.is_empty();
        let mut use_service =
            !self.no_service && service::check_supported(&places.data, &places.socket).is_ok();
        if let Some((answer, status)) = block_on(running(places))? {
            let word = runs_already(&status)?;
            if self.foreground || self.new {
                return Err(in_the_way(&status).into());
            }
            if some_said && listeners::apply(&said, &status, places, out)? {
                let restarted = block_on(running(places))?.unwrap_or((answer, status));
                return tell(out, &restarted.0, &restarted.1, "was restarted").map(|()| 0);
            }
            if some_said
                && Settings::load(&places.data).is_ok_and(|saved| said.or(saved.clone()) != saved)
            {
                out.note("the running agent keeps its settings; run `starling down`, then this command again");
            }
            if let Purpose::Join(token) = &self.purpose {
                seek(token, places, out);
            }
            if use_service && block_on(async { Ok(service::is_missing().await) })? {
                out.note("the agent will not start at boot; run `starling service install`");
            }
            return tell(out, &answer, &status, word).map(|()| 0);
        }
        let settings = said.or(Settings::load(&places.data)?);
        let mut options = settings.clone().options(places, self.purpose);
        options.anew = self.new;
        if self.foreground {
            return foreground(options, some_said.then_some(settings));
        }
        let unchanged = !some_said && !self.new && matches!(options.purpose, Purpose::Found);
        if !(use_service && unchanged && block_on(service::resume(places, out))?) {
            if use_service {
                // A unit that is waiting to restart would compete for the data directory.
                block_on(async { Ok(service::stop().await?) })?;
            }
            daemon::start(&options, places)?;
            if some_said && let Err(error) = settings.save(&places.data) {
                out.warn(&format!("the settings were not saved for the next start: {error}"));
                // The service would run with the previous settings.
                use_service = false;
            }
            if use_service && let Err(failed) = block_on(service::install(places, out)) {
                if block_on(running(places))?.is_none() {
                    return Err(failed);
                }
                out.warn("warning: the agent runs as a plain daemon, not as starling.service:");
                failed.report(Format::Human.failures());
            }
        }
        let Some((answer, status)) = block_on(running(places))? else {
            return Err(Complaint::new("start", "the agent exited after it became ready")
                .hint(format!("see {}", places.log().display()))
                .into());
        };
        let joined = matches!(options.purpose, Purpose::Join(_));
        tell(out, &answer, &status, if joined { JOINED } else { "is up" })?;
        if !use_service && systemd::is_booted() {
            out.note("note: this agent is not a systemd service and will not survive a reboot");
        }
        if !joined && status.view.known <= 1 {
            out.note("next: starling invite   creates a join token for other hosts");
        }
        Ok(0)
    }
}

/// `starling agent`: what systemd runs.
pub(crate) fn agent(host: HostArgs, places: &Places) -> Result<u8, Failed> {
    if !places.data.exists() {
        return Err(Complaint::new("no_cluster", "this host is not in a cluster yet")
            .because(format!("{} does not exist", places.data.display()))
            .hint("create one with `starling up`, or run `starling join TOKEN`")
            .into());
    }
    let settings = host.settings().or(Settings::load(&places.data)?);
    foreground(settings.options(places, Purpose::Resume), None)
}

/// `starling agent-start`: the daemon that `daemon::start` spawned.
pub(crate) fn agent_start(args: StartArgs, places: &Places) -> Result<u8, Failed> {
    let (ready, token) = daemon::detach().map_err(|error| {
        Failed::from(Complaint::new("start", "the agent cannot detach").because(error))
    })?;
    let purpose = match args.purpose {
        PurposeWord::Resume => Purpose::Resume,
        PurposeWord::Found => Purpose::Found,
        PurposeWord::Join => Purpose::Join(token),
    };
    let mut options = args.host.settings().options(places, purpose);
    options.ready = Some(ready);
    options.anew = args.new;
    foreground(options, None)
}

fn foreground(mut options: Options, remember: Option<Settings>) -> Result<u8, Failed> {
    let filter = tracing_subscriber::EnvFilter::try_from_env("STARLING_LOG")
        .unwrap_or_else(|_unset| tracing_subscriber::EnvFilter::new(FILTER));
    runtime::share_heaps();
    // This also limits the free space at the end of the second heap, which no trim returns.
    runtime::map_large_allocations(512 << 10);
    let mut log = runtime::QueuedLog::start(options.data.join(super::paths::LOG));
    let queue = log.clone();
    // Refused only if somebody else set the logger up already.
    let _already = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(move || queue.clone())
        // It would say so on the same full disk, by a macro that panics.
        .log_internal_errors(false)
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
        .try_init();
    if let Some(settings) = remember {
        let kept =
            std::fs::create_dir_all(&options.data).and_then(|()| settings.save(&options.data));
        if let Err(error) = kept {
            tracing::warn!(%error, "the settings were not saved for the next start");
        }
    }

    if options.ready.is_none() {
        options.ready = systemd::readiness_pipe().map_err(|error| {
            Complaint::new("start", "cannot set up the notification to systemd").because(error)
        })?;
    }
    // A second one even on a single core: gossip goes on beside a long step of the agent's.
    let workers = std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failed::from(Complaint::new("start", "cannot start the agent's threads").because(error))
    })?;
    let invocation = super::guard::Invocation::of(&options);
    let result = runtime
        .block_on(starling_agent::event_loop::run(options, starling_server::listen::FRONTEND));
    runtime.shutdown_background();
    let _hung_disk = std::io::Write::flush(&mut log);
    match result? {
        Some(restart) => Err(invocation.restart(restart).into()),
        None => {
            starling_agent::upgrades::dismiss_guard();
            Ok(0)
        }
    }
}

fn parse_reserve(text: &str) -> Result<u64, String> {
    if text == "0" {
        return Ok(0);
    }
    match parse_bytes(text).map_err(|error| error.to_string())? {
        bytes if bytes < 1 << 20 => {
            Err("less than 1 MiB protects nothing; add a unit, as in 200m".to_owned())
        }
        bytes => Ok(bytes),
    }
}

/// The agent that answers in these places, if one does.
pub(crate) async fn running(places: &Places) -> Result<Option<(Answer, Status)>, Failed> {
    let until = Instant::now() + DYING_FOR;
    loop {
        match look(places).await {
            // An agent that is being killed: its last thread closes the socket in a moment.
            Err(failed) if failed.code() == Some("broken") && Instant::now() < until => {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            seen => return seen,
        }
    }
}

async fn look(places: &Places) -> Result<Option<(Answer, Status)>, Failed> {
    let mut client = Client::new(Door::Unix(places.socket.clone()));
    match client.get("/v1/status").await {
        Ok(answer) => {
            let status = answer.parse()?;
            Ok(Some((answer, status)))
        }
        Err(failed) if failed.code() == Some("unreachable") && !places.socket.exists() => Ok(None),
        Err(failed) if failed.code() == Some("unreachable") => deserted(places, failed),
        Err(failed) => Err(failed),
    }
}

/// A socket without an agent is what a killed one leaves; one that is not ours is in the way.
fn deserted(places: &Places, failed: Failed) -> Result<Option<(Answer, Status)>, Failed> {
    match std::os::unix::net::UnixStream::connect(&places.socket) {
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Ok(None),
        _ => Err(failed),
    }
}

fn in_the_way(status: &Status) -> Complaint {
    Complaint::new("running", "an agent is already running here")
        .because(format!("`{}` is process {}", status.name, status.pid))
        .hint("starling down   stops it; tasks keep running")
}

fn tell(out: Output, answer: &Answer, status: &Status, word: &str) -> Result<(), Failed> {
    match out.format {
        Format::Json => out.json(answer.bytes()),
        Format::Quiet => out.line(&status.name),
        Format::Human => {
            let members = status.view.known.max(1);
            let members = match members {
                // It may not have heard of all members yet.
                _ if word == JOINED => String::new(),
                1 => "1 member, ".to_owned(),
                _ => format!("{members} members, "),
            };
            out.line(&format!(
                "{} {word}: cluster {}, {members}offers {}",
                status.name,
                status.cluster.short(),
                status.capacity
            ))?;
            status.warnings.iter().for_each(|warning| out.note(&format!("warning: {warning}")));
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_need_no_port() {
        let cases = [
            ("127.0.0.1:9", "127.0.0.1:9"),
            ("10.0.0.1", "10.0.0.1:7827"),
            ("::1", "[::1]:7827"),
            ("[::]:0", "[::]:0"),
        ];
        for (text, read) in cases {
            assert_eq!(member_address(text).map(|a| a.to_string()).as_deref(), Ok(read), "{text}");
        }
        for text in ["", "localhost", "1.2.3.4:99999", "example.org:1"] {
            assert!(member_address(text).is_err(), "{text}");
        }
        assert_eq!(operator_address("1.2.3.4").map(|a| a.port()), Ok(7828));
    }
}
