//! The daemon's process: it opens volumes, and serves the agent and the other members.
//!
//! It closes standard output once it listens, or writes there why it cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use mirror_core::Input;
use tracing::Level;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::channel::Channel;
use crate::control::Request;
use crate::frames::{Hello, read_value, write_value};
use crate::peers::{Envelope, IDLE_FOR, Peers};
use crate::store::or_absent;
use crate::volume::Volume;
use crate::{Config, Plan, Status, Store, VolumeStatus, device, locked, replica};

/// Longer than a promotion takes, so that a failing disk does not stay the primary.
const REOPEN_AFTER: Duration = Duration::from_secs(20);
const HAND_OVER_WITHIN: Duration = Duration::from_secs(5);
/// Connections that have not authenticated yet.
const HANDSHAKES_MAX: usize = 128;
const UNATTENDED_MS: u64 = 60_000;
const PAUSE: Duration = Duration::from_millis(50);

struct Daemon {
    store: Store,
    peers: Arc<Peers>,
    volumes: Mutex<Volumes>,
}

#[derive(Default)]
struct Volumes {
    planned: BTreeSet<u64>,
    /// When the agent last sent a plan, or was last missed.
    attended: mirror_core::Millis,
    /// An error says when and why it could not be opened.
    opened: BTreeMap<u64, Result<Arc<Volume>, (Instant, String)>>,
}

/// Runs the daemon for the runtime in `directory`. The process must have no other thread.
pub fn daemon_main(directory: &Path) -> ExitCode {
    let Err(error) = run(directory) else { return ExitCode::SUCCESS };
    let _unheard = write!(io::stdout(), "{error}");
    ExitCode::FAILURE
}

fn run(directory: &Path) -> io::Result<()> {
    let config: Config = read_value(&mut io::stdin().lock())?;
    if !runtime::daemonize(directory, c"starling-mirror")? {
        return Ok(());
    }
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .log_internal_errors(false)
        .with_writer(io::stderr);
    tracing_subscriber::registry()
        .with(log)
        .with(tracing_subscriber::filter::Targets::new().with_target("mirror", Level::INFO))
        .init();
    runtime::share_heaps();
    // Each FUSE thread has a buffer of 16 MiB, of which it uses 512 KiB.
    runtime::map_large_allocations(4 << 20);
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    // Reclaim must not wait for the writes that this process carries out. Both need CAP_SYS_RESOURCE.
    let _not_permitted = rustix::process::configure_io_flusher_behavior(true);
    let _not_permitted = fs::write("/proc/self/oom_score_adj", "-1000");
    let store = Store::new(directory);
    let root = File::open(store.root())?;
    // The previous daemon may still be exiting.
    (0..40)
        .find(|_| root.try_lock().inspect_err(|_| std::thread::sleep(PAUSE)).is_ok())
        .ok_or_else(|| io::Error::other("another mirror daemon is running"))?;
    let members = listen(config.listen)?;
    let agents = store.with_socket(|path| {
        or_absent(fs::remove_file(&path)).and_then(|()| UnixListener::bind(path))
    })?;
    rustix::stdio::dup2_stdout(File::create("/dev/null")?)?;
    let daemon = Daemon { store, peers: Peers::new(config).into(), volumes: Mutex::default() };
    std::thread::scope(|scope| {
        scope.spawn(|| daemon.accept_members(&members));
        scope.spawn(|| {
            agents
                .incoming()
                .for_each(|agent| _ = agent.and_then(|agent| daemon.serve_agent(agent)))
        });
        while root.metadata().is_ok_and(|found| found.nlink() > 0) {
            std::thread::sleep(Duration::from_secs(1));
            daemon.release_unattended();
        }
        std::process::exit(0)
    })
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let without_ipv6 = address
        .ip()
        .is_unspecified()
        .then(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())));
    TcpListener::bind(&*Vec::from_iter([address].into_iter().chain(without_ipv6))).map_err(
        |error| io::Error::other(format!("cannot listen on TCP port {}: {error}", address.port())),
    )
}

impl Daemon {
    /// Opens a planned volume, also one of which this node has no state yet.
    fn volume(&self, id: u64) -> io::Result<Arc<Volume>> {
        let mut volumes = locked(&self.volumes);
        let failure = match volumes.opened.get(&id) {
            Some(Ok(volume)) if volume.closed.get().is_none() => return Ok(Arc::clone(volume)),
            Some(Ok(volume)) => volume.closed.get(),
            Some(Err(failure)) => Some(failure),
            None => None,
        };
        if let Some((_, reason)) = failure.filter(|(at, _)| at.elapsed() < REOPEN_AFTER) {
            return Err(io::Error::other(reason.clone()));
        }
        if !volumes.planned.contains(&id) {
            return Err(io::Error::other("it does not know the volume yet"));
        }
        let opened = Volume::open(id, self.store.directory(id), &self.peers);
        volumes.opened.insert(
            id,
            opened.as_ref().cloned().map_err(|error| (Instant::now(), error.to_string())),
        );
        opened
    }

