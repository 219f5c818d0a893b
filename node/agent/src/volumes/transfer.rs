//! Moves copies between nodes: copy while the tasks run, stop them, copy the changes, switch.
//!
//! The source drives the move and is the only node that commits it. One move runs at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, BufWriter};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use futures::future::try_join_all;
use gossip_core::container::ImageSpec;
use gossip_core::id::NodeId;
use gossip_core::volume::{CopyState, Creator, VolumeCopy};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use runtime::volume::Sender;
use serde::{Deserialize, Serialize};
use starling_core::Core;
use starling_core::effect::VolumeChange;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep};
use tokio_util::io::SyncIoBridge;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{VolumeManager, blocking, change, directories, durable_copies, summary};
use crate::images::standby;
use crate::peer::{self, frames};

pub(super) const RECEIVE_PATH: &str = "/v1/local/volumes/receive";

/// Passes while the tasks run end after one this short, or after this many.
const SHORT_PASS: Duration = Duration::from_millis(500);
const LIVE_PASSES_MAX: u32 = 4;

/// A move is given up after this many failures in a row with its target reachable.
const FAILURES_MAX: u32 = 5;

/// The pause after the first failure. It doubles.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How long a drain waits before it moves a copy again that failed to move.
const DRAIN_RETRY_AFTER: Duration = Duration::from_secs(60);

/// How often the state is checked while a move is waiting, and while tasks are stopping.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const STOP_INTERVAL: Duration = Duration::from_millis(5);

const BUFFER_BYTES: usize = 256 << 10;

const SUPERSEDED: &str = "the source started a new transfer";

/// Opens a transfer.
#[derive(Clone, Serialize, Deserialize)]
struct Header {
    from: NodeId,
    copy: VolumeCopy,
    /// The target fetches these first, so that it does not do so while the tasks are down.
    images: Vec<ImageSpec>,
}

/// The copies that are moving to one node.
struct Batch {
    to: NodeId,
    headers: Vec<Header>,
}

impl Batch {
    fn ids(&self) -> BTreeSet<u64> {
        self.headers.iter().map(|it| it.copy.id).collect()
    }
}

fn outgoing(copy: &VolumeCopy) -> Option<NodeId> {
    copy.state.target().filter(|_| !matches!(copy.state, CopyState::HandedOver(_)))
}

/// Prefers copies that a crash left frozen, and then reachable targets.
fn next_batch(core: &Core) -> Option<Batch> {
    let moving = durable_copies(core).filter_map(|(_, it)| Some((it, outgoing(it)?)));
    let (_, to) = moving.min_by_key(|(it, to)| (it.state.is_usable(), core.is_lost(to)))?;
    let copies = durable_copies(core).map(|(_, it)| it).filter(|it| outgoing(it) == Some(to));
    let header = |copy: &VolumeCopy| Header {
        from: core.me(),
        copy: copy.clone(),
        images: images(core, copy),
    };
    Some(Batch { to, headers: copies.map(header).collect() })
}

fn images(core: &Core, copy: &VolumeCopy) -> Vec<ImageSpec> {
    let groups = core.allocations().values().filter_map(|it| {
        let group = core.state().spec(&it.generation.spec)?.group(&it.id.slot.group)?;
        let is_user = match &copy.creator {
            Creator::Anonymous { origin, .. } => *origin == core.state().origin(&it.id.slot.job),
            _ => group.volumes().any(|(name, _)| name == copy.name),
        };
        is_user.then_some(group)
    });
    groups.flat_map(|it| &it.tasks).filter_map(|task| task.run.image().cloned()).collect()
}

/// Runs this node's moves until the agent stops.
pub(super) async fn run(manager: VolumeManager) {
    let mut changes = manager.agent.store.changes();
    let (mut failures, mut drained) = (0, BTreeMap::new());
    let forever = async {
        while let Ok(batch) = manager.agent.store.look(|core, _| next_batch(core)).await {
            if let Some(batch) = batch {
                failures = attempt(&manager, &batch, failures).await;
                continue;
            }
            failures = 0;
            let is_draining = evacuate(&manager, &mut drained).await;
            let interval = sleep(CHECK_INTERVAL);
            if !is_draining && changes.changed().await.is_err() {
                return;
            }
            interval.await;
        }
    };
    manager.agent.stop.run_until_cancelled(forever).await;
}

