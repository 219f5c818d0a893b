//! Keeps this node's mirror daemon, its mounts and its card in step with the replicated state.
//!
//! The daemon runs on every able node while the cluster has a replicated volume.

mod admission;
mod calls;
pub(crate) mod checkpoints;
mod commands;
pub(super) mod convert;
pub(super) mod elastic;
mod faults;
mod full_disk;
mod local;
mod offline;
mod repair;
pub(crate) mod replacement;
pub(crate) mod shutdown;
mod spread;
mod tasks;
pub(crate) mod tiebreaker;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use gossip::Transport;
use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::volume::Copies;
use mirror::{Client, Config, Plan, Snapshot, Store, VolumeStatus, mounts};
use starling_core::Core;
use starling_core::effect::VolumeChange;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(super) use self::calls::{PATH, called};
use self::local::{Facts, Local};
use self::replacement::Daemon;
pub(crate) use self::spread::Primary;
use super::{VolumeManager, blocking, change, summary};
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::usage::Space;
use crate::store::layouts::ProjectName;
use crate::store::{Interest, Reader, host};

/// The daemon's TCP port is the member port plus this.
const PORT_OFFSET: u16 = 3;
const INTERVAL: Duration = Duration::from_millis(250);
/// A new volume needs several passes on each node before it is ready, and a command waits for that.
/// The pauses start at this, and grow with its age.
const NEW_INTERVAL: Duration = Duration::from_millis(15);
/// A replica takes over no sooner than this after the primary's lease has ended.
const LEASE_MARGIN: Duration = Duration::from_millis(mirror::PROMOTE_AFTER - mirror::LEASE);
/// How long a shutdown waits for a file system that cannot be written back.
const UNMOUNT_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Mirrors {
    /// An error says why this host cannot take part.
    client: Result<Client, String>,
    /// The result of the last pass.
    status: watch::Sender<BTreeMap<u64, VolumeStatus>>,
    /// When that pass asked the daemon.
    asked_at: watch::Sender<Option<Instant>>,
    /// Ends the passes, which may be waiting for an event loop that has stopped.
    closing: CancellationToken,
    shutdown: OnceLock<shutdown::Closing>,
    replacement: replacement::Replacement,
    admitted: admission::Admitted,
    offline: offline::Wanted,
    tiebreaker: tiebreaker::Cache,
}

/// Where the daemon listens, or why this host cannot run one. `addresses` are those on the card.
pub(crate) fn listener(members: &[SocketAddr], addresses: &[String]) -> Result<SocketAddr, String> {
    mounts::obstacle().map_or(Ok(()), Err)?;
    let bound = addresses.iter().filter_map(|address| address.split('/').nth(4)?.parse().ok());
    let port = members
        .iter()
        .map(SocketAddr::port)
        .chain(bound)
        .find(|port| *port != 0)
        .and_then(|port| port.checked_add(PORT_OFFSET));
    let ip = if let [only] = members { only.ip() } else { Ipv6Addr::UNSPECIFIED.into() };
    port.map(|port| SocketAddr::new(ip, port))
        .ok_or_else(|| "its member port is too high".to_owned())
}

impl Mirrors {
    pub(super) fn new(agent: &Agent) -> Self {
        let facts = &agent.facts;
        let config = |listen| Config {
            node: facts.node,
            cluster: facts.cluster,
            private_key: facts.key.x25519_private_key(),
            listen,
            commit: facts.commit.to_owned(),
        };
        let client = facts.mirror_listener.clone().map(|listen| Client {
            store: Store::new(agent.runtime.directory()),
            config: config(listen),
        });
        client.iter().for_each(|client| mounts::release_loop_devices(&client.store));
        Self {
            client,
            status: watch::Sender::default(),
            asked_at: watch::Sender::default(),
            closing: agent.stop.child_token(),
            shutdown: OnceLock::new(),
            replacement: replacement::Replacement::default(),
            admitted: admission::Admitted::default(),
            offline: offline::Wanted::default(),
            tiebreaker: tiebreaker::Cache::default(),
        }
    }

