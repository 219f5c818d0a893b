//! Holds the host's ingress ports, so that nothing else binds them, and decides where each leads.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::plan::{Plan, Status};
use super::session::UPLINK_TASK;
use crate::container::{Protocol, Publish};
use crate::net::Ports;
use crate::net::bridge::limits::{Entrance, Limits, entrances};
use crate::net::route::Address;
use crate::order::chain;

/// A child that was just forked still has a copy of a socket that this process has closed.
const RELEASED_WITHIN: Duration = Duration::from_millis(500);

/// Each range, by its first port, with the task on the bridge that it leads to: the router, or a replica
/// itself. A range has no socket while a task publishes it at one address of the host.
#[derive(Debug, Default)]
pub(super) struct HostPorts(BTreeMap<(Protocol, u16), (String, Publish, Option<Ports>)>);

/// Whether a plain port takes all of an ingress port at one address, and leaves it the others.
fn shares(plain: &Publish, ingress: &Publish) -> bool {
    plain.host_ip.is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified())
        && plain.protocol == ingress.protocol
        && plain.host_port <= ingress.host_port
        && plain.host_ports().end() >= ingress.host_ports().end()
}

impl HostPorts {
    pub(super) fn by_task(&self) -> BTreeMap<String, Vec<Publish>> {
        let mut all = BTreeMap::from([(UPLINK_TASK.to_owned(), Vec::new())]);
        for (task, publish, _) in self.0.values() {
            all.entry(task.clone()).or_default().push(publish.clone());
        }
        all
    }

    /// The limits of the held ports on a host with these addresses. Reports where each port is open.
    pub(super) fn limits(&self, plan: &Plan, own: &[Address], status: &mut Status) -> Limits {
        let floating = Vec::from_iter(plan.floating.iter().map(|floating| floating.address));
        let mut limits = Limits::new();
        for (port, (_, publish, _)) in &self.0 {
            let Some(nodes) = plan.limited_ports.get(port) else {
                status.open.insert(*port, vec![Ipv4Addr::UNSPECIFIED]);
                continue;
            };
            let mut entrances = entrances(own, nodes, &floating);
            let addresses = entrances.iter().map(|entrance| entrance.address);
            let held = addresses.filter(|address| own.iter().any(|own| own.address == *address));
            status.open.insert(*port, [Ipv4Addr::LOCALHOST].into_iter().chain(held).collect());
            for plain in plan.plain_ports.iter().filter(|plain| shares(plain, publish)) {
                let at = own.iter().filter(|own| plain.host_ip == Some(own.address.into()));
                entrances.extend(at.map(Entrance::from));
            }
            limits.insert((port.0, port.1, *publish.host_ports().end()), entrances);
        }
        limits
    }

    /// For a host that cannot enforce their limits.
    pub(super) fn release_limited(&mut self, plan: &Plan, status: &mut Status) {
        self.0.retain(|port, _| !plan.limited_ports.contains_key(port));
        status.open.retain(|port, _| self.0.contains_key(port));
    }

    /// Reports the ports that something else has. `task_at` finds a task on the bridge by its overlay address.
    pub(super) fn hold(
        &mut self,
        plan: &Plan,
        task_at: impl Fn(Ipv4Addr) -> Option<String>,
        status: &mut Status,
    ) {
        let mut wanted = BTreeMap::new();
        for (port, _) in plan.ingress.listeners() {
            let publish = Publish::new(Protocol::Tcp, port, port);
            wanted.insert((Protocol::Tcp, port), (UPLINK_TASK.to_owned(), publish));
        }
        for service in plan.services.iter().filter(|service| !service.ingress.is_empty()) {
            let serving = service.replicas.iter().filter(|it| status.pool.contains(&it.address));
            let direct = match serving.collect::<Vec<_>>()[..] {
                [only]
                    if only.is_direct
                        && !plan.ingress.held.contains(&service.address)
                        && service.replicas.iter().all(|other| other.index == only.index) =>
                {
                    task_at(only.address)
                }
                _ => None,
            };
            for port in &service.ingress {
                // The router balances only IPv4.
                let routed = Publish {
                    host_ip: Some(Ipv4Addr::UNSPECIFIED.into()),
                    port: port.host_port,
                    ..*port
                };
                let target = direct
                    .clone()
                    .map_or((UPLINK_TASK.to_owned(), routed), |task| (task, port.clone()));
                wanted.insert((port.protocol, port.host_port), target);
            }
        }
        let is_taken = |port: &Publish| {
            plan.plain_ports.iter().any(|plain| plain.overlaps(port) && !shares(plain, port))
        };
        let is_shared = |port: &Publish| plan.plain_ports.iter().any(|plain| shares(plain, port));
        for ((protocol, port), _) in wanted.extract_if(.., |_, (_, port)| is_taken(port)) {
            status.closed.insert((protocol, port), format!(
                "ingress port {port}/{protocol} is closed on this node: a task publishes it itself; \
                 fix: give one of the jobs another port"
            ));
        }
        let before = Vec::from_iter(self.0.keys().copied());
        self.0.retain(|key, (task, held, socket)| {
            wanted.get(key).is_some_and(|new| (&new.0, &new.1) == (task, held))
                && socket.is_none() == is_shared(held)
        });
        for (key, (task, publish)) in wanted {
            let Entry::Vacant(place) = self.0.entry(key) else { continue };
            let bind = || Ports::hold(std::slice::from_ref(&publish));
            let hold = || (!is_shared(&publish)).then(bind).transpose();
            let (began, mut result) = (Instant::now(), hold());
            while result.is_err() && before.contains(&key) && began.elapsed() < RELEASED_WITHIN {
                std::thread::sleep(RELEASED_WITHIN / 100);
                result = hold();
            }
            match result {
                Ok(held) => _ = place.insert((task, publish, held)),
                Err(error) => {
                    let warning = format!("ingress is closed on this node: {}", chain(&error));
                    status.closed.insert(key, warning);
                }
            }
        }
    }
}
