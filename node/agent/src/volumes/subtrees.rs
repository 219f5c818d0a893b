//! Reads and changes paths inside a volume, on the node that has it.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use data_encoding::BASE64URL_NOPAD;
use futures::{StreamExt as _, TryStreamExt as _};
use gossip_core::container::ProjectVolume;
use gossip_core::id::{ContentHash, NodeId};
use runtime::volume::edits::{self, History};
use runtime::volume::subtree::{self, Size, Staging};
use serde::{Deserialize, Serialize};
use starling_api::file::storage;
use starling_api::types::Complaint;
use starling_api::volumes::VolumeView;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::fill::{self, Fill};
use super::{Name, VolumeManager, blocking, directories, disk_error, holder};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::validation::bad;
use crate::error::{ErrorKind, ServiceError};
use crate::peer::http::Path;
use crate::peer::{lasting, majority};
use crate::usage::Ignoring;

pub(super) const PATH: &str = "/v1/local/volumes/subtrees";
/// In a project volume, and below the data directory for other volumes, whose tasks see all files.
const HISTORY: &str = "deliveries";
const MOUNTED_WITHIN: Duration = Duration::from_secs(45);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A sender that lost power never closes its stream.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A history or a list of edits takes several times its size in memory. This node decodes one at a time
/// of those that are larger.
const SMALL_JSON_BYTES: u64 = 1 << 20;
static LARGE_JSON: Semaphore = Semaphore::const_new(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Fails unless the volume is mounted.
    Check,
    Measure(String),
    Export(String),
    /// Replaces a part that is not live by the input, or by nothing without a size.
    Install {
        project: String,
        part: String,
        size: Option<Size>,
        is_checkout: bool,
        /// No task has written the files of this user.
        author: Option<u32>,
    },
    /// Replaces a part that no task uses by the input.
    Refill(String),
    Remove(String),
    /// One file's content.
    Read(String),
    /// The checkout's path is about to be replaced.
    Forget(String),
    History,
    Deliver {
        is_check: bool,
    },
}

#[derive(Serialize, Deserialize)]
struct Call {
    name: Name,
    copy: u64,
    operation: Operation,
}

/// The copy of a volume that tasks use.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    manager: VolumeManager,
    name: Name,
    node: NodeId,
    copy: u64,
}

impl VolumeManager {
    /// Waits for a replicated volume that is starting, growing or failing over.
    pub(crate) async fn tree(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<Tree, ServiceError> {
        let name = self.changeable(principal, text).await?;
        majority::confirm(&self.agent, name.clone()).await?;
        let began = tokio::time::Instant::now();
        loop {
            let volume = self.volume(&name).await?;
            let found = async {
                let copy = self.one_copy(&volume, None, "`volume rm --node`").await?;
                let tree = Tree {
                    manager: self.clone(),
                    name: name.clone(),
                    node: copy.node_id,
                    copy: copy.key(),
                };
                tree.run(Operation::Check).await.map(|_| tree)
            };
            match found.await {
                Err(_) if volume.replication.is_some() && began.elapsed() < MOUNTED_WITHIN => {
                    tokio::time::sleep(RETRY_AFTER).await
                }
                found => {
                    return found.map_err(|error| {
                        error.hint(format!("see `starling volume inspect {}`", volume.reference()))
                    });
                }
            }
        }
    }

    /// `None` unless one reachable copy is mounted. It waits for no failover and needs no majority.
    pub(super) async fn size_of_path(&self, volume: &VolumeView, path: &str) -> Option<u64> {
        let copy = self.one_copy(volume, None, "").await.ok().filter(|copy| copy.reachable)?;
        let name = (volume.namespace.clone(), volume.name.clone());
        let tree = Tree { manager: self.clone(), name, node: copy.node_id, copy: copy.key() };
        Some(tree.measure(path).await.ok()?.unwrap_or_default().bytes)
    }

    pub(crate) fn export_path(&self, root: OwnedFd, path: String) -> ByteStream {
        holder::produce(self, move |output| subtree::export(root.as_fd(), &path, output))
    }
}

impl Tree {
    /// Its node and its id.
    pub(crate) fn copy(&self) -> (NodeId, u64) {
        (self.node, self.copy)
    }

    /// The reply is an archive for an export, the file for a read, and otherwise JSON.
    pub(crate) async fn send(
        &self,
        operation: Operation,
        input: ByteStream,
    ) -> Result<ByteStream, ServiceError> {
        let (manager, call) =
            (&self.manager, Call { name: self.name.clone(), copy: self.copy, operation });
        if self.node == manager.agent.facts.node {
            return perform(manager, call, input).await;
        }
        let path = format!(
            "{PATH}/{}",
            BASE64URL_NOPAD.encode(&serde_json::to_vec(&call).unwrap_or_default())
        );
        let reply =
            lasting::stream(&manager.agent, self.node, &path, Body::from_stream(input)).await?;
        Ok(unless_idle(holder::stream_of(Body::new(reply))))
    }

    pub(crate) async fn run(&self, operation: Operation) -> Result<ByteStream, ServiceError> {
        self.send(operation, futures::stream::empty().boxed()).await
    }

