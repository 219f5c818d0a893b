//! The agent: one process that wires what is known, decided and done.
//!
//! ```text
//! gossip ──events──▶ ┌──────┐ ──effects──▶ gossip, runtime
//! runtime ─events──▶ │ Core │
//! doors ───asks────▶ └──────┘ ──replies──▶ doors
//! ```
//!
//! One loop waits, one function changes (`steps`). The agent is no parent of
//! any task, so it may be killed and started again at any time; what it must
//! know then lies in the journal and in the runtime's directory.

mod clock;
mod listeners;
mod reports;
mod settling;
mod signals;
mod steps;
mod unsent;
mod wiring;

pub use self::listeners::{TcpListeners, TcpOptions, TcpRequest};

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use gossip::{StartError, Started};
use gossip_core::fact::{NodeCard, Update};
use gossip_core::invite::Token;
use gossip_core::resources::Resources;
use starling_api::text::chain;
use starling_api::types::{Complaint, Failure};
use starling_core::bidder::Lacks;
use starling_core::core::Identity;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use crate::agent::Facts;
use crate::host::budget::{self, Share};
use crate::host::clock::wall_now;
use crate::host::launch::naming;
use crate::host::launch::request::Here;
use crate::service::Service;
use crate::tasks::calls;
use crate::upgrades::Restart;
use crate::{host, images};

/// An empty file in a data directory that came from a backup, until the others have taken its agent in.
pub const RESTORED: &str = "restored";

/// Everything that a start is told.
#[derive(Debug)]
pub struct Options {
    /// The commit that the binary was built from.
    pub commit: &'static str,
    /// Where identity, journal and tasks live.
    pub data: PathBuf,
    /// The local door.
    pub socket: PathBuf,
    /// What people call this host.
    pub name: String,
    /// Where members reach it.
    pub listen: Vec<SocketAddr>,
    /// Addresses that lead to it, although no interface has them.
    pub advertise: Vec<IpAddr>,
    /// Where operators reach it from afar.
    pub operator_listen: Option<SocketAddr>,
    /// The TCP listeners to open.
    pub tcp: TcpOptions,
    /// Thousandths of a core to offer; all of them if not said.
    pub capacity_cpu_milli: Option<u64>,
    /// Bytes of memory to offer; most of it if not said.
    pub capacity_memory: Option<u64>,
    /// Bytes of memory that tasks must leave; 0 turns the protection of the host off.
    pub reserved_memory: Option<u64>,
    /// Take jobs that could take this host over.
    pub trust_jobs: bool,
    /// Keep no copies of replicated volumes.
    pub witness: bool,
    /// Let `node reboot` reboot this host.
    pub allow_reboot: bool,
    /// The minisign public keys whose releases this node runs.
    pub release_keys: Vec<String>,
    /// Look for members on this network by multicast DNS.
    pub mdns: bool,
    /// Bytes a second to be sent of images; without a budget if not said.
    pub image_rate: Option<u64>,
    /// Where its GPUs are described.
    pub cdi: Vec<PathBuf>,
    /// Found, join or resume.
    pub purpose: Purpose,
    /// Become another host first, with a key of its own: this one was removed.
    pub anew: bool,
    /// Told once when the doors are open, or why they never will be.
    pub ready: Option<OwnedFd>,
}

impl Options {
    /// Where operators are awaited: beside the members, one port further, unless said otherwise.
    fn operator_address(&self) -> SocketAddr {
        self.operator_listen.unwrap_or_else(|| crate::event_loop::default_address(&self.listen))
    }

    /// The advertised addresses with the members' port, as multiaddrs.
    fn announced(&self) -> Vec<String> {
        let port = self.listen.first().map_or(0, SocketAddr::port);
        let both = |ip: &IpAddr| {
            let host = format!("/ip{}/{ip}", if ip.is_ipv4() { 4 } else { 6 });
            [format!("{host}/udp/{port}/quic-v1"), format!("{host}/tcp/{port}")]
        };
        self.advertise.iter().flat_map(both).collect()
    }

