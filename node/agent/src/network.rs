//! Keeps this node's network daemon in step with the replicated state.
//!
//! The daemon starts when the cluster first has a container in the overlay, or a floating address.
//!
//! Invariant: a container starts only after the daemon knows its address and its networks.

mod acme;
mod attachments;
mod blocked;
mod cache;
mod catch_all;
pub(crate) mod certificates;
mod commands;
mod directory;
mod floating;
mod idle_tunnels;
mod launch;
mod liveness;
mod plan;
mod pods;
mod policies;
mod ports;
pub(crate) mod restrictions;
mod selectors;
mod subnets;
mod withdrawal;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::routing::post;
use gossip_core::condition::NodeCondition;
use gossip_core::container::IngressPort;
use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use gossip_core::object::Blob;
use gossip_core::overlay::{Ipv4Net, NETWORKS_MAX, OverlayCard, OverlayReport};
use gossip_core::sign::Key;
use runtime::net::overlay::{Status, public_key};
use starling_core::problems::{Code, Condition};
use tokio::time::Instant;

pub(crate) use self::ports::{
    check_conflicts, check_entrances, check_listeners, ports_at_addresses,
};

use self::cache::Cache;
use self::directory::Directory;
pub(crate) use self::launch::provide;

pub(crate) use self::subnets::check_addresses;
pub(crate) use self::subnets::lans::{check as check_lans, is_on_lan, settle as settle_lans};
pub(crate) use self::withdrawal::{Leaving, withdraw};
use crate::agent::Agent;
use crate::error::Gone;
use crate::store::pulse::{LOOK_EVERY, Pace};
use crate::store::{Interest, Reader};

/// The tunnel's UDP port is the member port plus this.
const PORT_OFFSET: u16 = 2;

/// After an update, the loop rests this many times as long, so that it uses a bounded share of CPU.
const REST_FACTOR: u32 = 4;

/// Makes the tunnel run in userspace even where the kernel has WireGuard.
const USERSPACE: &str = "STARLING_USERSPACE_WIREGUARD";

/// The cluster's networks, and this node's daemon.
#[derive(Clone, Debug)]
pub(crate) struct NetworkManager {
    agent: Agent,
    hub: Arc<Hub>,
}

impl NetworkManager {
    pub(crate) fn new(agent: &Agent, hub: Hub) -> Self {
        Self { agent: agent.clone(), hub: hub.into() }
    }

    /// Makes the daemon relay the API address of containers to this port of 127.0.0.1.
    pub(crate) fn serve_api_at(&self, port: u16) {
        if locked(&self.hub.api_port).replace(port) != Some(port) {
            let (manager, stop) = (self.clone(), self.agent.stop.clone());
            let updated = async move { update(&manager).await };
            self.agent.tasks.spawn(stop.run_until_cancelled_owned(updated));
        }
    }

    /// Whether the daemon, if one is needed, runs and reaches a node that it should.
    pub(crate) fn works(&self) -> bool {
        let seen = locked(&self.hub.seen);
        seen.is_known
            && seen.status.as_ref().is_none_or(|status| {
                status.as_ref().is_ok_and(|status| {
                    status.links.is_empty() || status.links.iter().any(|link| link.via.is_some())
                })
            })
    }

    /// What is wrong with this host's part of the network.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let (name, seen) = (&self.agent.facts.name, locked(&self.hub.seen));
        let bridge = self.agent.runtime.network_warnings();
        let bridge = bridge.into_iter().map(|warning| fault(name, warning));
        bridge.chain(seen.faults.clone()).chain(locked(&self.hub.lans.faults).clone()).collect()
    }

    /// Why routes lack a certificate. All nodes find the same.
    pub(crate) fn missing_certificates(&self) -> Vec<Condition> {
        locked(&self.hub.seen).missing_certificates.clone()
    }

    /// The first of these ingress ports that another program of this host has, as of now.
    pub(crate) async fn closed_port(
        &self,
        ports: &[IngressPort],
    ) -> Result<Option<IngressPort>, Gone> {
        update(self).await?;
        let Some(Ok(status)) = &locked(&self.hub.seen).status else { return Ok(None) };
        Ok(ports
            .iter()
            .find(|port| status.closed.contains_key(&(plan::protocol(port.udp), port.published)))
            .copied())
    }
}