/// Starts the next move of a drain. Returns whether any copies are left.
async fn evacuate(manager: &VolumeManager, tried: &mut BTreeMap<u64, Instant>) -> bool {
    let left =
        manager.agent.store.look(|core, _| core.volumes_to_evacuate()).await.unwrap_or_default();
    tried.retain(|_, at| at.elapsed() < DRAIN_RETRY_AFTER);
    let mut possible = left.iter().filter_map(|(id, to)| Some((*id, (*to)?)));
    if let Some((id, to)) = possible.find(|(id, _)| !tried.contains_key(id)) {
        tried.insert(id, Instant::now());
        if let Err(error) = change(manager, VolumeChange::Move(id, to)).await {
            tracing::warn!(error = summary(error), "cannot move a volume off the node");
        }
    }
    !left.is_empty()
}

/// Tries a move once. Returns the new number of failures in a row.
async fn attempt(manager: &VolumeManager, batch: &Batch, failures: u32) -> u32 {
    let result = tokio::select! {
        biased;
        why = interrupted(manager, batch) => Err(why),
        result = send(manager, batch) => result,
    };
    let Err(error) = result else { return 0 };
    let to = batch.to;
    let target = move |core: &Core, _| (core.is_lost(&to), core.state().is_out(&to));
    let (is_lost, is_out) = manager.agent.store.look(target).await.unwrap_or_default();
    let failures = if is_lost { 0 } else { failures + 1 };
    let retry = !is_out && failures < FAILURES_MAX;
    tracing::debug!(error, retry, "a volume move failed");
    let error = crate::host::launch::naming::short(&error);
    if let Err(error) = change(manager, VolumeChange::Fail { ids: batch.ids(), error, retry }).await
    {
        tracing::warn!(error = summary(error), "cannot record a failed volume move");
    }
    sleep(RETRY_AFTER * (1 << failures.saturating_sub(1).min(3))).await;
    if retry { failures } else { 0 }
}

/// Resolves when the move cannot go on.
async fn interrupted(manager: &VolumeManager, batch: &Batch) -> String {
    if batch.headers.iter().any(|it| !it.copy.state.is_usable()) {
        return "the agent restarted during the last pass".to_owned();
    }
    loop {
        let (to, ids) = (batch.to, batch.ids());
        let check = move |core: &Core, _| {
            let own = core.volume_copies().values();
            let moving = own.filter(|it| ids.contains(&it.id) && it.state.target() == Some(to));
            match core.is_lost(&to) {
                true => Some(format!("{} is unreachable", core.node_name(&to))),
                false => (moving.count() < ids.len()).then(|| "the move was changed".to_owned()),
            }
        };
        if let Ok(Some(why)) = manager.agent.store.look(check).await {
            return why;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn send(manager: &VolumeManager, batch: &Batch) -> Result<(), String> {
    // A job may have tied another volume to these since the move started.
    for id in batch.ids() {
        change(manager, VolumeChange::Move(id, batch.to)).await.map_err(summary)?;
    }
    let mut links =
        try_join_all(batch.headers.iter().map(|it| Link::open(manager, batch.to, it))).await?;
    for _ in 0..LIVE_PASSES_MAX {
        let began = Instant::now();
        links = try_join_all(links.into_iter().map(|link| link.pass(false))).await?;
        if began.elapsed() < SHORT_PASS {
            break;
        }
    }
    change(manager, VolumeChange::Freeze(batch.ids())).await.map_err(summary)?;
    loop {
        let ids = batch.ids();
        match manager.agent.store.look(move |core, _| core.mounts_any(&ids)).await {
            Ok(false) => break,
            _ => sleep(STOP_INTERVAL).await,
        }
    }
    try_join_all(links.into_iter().map(|link| link.pass(true))).await?;
    // A directory that was deleted during the move would have arrived as a valid, empty one.
    for id in batch.ids() {
        directories::open(manager, id).await.map_err(summary)?;
    }
    change(manager, VolumeChange::HandOver(batch.ids())).await.map_err(summary)
}

type Input = BufReader<SyncIoBridge<ReadHalf<DuplexStream>>>;
type Output = BufWriter<SyncIoBridge<WriteHalf<DuplexStream>>>;

/// Blocking ends of a stream. Dropping the handle makes them fail, which ends their thread.
fn bridge(
    mut stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> (Input, Output, AbortOnDropHandle<()>) {
    let (mut near, far) = tokio::io::duplex(4 * BUFFER_BYTES);
    let pump = tokio::spawn(async move {
        let sizes = BUFFER_BYTES;
        let _closed =
            tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut near, sizes, sizes).await;
    });
    let (input, output) = tokio::io::split(far);
    let input = BufReader::with_capacity(BUFFER_BYTES, SyncIoBridge::new(input));
    let output = BufWriter::with_capacity(BUFFER_BYTES, SyncIoBridge::new(output));
    (input, output, AbortOnDropHandle::new(pump))
}

/// The transfer of one copy.
struct Link {
    sender: Sender<Input, Output>,
    pump: AbortOnDropHandle<()>,
}

impl Link {
    async fn open(manager: &VolumeManager, to: NodeId, header: &Header) -> Result<Self, String> {
        let stream = peer::upgrade(&manager.agent, to, RECEIVE_PATH).await;
        let mut stream = TokioIo::new(stream.map_err(|error| format!("the target {error}"))?);
        frames::write(&mut stream, header).await.map_err(|error| error.to_string())?;
        let reply: io::Result<Result<(), String>> = frames::read(&mut stream).await;
        reply.map_err(|error| error.to_string())??;
        let root = directories::open(manager, header.copy.id).await.map_err(summary)?;
        let (store, (input, output, pump)) = (manager.agent.runtime.volume_store(), bridge(stream));
        let start = move || {
            let scratch = [store.scratch_file()?, store.scratch_file()?];
            Sender::start(root, input, output, scratch)
        };
        Ok(Self { sender: blocking(start).await.map_err(pass_error)?, pump })
    }

    async fn pass(self, verify: bool) -> Result<Self, String> {
        let Self { mut sender, pump } = self;
        let pass = move || match sender.pass(verify) {
            Ok(_) => Ok(sender),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                Err(sender.receivers_error().map_or(error, io::Error::other))
            }
            Err(error) => Err(error),
        };
        Ok(Self { sender: blocking(pass).await.map_err(pass_error)?, pump })
    }
}

/// The receiver's errors arrive as text that names it, so a system error is the source's.
fn pass_error(error: io::Error) -> String {
    match error.raw_os_error() {
        Some(_) => format!("on the source's disk: {error}"),
        None => error.to_string(),
    }
}

async fn until_lost(manager: &VolumeManager, node: NodeId) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if manager.agent.store.look(move |core, _| core.is_lost(&node)).await.unwrap_or(true) {
            return;
        }
    }
}

