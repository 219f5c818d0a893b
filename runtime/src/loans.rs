//! What the agent lends a container for its life, and takes back at its end: a range
//! of ids, an unpacked root or an image's layers, a place on the bridge. A plain process
//! may have files of an image.
//!
//! ```text
//! launch ──lend──▶ ids, root ──▶ supervisor ──NetworkWanted──▶ connect ──▶ it runs
//! end    ──take back──▶ bridge, root, ids
//! ```
//!
//! All three are the agent's to give, because they are shared between tasks and
//! supervisors know of one task only. A restarted agent learns from the launches of
//! the tasks that run what was lent before.
//!
//! Invariant: nothing is lent twice at a time, and what a task had is free before
//! its end is told. Only its veth may go later, and keeps its address until then.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use sha2::{Digest as _, Sha256};
use tracing::{debug, warn};

use crate::call::Caller;
use crate::container::{Container, Ids, LanPort, Network, OverlayPort, Publish, Root};
use crate::ids::{self, Granted};
use crate::image::{Digest, Held, ImageError, Images};
use crate::launch::{Launch, Place, StartCause, StartDetail, TaskId, User};
use crate::names::Names;
use crate::net::overlay::{Session, UPLINK_TASK};
use crate::net::{self, Bridge, BridgeConfig, Closed};
use crate::order::chain;
use crate::shipped::{self, Shipped};
use crate::storage::{Copies, Mutability, ShiftedCopy};
use crate::unpack::{Bounds, Kept, Owners, Store};

/// Where unpacked roots are kept.
const ROOTS: &str = "roots";

/// Where images are kept.
const IMAGES: &str = "images";

/// What cannot be lent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoanError {
    /// Every range is in use.
    #[error("all ranges of ids for containers are in use")]
    Ids,
    /// An earlier task of the same replica is still running.
    #[error("its writable layer is still in use")]
    LayerBusy,
    /// The writable layer or a copy of the image cannot be prepared.
    #[error("cannot prepare its root file system: {0}")]
    Storage(#[from] io::Error),
    /// An archive that is no root.
    #[error("container.root: {reason}")]
    Root {
        /// Why, with its path.
        reason: String,
    },
    /// An image that is not here.
    #[error("container.root.image: {0}")]
    Image(ImageError),
    /// Files that cannot be had.
    #[error("process.files: {reason}")]
    Files {
        /// Why.
        reason: String,
    },
}

impl LoanError {
    /// The field of the launch that is responsible, if there is one.
    pub(crate) fn detail(&self) -> Option<Box<StartDetail>> {
        let field = match self {
            Self::Root { .. } => "container.root",
            Self::Image(_) => "container.root.image",
            Self::Files { .. } => "process.files",
            Self::Ids | Self::LayerBusy | Self::Storage(_) => return None,
        };
        Some(StartDetail::boxed(StartCause::Invalid, field))
    }
}

/// What one task has.
#[derive(Debug, Default)]
struct Loan {
    id_base: Option<u32>,
    root: Option<Lent>,
    bridge: Option<Wanted>,
    shipped: Option<Shipped>,
    layer: Option<TaskId>,
    copies: Vec<ShiftedCopy>,
}

/// Whose files are kept from being swept.
#[derive(Debug)]
enum Lent {
    /// An archive's.
    Root { _kept: Kept },
    /// An image's.
    Image(Held),
}

/// What a task on the bridge asked for.
#[derive(Clone, Debug)]
struct Wanted {
    hostname: String,
    names: Names,
    publish: Vec<Publish>,
    overlay: Option<OverlayPort>,
    lans: Vec<LanPort>,
}

/// All that is lent, and what it is lent from.
#[derive(Debug)]
pub(crate) struct Loans {
    dir: PathBuf,
    tag: u64,
    granted: Granted,
    is_root: bool,
    images: Images,
    roots: OnceLock<Store>,
    copies: Copies,
    uses_copies: AtomicBool,
    bridge: Mutex<Option<Arc<Bridge>>>,
    /// The ingress ports, by the task that they lead to.
    ingress: Mutex<BTreeMap<String, Vec<Publish>>>,
    lent: Mutex<BTreeMap<TaskId, Loan>>,
}

impl Loans {
    /// Nothing lent yet. `tag` tells this runtime from others on the machine.
    pub(crate) fn new(dir: &Path, tag: u64) -> Result<Self, ImageError> {
        let is_root = rustix::process::geteuid().is_root();
        let images = Images::open(&dir.join(IMAGES), owners(is_root))?;
        Ok(Self {
            dir: dir.to_owned(),
            tag,
            granted: Granted::read(),
            is_root,
            images,
            roots: OnceLock::new(),
            copies: Copies::new(dir),
            uses_copies: AtomicBool::new(false),
            bridge: Mutex::new(None),
            ingress: Mutex::default(),
            lent: Mutex::default(),
        })
    }

