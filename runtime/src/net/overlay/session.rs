//! The agent's connection to the network daemon, and what only the agent can do for it: attach the
//! router to the bridge, hold its host ports and plug containers in. All calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use libc::NETLINK_ROUTE;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::audit::Audit;
use super::daemon::SOCKET;
use super::floating;
use super::handover::Sockets;
use super::host_ports::HostPorts;
use super::host_routes::HostRoutes;
use super::plan::{Config, FixedRange, Plan, Request, Start, Status, Update};
use super::router::{self, UPLINK};
use crate::container::Publish;
use crate::net::plan::INSIDE;
use crate::net::route::{self, Address, Host};
use crate::net::wire::{Wire, WireError};
use crate::net::{Bridge, Subnet, executor};
use crate::order::{self, chain};

/// The router's name among the tasks on the bridge.
pub(crate) const UPLINK_TASK: &str = "overlay";

/// A daemon that takes longer is replaced.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };
/// A daemon that has handed over locks it until its last connection ends.
pub(super) const LOG: &str = "network.log";

/// A running daemon.
#[derive(Debug)]
pub(super) struct Daemon {
    stream: BufReader<UnixStream>,
    process: OwnedFd,
    pub(super) namespace: File,
}

impl Daemon {
    pub(super) fn connect(dir: &Path) -> io::Result<Self> {
        let socket = rustix::net::socket_with(
            AddressFamily::UNIX,
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let dir = order::open_directory(dir)?;
        rustix::net::connect(&socket, &order::address(&dir, SOCKET)?)?;
        let pid = sockopt::socket_peercred(&socket)?.pid;
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let namespace = File::open(format!("/proc/{}/ns/net", pid.as_raw_nonzero()))?;
        let stream = UnixStream::from(socket);
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(Self { stream: BufReader::new(stream), process, namespace })
    }

    fn start(program: &Path, dir: &Path, start: &Start) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(dir.join(LOG))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0(program).arg("network-daemon").arg(dir).env_clear().current_dir("/");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()?;
        child
            .stdin
            .take()
            .map(|mut stdin| stdin.write_all(&serde_json::to_vec(start)?))
            .transpose()?;
        let complaint = child.wait_with_output()?.stdout;
        if !complaint.is_empty() {
            return Err(io::Error::other(String::from_utf8_lossy(&complaint)));
        }
        Self::connect(dir)
    }

    fn send(&mut self, request: &Request) -> io::Result<()> {
        self.stream.get_mut().write_all((serde_json::to_string(request)? + "\n").as_bytes())
    }

    /// Takes its sockets. One that does not hand them over is killed.
    pub(super) fn take_over(&mut self) -> Sockets {
        let sockets =
            self.send(&Request::HandOver).and_then(|()| Sockets::receive(self.stream.get_ref()));
        sockets.inspect_err(|_| self.kill()).unwrap_or_default()
    }

    fn ask(&mut self, request: &Request) -> io::Result<Status> {
        self.send(request)?;
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }

    /// It keeps nothing on disk, so it is simply killed.
    fn stop(self) {
        if let Ok(mut wire) = executor::enter(self.namespace.as_fd()) {
            // Frees the port of the kernel's tunnel at once.
            let _ = route::remove_link(&mut wire, router::TUNNEL);
        }
        self.kill();
    }