/// The target's side of a transfer.
pub(super) async fn receive(manager: &VolumeManager, connection: OnUpgrade) -> io::Result<()> {
    let mut stream = TokioIo::new(connection.await.map_err(io::Error::other)?);
    let header: Header = frames::read(&mut stream).await?;
    let (from, superseded) = (header.from, manager.busy_copies.begin_transfer(header.copy.id));
    let prepared = prepare(manager, header, &superseded).await;
    frames::write(&mut stream, &prepared.as_ref().map(|_| ())).await?;
    let (root, lock) = prepared.map_err(io::Error::other)?;
    let (input, output, pump) = bridge(stream);
    let received = blocking(move || {
        let _lock = lock;
        runtime::volume::receive(root.as_fd(), input, output)
    });
    let result = tokio::select! {
        result = received => result,
        // Dropping the pump ends the thread, which then releases the lock.
        () = superseded.cancelled() => return Err(io::Error::other(SUPERSEDED)),
        () = until_lost(manager, from) => return Err(io::Error::other("the source is unreachable")),
    };
    // The last reply is still on its way.
    let _unread = tokio::time::timeout(Duration::from_secs(10), pump).await;
    result
}

async fn prepare(
    manager: &VolumeManager,
    header: Header,
    superseded: &CancellationToken,
) -> Result<(OwnedFd, super::CopyLock), String> {
    let Header { from, copy, images } = header;
    let (id, moves, store) = (copy.id, copy.moves, manager.agent.runtime.volume_store());
    let take_lock = || superseded.run_until_cancelled(manager.busy_copies.wait_for_lock(id));
    let lock = take_lock().await.ok_or(SUPERSEDED)?;
    let unrecorded = copy.clone();
    let is_new = move |core: &Core, _| {
        let all = core.volume_copies();
        all.values().all(|it| it.id != id).then(|| unrecorded.directory(all))
    };
    if let Ok(Some(name)) = manager.agent.store.look(is_new).await
        && blocking(move || store.has_files(&name)).await.map_err(|error| error.to_string())?
    {
        return Err("the target has other files in the volume's directory".to_owned());
    }
    change(manager, VolumeChange::Receive(Box::new(copy), from)).await.map_err(summary)?;
    // A fetch can outlast this connection, and must not lock out the source's next attempt.
    drop(lock);
    for image in &images {
        if !standby::fetch_ahead(&manager.images, image).await {
            return Err(format!("the target cannot fetch {}", image.name));
        }
    }
    let lock = take_lock().await.ok_or(SUPERSEDED)?;
    let incoming = move |core: &Core, _| {
        let mut own = core.volume_copies().values();
        own.any(|copy| (copy.id, copy.state, copy.moves) == (id, CopyState::Incoming(from), moves))
    };
    if !manager.agent.store.look(incoming).await.unwrap_or(false) {
        return Err("the move was cancelled".to_owned());
    }
    Ok((directories::open(manager, id).await.map_err(summary)?, lock))
}