    /// Waits until the last start of this process has left its ports.
    async fn wait_for_ports(&self) {
        let all: Vec<_> = self.listen.iter().copied().chain([self.operator_address()]).collect();
        let late = Instant::now() + PORTS_KEPT_FOR;
        let is_taken = |at: &SocketAddr| {
            UdpSocket::bind(at).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
        };
        while all.iter().any(is_taken) && Instant::now() < late {
            tokio::time::sleep(PORTS_TRIED_EVERY).await;
        }
    }
}

/// How long connections that are being closed may keep a port.
const PORTS_KEPT_FOR: Duration = Duration::from_secs(5);

/// How often it is tried.
const PORTS_TRIED_EVERY: Duration = Duration::from_millis(20);

/// Where operators can reach this host, for their tokens: the members' hosts with the operators' port.
fn operator_addresses(
    operators: &quinn::Endpoint,
    members: &[String],
    advertised: &[IpAddr],
) -> Vec<String> {
    let Ok(bound) = operators.local_addr() else { return Vec::new() };
    if !bound.ip().is_unspecified() {
        let all = advertised.iter().map(|ip| SocketAddr::new(*ip, bound.port())).chain([bound]);
        return all.map(|address| address.to_string()).collect();
    }
    let hosts = members.iter().filter_map(|address| {
        let mut parts = address.split('/').skip(1);
        match (parts.next()?, parts.next()?) {
            ("ip6", _) if bound.is_ipv4() => None,
            ("ip6", host) => Some(format!("[{host}]:{}", bound.port())),
            (_, host) => Some(format!("{host}:{}", bound.port())),
        }
    });
    let mut seen = std::collections::BTreeSet::new();
    hosts.filter(|host| seen.insert(host.clone())).collect()
}

/// What a start is for.
#[derive(Debug)]
pub enum Purpose {
    /// This host is a member already.
    Resume,
    /// Found a cluster, unless this host is a member already.
    Found,
    /// Join the cluster of this token.
    Join(String),
}

/// Runs the agent until it is told to go down, or until another build is to take its place.
pub async fn run(mut options: Options, frontend: Frontend) -> Result<Option<Restart>, Complaint> {
    let mut terminate = signals::signals()?;
    let mut ready = options.ready.take().map(Ready);
    loop {
        // Whoever joined has arrived once it knows somebody else.
        let company = if matches!(options.purpose, Purpose::Join(_)) { 2 } else { 1 };
        let running = match start(&options, frontend).await {
            Ok(running) => running,
            Err(complaint) => {
                let failure = Failure { error: complaint.clone() };
                if let Some(ready) = ready {
                    ready.say(&serde_json::to_string(&failure).unwrap_or_default());
                }
                return Err(complaint);
            }
        };
        // As a task it mostly runs on the thread that has something for it; here each input and
        // each effect would wake another one.
        let ready = ready.take();
        let run = async move { (running.run(ready, company, &mut terminate).await, terminate) };
        let ended;
        (ended, terminate) = match tokio::spawn(run).await.map_err(JoinError::try_into_panic) {
            Ok(over) => over,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_runtime_is_gone)) => return Ok(None),
        };
        match ended? {
            steps::Ended::Down => return Ok(None),
            steps::Ended::Restart(restart) => {
                return Ok(futures::FutureExt::now_or_never(terminate.recv())
                    .is_none()
                    .then_some(*restart));
            }
            steps::Ended::Anew => {}
        }
        (options.purpose, options.anew) = (Purpose::Resume, false);
        options.wait_for_ports().await;
    }
}

/// Where it is said, once, that the agent is ready or why it never will be.
#[derive(Debug)]
struct Ready(OwnedFd);

impl Ready {
    fn say(self, line: &str) {
        // Whoever waited may be gone; that is theirs to notice.
        let _ = rustix::io::write(&self.0, format!("{line}\n").as_bytes());
    }
}

