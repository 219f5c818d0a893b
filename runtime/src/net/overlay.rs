//! This node's end of the cluster network.
//!
//! ```text
//!  container ─eth0─┐   router namespace, held by the network daemon
//!  container ─eth0─┼── DNS, service addresses, isolation, HTTP proxy ── wg0 ══ other nodes
//!      │eth1       │uplink
//!      └─────── bridge ── host: outbound traffic, published and ingress ports
//! ```
//!
//! The agent describes the cluster in a [`Plan`], and the daemon carries it out. The daemon is a
//! process of its own, so traffic and DNS continue while the agent restarts. All its rules and
//! routes are in the router namespace, where the host's firewall neither sees nor flushes them.
//!
//! The daemon of a new build takes over the namespace and the sockets of the old one.
//!
//! Invariant: the overlay has no state on disk. A new daemon needs only the agent's plan, and the
//! agent then reconnects the running containers.

mod api_relay;
mod audit;
mod daemon;
mod dns;
pub(super) mod filter;
mod floating;
mod handover;
mod host_ports;
mod host_routes;
mod ingress;
mod links;
mod mtu;
mod names;
mod plan;
mod pools;
mod quota;
pub(super) mod router;
mod rules;
mod session;
mod tunnel;

use std::fmt::Write as _;
use std::net::Ipv4Addr;

pub use self::daemon::daemon_main;
pub use self::filter::{AllowList, Filter, Grant, PortRange};
pub use self::floating::{AddressProbe, probe_address};
pub use self::host_routes::site_networks;
pub use self::ingress::check_certificate;
pub use self::links::{Probe, parse_probe};
pub use self::names::{Names as Resolver, Reply as DnsReply};
pub use self::plan::{
    Config, FixedRange, Floating, FloatingStatus, HttpRoute, Ingress, Link, Peer, Plan, Readiness,
    Replica, Selection, Service, ServicePort, Status,
};
pub(crate) use self::session::{Session, UPLINK_TASK};
pub use self::tunnel::public_key;

/// The router and name server, as every container sees it.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);

/// Docker's name server, which the configurations of proxies name.
const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The suffix of fully qualified service names, as in Kubernetes.
pub const DOMAIN: &str = "svc.cluster.local";

/// A resolv.conf that asks `server` first. Its other name servers stay only as a `fallback`.
pub fn resolv_conf(text: &str, server: Ipv4Addr, fallback: bool) -> String {
    let is_kept = |line: &&str| fallback || !line.trim_start().starts_with("nameserver");
    let mut all = format!("nameserver {server}\n");
    // `db` must be tried before `db.SEARCH`, which may wait for a link that is down. Docker's
    // `ndots:0` does that, but makes musl ignore the search list.
    let (comes_first, mut searches) = (!fallback && !text.contains("ndots:"), false);
    for line in text.lines().filter(is_kept) {
        let _ = match line.trim().split_once(char::is_whitespace) {
            Some(("search" | "domain", domains)) if comes_first && domains.trim() != "." => {
                searches = true;
                writeln!(all, "search {DOMAIN} {domains}")
            }
            _ => writeln!(all, "{line}"),
        };
    }
    if comes_first && !searches {
        all.push_str("options ndots:0\n");
    }
    all
}