    fn accept_members(&self, listener: &TcpListener) {
        let handshakes = Arc::new(());
        std::thread::scope(|scope| {
            for stream in listener.incoming() {
                let Ok(stream) = stream.inspect_err(|_| std::thread::sleep(PAUSE)) else {
                    continue;
                };
                if Arc::strong_count(&handshakes) <= HANDSHAKES_MAX {
                    let handshake = Arc::clone(&handshakes);
                    let _refused = std::thread::Builder::new()
                        .spawn_scoped(scope, move || self.serve_member(stream, handshake));
                }
            }
        });
    }

    fn serve_member(&self, stream: TcpStream, handshake: Arc<()>) -> io::Result<()> {
        let (node, mut channel) =
            Channel::accept(stream, &self.peers.config, |key| self.peers.identify(key))?;
        let hello = read_value(&mut channel.input)?;
        drop(handshake);
        if let Hello::Blocks { volume, term, size, greeting } = hello {
            return replica::serve(self.volume(volume), (node, term), size, greeting, channel);
        }
        channel.socket.0.set_read_timeout(Some(2 * IDLE_FOR))?;
        loop {
            let (id, message): Envelope = read_value(&mut channel.input)?;
            if !self.peers.is_member(&node) {
                return Ok(());
            }
            let _closed =
                self.volume(id).and_then(|volume| volume.input(Input::Message(node, message)));
        }
    }

    fn serve_agent(&self, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(IDLE_FOR))?;
        let result = read_value(&mut stream).and_then(|request| self.perform(request));
        write_value(&mut stream, &result.map(|()| self.status()).map_err(|error| error.to_string()))
    }

    fn perform(&self, request: Request) -> io::Result<()> {
        match request {
            Request::Apply(plan) => self.apply(plan),
            Request::Export(id, name) => {
                device::export(&self.volume(id)?, &self.store.directory(id).join(name))?
            }
            Request::Snapshot(id, name) => device::serve(
                self.volume(id)?.begin_snapshot()?,
                &self.store.snapshot_directory(id).join(name),
            )?,
            Request::CheckSnapshot(id) => self.volume(id)?.snapshot()?.check()?,
            Request::Promote(id) => self.volume(id)?.promote()?,
            Request::Verify(id) => self.volume(id)?.verify()?,
            Request::Discard(id) => {
                self.volume(id)?.discard()?;
                locked(&self.volumes).opened.remove(&id);
            }
            Request::Quit { hands_over } => self.quit(hands_over),
        }
        Ok(())
    }

    fn apply(&self, plan: Plan) {
        self.peers.update(plan.members);
        locked(&self.volumes).attended = crate::now();
        locked(&self.volumes).planned = plan.volumes.keys().copied().collect();
        for id in plan.deleted {
            locked(&self.volumes)
                .opened
                .remove(&id)
                .into_iter()
                .flatten()
                .for_each(|volume| volume.close("it was removed"));
            let _tried_again = fs::remove_dir_all(self.store.directory(id));
        }
        for id in self.store.ids() {
            let (Some(wanted), Ok(volume)) = (plan.volumes.get(&id), self.volume(id)) else {
                continue;
            };
            let _shown_in_status = plan
                .removed
                .iter()
                .try_for_each(|node| volume.input(Input::Removed(*node)))
                .and_then(|()| volume.apply(wanted));
        }
    }

    fn status(&self) -> Status {
        let ids: Vec<_> = locked(&self.volumes).opened.keys().copied().collect();
        let failed = |error: io::Error| VolumeStatus {
            error: Some(error.to_string()),
            ..VolumeStatus::default()
        };
        let volumes = ids.into_iter().map(|id| {
            (id, self.volume(id).and_then(|volume| volume.status()).unwrap_or_else(failed))
        });
        let Config { node, listen, commit, .. } = self.peers.config.clone();
        Status { node, listen, commit, volumes: volumes.collect() }
    }

    /// Without an agent nothing mounts a volume, so another copy should be its primary.
    fn release_unattended(&self) {
        let mut volumes = locked(&self.volumes);
        if crate::now() < volumes.attended + UNATTENDED_MS {
            return;
        }
        volumes.attended = crate::now();
        let all: Vec<_> = volumes.opened.values().flatten().cloned().collect();
        drop(volumes);
        all.iter()
            .filter(|volume| volume.status().is_ok_and(|status| !status.is_exported))
            .for_each(|volume| _ = volume.step_down());
    }

    fn quit(&self, hands_over: bool) -> ! {
        let mut waiting: Vec<_> =
            locked(&self.volumes).opened.values().flatten().cloned().collect();
        let began = Instant::now();
        while hands_over && !waiting.is_empty() && began.elapsed() < HAND_OVER_WITHIN {
            waiting.retain(|volume| volume.step_down().unwrap_or(false));
            // The last pause lets the new record reach the new primary.
            std::thread::sleep(4 * PAUSE);
        }
        std::process::exit(0)
    }
}