async fn start(options: &Options, frontend: Frontend) -> Result<steps::Running, Complaint> {
    let path = options.socket.clone();
    let socket = (frontend.bind_local)(&path)?;
    let own = std::fs::metadata(&path).map(|found| found.ino()).ok();
    let started = start_behind(socket, options, frontend).await;
    if started.is_err() && std::fs::metadata(&path).map(|found| found.ino()).ok() == own {
        // A door that never opened is not left for others to knock at.
        let _ = std::fs::remove_file(&path);
    }
    started
}

async fn start_behind(
    socket: tokio::net::UnixListener,
    options: &Options,
    frontend: Frontend,
) -> Result<steps::Running, Complaint> {
    let purpose = match &options.purpose {
        Purpose::Resume => gossip::Purpose::Resume,
        Purpose::Found => gossip::Purpose::Found,
        Purpose::Join(text) => gossip::Purpose::Join(Token::from_text(text).map_err(|bad| {
            Complaint::new("bad_token", "this token cannot be used")
                .because(&bad)
                .hint("copy the complete token from the output of `starling invite`")
        })?),
    };
    if options.anew {
        let data = options.data.clone();
        let moved = tokio::task::spawn_blocking(move || gossip::set_aside(&data)).await;
        moved
            .map_err(std::io::Error::other)
            .map_err(|e| not_anew(&e))?
            .map_err(|e| not_anew(&e))?;
    }
    let key = gossip::load_identity(&options.data).map_err(|e| {
        Complaint::new("identity", "cannot use this host's identity")
            .because(chain(&e))
            .hint("choose another directory with --data, or check its owner and permissions")
    })?;
    let config = gossip::Config {
        tombstones: gossip_core::checkpoint::TOMBSTONES_KEPT,
        data: options.data.clone(),
        listen: options.listen.clone(),
        announce: options.announced(),
        mdns: options.mdns,
    };
    let node = key.id();
    let operators = (frontend.bind_operators)(options.operator_address(), &key)?;
    let tcp_request = TcpRequest {
        data: options.data.clone(),
        name: options.name.clone(),
        options: options.tcp.clone(),
        open: BTreeMap::new(),
    };
    let tcp = (frontend.bind_tcp)(&tcp_request)?;
    let gossip = gossip::start(config, key.clone(), purpose).await.map_err(|e| complain(&e))?;
    let (known, over) = known_tasks(&gossip, node);
    let (runtime, over) = open_runtime(&options.data, over).await?;
    let support = probe(&runtime.runtime).await;
    let cgroups = host::cgroup_layout(&options.data);
    let gpus = host::gpus(options.cdi.clone()).await;
    let load = runtime.runtime.host_load().filter(|_| options.reserved_memory != Some(0));
    load.iter().try_for_each(|load| budget::check_reserve(load, options.reserved_memory))?;
    let offered_memory = load.map(|load| host::offered_memory(load.memory.total));
    let capacity = Resources {
        cpu_milli: options.capacity_cpu_milli.unwrap_or_else(host::cpu_milli),
        memory_bytes: options.capacity_memory.or(offered_memory).unwrap_or_else(host::memory_bytes),
        gpus: u64::try_from(gpus.all.len()).unwrap_or(u64::MAX),
    };
    let volumes =
        crate::volumes::found(&runtime.runtime, (gossip.cluster, node)).await.map_err(|error| {
            Complaint::new("runtime", "cannot list the volumes of this host")
                .because(error)
                .hint("check the owner and permissions of DATA/run/volumes")
        })?;
    let network = crate::network::Hub::new(&options.listen, &runtime.runtime);
    let mirror_listener = crate::volumes::mirrors::listener(&options.listen, &gossip.addresses);
    let software =
        crate::upgrades::at_start(&options.data, node, options.commit, &options.release_keys);
    let runs_containers = support.no_containers.is_none();
    let card = NodeCard {
        level: software.level(),
        software: Some(software.into()),
        mirror_port: mirror_listener.as_ref().ok().map(|address| address.port()),
        overlay: network.card(&key),
        volumes,
        listeners: tcp.addresses.clone(),
        addresses: gossip.addresses.clone(),
        capacity,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: Some(options.commit.to_owned()),
        enforces_limits: host::enforces_limits(&cgroups),
        trusts_jobs: options.trust_jobs,
        witness: options.witness,
        disk_bytes: images::offered_disk(&options.data),
        // The core goes on with the labels that it had, and all else that was said of it.
        ..NodeCard::of(options.name.clone(), gossip.chain.clone())
    };
    let identity = Identity {
        node,
        cluster: gossip.cluster,
        card,
        lacks: Lacks {
            limits: host::lacks(&cgroups),
            containers: support.no_containers,
            user_namespaces: support.no_user_namespaces,
        },
        gpus: gpus.all.iter().map(host::gpu).collect(),
        is_rescued: gossip.is_rescued,
        is_restored: options.data.join(RESTORED).exists(),
    };
    let damage = gossip::damaged_journal(&options.data).map(|copy| {
        let copy = copy.display();
        format!(
            "the journal was damaged and has been recovered from other members; {copy} can \
            be deleted"
        )
    });
    let warnings =
        host::warnings(&cgroups).into_iter().chain(gpus.flaws.iter().cloned()).chain(damage);
    let anonymous = options.tcp.allow_anonymous.unwrap_or(false).then(|| {
        "--allow-anonymous: anyone who reaches the Mesos or Marathon listener can run tasks"
            .to_owned()
    });
    let warnings = warnings.chain(anonymous).collect();
    // Whose they are is known only once others have said what this host wrote.
    let in_sight = if gossip.is_rescued { &[][..] } else { &runtime.found };
    let naming::Sorted { held: found, sidecars, orphans, ended } =
        naming::sort_found(in_sight, &known);
    let Started { gossip: handle, events, cluster, past, addresses, flawed, .. } = gossip;
    let parts = steps::Parts {
        here: Here::new(options.name.clone(), &options.data, options.trust_jobs)
            .with_gpus(gpus, options.cdi.clone()),
        identity,
        past,
        found,
        sidecars,
        orphans,
        ended: [over, ended].concat(),
        flaws: flawed.into_iter().collect(),
        gossip: handle.clone(),
        gossip_events: events,
        runtime: runtime.runtime.clone(),
        runtime_events: runtime.events,
        origin: Instant::now(),
        alarm: gossip::Alarm::new().map_err(|e| complain(&e.into()))?,
        image_rate: options.image_rate,
        network,
    };
    let facts = Facts {
        mirror_listener,
        commit: options.commit,
        node,
        release_keys: options.release_keys.clone(),
        runs_containers,
        allows_reboot: options.allow_reboot,
        key,
        name: options.name.clone(),
        data: options.data.clone(),
        cluster,
        operator_addresses: operator_addresses(&operators, &addresses, &options.advertise),
        addresses,
        advertised: options.advertise.clone(),
        certificate: tcp.certificate.clone(),
        listeners: tcp.addresses.clone(),
        reserved_memory: options.reserved_memory,
        memory_cap: load.map(|load| Share::of_memory(&load, options.reserved_memory).cap),
        started: wall_now(),
        warnings,
    };
    let stop = CancellationToken::new();
    let socket_path = options.socket.clone();
    let listeners = steps::Listeners { socket, socket_path, operators, tcp, tcp_request, frontend };
    Ok(steps::Running::new(parts, facts, listeners, stop))
}