    /// Waits until the card shows what the daemon has reported after this call.
    pub(super) async fn refresh(&self) {
        let mut passes = self.status.subscribe();
        for _ in 0..2 {
            let _late = tokio::time::timeout(20 * INTERVAL, passes.changed()).await;
        }
    }

    /// Waits for the next pass. There is none while the cluster has no replicated volume.
    pub(super) async fn next_pass(&self) {
        let _never_closed = self.status.subscribe().changed().await;
    }

    /// The space of each volume that is mounted here.
    pub(super) fn mounted(&self) -> impl Iterator<Item = (u64, Space)> {
        let ids: Vec<_> = self.status.borrow().keys().copied().collect();
        ids.into_iter().filter_map(|id| {
            Some((id, Space::of(&mounts::statistics(&self.client.as_ref().ok()?.store, id)?)))
        })
    }

    /// The node whose disk limits an elastic volume of which this one is the primary.
    pub(super) fn fullest_node(&self, id: u64) -> Option<NodeId> {
        Some(self.status.borrow().get(&id)?.limit?.1)
    }

    /// How many blocks were recently repaired on this node's disk.
    pub(super) fn repaired_blocks(&self) -> u64 {
        self.status.borrow().values().map(|status| status.damage.repaired_blocks).sum()
    }

    /// Whether this node has held the lease so recently that no other copy can have taken over.
    pub(super) async fn has_lease(&self, id: u64) -> bool {
        let called_at = Instant::now();
        let is_confirmed = || {
            let all = self.status.borrow();
            all.get(&id).is_some_and(|status| status.may_serve)
                && self.asked_at.borrow().is_some_and(|at| at + LEASE_MARGIN > called_at)
        };
        if !is_confirmed() {
            self.refresh().await;
        }
        is_confirmed()
    }

    pub(super) fn is_in_use(&self) -> bool {
        !self.status.borrow().is_empty()
    }

    pub(super) fn is_mounted(&self, id: u64) -> bool {
        self.status.borrow().get(&id).is_some_and(|status| status.is_exported)
            && self.client.as_ref().is_ok_and(|client| mounts::is_mounted(&client.store, id))
    }
}

/// A replicated volume, for a backup.
#[derive(Debug)]
pub(crate) struct Replicated {
    pub(crate) snapshot: Snapshot,
    /// Its flushes wait for a replica, so its tasks can be neither paused nor synced.
    pub(crate) is_held: bool,
    manager: VolumeManager,
    id: u64,
}

impl Replicated {
    pub(crate) fn is_held_now(&self) -> bool {
        is_held(&self.manager, self.id)
    }
}

/// `None` if the id is that of a plain copy. It waits for the end of a trial, whose data may be undone.
pub(crate) async fn replicated(
    manager: &VolumeManager,
    id: u64,
) -> Result<Option<Replicated>, ServiceError> {
    let name = move |core: &Core, _| {
        core.state().mirror(id).map(|own| (own.namespace.clone(), own.name.clone()))
    };
    let Some(name) = manager.agent.store.look(name).await? else { return Ok(None) };
    manager.await_idle(Some(&name)).await?;
    let snapshot = Snapshot::new(calls::client(manager)?, id);
    Ok(Some(Replicated { snapshot, is_held: is_held(manager, id), manager: manager.clone(), id }))
}

fn is_held(manager: &VolumeManager, id: u64) -> bool {
    manager.mirrors.status.borrow().get(&id).is_some_and(holds_flushes)
}

fn holds_flushes(status: &VolumeStatus) -> bool {
    let copies = 1 + status.links.values().filter(|link| link.is_current).count();
    !status.may_serve
        || status.record.as_ref().is_some_and(|record| copies < record.min_copies.into())
}

