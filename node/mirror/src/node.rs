//! One node's volumes and connections: the daemon without its process, its sockets and FUSE.
//!
//! Invariant: neither a tick nor a protocol message waits for the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use gossip_core::id::NodeId;
use mirror_core::{Input, Millis, Presence};
use tokio::sync::Notify;

use crate::frames::{Hello, receive_value, send_value};
use crate::host::{Channel, Host};
use crate::peers::heartbeats::Slots;
use crate::peers::{Envelope, IDLE_FOR, Peers};
use crate::storage::disk::{Directory, Disk};
use crate::tiebreaker::Tiebreaker;
use crate::volume::space;
use crate::{Plan, Volume, VolumeStatus, locked, replica};

const TICK: Millis = 100;
/// Longer than a promotion takes, so that a failing disk does not stay the primary.
const REOPEN_AFTER: Millis = 20_000;
/// An agent that is killed in a shutdown holds up other nodes for no longer than this.
const ANNOUNCED_FOR: Millis = 10_000;

pub struct Node {
    root: PathBuf,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    tiebreaker: Arc<Tiebreaker>,
    volumes: Mutex<Volumes>,
    opened: Notify,
    /// Signalled when the limits of the sparse copies were computed.
    pub(crate) balanced: Notify,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("root", &self.root).finish_non_exhaustive()
    }
}

/// An open volume and its source refer to each other.
impl Drop for Node {
    fn drop(&mut self) {
        self.open_volumes().iter().for_each(|volume| volume.close("the daemon has ended"));
    }
}

#[derive(Default)]
struct Volumes {
    /// The last announcement, and its time.
    presence: (Presence, Millis),
    planned: BTreeSet<u64>,
    slots: BTreeMap<u64, Slot>,
}

enum Slot {
    /// With the last message that has arrived meanwhile.
    Opening(Option<(NodeId, Envelope)>),
    Open(Arc<Volume>),
    Failed(Millis, String),
}

impl Node {
    /// Each volume has a directory in `root`.
    pub fn start(host: Arc<dyn Host>, me: NodeId, root: PathBuf) -> Arc<Self> {
        let (disk, peers) =
            (Disk::new(Arc::clone(&host)), Peers::new(me, Arc::clone(&host)).into());
        let node = Arc::new(Self {
            root,
            disk,
            peers,
            tiebreaker: Tiebreaker::start(Arc::clone(&host)),
            volumes: Mutex::default(),
            opened: Notify::new(),
            balanced: Notify::new(),
        });
        host.spawn(Box::pin(Arc::clone(&node).tick()));
        host.spawn(Box::pin(Arc::clone(&node).keep_balance()));
        node
    }

    async fn tick(self: Arc<Self>) {
        loop {
            let (is_hung, (announced, at)) = (self.disk.is_hung(), locked(&self.volumes).presence);
            let has_lapsed = self.disk.host.now() >= at + ANNOUNCED_FOR;
            let presence = if has_lapsed { Presence::Staying } else { announced };
            self.open_volumes().iter().for_each(|volume| _ = volume.tick(is_hung, presence));
            self.disk.host.sleep(TICK).await;
        }
    }

    async fn keep_balance(self: Arc<Self>) {
        let mut is_used = true;
        loop {
            // One that is not open may be sparse, and need the spare file to open again.
            let are_all_open = {
                let is_open =
                    |slot: &Slot| matches!(slot, Slot::Open(own) if own.closed.get().is_none());
                let slots = &locked(&self.volumes).slots;
                !slots.is_empty() && slots.values().all(is_open)
            };
            let has_sparse = self.open_volumes().iter().any(|volume| volume.needed().is_some());
            if has_sparse || (is_used && are_all_open) {
                is_used = self.balance().await.is_err() || has_sparse;
            }
            self.disk.host.sleep(TICK).await;
        }
    }

    /// Holds the space that the sparse copies need, and offers them the rest.
    pub(crate) async fn balance(&self) -> io::Result<()> {
        let (mut volumes, mut claims, mut reclaimable) = (Vec::new(), Vec::new(), 0);
        for volume in self.open_volumes() {
            reclaimable += volume.checkpoints.reclaimable_bytes().await;
            if let Some(claim) = volume.claim().await {
                volumes.push(volume);
                claims.push(claim);
            }
        }
        let owed = claims.iter().map(|claim| claim.owed).reduce(u64::saturating_add);
        let rest = self.disk.balance(&self.root, owed).await?;
        let limits = space::limits(&claims, rest.saturating_add_unsigned(reclaimable));
        volumes.iter().zip(limits).for_each(|(volume, limit)| volume.set_own_limit(limit));
        self.balanced.notify_waiters();
        Ok(())
    }

    /// The volumes pass it on at the next tick. It lapses unless it is repeated.
    pub fn announce(&self, presence: Presence) {
        locked(&self.volumes).presence = (presence, self.disk.host.now());
    }

    pub(crate) fn identify(&self, key: &[u8]) -> Option<NodeId> {
        self.peers.identify(key)
    }

    pub(crate) fn open_volumes(&self) -> Vec<Arc<Volume>> {
        let open = |slot: &Slot| {
            if let Slot::Open(volume) = slot { Some(Arc::clone(volume)) } else { None }
        };
        locked(&self.volumes).slots.values().filter_map(open).collect()
    }

