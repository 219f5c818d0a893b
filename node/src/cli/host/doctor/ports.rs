//! Checks that the agent's ports are free, and what this host's firewall does with them.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use runtime::Protocol;
use runtime::doctor::{Finding, State};
use runtime::net::{InputRules, PortAccess};
use serde::{Deserialize, Serialize};
use starling_api::types::Status;

use crate::cli::host::paths::Places;
use crate::cli::host::settings::Settings;

pub(crate) const NAME: &str = "ports";
/// The members' port where `--listen` names none.
const MEMBERS: u16 = 7827;

/// Who must reach a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Audience {
    Members,
    /// The tunnel and the mirror of other members.
    Daemons,
    Operators,
    Clients,
}

/// A port that this host's firewall blocks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClosedPort {
    /// Such as `7827/tcp`.
    pub(crate) port: String,
    pub(crate) audience: Audience,
    pub(crate) chain: String,
    /// The command that opens it.
    pub(crate) fix: String,
    /// Whether ufw or firewalld manages the rule.
    pub(crate) is_permanent: bool,
}

pub(super) type Socket = (Audience, Protocol, SocketAddr);

/// The socket in a member's multiaddress.
pub(super) fn socket_of(address: &str) -> Option<(Protocol, SocketAddr)> {
    let mut parts = address.split('/').skip(2);
    let (ip, protocol, port) = (parts.next()?, parts.next()?, parts.next()?);
    let protocol = if protocol == "tcp" { Protocol::Tcp } else { Protocol::Udp };
    Some((protocol, SocketAddr::new(ip.parse().ok()?, port.parse().ok()?)))
}

fn above(member: SocketAddr, offset: u16) -> SocketAddr {
    SocketAddr::new(member.ip(), member.port().saturating_add(offset))
}

/// Those of the running agent, or else of one that starts with these settings.
fn sockets(status: Option<&Status>, settings: &Settings) -> Vec<Socket> {
    let (members, operators): (Vec<_>, Vec<_>) = match status {
        Some(status) => {
            let direct = status.addresses.iter().filter(|own| !own.contains("p2p-circuit"));
            let members = direct.filter_map(|own| Some(socket_of(own)?.1));
            (
                members.collect(),
                status.operator_addresses.iter().flat_map(|own| own.parse()).collect(),
            )
        }
        None => {
            let first =
                settings.listen.first().copied().unwrap_or((Ipv4Addr::UNSPECIFIED, MEMBERS).into());
            let operators = settings.operator_listen.unwrap_or(above(first, 1));
            (Vec::from_iter(Some(first).filter(|own| own.port() != 0)), vec![operators])
        }
    };
    let of_member = |member| {
        [
            (Audience::Members, Protocol::Udp, member),
            (Audience::Members, Protocol::Tcp, member),
            (Audience::Daemons, Protocol::Udp, above(member, 2)),
            (Audience::Daemons, Protocol::Tcp, above(member, 3)),
        ]
    };
    let operators = operators.into_iter().filter(|_| !members.is_empty());
    let operators = operators.map(|socket| (Audience::Operators, Protocol::Udp, socket));
    members.iter().copied().flat_map(of_member).chain(operators).collect()
}

fn bind(protocol: Protocol, socket: SocketAddr) -> io::Result<()> {
    match protocol {
        Protocol::Udp => UdpSocket::bind(socket).map(drop),
        Protocol::Tcp => TcpListener::bind(socket).map(drop),
    }
}

fn taken(
    sockets: &[Socket],
    bind: impl Fn(Protocol, SocketAddr) -> io::Result<()>,
) -> Vec<Finding> {
    let finding = |&(_, protocol, socket): &Socket| {
        let (error, port) = (bind(protocol, socket).err()?, socket.port());
        let flag = if protocol == Protocol::Udp { "-lunp" } else { "-ltnp" };
        let what = match error.kind() {
            ErrorKind::AddrInUse => format!("{protocol} port {port} is taken by another program"),
            _ => format!("cannot bind {protocol} port {port}: {error}"),
        };
        let other = MEMBERS + 10;
        let fix = format!(
            "starling up --listen 0.0.0.0:{other}   or free it: ss {flag} 'sport = :{port}' shows the process"
        );
        Some(Finding::fail(NAME, what, fix))
    };
    let mut all = Vec::from_iter(sockets.iter().filter_map(finding));
    if all.is_empty() {
        let ports =
            sockets.iter().map(|(_, protocol, socket)| format!("{}/{protocol}", socket.port()));
        let ports = Vec::from_iter(BTreeSet::from_iter(ports)).join(", ");
        all.push(Finding::ok(NAME, format!("the agent's ports are free: {ports}")));
    }
    all
}