    /// The images of this machine.
    pub(crate) fn images(&self) -> &Images {
        &self.images
    }

    /// Makes containers run from copies of their layers instead of idmapped mounts.
    pub(crate) fn use_copies(&self) {
        self.uses_copies.store(true, Ordering::Relaxed);
    }

    fn needs_copies(&self, container: &Container) -> bool {
        self.is_root && container.ids == Ids::Own && self.uses_copies.load(Ordering::Relaxed)
    }

    /// Whether a launch needs something of us that takes time.
    pub(crate) fn takes_time(&self, launch: &Launch) -> bool {
        match &launch.place {
            Place::Container(container) => {
                matches!(container.root, Root::Tar(_))
                    || container.layer.is_some()
                    || container.cuda_compat.is_some()
                    || self.needs_copies(container)
            }
            Place::Process(process) => process.files.is_some(),
        }
    }

    /// Gives a launch what it needs before its supervisor can begin. Blocks where that
    /// [takes time](Self::takes_time), for long when an archive is unpacked for the first
    /// time.
    pub(crate) fn lend(&self, launch: &mut Launch, caller: &Caller) -> Result<(), LoanError> {
        let id = launch.id.clone();
        let container = match &mut launch.place {
            Place::Container(container) => container,
            Place::Process(process) => match process.files {
                Some(image) => return self.ship(id, &image, process.user),
                None => return Ok(()),
            },
        };
        let root = self.files(container)?;
        if let Some(compat) = container.cuda_compat.take() {
            compat.apply(&container.root, &mut launch.env);
        }
        let bridge = wanted(&id, container);
        let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        let layer = container.layer.as_ref().map(|it| it.name.clone());
        if layer.is_some() && lent.values().any(|loan| loan.layer == layer) {
            return Err(LoanError::LayerBusy);
        }
        if self.is_root && container.ids == Ids::Own && container.id_base.is_none() {
            let taken = lent.values().filter_map(|loan| loan.id_base);
            let base = match &layer {
                _ if self.needs_copies(container) => ids::pick(self.tag, [], &self.granted),
                // The same range at every start, so that the layer rarely needs new owners.
                Some(name) => ids::pick(ids::tag_of(name.as_str()), taken, &self.granted),
                None => ids::pick(self.tag, taken, &self.granted),
            };
            container.id_base = Some(base.ok_or(LoanError::Ids)?);
        }
        let mutability = if root.is_some() { Mutability::Fixed } else { Mutability::Changing };
        lent.insert(
            id.clone(),
            Loan { id_base: container.id_base, root, bridge, layer, ..Loan::default() },
        );
        drop(lent);

        let prepared = self.prepare_root(container, mutability, caller);
        let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        let copies = prepared.inspect_err(|_| drop(lent.remove(&id)))?;
        lent.entry(id).and_modify(|loan| loan.copies = copies);
        Ok(())
    }

    /// Gives the writable layer, and copies of the others where needed, the container's ids.
    fn prepare_root(
        &self,
        container: &mut Container,
        mutability: Mutability,
        caller: &Caller,
    ) -> io::Result<Vec<ShiftedCopy>> {
        if let Some(layer) = &container.layer {
            layer.prepare(caller, container.id_base.or(self.is_root.then_some(0)))?;
        }
        let Some(base) = container.id_base.filter(|_| self.needs_copies(container)) else {
            return Ok(Vec::new());
        };
        let copies =
            container.root.directories().iter().map(|it| self.copies.get(it, mutability, base));
        let copies = copies.collect::<io::Result<Vec<_>>>()?;
        container.root = Root::Layers(copies.iter().map(|it| it.to_path_buf()).collect());
        container.is_root_shifted = true;
        Ok(copies)
    }

    /// Unpacks the files that come with a process, and keeps their image for its next start.
    fn ship(&self, id: TaskId, image: &Digest, user: Option<User>) -> Result<(), LoanError> {
        let failed = |reason: String| LoanError::Files { reason };
        let held = self.images.hold(image).map_err(|error| failed(chain(&error)))?;
        let shipped = Shipped::unpack(&self.images, image, &self.dir, &id, user);
        let shipped = Some(shipped.map_err(failed)?);
        let loan = Loan { root: Some(Lent::Image(held)), shipped, ..Loan::default() };
        self.lent.lock().unwrap_or_else(PoisonError::into_inner).insert(id, loan);
        Ok(())
    }

