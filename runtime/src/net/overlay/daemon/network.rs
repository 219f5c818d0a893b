//! The daemon's state: it keeps tunnel, routes, rules, names and proxy equal to the plan and to
//! what the probes show.
//!
//! Invariant: a step that fails is reported as a warning and tried again at the next tick.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use libc::NETLINK_ROUTE;
use tokio::net::UdpSocket;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Failure;
use super::balancer::Balancer;
use crate::net::overlay::floating::FloatingAddresses;
use crate::net::overlay::handover::Sockets;
use crate::net::overlay::ingress::Listeners;
use crate::net::overlay::links::{Action, Links, Probe, parse_probe};
use crate::net::overlay::names::Names;
use crate::net::overlay::plan::{Config, Link, Plan, Start, Status, Update, link_address};
use crate::net::overlay::pools::{Starts, Unreachable};
use crate::net::overlay::router::{self, AUDIT_EVERY, Route, TUNNEL, single};
use crate::net::overlay::tunnel::{Port, Tunnel, TunnelPeer};
use crate::net::overlay::{DOCKER_RESOLVER, GATEWAY, api_relay, dns, rules};
use crate::net::wire::{Wire, WireError};
use crate::net::{Subnet, route};
use crate::order::chain;

const PROBE_PORT: u16 = 7;
const PROBE_BYTES: usize = 2048;
/// So many are read before other work gets its turn.
const PROBES_AT_ONCE: usize = 1024;
/// The tunnel is in use if it sent so many bytes within a second, beside its probes.
const BUSY_BYTES: u64 = 1000;
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// What IP, UDP and WireGuard add to a probe, at most.
const PROBE_OVERHEAD: u64 = 76;

pub(super) struct Network {
    config: Config,
    plan: Arc<Plan>,
    /// The host's address on the uplink.
    host: Ipv4Addr,
    mesh: Mesh,
    balancer: Balancer,
    starts: Starts,
    floating: FloatingAddresses,
    names: watch::Sender<Arc<Names>>,
    proxy: Listeners,
    api_port: watch::Sender<Option<u16>>,
    /// When the above were last brought up to date; `None` if that is due.
    updated: Option<Instant>,
    warnings: Vec<String>,
    audited: Instant,
    /// What the last audit could not repair.
    damage: Option<String>,
    sockets: Sockets,
    _servers: JoinSet<()>,
}

/// The tunnel, and the routes through it.
struct Mesh {
    wire: Wire,
    /// With the index of its interface, or why there is none.
    tunnel: Result<(Tunnel, u32), String>,
    port: u16,
    probes: UdpSocket,
    links: Links,
    paths: Vec<Link>,
    routes: BTreeMap<Subnet, Route>,
    /// Whether somebody deleted the tunnel's interface.
    is_lost: bool,
    /// When the interface's counter was read, and what probes alone have made of it since.
    counted: (Instant, u64),
}

impl Network {
    pub(super) fn start(
        Start { config, plan, host, predecessor }: Start,
        mut sockets: Sockets,
        (host_links, socket): (&mut Wire, Port),
        host_runtime: Handle,
        floating: FloatingAddresses,
    ) -> Result<Self, Failure> {
        let mut wire = Wire::open(NETLINK_ROUTE)?;
        router::set_up(&mut wire, &config)?;
        let (port, own) = (socket.number()?, link_address(config.block));
        let tunnel = Tunnel::open(&config, host_links, socket);
        let index = route::index(&mut wire, if tunnel.is_ok() { TUNNEL } else { "lo" })?
            .unwrap_or_default();
        route::add_address(&mut wire, index, own, single(own))?;
        if tunnel.is_ok() {
            route::raise(&mut wire, TUNNEL, &[])?;
        }
        let mut mesh = Mesh {
            wire,
            tunnel: tunnel.map(|it| (it, index)),
            port,
            probes: sockets.udp((own, PROBE_PORT).into())?,
            links: Links::new(config.block),
            paths: Vec::new(),
            routes: BTreeMap::new(),
            is_lost: false,
            counted: (Instant::now(), 0),
        };
        let (plan, now) = (plan.apply_to(&Plan::default()), Instant::now());
        let paths = predecessor.map(|status| status.links).unwrap_or_default();
        mesh.links.inherit(now, &paths);
        let pools = Starts::default().pools(now, &plan, &paths);
        // Without its rules the router would connect all networks, so it does not start then.
        let balancer = Balancer::start(rules::of(&config, &plan, host, &pools))?;
        let names = watch::Sender::new(Arc::new(Names::new(
            config.range,
            host,
            Arc::default(),
            Arc::default(),
        )));
        let (server, mut servers) =
            (dns::Server::new(names.subscribe(), host_runtime.clone()), JoinSet::new());
        for address in [GATEWAY, DOCKER_RESOLVER, config.node_address()] {
            server.listen(address, &mut sockets, &mut servers)?;
        }
        let api_port = api_relay::listen(host_runtime, &mut sockets, &mut servers)?;
        let (proxy, warnings) = (Listeners::new(), Vec::new());
        let mut network = Self {
            config,
            sockets,
            plan: Arc::default(),
            host,
            mesh,
            balancer,
            starts: Starts::default(),
            floating,
            names,
            proxy,
            api_port,
            updated: None,
            warnings,
            audited: Instant::now(),
            damage: None,
            _servers: servers,
        };
        network.set_plan(plan, host);
        network.sockets.close_unused();
        Ok(network)
    }