    fn kill(&self) {
        if pidfd_send_signal(&self.process, Signal::KILL).is_ok() {
            let _ = poll(&mut [PollFd::new(&self.process, PollFlags::IN)], Some(&EXIT_TIMEOUT));
        }
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    config: Config,
    daemon: Daemon,
    /// A netlink socket in the router namespace.
    wire: Wire,
    /// The tasks that are plugged in.
    plugged: BTreeMap<String, u32>,
    sent: Option<Plan>,
    /// The subnets of each number.
    fixed: BTreeMap<u32, Vec<FixedRange>>,
    /// The numbers whose subnets have changed since they were plugged in.
    outdated: BTreeSet<u32>,
    ports: HostPorts,
    /// The host's addresses, as of the last audit.
    addresses: Vec<Address>,
    /// The router's address on the bridge, once the host's routes lead there.
    uplink: Option<Ipv4Addr>,
    routes: HostRoutes,
    audit: Audit,
    uncabled: Vec<String>,
    vouched: Option<BTreeSet<Subnet>>,
}

impl Session {
    /// Adopts the daemon that runs with this configuration, or starts one.
    pub(crate) fn open(
        program: &Path,
        dir: &Path,
        config: &Config,
        plan: &Plan,
        bridge: &Bridge,
    ) -> Result<Self, String> {
        let start = |predecessor| {
            let (plan, host) = (Update::between(None, plan), bridge.subnet().gateway());
            Daemon::start(program, dir, &Start { config: config.clone(), plan, host, predecessor })
        };
        let open = || {
            if let Ok(mut daemon) = Daemon::connect(dir) {
                match daemon.ask(&Request::Status) {
                    Ok(status) if status.digest == config.digest() => return Ok(daemon),
                    Ok(status) if config.can_take_over(&status) => match start(Some(status)) {
                        Ok(successor) => return Ok(successor),
                        // A daemon that cannot start must not end the one that works.
                        Err(error) if Self::is_running(dir) => return Err(error),
                        Err(error) => {
                            tracing::warn!(%error, "the network daemon's handover failed")
                        }
                    },
                    _ => {}
                }
                daemon.stop();
            }
            // This ends a draining proxy, whose namespace would keep the tunnel's port.
            let _ = std::fs::remove_file(dir.join(SOCKET));
            start(None)
        };
        let daemon = open().map_err(|error| format!("its daemon does not start: {error}"))?;
        let in_router = || executor::enter(daemon.namespace.as_fd()).map_err(|it| chain(&it));
        let (mut wire, listener) = (in_router()?, in_router()?);
        let audit = Wire::open(NETLINK_ROUTE)
            .and_then(|host| Audit::new(host, listener))
            .map_err(|it| chain(&it))?;
        let router = Host::look(&mut wire).map_err(|it| chain(&it))?;
        let plugged = router::plugged(&router, config.block);
        let (config, ports) = (config.clone(), HostPorts::default());
        Ok(Self {
            config,
            daemon,
            wire,
            plugged,
            sent: None,
            fixed: BTreeMap::new(),
            outdated: BTreeSet::new(),
            ports,
            addresses: host_addresses().map_err(|error| chain(&error))?,
            uplink: None,
            routes: HostRoutes::default(),
            audit,
            uncabled: Vec::new(),
            vouched: None,
        })
    }

    /// Whether a daemon of this directory runs.
    pub(crate) fn is_running(dir: &Path) -> bool {
        Daemon::connect(dir).is_ok()
    }

    /// Whether a daemon of another build still has connections.
    pub(crate) fn is_draining(dir: &Path) -> bool {
        File::open(dir.join(LOG)).is_ok_and(|log| {
            log.try_lock()
                .and_then(|()| log.unlock().map_err(std::fs::TryLockError::Error))
                .is_err()
        })
    }