    /// Says in which directories a container's files are, and keeps them there.
    fn files(&self, container: &mut Container) -> Result<Option<Lent>, LoanError> {
        match &container.root {
            Root::Directory(_) => Ok(None),
            Root::Tar(path) => {
                let kept = self.unpack(&path.clone())?;
                container.root = Root::Directory(kept.path().to_owned());
                Ok(Some(Lent::Root { _kept: kept }))
            }
            Root::Layers(paths) => Ok(self.hold_layers(paths)),
            Root::Image(id) => {
                let held = self.images.hold(id).map_err(LoanError::Image)?;
                container.root = Root::Layers(held.layers().to_vec());
                Ok(Some(Lent::Image(held)))
            }
        }
    }

    /// Keeps those of some layers that are an image's.
    fn hold_layers(&self, paths: &[PathBuf]) -> Option<Lent> {
        let held = self.images.hold_layers(paths);
        (!held.layers().is_empty()).then_some(Lent::Image(held))
    }

    fn unpack(&self, path: &Path) -> Result<Kept, LoanError> {
        let failed = |reason: String| LoanError::Root { reason };
        let kept = self
            .store()
            .map_err(&failed)?
            .tree(path, &Bounds::default())
            .map_err(|error| failed(chain(&error)))?;
        Ok(kept)
    }

    fn store(&self) -> Result<&Store, String> {
        if let Some(store) = self.roots.get() {
            return Ok(store);
        }
        let store = Store::open(&self.dir.join(ROOTS), owners(self.is_root))
            .map_err(|error| chain(&error))?;
        Ok(self.roots.get_or_init(|| store))
    }

    /// Remembers what a task has that an earlier agent launched.
    pub(crate) fn resume(&self, launch: &Launch) {
        let container = match &launch.place {
            Place::Container(container) => container,
            Place::Process(process) => {
                // Its files are its own by now; without the image it only cannot start again.
                if let Some(held) = process.files.and_then(|id| self.images.hold(&id).ok()) {
                    let loan = Loan { root: Some(Lent::Image(held)), ..Loan::default() };
                    let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
                    lent.insert(launch.id.clone(), loan);
                }
                return;
            }
        };
        let bridge = wanted(&launch.id, container);
        let root = match &container.root {
            Root::Layers(paths) => self.hold_layers(paths),
            Root::Directory(_) | Root::Tar(_) | Root::Image(_) => None,
        };
        let layer = container.layer.as_ref().map(|it| it.name.clone());
        let shifted = container.root.directories().iter().filter(|_| container.is_root_shifted);
        let copies = shifted.map(|it| self.copies.hold(it.clone())).collect();
        let loan = Loan { id_base: container.id_base, root, bridge, shipped: None, layer, copies };
        let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        lent.insert(launch.id.clone(), loan);
    }

    /// Frees what tasks had that ended while no agent lived. Blocks.
    pub(crate) fn sweep(&self) {
        self.images.sweep();
        shipped::sweep(&self.dir);
        if let Err(error) = self.copies.sweep() {
            warn!(%error, "cannot remove unused copies of image layers");
        }
        let tag = self.bridge_tag();
        match Bridge::remains(&tag) {
            Ok(remains) if remains.is_empty() => {
                if let Err(error) = net::release_unused_guard() {
                    warn!(error = chain(&error), "IP forwarding may stay enabled and guarded");
                }
            }
            Ok(_) => {
                let mut living = {
                    let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
                    lent.keys().map(|id| id.as_str().to_owned()).collect::<BTreeSet<_>>()
                };
                living.extend(Session::is_running(&self.dir).then(|| UPLINK_TASK.to_owned()));
                let swept = self
                    .bridge()
                    .and_then(|bridge| bridge.sweep(&living).map_err(|error| chain(&error)))
                    .and_then(|_| self.repair());
                if let Err(error) = swept {
                    warn!(error, "the network of tasks that are gone may stay");
                }
                if living.is_empty() {
                    self.close();
                }
            }
            // Without the right to look there is nothing of ours.
            Err(_) => {}
        }
    }

    fn wanted(&self, id: &TaskId) -> Result<Wanted, String> {
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(lent.get(id).and_then(|loan| loan.bridge.clone()).ok_or("it asked for no bridge")?)
    }

    /// The number of a container's overlay address.
    pub(crate) fn overlay_number(&self, id: &TaskId) -> Option<u16> {
        self.wanted(id).ok()?.overlay.map(|it| it.number)
    }