/// Tries which containers this host can run, and enables the fallback that it needs.
async fn probe(runtime: &runtime::Runtime) -> runtime::Support {
    let support = runtime.support().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot probe the kernel; assuming that it runs containers");
        runtime::Support::default()
    });
    if support.needs_layer_copies || std::env::var_os("STARLING_COPY_LAYERS").is_some() {
        tracing::info!("containers run from copies of image layers and share one id range");
        runtime.use_layer_copies();
    }
    support
}

fn not_anew(error: &dyn std::error::Error) -> Complaint {
    Complaint::new("not_anew", "cannot create a new identity for this host")
        .because(chain(error))
        .hint(
            "remove the host with `starling node rm` on another member, and if it was off, run `starling up` \
         and `starling down` here; or use a new --data directory",
        )
}

async fn open_runtime(
    data: &Path,
    over: Over,
) -> Result<(runtime::Opened, Vec<runtime::TaskId>), Complaint> {
    let failed = |why: String| {
        Complaint::new("runtime", "cannot run tasks on this host")
            .because(why)
            .hint("check the owner and permissions of the data directory")
    };
    let program = std::env::current_exe().map_err(|e| failed(e.to_string()))?;
    let config = runtime::Config { dir: data.join("run"), program };
    let is_over = move |task: &runtime::TaskId| {
        naming::parse(task).is_some_and(|(tender, index, start, sidecar)| {
            sidecar.is_none() && over.get(&(tender, index)).is_some_and(|last| start <= *last)
        })
    };
    runtime::Runtime::open_past(config, is_over).await.map_err(|e| failed(chain(&e)))
}

