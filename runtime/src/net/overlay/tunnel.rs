//! The WireGuard interface of the router namespace. Its UDP socket is in the host's namespace.
//!
//! The kernel's implementation is used where it exists, and boringtun otherwise. Both speak the
//! same protocol, so a cluster may mix them.

mod kernel;
mod userspace;

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use boringtun::x25519::{PublicKey, StaticSecret};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};

use self::kernel::Kernel;
use self::userspace::Userspace;
use super::plan::Config;
use crate::net::Subnet;
use crate::net::wire::Wire;
use crate::order::chain;

/// How long the port of a daemon that just died may stay in use.
const PORT_WAIT: Duration = Duration::from_secs(1);
const PORT_RETRY: Duration = Duration::from_millis(20);

pub fn public_key(secret_key: [u8; 32]) -> [u8; 32] {
    PublicKey::from(&StaticSecret::from(secret_key)).to_bytes()
}

/// A peer and the addresses that are routed to it, and accepted from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TunnelPeer {
    pub(super) key: [u8; 32],
    pub(super) allowed: Vec<Subnet>,
}

pub(super) enum Tunnel {
    Kernel(Kernel),
    Userspace(Userspace),
}

pub(super) const KERNEL: &str = "kernel";

pub(super) enum Port {
    Bound(UdpSocket),
    /// The kernel's interface exists already, and has this one.
    OfKernel(u16),
}

impl Port {
    pub(super) fn number(&self) -> io::Result<u16> {
        match self {
            Self::Bound(socket) => Ok(socket.local_addr()?.port()),
            Self::OfKernel(port) => Ok(*port),
        }
    }
}

/// Binds the tunnel's port in the calling thread's namespace, or any port if that one is taken.
pub(super) fn bind(mut at: SocketAddr) -> io::Result<UdpSocket> {
    let until = Instant::now() + PORT_WAIT;
    loop {
        match bind_once(at) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && at.port() != 0 => {
                if Instant::now() > until {
                    at.set_port(0);
                }
                std::thread::sleep(PORT_RETRY);
            }
            Err(_) if at.is_ipv6() && at.ip().is_unspecified() => {
                at.set_ip(Ipv4Addr::UNSPECIFIED.into())
            }
            bound => return bound,
        }
    }
}

fn bind_once(at: SocketAddr) -> io::Result<UdpSocket> {
    let family = if at.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    if at.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &at)?;
    Ok(socket.into())
}

impl Tunnel {
    /// Creates the interface in the calling thread's namespace. `host` and `socket` are the host's.
    pub(super) fn open(config: &Config, host: &mut Wire, socket: Port) -> Result<Self, String> {
        let port = socket.number().map_err(|error| error.to_string())?;
        let socket = match socket {
            Port::Bound(socket) if config.userspace || Kernel::create(host).is_err() => socket,
            unneeded => {
                drop(unneeded);
                return Kernel::open(config.secret_key, port)
                    .map(Self::Kernel)
                    .map_err(|it| chain(&it));
            }
        };
        Userspace::open(config.secret_key, socket).map(Self::Userspace).map_err(|error| {
            format!("the kernel has no WireGuard, and /dev/net/tun cannot be used: {error}")
        })
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Kernel(_) => KERNEL,
            Self::Userspace(_) => "userspace",
        }
    }

    /// Sessions with the peers that stay are not interrupted.
    pub(super) fn set_peers(&mut self, peers: Vec<TunnelPeer>) -> Result<(), String> {
        match self {
            Self::Kernel(it) => it.set_peers(peers).map_err(|it| chain(&it)),
            Self::Userspace(it) => {
                it.set_peers(&peers);
                Ok(())
            }
        }
    }

    /// Starts a new handshake. It also opens this node's stateful firewall and NAT for the peer.
    pub(super) fn dial(&mut self, key: &[u8; 32], endpoints: &[SocketAddr]) {
        match self {
            Self::Kernel(it) => it.dial(key, endpoints),
            Self::Userspace(it) => it.dial(key, endpoints),
        }
    }

    /// Forgets a peer's sessions and handshakes. The kernel's tunnel does that with each dial.
    pub(super) fn reset(&mut self, key: &[u8; 32]) {
        if let Self::Userspace(it) = self {
            it.reset(key);
        }
    }

    /// Drives retransmission and rekeying. Call it four times a second.
    pub(super) fn tick(&self) {
        if let Self::Userspace(it) = self {
            it.tick();
        }
    }
}
