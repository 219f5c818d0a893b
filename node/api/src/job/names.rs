//! The words of `run` for what a container finds when it looks up names: Docker's, with
//! Docker's meaning.

use std::net::IpAddr;

use gossip_core::names::{HostSpec, NamesSpec};

use super::options::{options, parsed};

/// Docker's word for the node, as whoever runs there sees it.
const NODE: &str = "host-gateway";

options! {
    /// Names and resolvers of a container.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct NamesOptions {
        /// Add an /etc/hosts entry: db:10.0.0.7, or node:host-gateway for the node
        add_host: Vec<HostSpec> = host,
        /// Use this DNS server instead of the node's
        dns: Vec<IpAddr> = parsed,
        /// Use this DNS search domain instead of the node's; . for none
        dns_search: Vec<String> = parsed,
        /// Use this resolver option instead of the node's, such as ndots:2
        dns_option: Vec<String> = parsed,
    }
}

impl NamesOptions {
    /// What a job says of it.
    pub fn spec(self) -> NamesSpec {
        NamesSpec {
            hosts: self.add_host,
            servers: self.dns,
            search: self.dns_search,
            options: self.dns_option,
        }
    }
}

/// `NAME:IP`, or `NAME=IP`, which is easier to read with the colons of IPv6.
pub fn host(text: &str) -> Result<HostSpec, String> {
    let bad = || format!("{text:?} is not a host; use a value such as db:10.0.0.7 or node:{NODE}");
    let (name, address) = text.split_once('=').or_else(|| text.split_once(':')).ok_or_else(bad)?;
    let plain = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let address = match plain.unwrap_or(address) {
        NODE => None,
        address => Some(address.parse().map_err(|_no_address| bad())?),
    };
    Ok(HostSpec { name: name.to_owned(), address })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read_as_docker_reads_them() {
        let of = |address: Option<&str>| {
            let address = address.map(|address| address.parse().expect("an address"));
            Ok(HostSpec { name: "db".to_owned(), address })
        };
        assert_eq!(host("db:10.0.0.7"), of(Some("10.0.0.7")));
        assert_eq!(host("db=10.0.0.7"), of(Some("10.0.0.7")));
        for six in ["db:::1", "db:[::1]", "db=::1"] {
            assert_eq!(host(six), of(Some("::1")));
        }
        assert_eq!(host("db:host-gateway"), of(None));
        for bad in ["db", "db:", "db:x", "db:1.2.3", "10.0.0.7"] {
            assert!(host(bad).is_err(), "{bad}");
        }
    }
}