    /// Leaves the interfaces, rules and floating addresses in place. Only the proxy's connections go on.
    pub(super) fn hand_over(mut self, successor: impl AsFd) -> Listeners {
        self.proxy.stop_accepting();
        if let Ok((Tunnel::Userspace(tunnel), _)) = self.mesh.tunnel {
            tunnel.detach();
        }
        // A successor that gets none kills this daemon.
        let _ = self.sockets.send(successor);
        self.proxy
    }

    pub(super) fn has_tasks(&self) -> bool {
        self.plan.has_tasks
    }

    pub(super) fn has_lost_tunnel(&self) -> bool {
        self.mesh.is_lost
    }

    /// Leaves the floating addresses to the nodes that still have an agent.
    pub(super) fn release_addresses(&mut self) {
        self.floating.step_down();
    }

    /// Restores the router's settings, addresses, routes and rules.
    fn audit(&mut self) -> Result<(), Failure> {
        self.balancer.repair()?;
        router::set_up(&mut self.mesh.wire, &self.config)?;
        Ok(self.mesh.repair(&self.config)?)
    }

    pub(super) fn renew_vouching(&mut self) {
        self.mesh.links.renew_vouching(Instant::now());
    }

    pub(super) fn vouch(&mut self, blocks: BTreeSet<Subnet>) {
        self.mesh.links.vouch(Instant::now(), blocks);
        self.tick();
    }

    pub(super) fn apply(&mut self, update: Update, host: Ipv4Addr) {
        self.set_plan(update.apply_to(&self.plan), host);
    }

    fn set_plan(&mut self, plan: Plan, host: Ipv4Addr) {
        let has_new_peers = plan.peers != self.plan.peers;
        self.mesh.links.set_peers(plan.peers.iter().map(|it| it.block).collect());
        self.mesh.links.set_metered(plan.is_metered);
        self.floating.set(&plan.floating);
        self.api_port.send_replace(plan.api_port);
        self.starts.note(Instant::now(), &plan);
        (self.plan, self.host, self.updated) = (Arc::new(plan), host, None);
        self.update();
        if has_new_peers {
            self.mesh.links.probe_now();
            self.tick();
        }
    }

    pub(super) fn tick(&mut self) {
        if self.audited.elapsed() >= AUDIT_EVERY {
            (self.damage, self.audited) =
                (self.audit().err().map(|it| chain(&*it)), Instant::now());
        }
        self.mesh.count_traffic();
        let Mesh { tunnel: Ok((tunnel, _)), links, probes, counted, .. } = &mut self.mesh else {
            return self.update();
        };
        tunnel.tick();
        for action in links.tick(Instant::now()) {
            let peer = |block| self.plan.peers.iter().find(|peer| peer.block == block);
            match action {
                Action::Send(to, probe) => counted.1 += send(probes, to, &probe),
                Action::Dial(to) => _ = peer(to).inspect(|it| tunnel.dial(&it.key, &it.endpoints)),
                Action::Reset(to) => _ = peer(to).inspect(|it| tunnel.reset(&it.key)),
            }
        }
        self.update();
    }

    pub(super) async fn probe_arrived(&self) -> io::Result<()> {
        self.mesh.probes.readable().await
    }

    pub(super) fn read_probes(&mut self) {
        let (mut buffer, now) = ([0; PROBE_BYTES], Instant::now());
        for _ in 0..PROBES_AT_ONCE {
            let Ok((length, from)) = self.mesh.probes.try_recv_from(&mut buffer) else { break };
            let IpAddr::V4(from) = from.ip() else { continue };
            let block = Subnet::around(from, self.config.block.prefix());
            let probe = parse_probe(&buffer[..length]).filter(|_| from == link_address(block));
            if let Some(reply) = probe.and_then(|it| self.mesh.links.receive(now, block, it)) {
                self.mesh.counted.1 += send(&self.mesh.probes, block, &reply);
            }
        }
    }