    pub(crate) fn lans(&self, id: &TaskId) -> Vec<LanPort> {
        self.wanted(id).map(|wanted| wanted.lans).unwrap_or_default()
    }

    /// The overlay numbers of all containers that have one.
    pub(crate) fn overlay_numbers(&self) -> Vec<(TaskId, u16)> {
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        lent.iter()
            .filter_map(|(id, it)| Some((id.clone(), it.bridge.as_ref()?.overlay?.number)))
            .collect()
    }

    pub(crate) fn ingress(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Vec<Publish>>> {
        self.ingress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The ports that each task on the bridge publishes by itself.
    pub(crate) fn plain_ports(&self) -> BTreeMap<String, Vec<Publish>> {
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        let on_bridge = lent.iter().filter_map(|(id, loan)| Some((id, loan.bridge.as_ref()?)));
        on_bridge.map(|(id, wanted)| (id.to_string(), wanted.publish.clone())).collect()
    }

    /// The ports that a task publishes by itself.
    pub(crate) fn own_ports(&self, task: &str) -> Vec<Publish> {
        task.parse()
            .ok()
            .and_then(|id| self.wanted(&id).ok())
            .map(|wanted| wanted.publish)
            .unwrap_or_default()
    }

    /// Puts a container's network namespace on the bridge. `overlay` is its address in the cluster
    /// network. Blocks.
    pub(crate) fn connect(
        &self,
        id: &TaskId,
        namespace: &OwnedFd,
        overlay: Option<Ipv4Addr>,
        texts: &Path,
    ) -> Result<(), String> {
        let wanted = self.wanted(id)?;
        if let Some(address) = overlay.filter(|_| wanted.overlay.is_some_and(|it| it.is_internal)) {
            return self.write_hosts(id, address, None, texts);
        }
        let attach = if overlay.is_some() { Bridge::attach_isolated } else { Bridge::attach };
        let attach =
            |bridge: Arc<Bridge>| attach(&bridge, id.as_str(), namespace.as_fd(), &wanted.publish);
        let attached = match attach(self.bridge()?) {
            // Somebody may have removed the bridge.
            Err(_) if self.bridge()?.restore_links().is_ok() => attach(self.bridge()?),
            attached => attached,
        };
        let attached = attached.map_err(|error| chain(&error))?;
        debug!(%id, address = %attached.address, "on the bridge");
        let six = attached.address6.filter(|_| overlay.is_none());
        self.write_hosts(id, overlay.unwrap_or(attached.address), six, texts)
    }

    /// Makes the container's host name resolve to these addresses.
    pub(crate) fn write_hosts(
        &self,
        id: &TaskId,
        address: Ipv4Addr,
        six: Option<Ipv6Addr>,
        texts: &Path,
    ) -> Result<(), String> {
        let wanted = self.wanted(id)?;
        let six = six.map(|six| (wanted.hostname.clone(), six.into()));
        let more = wanted.names.hosts(self.bridge()?.subnet().gateway().into());
        let more: Vec<_> = six.into_iter().chain(more).collect();
        let address = wanted.lans.first().map_or(address, |lan| lan.address);
        let hosts = net::hosts(&wanted.hostname, Some(address), &more);
        rewrite(&texts.join("hosts"), &hosts)
            .map_err(|error| format!("cannot write its hosts file: {error}"))
    }

    /// The bridge, if there is one already.
    pub(crate) fn open_bridge(&self) -> Option<Arc<Bridge>> {
        self.bridge.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn bridge(&self) -> Result<Arc<Bridge>, String> {
        self.bridge_avoiding(&[])
    }

    /// If the bridge has to be created, its subnet overlaps none of these.
    pub(crate) fn bridge_avoiding(&self, avoid: &[net::Subnet]) -> Result<Arc<Bridge>, String> {
        let mut bridge = self.bridge.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(bridge) = bridge.as_ref() {
            return Ok(Arc::clone(bridge));
        }
        let tag = self.bridge_tag();
        Bridge::facts(&tag)
            .map_err(|error| chain(&error))?
            .bridge()
            .map_err(|error| error.to_string())?;
        let opened = Bridge::open(&BridgeConfig {
            tag,
            home: self.dir.clone(),
            subnet: None,
            avoid: avoid.to_vec(),
        });
        let opened = Arc::new(opened.map_err(|error| chain(&error))?);
        *bridge = Some(Arc::clone(&opened));
        Ok(opened)
    }

    /// Puts back packet rules that somebody removed; says how many. Blocks.
    pub(crate) fn repair(&self) -> Result<usize, String> {
        let Some(bridge) = self.open_bridge() else { return Ok(0) };
        let mut wanted = self.plain_ports();
        // Held, so that no port is restored while it moves to another task.
        let ingress = self.ingress();
        for (task, ports) in ingress.iter() {
            wanted.entry(task.clone()).or_default().extend(ports.iter().cloned());
        }
        bridge.repair_then(&wanted, || drop(ingress)).map_err(|error| chain(&error))
    }

    /// What keeps containers on the bridge from using the network.
    pub(crate) fn network_warnings(&self) -> Vec<String> {
        self.bridge_unless_busy().map(|bridge| bridge.warnings()).unwrap_or_default()
    }

    /// Does not block. The lock is held for long only while the bridge is created or removed.
    pub(crate) fn bridge_unless_busy(&self) -> Option<Arc<Bridge>> {
        self.bridge.try_lock().ok()?.clone()
    }

    /// Whether there may be rules of ours to look after.
    pub(crate) fn may_bridge(&self) -> bool {
        self.is_root
    }

    fn bridge_tag(&self) -> String {
        // Small numbers of two file systems are alike now and then, and their sums are not.
        let [a, b, c, d, ..] = <[u8; 32]>::from(Sha256::digest(self.tag.to_le_bytes()));
        format!("{:x}", u32::from_le_bytes([a, b, c, d]))
    }

    fn is_on_bridge(&self, id: &TaskId) -> bool {
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        lent.get(id).is_some_and(|loan| loan.bridge.is_some())
    }

    /// Whether a task has something whose return takes time: a place on the bridge, files
    /// that it never took, or the last hold on an image that was removed.
    pub(crate) fn returns_slowly(&self, id: &TaskId) -> bool {
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        lent.get(id).is_some_and(|loan| {
            let last = |root: &Lent| matches!(root, Lent::Image(held) if held.is_last());
            let untaken = loan.shipped.as_ref().is_some_and(Shipped::is_there);
            loan.bridge.is_some() || untaken || loan.root.as_ref().is_some_and(last)
        })
    }

    /// Takes back what a task had; it has ended, or will never start. Blocks where that
    /// [takes time](Self::returns_slowly).
    pub(crate) fn take_back(&self, id: &TaskId) {
        if self.is_on_bridge(id) {
            let detached = self
                .bridge()
                .and_then(|bridge| bridge.release(id.as_str()).map_err(|error| chain(&error)));
            if let Err(error) = detached {
                warn!(%id, error, "its network may stay until the next start");
            }
        }
        // Let go without the lock: to remove an image takes a while.
        let loan = self.lent.lock().unwrap_or_else(PoisonError::into_inner).remove(id);
        drop(loan);
    }

    /// Removes the bridge if nobody is on it. Blocks.
    pub(crate) fn close(&self) {
        let mut bridge = self.bridge.lock().unwrap_or_else(PoisonError::into_inner);
        match bridge.as_ref().map(|bridge| bridge.close()) {
            Some(Ok(Closed::Gone)) => *bridge = None,
            Some(Err(error)) => warn!(error = chain(&error), "the bridge stays"),
            Some(Ok(_)) | None => {}
        }
    }
}

impl Drop for Loans {
    fn drop(&mut self) {
        // Tasks go on without this agent: what they run from stays.
        let lent = self.lent.get_mut().unwrap_or_else(PoisonError::into_inner);
        for loan in std::mem::take(lent).into_values() {
            if let Some(Lent::Image(held)) = loan.root {
                held.leave();
            }
        }
    }
}

fn owners(is_root: bool) -> Owners {
    if is_root { Owners::Keep } else { Owners::Mine }
}

fn wanted(id: &TaskId, container: &Container) -> Option<Wanted> {
    let Network::Bridge { publish } = &container.network else { return None };
    let hostname = container.hostname.clone().unwrap_or_else(|| id.as_str().to_owned());
    Some(Wanted {
        hostname,
        names: container.names.clone(),
        publish: publish.clone(),
        overlay: container.overlay,
        lans: container.lans.clone(),
    })
}

/// Changes what a file says where it is: it is seen in the container already.
fn rewrite(path: &Path, text: &str) -> io::Result<()> {
    let flags = libc::O_NOFOLLOW | libc::O_CLOEXEC;
    let mut file: File = OpenOptions::new().write(true).custom_flags(flags).open(path)?;
    file.write_all(text.as_bytes())?;
    // ext4 writes a file to the disk at once if it was emptied first.
    file.set_len(text.len() as u64)
}