#[derive(Debug)]
pub(crate) struct Hub {
    listen: SocketAddr,
    /// Why this host cannot take part, if so.
    obstacle: Option<String>,
    /// How many updates have begun.
    begun: AtomicU64,
    /// Held during an update.
    updater: tokio::sync::Mutex<Updater>,
    seen: Mutex<Seen>,
    api_port: Mutex<Option<u16>>,
    withdrawn: Mutex<BTreeSet<Leaving>>,
    resolvers: launch::ResolverFiles,
    blocks: liveness::Blocks,
    lans: subnets::lans::Lans,
}

#[derive(Debug, Default)]
struct Updater {
    /// The number of the last update that finished.
    finished: u64,
    is_active: bool,
    /// As gossip was last told.
    is_metered: bool,
    floating: Vec<IpAddr>,
    /// `None` before the first update, and after one that was cancelled.
    cache: Option<Cache>,
    certificates: plan::Certificates,
    blocked: blocked::Blocked,
}

/// The result of the last update.
#[derive(Clone, Debug, Default)]
struct Seen {
    is_known: bool,
    /// `None` while the daemon is not needed.
    status: Option<Result<Status, String>>,
    /// Set while this host's processes can reach the cluster network.
    name_server: Option<Ipv4Addr>,
    has_services: bool,
    faults: Vec<Condition>,
    missing_certificates: Vec<Condition>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Derived from the node's key, so it needs no storage.
fn secret_key(node: &Key) -> [u8; 32] {
    *ContentHash::of(&[&b"starling wireguard 1\0"[..], &node.x25519_private_key()].concat())
        .as_bytes()
}

impl Hub {
    /// `members` are the addresses that the agent listens on for its peers.
    pub(crate) fn new(members: &[SocketAddr], runtime: &runtime::Runtime) -> Self {
        let port = members.first().map(SocketAddr::port).filter(|it| *it != 0);
        let ip = match members {
            [only] => only.ip(),
            _ => Ipv6Addr::UNSPECIFIED.into(),
        };
        let updater = Updater { is_active: runtime.has_overlay(), ..Updater::default() };
        Self {
            listen: SocketAddr::new(
                ip,
                port.and_then(|it| it.checked_add(PORT_OFFSET)).unwrap_or(0),
            ),
            obstacle: runtime.overlay_obstacle(),
            begun: AtomicU64::new(0),
            updater: updater.into(),
            seen: Mutex::default(),
            api_port: Mutex::default(),
            withdrawn: Mutex::default(),
            resolvers: launch::ResolverFiles::default(),
            blocks: liveness::Blocks::default(),
            lans: subnets::lans::Lans::default(),
        }
    }

    /// This node's entry on its card. The core chooses the block.
    pub(crate) fn card(&self, node: &Key) -> Option<Box<OverlayCard>> {
        let key = || Blob(public_key(secret_key(node)).into());
        let card = || OverlayCard {
            key: key(),
            port: self.listen.port(),
            block: None,
            since: WallTime(0),
            networks: Vec::new(),
            floating: Vec::new(),
        };
        self.obstacle.is_none().then(card).map(Box::new)
    }