    /// Ends the daemon of this directory, if there is one, and takes its router off the bridge.
    pub(crate) fn stop(session: Option<Self>, dir: &Path, bridge: Option<&Bridge>) {
        let floating = session.and_then(|session| session.sent).map(|plan| plan.floating);
        if let Some(bridge) = bridge {
            detach(bridge);
        }
        if let Ok(daemon) = Daemon::connect(dir) {
            daemon.stop();
        }
        if let Some(Err(error)) = floating.as_deref().map(floating::release) {
            tracing::warn!(error = chain(&error), "floating addresses stay until they expire");
        }
        let _ = std::fs::remove_file(dir.join(SOCKET));
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// The ingress ports, by the task on the bridge that they lead to.
    pub(crate) fn published(&self) -> BTreeMap<String, Vec<Publish>> {
        self.ports.by_task()
    }

    /// Returns once the plan is in effect. `Err` means that the daemon is gone.
    /// `own_ports` returns the ports that a task publishes by itself.
    pub(crate) fn apply(
        &mut self,
        plan: Plan,
        bridge: &Bridge,
        own_ports: &dyn Fn(&str) -> Vec<Publish>,
    ) -> io::Result<Status> {
        let is_new = self.sent.as_ref() != Some(&plan);
        let request = if is_new {
            Request::Apply(
                Update::between(self.sent.as_ref(), &plan).into(),
                bridge.subnet().gateway(),
            )
        } else {
            Request::Status
        };
        let mut status = self.daemon.ask(&request)?;
        let before = self.published();
        let task_at = |address| {
            let (task, _) = self
                .plugged
                .iter()
                .find(|(_, number)| self.config.block.nth(**number) == address)?;
            bridge.address_of(task).map(|_| task.clone())
        };
        self.ports.hold(&plan, task_at, &mut status);
        let limits = self.ports.limits(&plan, &self.addresses, &mut status);
        if let Err(error) = bridge.set_filter(&plan.filter, limits) {
            self.ports.release_limited(&plan, &mut status);
            status.warnings.push(format!(
                "NetworkPolicies do not cover outbound connections and host ports, and the ingress \
                 ports of other nodes' services are closed: {}; fix: modprobe nf_tables, with \
                 CONFIG_NF_TABLES_INET",
                chain(&error)
            ));
        }
        if is_new {
            self.set_fixed(&plan, bridge.subnet());
        }
        let ranges = plan
            .services
            .iter()
            .flat_map(|service| &service.replicas)
            .flat_map(|replica| &replica.fixed);
        status.warnings.extend(ranges.filter(|range| range.address.is_some() && range.subnet.overlaps(bridge.subnet())).take(1).map(|range| {
    format!("fixed addresses in {} overlap this host's bridge and have no effect; choose another subnet", range.subnet)
}));
        if self.sent.as_ref().map_or(&[][..], |sent| &sent.excluded) != plan.excluded {
            self.outdated.extend(self.plugged.values());
        }
        self.sent = Some(plan);
        if let Err(error) = self.connect(bridge, &before, own_ports) {
            self.uplink = None;
            let why = chain(&*error);
            status
                .warnings
                .push(format!("this host and its ingress ports cannot reach services: {why}"));
        }
        if is_new {
            self.audit.note_new_plan();
        }
        status.host_networks.clone_from(self.routes.networks());
        Ok(status)
    }

    /// Compares the bridge, the router's interfaces and the host's routes with what they should be.
    /// Returns the router's address on the bridge.
    fn audit(&mut self, bridge: &Bridge) -> Result<Ipv4Addr, Box<dyn Error>> {
        self.audit.begin(self.uplink.is_none());
        self.uncabled = bridge.restore_links_by(|wire| self.audit.host.look(wire))?;
        self.addresses = host_addresses()?;
        self.uncabled.retain(|task| task != UPLINK_TASK);
        let router = self.audit.router.look(&mut self.wire)?;
        self.plugged = router::plugged(&router, self.config.block);
        let address = match bridge.address_of(UPLINK_TASK) {
            Some(address) if router::has_uplink(&router, address) => address,
            _ => {
                self.uplink = None;
                detach(bridge);
                route::remove_link(&mut self.wire, UPLINK)?;
                bridge.attach(UPLINK_TASK, self.daemon.namespace.as_fd(), &[])?.address
            }
        };
        self.routes = HostRoutes::read(bridge, Some(self.config.range))?;
        Ok(address)
    }

    /// Keeps the host's routes and its ingress ports leading to the router. `before` has the ports
    /// as they were last published.
    fn connect(
        &mut self,
        bridge: &Bridge,
        before: &BTreeMap<String, Vec<Publish>>,
        own_ports: &dyn Fn(&str) -> Vec<Publish>,
    ) -> Result<(), Box<dyn Error>> {
        self.uplink = self.uplink.filter(|known| bridge.address_of(UPLINK_TASK) == Some(*known));
        let address = match self.uplink {
            Some(address) if !self.audit.is_due() => address,
            _ => self.audit(bridge)?,
        };
        if let Some(plan) = &self.sent {
            self.routes.update(&self.config, plan, address)?;
        }
        let now = self.published();
        let mut tasks: BTreeSet<_> = now.keys().chain(before.keys()).collect();
        tasks.retain(|task| now.get(*task) != before.get(*task));
        // An earlier agent may have left ports that lead to any task.
        tasks.extend(now.keys().chain(self.plugged.keys()).filter(|_| self.uplink.is_none()));
        let ports = |task: &String| {
            (task.clone(), [own_ports(task), now.get(task).cloned().unwrap_or_default()].concat())
        };
        bridge.republish(&tasks.into_iter().map(ports).collect())?;
        self.uplink = Some(address);
        Ok(())
    }

    pub(crate) fn is_audit_due(&mut self) -> bool {
        self.audit.is_due()
    }

    pub(crate) fn release_addresses(&mut self, bridge: &Bridge) -> io::Result<()> {
        let Some(plan) = self.sent.as_mut().filter(|plan| !plan.floating.is_empty()) else {
            return Ok(());
        };
        plan.floating.clear();
        let update = Update::between(Some(plan), plan);
        self.daemon.ask(&Request::Apply(update.into(), bridge.subnet().gateway())).map(drop)
    }

    /// Tells the daemon which members the agent hears, if that has changed.
    pub(crate) fn vouch(&mut self, blocks: BTreeSet<Subnet>) -> io::Result<()> {
        if self.vouched.as_ref() != Some(&blocks) {
            self.daemon.ask(&Request::Vouch(blocks.clone()))?;
            self.vouched = Some(blocks);
        }
        Ok(())
    }

    /// The tasks whose veth on the bridge was found missing since the last call.
    pub(crate) fn take_uncabled(&mut self) -> Vec<String> {
        std::mem::take(&mut self.uncabled)
    }

    /// Whether the host's processes can reach the cluster network.
    pub(crate) fn is_routed(&self) -> bool {
        self.uplink.is_some() && self.routes.leads_to(self.config.block)
    }

    /// Whether it is connected, with the subnets that the plan gives it.
    pub(crate) fn is_plugged(&self, task: &str) -> bool {
        self.plugged.get(task).is_some_and(|number| !self.outdated.contains(number))
    }

    /// Takes the fixed addresses of a new plan. Those in the bridge's subnet would hide the host.
    fn set_fixed(&mut self, plan: &Plan, bridge: Subnet) {
        let local = plan
            .services
            .iter()
            .flat_map(|service| &service.replicas)
            .filter(|replica| self.config.block.contains(replica.address));
        for replica in local {
            let (number, mut fixed) =
                (self.config.block.number(replica.address), replica.fixed.clone());
            fixed.retain(|range| {
                !range.subnet.overlaps(bridge) && !range.subnet.overlaps(self.config.range)
            });
            if self.fixed.get(&number).is_some_and(|old| *old != fixed) {
                self.outdated.insert(number);
            }
            self.fixed.insert(number, fixed);
        }
    }

    /// Connects a container and returns its address. One that is on a LAN has its `eth0` there.
    pub(crate) fn plug(
        &mut self,
        task: &str,
        (number, is_on_lan): (u16, bool),
        netns: BorrowedFd<'_>,
    ) -> Result<Ipv4Addr, String> {
        let number = u32::from(number);
        let fixed = self.fixed.get(&number).map_or(&[][..], Vec::as_slice);
        let excluded = self.sent.as_ref().map_or(&[][..], |plan| &plan.excluded);
        let port = (task, number, if is_on_lan { "cluster0" } else { INSIDE });
        router::plug(&mut self.wire, &self.config, port, (fixed, excluded), netns)
            .map_err(|it| chain(&it))?;
        self.outdated.remove(&number);
        self.plugged.retain(|_, it| *it != number);
        self.plugged.insert(task.to_owned(), number);
        Ok(self.config.block.nth(number))
    }
}

fn host_addresses() -> Result<Vec<Address>, WireError> {
    route::addresses(&mut Wire::open(NETLINK_ROUTE)?)
}

/// Removes the router's port of the bridge, and the host's routes through it.
fn detach(bridge: &Bridge) {
    if bridge.address_of(UPLINK_TASK).is_none() {
        return;
    }
    let remove_routes = || HostRoutes::read(bridge, None)?.clear();
    let failures = [
        remove_routes().err().map(|it| chain(&it)),
        bridge.detach(UPLINK_TASK).err().map(|it| chain(&it)),
    ];
    for error in failures.into_iter().flatten() {
        tracing::warn!(error, "cannot disconnect the cluster network from the bridge");
    }
}