async fn discard_snapshots(store: Store) {
    let discarded = blocking(move || mirror::discard_snapshots(&store));
    if let Ok(Err(error)) = tokio::time::timeout(UNMOUNT_WITHIN, discarded).await {
        tracing::warn!(%error, "cannot discard the snapshot of an interrupted backup");
    }
}

/// Runs until the agent stops.
pub(super) async fn run(manager: VolumeManager) -> Result<(), Gone> {
    let Ok(client) = &manager.mirrors.client else {
        manager.mirrors.replacement.note(Daemon::Unneeded);
        if manager
            .agent
            .store
            .look(|core, _| core.volume_copies().values().any(|copy| copy.mirror.is_some()))
            .await?
        {
            let _stated_at_next_start =
                change(&manager, VolumeChange::Mirrors(Copies::new())).await;
        }
        return Ok(());
    };
    discard_snapshots(client.store.clone()).await;
    let (mut changes, mut locals) = (manager.agent.store.changes(), BTreeMap::new());
    let (mut objects, mut added_at) =
        (manager.agent.store.watch(Interest::Everything), None::<Instant>);
    let mut known = mirror_ids(&manager).await?;
    loop {
        let is_active = manager
            .mirrors
            .closing
            .run_until_cancelled(pass(&manager, client, &mut locals))
            .await
            .ok_or(Gone)??;
        let pause = async {
            tokio::time::sleep(
                added_at.map_or(INTERVAL, |at| (at.elapsed() / 5).clamp(NEW_INTERVAL, INTERVAL)),
            )
            .await;
            if is_active { Ok(()) } else { changes.changed().await.map_err(|_closed| Gone) }
        };
        let addition = async {
            while objects.next().await?.objects.is_empty()
                || mirror_ids(&manager).await?.is_subset(&known)
            {}
            Ok::<_, Gone>(())
        };
        tokio::select! { ended = pause => ended?, added = addition => added? }
        let present = mirror_ids(&manager).await?;
        if !present.is_subset(&known) {
            added_at = Some(Instant::now());
        }
        known = present;
    }
}

async fn mirror_ids(manager: &VolumeManager) -> Result<BTreeSet<u64>, Gone> {
    manager
        .agent
        .store
        .look(|core, _| core.state().mirrors().map(|mirror| mirror.id).collect())
        .await
}

fn endpoints(node: &NodeId, card: &NodeCard, connected: &[gossip::Peer]) -> Vec<SocketAddr> {
    let direct =
        connected.iter().filter(|peer| peer.node == *node && peer.transport != Transport::Relayed);
    let mut seen = BTreeSet::new();
    let hosts =
        direct.map(|peer| &peer.address).chain(&card.addresses).filter_map(|address| host(address));
    hosts
        .filter(|ip| seen.insert(*ip))
        .filter_map(|ip| Some(SocketAddr::new(ip, card.mirror_port?)))
        .collect()
}