    /// Whether the daemon has anything to do after the agent exits.
    pub(crate) fn has_services(&self) -> bool {
        locked(&self.seen).has_services
    }
}

fn fault(node: &str, warning: String) -> Condition {
    Condition::of_warning(Code::NetworkFault, node, warning, "run `starling doctor` on that node")
}

fn faults(node: &str, status: &Status) -> impl Iterator<Item = Condition> {
    let taken = status.closed.iter().map(|((protocol, port), warning)| {
        let hint = "stop the program that has the port, or publish another port";
        Condition::of_warning(Code::PortTaken, &format!("{port}/{protocol}"), warning.clone(), hint)
    });
    status.warnings.iter().map(move |warning| fault(node, warning.clone())).chain(taken)
}

pub(crate) fn routes() -> Router<NetworkManager> {
    Router::new()
        .route("/v1/local/network/withdraw", post(withdrawal::local))
        .route(withdrawal::holds::PATH, post(withdrawal::holds::local))
        .route(withdrawal::holds::PROBE_PATH, post(withdrawal::holds::probed))
        .route(idle_tunnels::PATH, axum::routing::get(idle_tunnels::local))
        .route(floating::PROBE_PATH, post(floating::probe))
}

pub(crate) fn start(manager: &NetworkManager) {
    manager.hub.resolvers.adopt(&manager.agent.facts.data);
    let stop = || manager.agent.stop.clone();
    manager.agent.tasks.spawn(stop().run_until_cancelled_owned(follow(manager.clone())));
    manager.agent.tasks.spawn(
        stop().run_until_cancelled_owned(Box::pin(certificates::renewal::run(manager.clone()))),
    );
    manager.agent.tasks.spawn(stop().run_until_cancelled_owned(liveness::run(manager.clone())));
    manager
        .agent
        .tasks
        .spawn(stop().run_until_cancelled_owned(subnets::lans::guard(manager.clone())));
}

/// Stops all updates, and the daemon unless it is to keep serving.
pub(crate) async fn close(manager: &NetworkManager, keeps_serving: bool) {
    let mut updater = manager.hub.updater.lock().await;
    updater.finished = u64::MAX;
    if updater.is_active && !(keeps_serving && manager.hub.has_services()) {
        manager.hub.resolvers.refresh(&manager.agent.facts.data, None);
        manager.agent.runtime.stop_overlay().await;
    }
}

async fn follow(manager: NetworkManager) -> Result<(), Gone> {
    let (mut watch, mut pace) = (manager.agent.store.watch(Interest::Everything), Pace::new());
    let mut polled = None;
    loop {
        pace.turn().await;
        watch.take();
        let began = Instant::now();
        let is_due = polled.is_none_or(|at: Instant| at.elapsed() >= LOOK_EVERY);
        polled = if is_due { Some(began) } else { polled };
        refresh(&manager, is_due).await?;
        tokio::time::sleep((began.elapsed() * REST_FACTOR).min(LOOK_EVERY)).await;
        let is_polling =
            locked(&manager.hub.seen).status.is_some() || manager.hub.resolvers.is_used();
        let limit = if is_polling { LOOK_EVERY } else { std::time::Duration::MAX };
        tokio::time::timeout(limit, watch.next()).await.ok().transpose()?;
    }
}

/// Returns once the daemon has a plan that is at least as new as this call. Concurrent calls share
/// one update.
async fn update(manager: &NetworkManager) -> Result<(), Gone> {
    refresh(manager, true).await
}

/// Unless `polls` is set, the daemon is called only if the directory has changed.
async fn refresh(manager: &NetworkManager, polls: bool) -> Result<(), Gone> {
    let hub = &manager.hub;
    let called_after = hub.begun.load(Ordering::SeqCst);
    let mut updater = hub.updater.lock().await;
    if updater.finished > called_after {
        return Ok(());
    }
    let number = hub.begun.fetch_add(1, Ordering::SeqCst) + 1;
    let (cache, store) = (updater.cache.take(), manager.agent.store.clone());
    let refresh = move |reader: Reader<'_>| match cache {
        Some(cache) => cache.refreshed(reader),
        None => Cache::new(reader, store.watch(Interest::Everything)),
    };
    let cache = manager.agent.store.read(refresh).await?;
    if !polls && !cache.is_changed {
        updater.cache = Some(cache);
        return Ok(());
    }
    let directory = &cache.directory;
    if updater.is_metered != directory.settings.metered {
        manager.agent.gossip.set_metered(directory.settings.metered).await;
        updater.is_metered = directory.settings.metered;
    }
    if updater.floating != directory.floating.addresses() {
        updater.floating = directory.floating.addresses();
        manager.agent.gossip.set_floating_addresses(updater.floating.clone()).await;
    }
    let blocks =
        directory.peers.iter().map(|peer| (peer.id, directory.block(peer.block))).collect();
    hub.blocks.send_if_modified(|known| std::mem::replace(known, blocks) != *known);
    let has_services = !directory.services.is_empty()
        || !directory.floating.is_empty()
        || directory.has_only_host_pods;
    updater.is_active |= has_services && hub.obstacle.is_none();
    let (status, name_server) = match &hub.obstacle {
        Some(why) => (directory.has_replicas().then(|| Err(why.clone())), None),
        None if directory.is_removed => {
            manager.agent.runtime.release_floating_addresses().await;
            (None, None)
        }
        // A node that has just joined, or lost its block, is about to choose one.
        None if !updater.is_active || directory.awaits_block => (None, None),
        None => match apply(manager, directory, &mut updater).await {
            Ok((status, name_server)) => (Some(Ok(status)), name_server),
            Err(why) => (Some(Err(why)), None),
        },
    };
    if let Some(Ok(status)) = &status
        && let report = report(status)
        && directory.own_report.as_ref() != Some(&report)
    {
        manager.agent.store.report_overlay(report).await?;
    }
    hub.resolvers.refresh(&manager.agent.facts.data, name_server);
    let node = &manager.agent.facts.name;
    let faults: Vec<_> = match &status {
        Some(Ok(status)) => {
            faults(node, status).chain(updater.blocked.update(manager, directory, status)).collect()
        }
        Some(Err(why)) => {
            let what = "tasks on this node cannot reach services or other nodes' containers";
            vec![fault(node, format!("{what}: {why}"))]
        }
        None => Vec::new(),
    };
    let count = |code| faults.iter().filter(|fault| fault.problem().code == code).count();
    let (symptoms, blocked) = (&manager.agent.symptoms, count(Code::TunnelDown));
    // Both ends see a broken tunnel. The one that reaches few of its peers is at fault.
    symptoms.set(
        NodeCondition::TunnelDown,
        blocked > 0 && 2 * blocked > manager.agent.gossip.peers().len(),
    );
    symptoms.set(NodeCondition::PortClosed, count(Code::PortTaken) > 0);
    {
        let mut seen = locked(&hub.seen);
        let is_new = |warning: &&str| seen.faults.iter().all(|old| old.warning() != Some(warning));
        let new = faults.iter().filter_map(Condition::warning).filter(is_new);
        new.for_each(|warning| tracing::warn!("{warning}"));
        (seen.status, seen.name_server, seen.has_services) = (status, name_server, has_services);
        (seen.faults, seen.is_known) = (faults, true);
    }
    (updater.finished, updater.cache) = (number, Some(cache));
    Ok(())
}