    pub(crate) async fn measure(&self, path: &str) -> Result<Option<Size>, ServiceError> {
        let reply = self
            .run(Operation::Measure(path.to_owned()))
            .await?
            .map_ok(Vec::from)
            .try_concat()
            .await;
        reply
            .and_then(|json| Ok(serde_json::from_slice(&json)?))
            .map_err(|error| disk_error(&self.manager, &error))
    }
}

fn unless_idle(stream: ByteStream) -> ByteStream {
    let next = async |mut stream: ByteStream| {
        let piece = tokio::time::timeout(IDLE_MAX, stream.try_next()).await??;
        Ok(piece.map(|piece| (piece, stream)))
    };
    futures::stream::try_unfold(stream, next).boxed()
}

pub(super) async fn called(
    State(manager): State<VolumeManager>,
    Path(call): Path<String>,
    body: Body,
) -> Result<Body, ServiceError> {
    let call = BASE64URL_NOPAD
        .decode(call.as_bytes())
        .ok()
        .and_then(|json| serde_json::from_slice(&json).ok());
    let call = call.ok_or_else(|| bad("this version does not know the operation".to_owned()))?;
    perform(&manager, call, holder::stream_of(body)).await.map(Body::from_stream)
}

fn aside(part: &str) -> String {
    format!("replaced/{:.16}", ContentHash::of(part.as_bytes()).to_string())
}

/// Replaces a part of a project volume on this node. The old data stays until the new is complete.
pub(crate) async fn refill(
    manager: &VolumeManager,
    (name, copy): (Name, u64),
    part: String,
    files: Fill,
) -> Result<(), ServiceError> {
    let (lock, owner) = (manager.subtree_locks.wait_for_lock(copy).await, manager.clone());
    let root = directories::open(manager, copy).await?;
    let work: Fill = Box::new(move |root| {
        let (_lock, failed) = (lock, |error| disk_error(&owner, &error));
        let mut staging = Staging::new(root).map_err(failed)?;
        files(staging.directory().map_err(failed)?.as_fd())?;
        let unused = owner.check_part_unused(name, part.clone(), Ignoring::Inactive);
        tokio::runtime::Handle::current().block_on(unused)?;
        staging.exchange(&part).map_err(failed)
    });
    fill::run(work, root).await
}

async fn perform(
    manager: &VolumeManager,
    Call { name, copy, operation }: Call,
    input: ByteStream,
) -> Result<ByteStream, ServiceError> {
    let input =
        SyncIoBridge::new(StreamReader::new(holder::drain_on_drop(manager, unless_idle(input))));
    if let Operation::Refill(part) = operation {
        refill(manager, (name, copy), part, fill::from_archive(input)).await?;
        return Ok(futures::stream::empty().boxed());
    }
    let lock = manager.subtree_locks.wait_for_lock(copy).await;
    let (root, mut live) = (directories::open(manager, copy).await?, BTreeSet::new());
    let is_project = name.1.ends_with(ProjectVolume::SUFFIX);
    let is_delivery = matches!(operation, Operation::History | Operation::Deliver { .. });
    match operation.clone() {
        Operation::Export(path) => return Ok(manager.export_path(root, path)),
        Operation::Read(path) => {
            let complaint = Complaint::new("bad_file", format!("cannot read the live file {path}"));
            let content = blocking(move || read(root.as_fd(), &path)).await.map_err(|error| {
                ServiceError::invalid(complaint.because(error).hint("use `starling compose cp`"))
            })?;
            return Ok(futures::stream::iter([Ok(content.into())]).boxed());
        }
        Operation::Install { project, part, .. } => {
            let layout = manager
                .agent
                .store
                .read(move |reader| reader.project(&name.0, &project).storage.layout.clone())
                .await?;
            if layout.has(&part) {
                return Err(disk_error(
                    manager,
                    &io::Error::other(format!("{part} is in use; try again")),
                ));
            }
            live = layout.inside_below(&part);
        }
        _ => {}
    }
    let ids = |core: &starling_core::Core, _| {
        BTreeSet::from_iter(core.volume_copies().values().map(|copy| copy.id.to_string()))
    };
    let (copies, histories) =
        (manager.agent.store.look(ids).await?, manager.agent.facts.data.join(HISTORY));
    let work = move || {
        let _lock = lock;
        for entry in histories.read_dir().into_iter().flatten().flatten() {
            if entry.path().file_stem().is_some_and(|id| !copies.contains(&*id.to_string_lossy())) {
                fs::remove_file(entry.path())?;
            }
        }
        let history = match is_project {
            true => format!("/proc/self/fd/{}/{HISTORY}.json", root.as_raw_fd()).into(),
            false => histories.join(format!("{copy}.json")),
        };
        Opened { root: root.as_fd(), history, is_project, permit: OnceCell::new() }
            .perform(operation, &live, input)
    };
    let reply = blocking(work).await.map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge | io::ErrorKind::InvalidData if is_delivery => {
            let complaint = Complaint::new("bad_delivery", "the files cannot be delivered");
            let hint = "put large directories into the image or a named volume";
            ServiceError::invalid(complaint.because(error).hint(hint))
        }
        io::ErrorKind::ResourceBusy if is_delivery => {
            let complaint = Complaint::new("busy", "the files cannot be delivered now");
            ServiceError::new(ErrorKind::Unavailable, complaint.because(error).hint("try again"))
        }
        _ => disk_error(manager, &error),
    })?;
    Ok(futures::stream::iter([Ok(reply.into())]).boxed())
}

