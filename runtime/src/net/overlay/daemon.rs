//! The network daemon's process: how it starts, what wakes it, and when it exits.
//!
//! It reads its configuration from standard input. It closes standard output once it serves, or
//! writes there why it cannot. Its main thread and all later ones are in the router namespace; two
//! earlier threads stay in the host's, for DNS forwarding, the API relay and floating
//! addresses.

mod balancer;
mod network;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use libc::NETLINK_ROUTE;
use rustix::fs::{AtFlags, Mode};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::thread::UnshareFlags;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::{Builder, Handle};
use tokio::time::MissedTickBehavior;

use self::network::Network;
use super::floating::FloatingAddresses;
use super::handover::Sockets;
use super::ingress::Listeners;
use super::links::PROBE_EVERY;
use super::plan::{Request, Start};
use super::session::{Daemon, LOG};
use super::tunnel::{self, Port};
use crate::net::wire::Wire;
use crate::order::{self, chain};
use crate::sys::{self};

/// The control socket, in the runtime's directory.
pub(super) const SOCKET: &str = "network.sock";

/// How long a node without tasks keeps relaying and serving ingress after its agent has gone.
const ALONE_FOR: Duration = Duration::from_secs(60);

/// For the release of its floating addresses, before it exits.
const RELEASE_TIME: Duration = Duration::from_secs(1);

type Failure = Box<dyn std::error::Error>;

/// Runs the daemon for the runtime in `dir`. The process must have no other thread.
pub fn daemon_main(dir: &Path) -> ExitCode {
    match start(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = io::stdout().write_all(chain(&*error).as_bytes());
            ExitCode::FAILURE
        }
    }
}

fn start(path: &Path) -> Result<(), Failure> {
    let start: Start = serde_json::from_reader(io::stdin().lock())?;
    if !crate::daemonize(path, c"starling-net")? {
        return Ok(());
    }
    let dir = order::open_directory(path)?;
    let mut host_links = Wire::open(NETLINK_ROUTE)?;
    let host = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("resolver")
        .enable_all()
        .build()?;
    let floating = FloatingAddresses::start()?;
    let (sockets, port) = enter_router(path, &start)?;
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let network = Network::start(
            start,
            sockets,
            (&mut host_links, port),
            Handle::clone(host.handle()),
            floating,
        )?;
        let listener = listen(&dir)?;
        rustix::stdio::dup2_stdout(File::create("/dev/null")?)?;
        if let Some(proxy) = serve(network, listener, &dir).await {
            drain(proxy, path).await;
        }
        // Nothing needs unwinding: the namespace and its interfaces end with the process.
        sys::exit_now(0)
    })
}

/// Moves this thread into the predecessor's namespace, or a new one.
fn enter_router(path: &Path, start: &Start) -> Result<(Sockets, Port), Failure> {
    let Some(status) = &start.predecessor else {
        let port = Port::Bound(tunnel::bind(start.config.listen)?);
        sys::clone::unshare(UnshareFlags::NEWNET)?;
        return Ok((Sockets::default(), port));
    };
    let mut predecessor = Daemon::connect(path)?;
    let sockets = predecessor.take_over();
    let port = match status.tunnel.as_deref() {
        Some(tunnel::KERNEL) => Port::OfKernel(status.port),
        _ => Port::Bound(tunnel::bind((start.config.listen.ip(), status.port).into())?),
    };
    rustix::thread::move_into_link_name_space(predecessor.namespace.as_fd(), None)?;
    Ok((sockets, port))
}

/// Waits until the proxy's connections have ended, or the cluster network is stopped.
async fn drain(proxy: Listeners, path: &Path) {
    let _ = rustix::thread::set_name(c"starling-drain");
    let _locked = File::open(path.join(LOG)).inspect(|log| _ = log.lock_shared());
    let drained = async {
        proxy.close_idle().await;
        while proxy.has_connections() {
            tokio::time::sleep(PROBE_EVERY).await;
        }
    };
    // A successor removes the socket for a moment.
    let stopped = async {
        let mut misses = 0;
        while misses < 2 {
            tokio::time::sleep(PROBE_EVERY / 2).await;
            misses = if path.join(SOCKET).exists() { 0 } else { misses + 1 };
        }
    };
    tokio::select! {
        () = drained => {}
        () = stopped => {}
    }
    sys::exit_now(0)
}

fn listen(dir: &OwnedFd) -> io::Result<UnixListener> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    let _ = rustix::fs::unlinkat(dir, SOCKET, AtFlags::empty());
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::net::bind(&socket, &order::address(dir, SOCKET)?)?;
    rustix::net::listen(&socket, 4)?;
    UnixListener::from_std(socket.into())
}

/// Returns the proxy after a handover.
async fn serve(mut network: Network, listener: UnixListener, dir: &OwnedFd) -> Option<Listeners> {
    let mut agent: Option<Lines<BufReader<UnixStream>>> = None;
    let mut last_seen = Instant::now();
    let mut ticks = tokio::time::interval(PROBE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            // After a pause, probes that have queued up are read before anyone counts as silent.
            biased;
            Ok(()) = network.probe_arrived() => network.read_probes(),
            _ = ticks.tick() => {
                network.tick();
                if agent.is_some() {
                    last_seen = Instant::now();
                    // The agent starts a new daemon.
                    if network.has_lost_tunnel() {
                        return None;
                    }
                } else if rustix::fs::statat(dir, SOCKET, AtFlags::empty()).is_err() {
                    return None;
                } else if last_seen.elapsed() > ALONE_FOR {
                    network.release_addresses();
                    if !network.has_tasks() && last_seen.elapsed() > ALONE_FOR + RELEASE_TIME {
                        return None;
                    }
                }
            }
            Ok((stream, _)) = listener.accept() => agent = Some(BufReader::new(stream).lines()),
            Some(line) = async { Some(agent.as_mut()?.next_line().await) } => {
                let request = line.ok().flatten().and_then(|it| serde_json::from_str(&it).ok());
                let is_served = match (request, &mut agent) {
                    (Some(Request::HandOver), Some(lines)) => {
                        drop(listener);
                        return Some(network.hand_over(lines.get_ref().get_ref()));
                    }
                    (Some(request), Some(lines)) => answer(&mut network, request, lines.get_mut()).await.is_ok(),
                    _ => false,
                };
                agent = agent.filter(|_| is_served);
            }
        }
    }
}

async fn answer(
    network: &mut Network,
    request: Request,
    agent: &mut BufReader<UnixStream>,
) -> io::Result<()> {
    network.renew_vouching();
    match request {
        Request::Apply(update, host) => network.apply(*update, host),
        Request::Vouch(blocks) => network.vouch(blocks),
        Request::Status | Request::HandOver => {}
    }
    let mut reply = serde_json::to_vec(&network.status())?;
    reply.push(b'\n');
    agent.write_all(&reply).await
}
