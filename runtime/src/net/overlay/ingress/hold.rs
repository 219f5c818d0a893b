//! Accepts the TCP connections of a held service's ingress ports, and passes them on after the hold.
//!
//! Invariant: no byte of a client reaches a replica while its service is held.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::ACCEPT_PAUSE;
use super::limit::{Slot, Slots};
use crate::container::{Protocol, Publish};
use crate::net::overlay::plan::Plan;
use crate::net::overlay::pools::Pools;
use crate::net::overlay::router::UPLINK;

/// How long one client waits.
pub(super) const HELD_FOR: Duration = Duration::from_secs(180);
/// The listener outlasts the hold, for the handshakes that have begun.
const LINGER: Duration = Duration::from_secs(5);
const BACKLOG: u32 = 4096;

#[derive(Default, PartialEq)]
struct Targets {
    held: BTreeSet<u16>,
    /// Of the ports that have a listener or a connection, and are no longer held.
    replicas: BTreeMap<u16, Vec<SocketAddr>>,
}

#[derive(Default)]
pub(super) struct HeldPorts {
    targets: watch::Sender<Targets>,
    listeners: BTreeMap<u16, AbortHandle>,
    slots: Slots,
}

impl HeldPorts {
    pub(super) fn update(&mut self, plan: &Plan, pools: &Pools) {
        self.listeners.retain(|_, task| !task.is_finished());
        if plan.ingress.held.is_empty() && self.targets.is_closed() {
            return;
        }
        let mut new = Targets::default();
        for service in &plan.services {
            let pool = pools.get(&service.address).map_or(&[][..], Vec::as_slice);
            let ranges = service.ingress.iter().filter(|port| port.protocol == Protocol::Tcp);
            for (outer, inner) in ranges.flat_map(Publish::pairs) {
                let replicas = pool.iter().map(|replica| SocketAddr::from((*replica, inner)));
                match plan.ingress.held.contains(&service.address) {
                    true => _ = new.held.insert(outer),
                    false => _ = new.replicas.insert(outer, replicas.collect()),
                }
            }
        }
        self.targets.send_if_modified(|known| std::mem::replace(known, new) != *known);
    }

    /// The held ports that have no listener.
    pub(super) fn unserved(&self) -> Vec<u16> {
        let held = &self.targets.borrow().held;
        held.iter().copied().filter(|port| !self.listeners.contains_key(port)).collect()
    }

    pub(super) fn listen(&mut self, port: u16, runtime: &Handle) -> io::Result<()> {
        let (_entered, socket) = (runtime.enter(), TcpSocket::new_v4()?);
        socket.set_reuseaddr(true)?;
        socket.bind_device(Some(UPLINK.as_bytes()))?;
        socket.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
        let task =
            accept(socket.listen(BACKLOG)?, port, self.targets.subscribe(), self.slots.clone());
        self.listeners.insert(port, runtime.spawn(task).abort_handle());
        Ok(())
    }

    pub(super) fn stop_accepting(&mut self) {
        std::mem::take(&mut self.listeners).values().for_each(AbortHandle::abort);
    }

    pub(super) fn has_connections(&self) -> bool {
        !self.slots.is_empty()
    }
}

async fn accept(listener: TcpListener, port: u16, targets: watch::Receiver<Targets>, slots: Slots) {
    for turn in 0.. {
        match timeout(LINGER, listener.accept()).await {
            Ok(Ok((stream, from))) => {
                let Some(slot) = slots.take(from.ip()) else { continue };
                tokio::spawn(pass_on(stream, (port, turn), targets.clone(), slot));
            }
            Ok(Err(_)) => sleep(ACCEPT_PAUSE).await,
            Err(_idle) if !targets.borrow().held.contains(&port) => return,
            Err(_idle) => {}
        }
    }
}

async fn pass_on(
    mut client: TcpStream,
    (port, turn): (u16, usize),
    mut targets: watch::Receiver<Targets>,
    _slot: Slot,
) -> Option<()> {
    let is_open = |all: &Targets| all.replicas.get(&port).is_some_and(|own| !own.is_empty());
    let connect = async {
        for turn in turn.. {
            let replica = {
                let all = targets.wait_for(is_open).await.ok()?;
                all.replicas[&port][turn % all.replicas[&port].len()]
            };
            // This node may learn of the new replicas later than of the end of the hold.
            match timeout(LINGER, TcpStream::connect(replica)).await {
                Ok(Ok(stream)) => return Some(stream),
                _ => sleep(ACCEPT_PAUSE).await,
            }
        }
        None
    };
    let mut replica = timeout(HELD_FOR, connect).await.ok()??;
    drop(targets);
    for stream in [&client, &replica] {
        stream.set_nodelay(true).ok()?;
        rustix::net::sockopt::set_socket_keepalive(stream, true).ok()?;
    }
    tokio::io::copy_bidirectional(&mut client, &mut replica).await.ok().map(drop)
}