    /// Starts to open a planned volume, also one of which this node has no state. `None` until it is open.
    fn find(self: &Arc<Self>, id: u64) -> io::Result<Option<Arc<Volume>>> {
        let (mut volumes, now) = (locked(&self.volumes), self.disk.host.now());
        let failure = match volumes.slots.get(&id) {
            None => None,
            Some(Slot::Opening(_)) => return Ok(None),
            Some(Slot::Failed(at, reason)) => Some((*at, reason)),
            Some(Slot::Open(volume)) => match volume.closed.get() {
                None => return Ok(Some(Arc::clone(volume))),
                // A write that is stuck in a hung disk must not land after the next opening.
                Some((at, reason)) => Some((if volume.is_released() { *at } else { now }, reason)),
            },
        };
        if let Some((_, reason)) = failure.filter(|(at, _)| now < at + REOPEN_AFTER) {
            return Err(io::Error::other(reason.clone()));
        }
        if !volumes.planned.contains(&id) {
            return Err(io::Error::other("it does not know the volume yet"));
        }
        volumes.slots.insert(id, Slot::Opening(None));
        self.disk.host.spawn(Box::pin(Arc::clone(self).open(id)));
        Ok(None)
    }

    async fn open(self: Arc<Self>, id: u64) {
        let directory =
            Directory { disk: Arc::clone(&self.disk), path: self.root.join(format!("{id:016x}")) };
        let (peers, tiebreaker) = (Arc::clone(&self.peers), Arc::clone(&self.tiebreaker));
        let slot = match Volume::open(id, directory, peers, tiebreaker).await {
            Ok(volume) => Slot::Open(volume),
            Err(error) => {
                tracing::warn!(volume = format!("{id:016x}"), %error, "cannot open a volume");
                Slot::Failed(self.disk.host.now(), error.to_string())
            }
        };
        let old = locked(&self.volumes).slots.insert(id, slot);
        self.opened.notify_waiters();
        if let Some(Slot::Opening(Some((from, envelope)))) = old {
            self.deliver(from, envelope);
        }
    }

    pub async fn volume(self: &Arc<Self>, id: u64) -> io::Result<Arc<Volume>> {
        loop {
            let opened = self.opened.notified();
            if let Some(volume) = self.find(id)? {
                return Ok(volume);
            }
            opened.await;
        }
    }

    fn deliver(self: &Arc<Self>, from: NodeId, (id, message): Envelope) {
        if let Ok(Some(volume)) = self.find(id) {
            let _closed = volume.receive(from, message);
        } else if let Some(Slot::Opening(last)) = locked(&self.volumes).slots.get_mut(&id) {
            *last = Some((from, (id, message)));
        }
    }

    /// Serves a member's connection. `handshake` is dropped once that has proved to be no replay.
    pub async fn serve(
        self: &Arc<Self>,
        peer: NodeId,
        mut channel: Channel,
        handshake: impl Send,
    ) -> io::Result<()> {
        let hello = receive_value(&mut *channel.input).await?;
        drop(handshake);
        match hello {
            Hello::Blocks { volume, term, size, greeting, protocol, needed } => {
                let volume = self.find(volume).and_then(|open| open.ok_or_else(opening));
                let request =
                    replica::Request { primary: (peer, term), size, needed, greeting, protocol };
                return replica::serve(volume, request, channel).await;
            }
            Hello::Packets => send_value(&mut *channel.output, &()).await?,
        }
        let mut slots = Slots::default();
        channel.socket.set_read_timeout(2 * IDLE_FOR)?;
        loop {
            let envelopes = slots.decode(receive_value(&mut *channel.input).await?);
            if !self.peers.is_member(&peer) {
                return Ok(());
            }
            envelopes.into_iter().for_each(|envelope| self.deliver(peer, envelope));
        }
    }

    /// `stored` are the volumes that have a directory. Those of deleted ones can be removed afterwards.
    pub async fn apply(self: &Arc<Self>, plan: &Plan, stored: &BTreeSet<u64>) {
        self.peers.update(plan.members.clone());
        self.tiebreaker.configure(plan.tiebreaker.as_ref());
        locked(&self.volumes).planned = plan.volumes.keys().copied().collect();
        for id in &plan.deleted {
            self.volume(*id).await.iter().for_each(|volume| volume.close("it was removed"));
            locked(&self.volumes).slots.remove(id);
        }
        stored.iter().for_each(|id| _ = self.find(*id));
        for id in stored {
            let (Some(wanted), Ok(volume)) = (plan.volumes.get(id), self.volume(*id).await) else {
                continue;
            };
            let _shown_in_status = plan
                .removed
                .iter()
                .try_for_each(|node| volume.input(Input::Removed(*node)))
                .and_then(|()| volume.apply(wanted));
        }
    }

    /// Deletes a diverged copy. The volume opens again with a new incarnation.
    pub async fn discard(self: &Arc<Self>, id: u64) -> io::Result<()> {
        let volume = self.volume(id).await?;
        volume.discard().await?;
        while !volume.is_released() {
            self.disk.host.sleep(TICK).await;
        }
        let is_old = |slot: &Slot| matches!(slot, Slot::Open(own) if Arc::ptr_eq(own, &volume));
        locked(&self.volumes).slots.retain(|_, slot| !is_old(slot));
        Ok(())
    }

    /// Also opens again the closed volumes that are due.
    pub fn statuses(self: &Arc<Self>) -> BTreeMap<u64, VolumeStatus> {
        let ids = Vec::from_iter(locked(&self.volumes).slots.keys().copied());
        let status = |id| self.find(id)?.ok_or_else(opening)?.status();
        let failed = |error: io::Error| VolumeStatus {
            error: Some(error.to_string()),
            ..VolumeStatus::default()
        };
        ids.into_iter().map(|id| (id, status(id).unwrap_or_else(failed))).collect()
    }
}

fn opening() -> io::Error {
    io::Error::other("it is opening the volume")
}
