//! Reports whether the host's firewall lets other hosts reach a port. Never opens one.

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::InetHookNumber;

use super::ruleset::BaseChain;
use super::trace::{Packet, Path, dropped};
use super::{legacy, read};
use crate::container::Protocol;
use crate::net::plan::Family;

/// What the firewall does with new connections to a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortAccess {
    /// Accepted by default.
    Open,
    /// Denied by default, but a rule may accept some, for example by source address.
    Restricted {
        /// The chain that denies them.
        chain: String,
    },
    /// Denied.
    Blocked {
        /// The chain that denies them.
        chain: String,
        /// The command that opens the port.
        fix: String,
        /// Whether that is a command of ufw or firewalld, whose effect outlasts a reboot.
        is_permanent: bool,
    },
}

/// A snapshot of the rules for incoming connections.
#[derive(Debug)]
pub struct InputRules {
    chains: Vec<BaseChain>,
}

impl InputRules {
    /// Reads the rules of the calling thread's network namespace.
    ///
    /// # Errors
    /// If the caller lacks `CAP_NET_ADMIN` or the kernel has no nf_tables.
    pub fn read() -> Result<Self, String> {
        Ok(Self { chains: read(InetHookNumber::LocalIn)?.1 })
    }

    /// Whether iptables-legacy may filter input too. Its rules are not evaluated.
    pub fn has_legacy_rules() -> bool {
        Family::ALL.into_iter().any(|family| match legacy::Chain::read(family, "INPUT") {
            Ok(chain) => chain.is_some_and(|chain| !chain.accepts_everything()),
            Err(_) => true,
        })
    }

    /// Evaluates the rules for the port and IP version of a socket.
    pub fn access(&self, protocol: Protocol, socket: std::net::SocketAddr) -> PortAccess {
        let family = if socket.is_ipv4() { Family::V4 } else { Family::V6 };
        let packet = Packet { family, path: Path::Input, protocol, port: socket.port() };
        let mut access = PortAccess::Open;
        for base in &self.chains {
            let Some(verdict) = dropped(base, packet) else { continue };
            let chain = base.path();
            if !verdict.has_exceptions {
                let is_permanent = base.is_firewalld() || base.is_ufw();
                return PortAccess::Blocked {
                    chain,
                    fix: fix(base, protocol, socket.port()),
                    is_permanent,
                };
            }
            access = PortAccess::Restricted { chain };
        }
        access
    }
}

fn fix(base: &BaseChain, protocol: Protocol, port: u16) -> String {
    if base.is_firewalld() {
        let add = format!("firewall-cmd --add-port={port}/{protocol}");
        return format!("{add} && {add} --permanent");
    }
    if base.is_ufw() {
        return format!("ufw allow {port}/{protocol}");
    }
    let program = match (base.family, base.table.as_str(), base.name.as_str()) {
        (NetfilterProtoFamily::IPv4, "filter", "INPUT") => "iptables",
        (NetfilterProtoFamily::IPv6, "filter", "INPUT") => "ip6tables",
        _ => return format!("nft insert rule {} {protocol} dport {port} accept", base.path()),
    };
    format!("{program} -I INPUT -p {protocol} --dport {port} -j ACCEPT")
}
