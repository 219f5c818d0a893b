//! A router in front of a host, as in any home.
//!
//!     PREFIX-h3: eth0 192.168.3.2 ── lan 192.168.3.1 :PREFIX-h3-router: eth0 10.83.0.3 ── switch
//!
//! It lets in nothing but answers. The faults of the host's links befall the router's cable.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use super::Host;
use super::netns::{NetnsError, ip, within};
use crate::program::run_to_end;

const RULES: &str = "table ip router {
    chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }
    chain in { type filter hook input priority 0; iifname eth0 drop; }
}";

/// A host's address behind its router.
pub(super) fn inside(host: &Host) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, host.address.octets()[3], 2)
}

/// Makes the host's own namespace behind its router, if it has one.
pub(super) fn build(host: &Host) -> Result<(), NetnsError> {
    let (Some(router), Some(own)) = (&host.router, &host.namespace) else { return Ok(()) };
    let address = inside(host);
    let gateway = Ipv4Addr::from_bits(address.to_bits() - 1);
    ip(None, &format!("netns add {own}\n"))?;
    ip(None, &format!("link add lan netns {router} type veth peer name eth0 netns {own}\n"))?;
    ip(Some(router), &format!("addr add {gateway}/24 dev lan\nlink set lan up\n"))?;
    let up = "link set lo up\nlink set eth0 addrgenmode none\nlink set eth0 up";
    ip(
        Some(own),
        &format!("{up}\naddr add {address}/24 dev eth0\nroute add default via {gateway}\n"),
    )?;
    let route = || {
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        run_to_end(Command::new("nft").arg(RULES))
    };
    within(router, route)?.map_err(|source| NetnsError::Router { source })
}