fn read(root: BorrowedFd<'_>, path: &str) -> io::Result<Vec<u8>> {
    let file = subtree::open(root, path)?.ok_or(rustix::io::Errno::NOENT)?;
    runtime::input::read(file, storage::EDITED_BYTES_MAX)
}

/// Every method blocks.
struct Opened<'a> {
    root: BorrowedFd<'a>,
    history: PathBuf,
    is_project: bool,
    permit: OnceCell<SemaphorePermit<'static>>,
}

impl Opened<'_> {
    /// Waits until this node may decode so many bytes of JSON.
    fn reserve(&self, bytes: u64) -> io::Result<()> {
        if bytes > SMALL_JSON_BYTES && self.permit.get().is_none() {
            let wait =
                async { tokio::time::timeout(IDLE_MAX, LARGE_JSON.acquire()).await.ok()?.ok() };
            let permit = tokio::runtime::Handle::current().block_on(wait).ok_or_else(|| {
                io::Error::new(io::ErrorKind::ResourceBusy, "another large delivery is under way")
            })?;
            self.permit.get_or_init(|| permit);
        }
        Ok(())
    }

    fn prefix(&self) -> &'static str {
        if self.is_project { storage::FILES } else { "" }
    }

    fn load(&self) -> io::Result<History> {
        let flags = rustix::fs::OFlags::NOFOLLOW
            | rustix::fs::OFlags::NONBLOCK
            | rustix::fs::OFlags::CLOEXEC;
        let file = rustix::fs::open(&self.history, flags, rustix::fs::Mode::empty());
        let mut history = History::default();
        match file.map(File::from) {
            Ok(file) => {
                let found = file.metadata()?;
                self.reserve(found.len())?;
                match serde_json::from_reader(BufReader::new(file)) {
                    Ok(stored) => history = stored,
                    Err(error) if error.is_io() => return Err(error.into()),
                    Err(_) => history.forget(""),
                }
                history.complete(found.mtime() * 1000);
            }
            Err(rustix::io::Errno::NOENT)
                if self.is_project || rustix::fs::Dir::read_from(self.root)?.nth(2).is_none() => {}
            Err(rustix::io::Errno::NOENT) => history.forget(""),
            Err(error) => return Err(error.into()),
        }
        Ok(history)
    }

    fn save(&self, history: &History) -> io::Result<()> {
        let (directory, temporary) =
            (self.history.with_file_name(""), self.history.with_extension("new"));
        fs::create_dir_all(&directory)?;
        let _absent = fs::remove_file(&temporary);
        let mut file = BufWriter::new(File::create_new(&temporary)?);
        serde_json::to_writer(&mut file, history)?;
        file.into_inner()?.sync_all()?;
        fs::rename(temporary, &self.history)?;
        File::open(directory)?.sync_all()
    }

    fn perform(
        &self,
        operation: Operation,
        live: &BTreeSet<String>,
        input: impl Read,
    ) -> io::Result<Vec<u8>> {
        match operation {
            Operation::Measure(path) => {
                return Ok(serde_json::to_vec(&subtree::measure(self.root, &path)?)?);
            }
            Operation::History => return Ok(serde_json::to_vec(&self.load()?)?),
            Operation::Deliver { is_check } => {
                let mut history = self.load()?;
                let reserve = |bytes| self.reserve(bytes);
                let report =
                    edits::apply(self.root, &mut history, self.prefix(), is_check, reserve, input)?;
                if !is_check {
                    self.save(&history)?;
                }
                return Ok(serde_json::to_vec(&report)?);
            }
            Operation::Install { part, size, is_checkout, author, .. } => {
                subtree::remove(self.root, &aside(&part))?;
                let (mut staging, mut history) = (Staging::new(self.root)?, self.load()?);
                size.map_or(Ok(()), |size| staging.unpack(input, size.is_file))?;
                staging.install(&part, &aside(&part), live)?;
                if is_checkout {
                    history.capture(self.root, &part, live, author)?;
                } else if part.starts_with(storage::FILES) {
                    history.forget(&part);
                }
                self.save(&history)?;
            }
            Operation::Forget(part) => {
                let mut history = self.load()?;
                history.forget(&part);
                self.save(&history)?;
            }
            Operation::Remove(part) => {
                subtree::remove(self.root, &aside(&part))?;
                Staging::new(self.root)?.exchange(&part)?;
            }
            Operation::Check | Operation::Export(_) | Operation::Read(_) | Operation::Refill(_) => {
            }
        }
        Ok(Vec::new())
    }
}