/// Returns whether the daemon is needed.
async fn pass(
    manager: &VolumeManager,
    client: &Client,
    locals: &mut BTreeMap<u64, Local>,
) -> Result<bool, Gone> {
    // An operation that ends later is not reflected in the status below.
    let offline = &manager.mirrors.offline;
    for (id, local) in locals.iter_mut() {
        local.reap().into_iter().for_each(|(work, result)| offline.finish(*id, work, result));
    }
    let failing: BTreeMap<_, _> = locals.iter().map(|(id, local)| (*id, local.failing())).collect();
    let (on_disk, connected) = (client.store.ids(), manager.agent.gossip.peers());
    let relayed = connected.iter().map(|peer| peer.node).filter(|node| {
        connected.iter().all(|peer| peer.node != *node || peer.transport == Transport::Relayed)
    });
    let distant = BTreeSet::from_iter(relayed.chain(locals.values().flat_map(Local::silent)));
    let look = move |reader: Reader<'_>| {
        let (core, state) = (reader.core, reader.core.state());
        let busy = BTreeSet::from_iter(ProjectName::in_cutover(reader).map(|own| own.volume()));
        let facts = Vec::from_iter(state.mirrors().map(|mirror| {
            let failing = failing.get(&mirror.id).cloned().unwrap_or_default();
            let mut facts = Facts::of(core, reader.now.wall, mirror, (&failing, &distant));
            facts.has_cutover = busy.contains(&(mirror.namespace.clone(), mirror.name.clone()));
            facts
        }));
        let members = state
            .nodes()
            .take_while(|_| !facts.is_empty())
            .map(|(node, card)| (*node, endpoints(node, card, &connected)))
            .collect();
        let plan = Plan {
            members,
            removed: state.former_nodes().map(|(node, _)| *node).collect(),
            deleted: on_disk.into_iter().filter(|id| state.is_mirror_deleted(*id)).collect(),
            volumes: BTreeMap::new(),
            tiebreaker: None,
        };
        let has_copies = core
            .volume_copies()
            .iter()
            .chain(super::durable_copies(core))
            .any(|(_, copy)| copy.mirror.is_some());
        (facts, plan, has_copies, tiebreaker::sealed(core))
    };
    let (mut facts, mut plan, has_copies, sealed) = manager.agent.store.read(look).await?;
    plan.tiebreaker =
        manager.mirrors.tiebreaker.open(&manager.agent, sealed).map(|own| own.settings);
    let replacement = &manager.mirrors.replacement;
    let unpublished = convert::settle_drafts(manager, &client.store).await?;
    if facts.is_empty() && plan.deleted.is_empty() && !has_copies && locals.is_empty() {
        replacement.note(Daemon::Unneeded);
        return Ok(false);
    }
    for facts in facts.iter().filter(|facts| !unpublished.contains(&facts.mirror.id)) {
        let local = locals.entry(facts.mirror.id).or_default();
        plan.volumes.insert(facts.mirror.id, local.plan(&client.store, facts));
    }
    locals.retain(|id, _| plan.volumes.contains_key(id));
    let (daemon, is_active) = (client.clone(), !facts.is_empty());
    let apply = move || {
        let deleted = plan.deleted.clone();
        let status = daemon.apply(plan)?;
        deleted.into_iter().for_each(|id| _ = mounts::unmount(&daemon.store, id));
        if !is_active && status.volumes.is_empty() {
            daemon.quit(false)?;
        }
        Ok(status)
    };
    let asked_at = Instant::now();
    let statuses = match blocking(apply).await {
        Ok(status) => {
            replacement.note(match status.commit == client.config.commit {
                true => Daemon::Current,
                false if facts.iter().any(|volume| volume.has_last_run) => Daemon::Pinned,
                false => Daemon::Old,
            });
            status.volumes
        }
        // A daemon that is merely slow still serves its volumes.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(true),
        Err(error) => {
            replacement.note(Daemon::Unknown);
            let failed = VolumeStatus { error: Some(error.to_string()), ..VolumeStatus::default() };
            locals.keys().map(|id| (*id, failed.clone())).collect()
        }
    };
    for volume in &mut facts {
        volume.must_unmount = replacement.is_due();
        volume.has_old_daemon = manager.mirror_daemon().is_old();
        volume.work = offline.get(volume.mirror.id);
    }
    let step = |facts: &Facts| {
        let id = facts.mirror.id;
        Some((
            gossip_core::mirror::directory(id),
            locals.get_mut(&id)?.step(&manager.agent, client, facts, statuses.get(&id)?)?,
        ))
    };
    let copies: Copies = facts.iter().filter_map(step).collect();
    if let Err(error) = change(manager, VolumeChange::Mirrors(copies)).await {
        tracing::debug!(
            error = summary(error),
            "cannot record the state of the replicated volumes"
        );
    }
    manager.mirrors.status.send_modify(|status| {
        *status = statuses;
        manager.mirrors.asked_at.send_replace(Some(asked_at));
    });
    Ok(is_active)
}