/// `planned` are listeners that it will have.
pub(super) fn check(
    status: Option<&Status>,
    settings: &Settings,
    planned: &[SocketAddr],
    places: &Places,
) -> (Vec<Finding>, Vec<ClosedPort>) {
    let mut sockets = sockets(status, settings);
    let mut found = match status {
        // Only other hosts can tell whether they reach it there.
        Some(status) => {
            let all = [&status.addresses[..], &status.operator_addresses].concat();
            vec![Finding::ok(NAME, format!("the agent listens at {}", all.join(" ")))]
        }
        None => {
            // A member's daemons outlive its agent.
            let own =
                sockets.iter().filter(|(to, ..)| *to != Audience::Daemons || !places.is_member());
            taken(&Vec::from_iter(own.copied()), bind)
        }
    };
    let mut listeners =
        Vec::from_iter(status.iter().flat_map(|own| own.listeners.values()).copied());
    for socket in planned.iter().filter(|own| !listeners.contains(own)).collect::<Vec<_>>() {
        match bind(Protocol::Tcp, *socket) {
            Ok(()) => listeners.push(*socket),
            // Opening it in the firewall would expose another program.
            Err(error) => found.push(Finding::warn(
                "listeners",
                format!("cannot listen on {socket}: {error}"),
                "free the port, or give this node another address for that listener",
            )),
        }
    }
    sockets.extend(listeners.into_iter().map(|socket| (Audience::Clients, Protocol::Tcp, socket)));
    sockets.retain(|(.., socket)| !socket.ip().is_loopback());
    with_firewall(found, &sockets)
}

/// Adds what the host's firewall does with the sockets to the findings about ports.
pub(super) fn with_firewall(
    mut found: Vec<Finding>,
    sockets: &[Socket],
) -> (Vec<Finding>, Vec<ClosedPort>) {
    if sockets.is_empty() {
        return (found, Vec::new());
    }
    let (mut closed, mut notes) = (BTreeSet::new(), BTreeSet::new());
    match InputRules::read() {
        Ok(rules) => {
            for &(audience, protocol, socket) in sockets {
                let port = format!("{}/{protocol}", socket.port());
                match rules.access(protocol, socket) {
                    PortAccess::Open => {}
                    PortAccess::Restricted { chain } => {
                        notes
                            .insert(format!("{chain} denies {port} except where a rule allows it"));
                    }
                    PortAccess::Blocked { chain, fix, is_permanent } => {
                        closed.insert(ClosedPort { port, audience, chain, fix, is_permanent });
                    }
                }
            }
        }
        Err(error) => {
            notes.insert(format!("firewall not checked, which needs root and nf_tables ({error})"));
        }
    }
    if InputRules::has_legacy_rules() {
        notes.insert("the rules of iptables-legacy were not checked".to_owned());
    }
    if !closed.is_empty() {
        found.retain(|finding| finding.state != State::Ok);
    }
    found.extend(closed.iter().map(|ClosedPort { port, chain, fix, .. }| {
        Finding::warn(NAME, format!("the firewall chain {chain} blocks {port}"), fix.clone())
    }));
    if let Some(last) = found.last_mut() {
        last.what.extend(notes.iter().flat_map(|note| ["; ", note.as_str()]));
    }
    (found, closed.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_port_of_the_given_address_is_tried() {
        let settings =
            Settings { listen: vec![(Ipv4Addr::UNSPECIFIED, 9000).into()], ..Settings::default() };
        let sockets = sockets(None, &settings);
        let states = |protocol, port| {
            let bind = |own, socket: SocketAddr| match (own, socket.port()) == (protocol, port) {
                true => Err(ErrorKind::AddrInUse.into()),
                false => Ok(()),
            };
            Vec::from_iter(taken(&sockets, bind).into_iter().map(|finding| finding.state))
        };
        let (tcp, udp) = (Protocol::Tcp, Protocol::Udp);
        for (protocol, port) in [(tcp, 9000), (udp, 9000), (udp, 9001), (udp, 9002), (tcp, 9003)] {
            assert_eq!(states(protocol, port), [State::Fail], "{port}/{protocol}");
        }
        assert_eq!(states(tcp, MEMBERS), [State::Ok]);
    }
}