    fn update(&mut self) {
        let now = Instant::now();
        let paths = self.mesh.links.paths(now);
        let is_current = |at| paths == self.mesh.paths && !self.starts.was_warming_at(at);
        if self.updated.is_some_and(is_current) {
            return;
        }
        let pools = Arc::new(self.starts.pools(now, &self.plan, &paths));
        if self.updated.is_some() && paths == self.mesh.paths && pools == *self.balancer.pools() {
            self.updated = Some(now);
            return;
        }
        let rules = rules::of(&self.config, &self.plan, self.host, &pools);
        let down = Unreachable::of(&paths);
        self.proxy.hold(&self.plan);
        let failures = [
            self.mesh.route(&self.config, &self.plan, paths).err(),
            self.balancer.balance(rules, &self.plan, Arc::clone(&pools)).err().map(|it| chain(&it)),
        ];
        self.updated = failures.iter().all(Option::is_none).then_some(now);
        self.warnings = self.proxy.update(&self.plan, &pools, down.clone(), &mut self.sockets);
        let failed = |why| format!("the cluster network cannot be updated: {why}");
        self.warnings.extend(failures.into_iter().flatten().map(failed));
        let names = Names::new(self.config.range, self.host, Arc::clone(&self.plan), pools);
        self.names.send_replace(Arc::new(names.on_node(self.config.node_address(), down)));
    }

    pub(super) fn status(&self) -> Status {
        let tunnel = self.mesh.tunnel.as_ref();
        let lacks = tunnel.err().filter(|_| !self.plan.peers.is_empty()).map(|why| {
            format!("containers cannot reach other nodes: {why}; fix: modprobe wireguard, then restart the node")
        });
        let damage =
            self.damage.iter().map(|why| format!("the cluster network cannot be repaired: {why}"));
        let (floating, failures) = self.floating.report();
        let down = Unreachable::of(&self.mesh.paths);
        Status {
            floating,
            host_networks: BTreeSet::new(),
            digest: self.config.digest(),
            layout: self.config.layout(),
            tunnel: tunnel.ok().map(|(it, _)| it.kind().to_owned()),
            port: self.mesh.port,
            links: self.mesh.paths.clone(),
            closed: std::collections::BTreeMap::new(),
            open: std::collections::BTreeMap::new(),
            pool: self
                .balancer
                .pools()
                .values()
                .flatten()
                .copied()
                .filter(|replica| !down.contains(*replica))
                .collect(),
            warnings: self
                .warnings
                .iter()
                .cloned()
                .chain(lacks)
                .chain(damage)
                .chain(failures)
                .collect(),
        }
    }
}

/// A probe that cannot be sent is a lost probe. Returns its size in the tunnel.
fn send(socket: &UdpSocket, to: Subnet, probe: &Probe) -> u64 {
    let sent = socket.try_send_to(&probe.encode(), (link_address(to), PROBE_PORT).into());
    sent.map_or(0, |bytes| bytes as u64 + PROBE_OVERHEAD)
}

impl Mesh {
    fn count_traffic(&mut self) {
        let now = Instant::now();
        if now - self.counted.0 >= COUNT_EVERY
            && let Ok((_, index)) = self.tunnel
            && let Ok(Some(link)) = route::link_at(&mut self.wire, index)
        {
            if link.sent_bytes >= self.counted.1 + BUSY_BYTES {
                self.links.note_traffic(now);
            }
            self.counted = (now, link.sent_bytes);
        }
    }

    /// Each of these requests changes nothing unless something is missing.
    fn repair(&mut self, config: &Config) -> Result<(), WireError> {
        let Ok((_, index)) = &self.tunnel else { return Ok(()) };
        let raised = route::set_up(&mut self.wire, TUNNEL, true);
        self.is_lost = raised.as_ref().is_err_and(|error| error.is(&[libc::ENODEV]));
        raised?;
        let own = link_address(config.block);
        route::add_address(&mut self.wire, *index, own, single(own))?;
        self.routes.values().try_for_each(|route| route.put(&mut self.wire))
    }

    fn route(&mut self, config: &Config, plan: &Plan, paths: Vec<Link>) -> Result<(), String> {
        self.paths = paths;
        let Ok((tunnel, index)) = &mut self.tunnel else { return Ok(()) };
        let peer = |it: &crate::net::overlay::Peer| {
            // An unreachable block stays with its own node, which is the first to answer again.
            let carried =
                self.paths.iter().filter(|path| path.via.unwrap_or(path.block) == it.block);
            let allowed = carried.map(|path| path.block).chain([single(link_address(it.block))]);
            TunnelPeer { key: it.key, allowed: allowed.collect() }
        };
        tunnel.set_peers(plan.peers.iter().map(peer).collect())?;
        let routes = self.paths.iter().flat_map(|it| {
            let source = Some(config.node_address());
            let block = Route { source, mtu: Some(it.mtu), ..Route::new(it.block, *index) };
            [block, Route::new(single(link_address(it.block)), *index)]
        });
        let wanted: BTreeMap<_, _> = routes.map(|it| (it.to, it)).collect();
        for (to, old) in self.routes.clone().into_iter().filter(|(to, _)| !wanted.contains_key(to))
        {
            old.remove(&mut self.wire).map_err(|it| chain(&it))?;
            self.routes.remove(&to);
        }
        for (to, route) in wanted {
            if self.routes.get(&to) != Some(&route) {
                route.put(&mut self.wire).map_err(|it| chain(&it))?;
                self.routes.insert(to, route);
            }
        }
        Ok(())
    }
}
