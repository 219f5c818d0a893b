//! Connects this runtime's containers to the cluster network, and reconnects them to a new daemon.
//!
//! Invariant: after a successful [`Runtime::apply_overlay`], every running container that has an
//! overlay address is plugged into the daemon that runs now.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::container::{LanPort, Network, Publish};
use crate::control::Runtime;
use crate::launch::{Place, TaskId};
use crate::net::overlay::{Config, Peer, Plan, Session, Status};
use crate::net::{self, Bridge, LanError, NetworkFacts, Ports, PublishError, Subnet, lan};
use crate::supervisor::{ETC, network_namespace};
use crate::watch::{Shared, blocking};
use crate::{record, spare};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a start waits for its predecessor to give up a LAN address. The supervisor waits longer.
const LAN_RELEASED_WITHIN: Duration = Duration::from_secs(10);

/// The session with the daemon, while one is wanted.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    session: Mutex<Option<Session>>,
    /// The blocks of the members that the agent hears.
    vouched: Mutex<BTreeSet<Subnet>>,
    /// Held while a container's LAN interfaces change.
    lans: Mutex<()>,
}

impl Overlay {
    fn session(&self) -> MutexGuard<'_, Option<Session>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn vouched(&self) -> MutexGuard<'_, BTreeSet<Subnet>> {
        self.vouched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_lans(
        &self,
        ports: &[LanPort],
        namespace: &OwnedFd,
        is_on: bool,
    ) -> Result<(), LanError> {
        let _alone = self.lans.lock().unwrap_or_else(PoisonError::into_inner);
        (if is_on { lan::attach } else { lan::detach })(ports, namespace.as_fd())
    }

    /// If the daemon is gone, the next update replaces it.
    fn vouch(&self, session: &mut Session) {
        let vouched = self.vouched().clone();
        let _ = session.vouch(vouched);
    }
}

impl Shared {
    /// Gives a container that is starting its interfaces. Blocks.
    pub(crate) fn connect(&self, id: &TaskId, namespace: &OwnedFd) -> Result<(), String> {
        let (lans, began) = (self.loans.lans(id), Instant::now());
        while !lans.is_empty()
            && let Err(error) = self.overlay.set_lans(&lans, namespace, true)
        {
            if !matches!(error, LanError::Lingers(_)) || began.elapsed() > LAN_RELEASED_WITHIN {
                return Err(crate::order::chain(&error));
            }
            std::thread::sleep(LAN_RELEASED_WITHIN / 100);
        }
        let plug = |number| {
            let mut session = self.overlay.session();
            let session = session.as_mut().ok_or("the cluster network is not running")?;
            session.plug(id.as_str(), (number, !lans.is_empty()), namespace.as_fd())
        };
        let address = self.loans.overlay_number(id).map(plug).transpose()?;
        self.loans.connect(id, namespace, address, &self.tasks_path.join(id.as_str()).join(ETC))?;
        let routed = if lans.is_empty() { Ok(()) } else { lan::route_by_source(namespace.as_fd()) };
        routed.map_err(|error| crate::order::chain(&error))
    }

    /// Replaces the bridge with one in another subnet. Outbound connections of containers break.
    fn move_bridge(
        &self,
        old: &Bridge,
        plan: &Plan,
        config: &Config,
        avoid: &[Subnet],
    ) -> Result<Arc<Bridge>, String> {
        tracing::warn!(subnet = %old.subnet(), "the bridge overlaps another network; moving it");
        let tasks = old.tasks();
        let detached = tasks.keys().try_for_each(|task| old.detach(task));
        self.loans.close();
        let new = self.loans.bridge_avoiding(avoid)?;
        new.set_filter(&plan.filter, Default::default())
            .map_err(|error| crate::order::chain(&error))?;
        for id in tasks.keys().filter_map(|task| task.parse::<TaskId>().ok()) {
            let Ok(namespace) = network_namespace(&self.tasks, &self.host.boot, &id) else {
                continue;
            };
            let address = self.loans.overlay_number(&id).map(|number| config.task_address(number));
            let texts = self.tasks_path.join(id.as_str()).join(ETC);
            if let Err(error) = self.loans.connect(&id, &namespace, address, &texts) {
                tracing::warn!(%id, error, "cannot connect the container to the new bridge");
            }
        }
        detached.map(|()| new).map_err(|error| crate::order::chain(&error))
    }

