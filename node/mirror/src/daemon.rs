//! The daemon's process: it runs a [`Node`] on this machine, and serves the agent.
//!
//! It closes standard output once it listens, or writes there why it cannot.

mod channel;
mod device;
mod executor;
pub(crate) mod fuse;
mod limits;
mod log;
pub(crate) mod system;
mod unattended;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use self::channel::Channel;
use self::limits::Limits;
use self::system::{System, block_on};
use self::unattended::Unattended;
use crate::control::Request;
use crate::frames::{read_value, write_value};
use crate::store::or_absent;
use crate::{Config, Export, Node, Plan, Presence, SnapshotExport, Status, Store, locked};

const REQUEST_WITHIN: Duration = Duration::from_secs(15);
const HAND_OVER_WITHIN: Duration = Duration::from_secs(5);
/// Connections that have not authenticated yet.
const HANDSHAKES_MAX: usize = 128;
const PAUSE: Duration = Duration::from_millis(50);

struct Daemon {
    store: Store,
    config: Config,
    node: Arc<Node>,
    limits: Mutex<Limits>,
    unattended: Mutex<Unattended>,
}

/// Runs the daemon for the runtime in `directory`. The process must have no other thread.
pub fn daemon_main(directory: &Path) -> ExitCode {
    let Err(error) = run(directory) else { return ExitCode::SUCCESS };
    let _unheard = write!(io::stdout(), "{error}");
    ExitCode::FAILURE
}

fn run(directory: &Path) -> io::Result<()> {
    let config: Config = read_value(&mut io::stdin())?;
    if !runtime::daemonize(directory, c"starling-mirror")? {
        return Ok(());
    }
    runtime::share_heaps();
    runtime::map_large_allocations(4 << 20);
    // If this process is the last in its mount namespace, its exit unmounts the volumes, which waits for
    // their FUSE files. An open handle makes the kernel close those first.
    let _namespace = File::open("/proc/self/ns/mnt")?;
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    // Reclaim must not wait for the writes that this process carries out. Both need CAP_SYS_RESOURCE.
    let _not_permitted = rustix::process::configure_io_flusher_behavior(true);
    let _not_permitted = fs::write("/proc/self/oom_score_adj", "-1000");
    let store = Store::new(directory);
    log::init(store.root().join(crate::client::LOG));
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
    let host = Arc::new(System::new(&store.root(), Some(config.clone()))?);
    let node = Node::start(host, config.node, store.root());
    let (limits, unattended) = (Mutex::default(), Unattended::new().into());
    let daemon = Arc::new(Daemon { store, config, node, limits, unattended });
    executor::spawn(Arc::clone(&daemon).enforce_limits());
    std::thread::scope(|scope| {
        scope.spawn(|| daemon.accept_members(&members));
        scope.spawn(|| {
            agents
                .incoming()
                .for_each(|agent| _ = agent.and_then(|agent| daemon.serve_agent(agent)))
        });
        while root.metadata().is_ok_and(|found| found.nlink() > 0) {
            std::thread::sleep(Duration::from_secs(1));
            locked(&daemon.unattended).step(&daemon.node, &daemon.store);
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
    fn accept_members(self: &Arc<Self>, listener: &TcpListener) {
        let handshakes = Arc::new(());
        for stream in listener.incoming() {
            let Ok(stream) = stream.inspect_err(|_| std::thread::sleep(PAUSE)) else { continue };
            if Arc::strong_count(&handshakes) <= HANDSHAKES_MAX {
                let (daemon, handshake) = (Arc::clone(self), Arc::clone(&handshakes));
                executor::spawn(async move { _ = daemon.serve_member(stream, handshake).await });
            }
        }
    }

    async fn serve_member(&self, stream: TcpStream, handshake: Arc<()>) -> io::Result<()> {
        let (peer, channel) = Channel::accept(stream, &self.config, |key| self.node.identify(key))?;
        self.node.serve(peer, channel.into(), handshake).await
    }

    async fn enforce_limits(self: Arc<Self>) {
        loop {
            self.node.balanced.notified().await;
            locked(&self.limits).enforce(&self.node);
        }
    }

    fn serve_agent(self: &Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_WITHIN))?;
        let (request, daemon) = (read_value::<Request>(&mut stream), Arc::clone(self));
        let is_long = matches!(request, Ok(Request::Checkpoint(..) | Request::RollBack(..)));
        let serve = move || {
            let result = request.and_then(|request| block_on(daemon.perform(request)));
            let status = result.map(|refusal| Status { refusal, ..daemon.status() });
            write_value(&mut stream, &status.map_err(|error| error.to_string()))
        };
        // Plans must keep arriving meanwhile.
        if is_long { std::thread::Builder::new().spawn(serve).map(drop) } else { serve() }
    }

    /// Returns the cause of a refusal.
    async fn perform(&self, request: Request) -> io::Result<Option<String>> {
        let volume = |id| self.node.volume(id);
        match request {
            Request::Apply(plan) => self.apply(plan).await,
            Request::Export(id, name) => device::serve(
                Export::begin(volume(id).await?)?,
                &self.store.directory(id).join(name),
            )?,
            Request::Snapshot(id, name) => device::serve(
                SnapshotExport::begin(volume(id).await?).await?,
                &self.store.snapshot_directory(id).join(name),
            )?,
            Request::CheckSnapshot(id) => volume(id).await?.snapshot()?.check().await?,
            Request::CommitSnapshot(id) => volume(id).await?.commit_snapshot().await?,
            Request::Status => {}
            Request::Checkpoint(id, new) => volume(id).await?.add_checkpoint(new).await?,
            Request::RemoveCheckpoint(id, own) => volume(id).await?.remove_checkpoint(own).await,
            Request::RollBack(id, rollback) => {
                let refusal = volume(id).await?.roll_back(rollback).await?.err();
                return Ok(refusal.map(|error| error.to_string()));
            }
            Request::Promote(id) => volume(id).await?.promote().await?,
            Request::Verify(id) => volume(id).await?.verify()?,
            Request::Discard(id) => self.node.discard(id).await?,
            Request::Announce(presence) => self.node.announce(presence),
            Request::Quit { hands_over } => self.quit(hands_over),
        }
        Ok(None)
    }

    async fn apply(&self, plan: Plan) {
        locked(&self.unattended).note_plan(&plan);
        self.node.apply(&plan, &self.store.ids()).await;
        for id in &plan.deleted {
            let _tried_again = fs::remove_dir_all(self.store.directory(*id));
        }
        // Without volumes the daemon quits next, and must not leave the spare file.
        if locked(&self.limits).note_plan(&plan) || plan.volumes.is_empty() {
            let _tried_again = self.node.balance().await;
        }
        locked(&self.limits).enforce(&self.node);
    }

    fn status(&self) -> Status {
        let Config { node, listen, commit, .. } = self.config.clone();
        let mut volumes = self.node.statuses();
        locked(&self.limits).add_errors(&mut volumes);
        Status { node, listen, commit, volumes, refusal: None }
    }

    fn quit(&self, hands_over: bool) -> ! {
        let mut waiting = self.node.open_volumes();
        let began = Instant::now();
        while hands_over && !waiting.is_empty() && began.elapsed() < HAND_OVER_WITHIN {
            self.node.announce(Presence::Leaving);
            // The new primary may need this node's vote to go on without it.
            waiting.retain(|volume| {
                volume.step_down().unwrap_or(false)
                    || volume.status().is_ok_and(|own| own.is_needed)
            });
            // The last pause lets the new record reach the new primary.
            std::thread::sleep(4 * PAUSE);
        }
        std::process::exit(0)
    }
}
