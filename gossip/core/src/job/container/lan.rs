//! Macvlan networks, which put containers on the LAN of their node.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The longest name of a Linux interface.
const INTERFACE_BYTES_MAX: usize = 15;

/// The settings of a macvlan network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lan {
    /// The interface of a node that has no address in the subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// Where containers without a fixed address get theirs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<Ipv4Net>,
    /// No container gets these.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reserved: BTreeSet<Ipv4Addr>,
}

/// A container's place on a LAN. The node that accepts its job sets it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LanEndpoint {
    pub parent: Option<String>,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    pub address: Ipv4Addr,
    pub mac: MacAddress,
}

impl Lan {
    pub fn check(&self) -> Result<(), String> {
        let Self { parent, subnet, gateway, range, reserved } = self;
        let is_name = |name: &String| {
            (1..=INTERFACE_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
        };
        if !parent.iter().all(is_name) {
            return Err("the parent is the name of an interface, such as eth0".to_owned());
        }
        if range.is_some_and(|range| !subnet.contains(&range)) {
            return Err(format!("the range of addresses must be in {subnet}"));
        }
        if reserved.len() > super::PARTS_MAX {
            return Err(format!("at most {} addresses can be reserved", super::PARTS_MAX));
        }
        match reserved.iter().chain([gateway]).find(|address| !subnet.contains(*address)) {
            Some(address) => Err(format!("{address} is not in {subnet}")),
            None => Ok(()),
        }
    }

    /// Whether a container may have this address.
    pub fn allows(&self, address: Ipv4Addr) -> bool {
        self.subnet.contains(&address)
            && ![self.subnet.network(), self.subnet.broadcast(), self.gateway].contains(&address)
            && !self.reserved.contains(&address)
    }

    /// The addresses for containers without a fixed one, lowest first.
    pub fn pool(&self) -> impl Iterator<Item = Ipv4Addr> {
        let range = self.range.unwrap_or(self.subnet);
        (range.network()..=range.broadcast()).filter(|address| self.allows(*address))
    }

    /// Without `mac`, the address decides it, so that neighbours' caches stay right after a move.
    pub fn endpoint(&self, address: Ipv4Addr, mac: Option<MacAddress>) -> LanEndpoint {
        let [a, b, c, d] = address.octets();
        let mac = mac.unwrap_or(MacAddress([0x02, 0x42, a, b, c, d]));
        let Self { subnet, gateway, .. } = *self;
        LanEndpoint { parent: self.parent.clone(), subnet, gateway, address, mac }
    }
}

/// A unicast Ethernet address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MacAddress([u8; 6]);

impl MacAddress {
    pub fn octets(self) -> [u8; 6] {
        self.0
    }
}

impl FromStr for MacAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let hex = data_encoding::HEXLOWER_PERMISSIVE;
        let octet = |part: &str| <[u8; 1]>::try_from(hex.decode(part.as_bytes()).ok()?).ok();
        let octets: Option<Vec<_>> = text.split([':', '-']).map(octet).collect();
        let octets = octets.and_then(|all| <[u8; 6]>::try_from(all.concat()).ok());
        octets.filter(|all| all[0] & 1 == 0 && *all != [0; 6]).map(Self).ok_or_else(|| {
            format!("{text:.40} is not a unicast MAC address such as 02:42:c0:a8:01:35")
        })
    }
}

impl TryFrom<String> for MacAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|octet| format!("{octet:02x}")).join(":"))
    }
}

impl From<MacAddress> for String {
    fn from(mac: MacAddress) -> Self {
        mac.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ContentHash;

    #[test]
    fn a_mac_address_reads_back_unless_it_is_multicast() {
        for seed in 0..500_u32 {
            let [a, b, c, d, e, f, ..] = *ContentHash::of(&seed.to_be_bytes()).as_bytes();
            let mac = MacAddress([a, b, c, d, e, f]);
            for text in [mac.to_string(), mac.to_string().to_uppercase().replace(':', "-")] {
                assert_eq!(text.parse().ok(), (a & 1 == 0).then_some(mac), "{text}");
                assert!(text[..seed as usize % text.len()].parse::<MacAddress>().is_err());
            }
        }
    }

    #[test]
    fn the_pool_leaves_out_what_the_lan_needs() -> Result<(), Box<dyn std::error::Error>> {
        let mut lan = Lan {
            parent: None,
            subnet: "10.0.0.0/29".parse()?,
            gateway: "10.0.0.1".parse()?,
            range: None,
            reserved: ["10.0.0.3".parse()?].into(),
        };
        let last_octets = |lan: &Lan| Vec::from_iter(lan.pool().map(|own| own.octets()[3]));
        assert_eq!(last_octets(&lan), [2, 4, 5, 6]);
        lan.range = Some("10.0.0.4/32".parse()?);
        assert_eq!(last_octets(&lan), [4]);
        Ok(())
    }
}