    fn apply_overlay(&self, config: &Config, plan: Plan) -> Result<(Status, bool), String> {
        let members = plan.peers.iter().flat_map(Peer::networks);
        let avoid: Vec<_> = members.chain([config.range]).collect();
        let (mut slot, mut bridge) = (self.overlay.session(), self.loans.bridge_avoiding(&avoid)?);
        if slot.as_mut().is_some_and(Session::is_audit_due)
            && bridge.should_move(&avoid).unwrap_or(false)
        {
            *slot = None;
            bridge = self.move_bridge(&bridge, &plan, config, &avoid)?;
        }
        let (mut ingress, own_ports) =
            (self.loans.ingress(), |task: &str| self.loans.own_ports(task));
        let kept = slot.take().filter(|it| it.config() == config);
        let applied =
            kept.and_then(|mut it| Some((it.apply(plan.clone(), &bridge, &own_ports).ok()?, it)));
        let (mut status, session) = match applied {
            Some(applied) => applied,
            None => {
                let mut session = Session::open(
                    self.caller.program(),
                    self.caller.path(),
                    config,
                    &plan,
                    &bridge,
                )?;
                let status = session.apply(plan, &bridge, &own_ports);
                (status.map_err(|error| format!("its daemon does not answer: {error}"))?, session)
            }
        };
        let session = slot.insert(session);
        self.overlay.vouch(session);
        *ingress = session.published();
        drop(ingress);
        for (id, number) in self.loans.overlay_numbers() {
            // One that has no process yet is plugged in as it starts.
            let namespace = || network_namespace(&self.tasks, &self.host.boot, &id).ok();
            let Some(namespace) = (!session.is_plugged(id.as_str())).then(namespace).flatten()
            else {
                continue;
            };
            let texts = self.tasks_path.join(id.as_str()).join(ETC);
            let is_on_lan = !self.loans.lans(&id).is_empty();
            let plugged = session.plug(id.as_str(), (number, is_on_lan), namespace.as_fd());
            if let Err(why) =
                plugged.and_then(|address| self.loans.write_hosts(&id, address, None, &texts))
            {
                status
                    .warnings
                    .push(format!("task {id} is not connected to the cluster network: {why}"));
            }
        }
        for id in session.take_uncabled().iter().filter_map(|task| task.parse::<TaskId>().ok()) {
            // The veth of a container that has ended is gone too.
            let Ok(namespace) = network_namespace(&self.tasks, &self.host.boot, &id) else {
                continue;
            };
            let is_on_overlay = self.loans.overlay_number(&id).is_some();
            if let Err(error) = bridge.reconnect(id.as_str(), namespace.as_fd(), is_on_overlay) {
                let why = crate::order::chain(&error);
                status.warnings.push(format!("task {id} is not connected to the bridge: {why}"));
            }
        }
        Ok((status, session.is_routed()))
    }

    /// Ends the daemon. Blocks.
    pub(crate) fn stop_overlay(&self) {
        let mut session = self.overlay.session();
        self.loans.ingress().clear();
        Session::stop(session.take(), self.caller.path(), self.loans.open_bridge().as_deref());
    }

    fn connect_to_port(&self, id: &TaskId, port: u16) -> io::Result<TcpStream> {
        let connect = || {
            let to = |address: IpAddr| {
                TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT)
            };
            to(Ipv4Addr::LOCALHOST.into())
                .or_else(|first| to(Ipv6Addr::LOCALHOST.into()).or(Err(first)))
        };
        let launch =
            record::read_launch(spare::hold(&self.tasks, id)?.as_fd()).map_err(io::Error::other)?;
        match launch.place {
            Place::Container(it) if it.network != Network::Host => {
                let namespace = network_namespace(&self.tasks, &self.host.boot, id)
                    .map_err(io::Error::other)?;
                net::within(namespace.as_fd(), connect)?
            }
            Place::Container(_) | Place::Process(_) => connect(),
        }
    }
}

impl Runtime {
    /// Why this host cannot take part in the cluster network, if so.
    pub fn overlay_obstacle(&self) -> Option<String> {
        NetworkFacts::look().bridge().err().map(|it| it.reason)
    }