fn host_networks(status: &Status) -> impl Iterator<Item = Ipv4Net> {
    let networks = status.host_networks.iter().take(NETWORKS_MAX);
    networks.filter_map(|network| Ipv4Net::new(network.base(), network.prefix()).ok())
}

fn report(status: &Status) -> OverlayReport {
    OverlayReport {
        port: status.port,
        networks: host_networks(status).collect(),
        floating: floating::states(status),
    }
}

async fn apply(
    manager: &NetworkManager,
    directory: &Directory,
    updater: &mut Updater,
) -> Result<(Status, Option<Ipv4Addr>), String> {
    let range = directory.settings.subnet;
    let block = directory.own_block.ok_or_else(|| {
        format!("all blocks of {range} are taken; fix: starling network configure --subnet RANGE")
    })?;
    let config = runtime::net::overlay::Config {
        range: runtime::net::Subnet::around(range.base(), range.prefix()),
        block: directory.block(block),
        secret_key: secret_key(&manager.agent.facts.key),
        listen: manager.hub.listen,
        commit: manager.agent.facts.commit.to_owned(),
        userspace: std::env::var_os(USERSPACE).is_some(),
    };
    let (plan, name_server) =
        (plan::of(manager, directory, &mut updater.certificates), config.node_address());
    let (mut status, is_routed) = manager.agent.runtime.apply_overlay(config, plan).await?;
    status.warnings.extend(directory.floating.warnings(&status));
    let overlapping = host_networks(&status).find(|network| !range.can_exclude(network));
    status.warnings.extend(overlapping.map(|network| {
        format!(
            "the cluster network {range} overlaps this host's route to {network}, so its processes \
             cannot reach services, and machines in both cannot talk to containers; fix: starling \
             network configure --subnet RANGE"
        )
    }));
    for (task, is_allowed) in &directory.outside_access {
        if let Err(error) = manager.agent.runtime.set_outside_access(task, *is_allowed).await {
            tracing::warn!(%task, error, "cannot change the container's access to outside networks");
        }
    }
    Ok((status, is_routed.then_some(name_server)))
}