/// Tasks that were seen to come to their own end, by tender and index: which start that was.
type Over = BTreeMap<(u64, u32), u32>;

/// The tasks that this node's last log says it holds, by their names in the runtime; and those that
/// are over.
fn known_tasks(started: &Started, node: gossip_core::id::NodeId) -> (naming::Known, Over) {
    let (mut known, mut over) = (BTreeMap::new(), Over::new());
    for (log, update) in &started.past {
        if log.node != node {
            continue;
        }
        match update {
            Update::Opened { holdings, .. } => {
                known = holdings.iter().map(naming::known).collect();
            }
            Update::Claim(claim) => known.extend([naming::known(claim)]),
            Update::Outcome(outcome) => {
                let name = (outcome.epoch.tender, outcome.slot.index);
                known.remove(&name);
                over.extend(outcome.end.is_final().then_some((name, outcome.restarts)));
            }
            _ => {}
        }
    }
    over.retain(|name, _| !known.contains_key(name));
    (known, over)
}

fn complain(error: &StartError) -> Complaint {
    let (code, hint) = calls::classify(error);
    let complaint = Complaint::new(code, "the agent cannot start").because(chain(error));
    match hint {
        Some(hint) => complaint.hint(hint),
        None => complaint,
    }
}

/// The operators' address if none is configured: one port above the members' first address.
/// It is dual-stack if members listen on the wildcard of both IP versions.
pub(crate) fn default_address(members: &[SocketAddr]) -> SocketAddr {
    let Some(first) = members.first() else {
        return (Ipv6Addr::UNSPECIFIED, starling_api::types::PORT).into();
    };
    let port = if first.port() == 0 { 0 } else { first.port().saturating_add(1) };
    if first.ip().is_unspecified() && members.iter().any(|it| it.ip() == Ipv6Addr::UNSPECIFIED) {
        return (Ipv6Addr::UNSPECIFIED, port).into();
    }
    SocketAddr::new(first.ip(), port)
}

/// The listeners that the binary puts in front of the agent.
///
/// The agent binds them before it joins a cluster, so a busy port does not use up an invitation.
#[derive(Clone, Copy, Debug)]
pub struct Frontend {
    pub bind_local: fn(&Path) -> Result<tokio::net::UnixListener, Complaint>,
    pub bind_operators:
        fn(SocketAddr, &gossip_core::sign::Key) -> Result<quinn::Endpoint, Complaint>,
    /// Starts serving both listeners, and returns at once.
    pub start: fn(&Service, tokio::net::UnixListener, quinn::Endpoint),
    pub bind_tcp: fn(&TcpRequest) -> Result<TcpListeners, Complaint>,
    /// Starts serving the executor API, and returns at once.
    pub serve_executors: fn(&Service, tokio::net::TcpListener),
    /// Starts serving the Kubernetes API to pods, with this PEM certificate and key.
    pub serve_pods: fn(&Service, tokio::net::TcpListener, &str),
    /// Starts serving the `/v1` API to one caller, and returns at once.
    pub serve_api: fn(&Service, tokio::net::UnixListener, crate::access::Principal),
    /// Starts serving the Docker Engine API to one caller, and returns at once.
    pub serve_docker: fn(&Service, tokio::net::UnixListener, crate::access::Principal),
}