    /// Puts a plan into effect, starting the daemon if necessary. Also says whether the host's own
    /// processes can reach the network.
    pub async fn apply_overlay(
        &self,
        config: Config,
        plan: Plan,
    ) -> Result<(Status, bool), String> {
        let shared = Arc::clone(self.shared());
        blocking(move || shared.apply_overlay(&config, plan)).await.map_err(|it| it.to_string())?
    }

    /// Makes the daemon give up its floating addresses, and leaves the rest of its plan.
    pub async fn release_floating_addresses(&self) {
        let shared = Arc::clone(self.shared());
        let release = move || {
            let bridge = shared.loans.open_bridge()?;
            shared.overlay.session().as_mut()?.release_addresses(&bridge).err()
        };
        if let Ok(Some(error)) = blocking(release).await {
            tracing::warn!(%error, "floating addresses stay until they expire");
        }
    }

    /// Tells the daemon which nodes the agent hears, by their blocks. It probes the others at once.
    pub async fn vouch_for(&self, blocks: BTreeSet<Subnet>) {
        let shared = Arc::clone(self.shared());
        *shared.overlay.vouched() = blocks;
        let tell =
            move || shared.overlay.session().as_mut().map(|session| shared.overlay.vouch(session));
        let _ = blocking(tell).await;
    }

    /// Cuts a running container off from all that is outside the cluster network, or undoes that.
    pub async fn set_outside_access(&self, id: &TaskId, is_allowed: bool) -> Result<(), String> {
        let (shared, id) = (Arc::clone(self.shared()), id.clone());
        let set = move || {
            shared
                .loans
                .bridge()?
                .set_connected(id.as_str(), is_allowed)
                .map_err(|error| crate::order::chain(&error))
        };
        blocking(set).await.map_err(|it| it.to_string())?
    }

    /// Removes a running container's LAN interfaces, or creates those that it lacks.
    pub async fn set_lan_access(&self, id: &TaskId, is_allowed: bool) -> Result<(), String> {
        let (shared, id) = (Arc::clone(self.shared()), id.clone());
        let set = move || match network_namespace(&shared.tasks, &shared.host.boot, &id) {
            Ok(namespace) => {
                shared.overlay.set_lans(&shared.loans.lans(&id), &namespace, is_allowed)
            }
            Err(_not_running) => Ok(()),
        };
        let result = blocking(set).await.map_err(|error| error.to_string())?;
        result.map_err(|error| crate::order::chain(&error))
    }

    /// Why these ports could not be published now. Those of this runtime's tasks and ingress count as free.
    pub async fn port_obstacle(&self, wanted: Publish) -> Option<PublishError> {
        let shared = Arc::clone(self.shared());
        let check = move || {
            let is_own = || {
                let (plain, ingress) = (shared.loans.plain_ports(), shared.loans.ingress());
                plain.values().chain(ingress.values()).flatten().any(|own| own.overlaps(&wanted))
            };
            let was_own = is_own();
            match Ports::hold(std::slice::from_ref(&wanted)) {
                Err(PublishError::Taken { .. }) if was_own || is_own() => None,
                result => result.err(),
            }
        };
        blocking(check).await.ok().flatten()
    }

    /// The host's address on the bridge, while there is one.
    pub fn gateway(&self) -> Option<Ipv4Addr> {
        Some(self.shared().loans.open_bridge()?.subnet().gateway())
    }

    /// Whether the HTTP proxy of another build still has connections.
    pub fn has_draining_proxy(&self) -> bool {
        Session::is_draining(self.shared().caller.path())
    }

    /// Whether the daemon of an earlier agent still runs.
    pub fn has_overlay(&self) -> bool {
        Session::is_running(self.shared().caller.path())
    }

    /// Ends the daemon, and with it all traffic of the cluster network through this node.
    pub async fn stop_overlay(&self) {
        let shared = Arc::clone(self.shared());
        if let Err(error) = blocking(move || shared.stop_overlay()).await {
            tracing::warn!(%error, "the network daemon may still run");
        }
    }

    /// Connects to a TCP port on the loopback interface that the task sees.
    pub async fn connect_to_port(
        &self,
        id: &TaskId,
        port: u16,
    ) -> io::Result<tokio::net::TcpStream> {
        let (shared, id) = (Arc::clone(self.shared()), id.clone());
        let stream = blocking(move || shared.connect_to_port(&id, port)).await??;
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        tokio::net::TcpStream::from_std(stream)
    }
}
