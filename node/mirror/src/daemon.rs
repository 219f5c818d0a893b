//! The daemon's process: it runs a [`Node`] on this machine, and serves the agent.
//!
//! It closes standard output once it listens, or writes there why it cannot.

mod channel;
mod device;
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
    // Each FUSE thread has a buffer of 16 MiB, of which it uses 512 KiB.
    runtime::map_large_allocations(4 << 20);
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
    let daemon = Daemon { store, config, node, unattended: Unattended::new().into() };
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
        let (peer, channel) = Channel::accept(stream, &self.config, |key| self.node.identify(key))?;
        block_on(self.node.serve(peer, channel.into(), handshake))
    }

    fn serve_agent(&self, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_WITHIN))?;
        let result = read_value(&mut stream).and_then(|request| block_on(self.perform(request)));
        write_value(&mut stream, &result.map(|()| self.status()).map_err(|error| error.to_string()))
    }

    async fn perform(&self, request: Request) -> io::Result<()> {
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
            Request::Promote(id) => volume(id).await?.promote().await?,
            Request::Verify(id) => volume(id).await?.verify()?,
            Request::Discard(id) => self.node.discard(id).await?,
            Request::Announce(presence) => self.node.announce(presence),
            Request::Quit { hands_over } => self.quit(hands_over),
        }
        Ok(())
    }

    async fn apply(&self, plan: Plan) {
        locked(&self.unattended).note_plan(&plan);
        self.node.apply(&plan, &self.store.ids()).await;
        for id in plan.deleted {
            let _tried_again = fs::remove_dir_all(self.store.directory(id));
        }
    }

    fn status(&self) -> Status {
        let Config { node, listen, commit, .. } = self.config.clone();
        Status { node, listen, commit, volumes: self.node.statuses() }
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
