//! Published ports, and ranges of them.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::PARTS_MAX;

/// Each of these needs a packet rule of its own.
const SHIFTED_MAX: usize = 1024;

/// Ports of the node that lead into a container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PortSpec {
    /// At this address of the node; at all where none is given.
    #[serde(default)]
    pub host_ip: Option<IpAddr>,
    /// The node's port; with 0 it chooses one of its pool `port`.
    pub host: u16,
    /// The container's port.
    pub container: u16,
    /// UDP instead of TCP.
    #[serde(default)]
    pub udp: bool,
    /// How many consecutive ports it covers.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub count: u16,
}

/// Ports that lead to a ready replica, also from the nodes that run none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressPort {
    pub published: u16,
    pub target: u16,
    #[serde(default)]
    pub udp: bool,
    /// How many consecutive ports it covers.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub count: u16,
}

fn one() -> u16 {
    1
}

fn is_one(count: &u16) -> bool {
    *count == 1
}

/// Consecutive ports of one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortSpan {
    pub first: u16,
    pub last: u16,
    pub udp: bool,
}

impl PortSpan {
    pub fn new(first: u16, count: u16, udp: bool) -> Self {
        Self { first, last: first.saturating_add(count.saturating_sub(1)), udp }
    }

    /// The lowest port that both have.
    pub fn first_shared(self, other: Self) -> Option<u16> {
        let first = self.first.max(other.first);
        (self.udp == other.udp && first <= self.last.min(other.last)).then_some(first)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.first_shared(other).is_some()
    }

    pub fn covers(self, other: Self) -> bool {
        self.udp == other.udp && self.first <= other.first && other.last <= self.last
    }
}

/// `80` or `80-82`, without the protocol.
impl fmt::Display for PortSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

impl From<&IngressPort> for PortSpec {
    fn from(&IngressPort { published, target, udp, count }: &IngressPort) -> Self {
        Self { host_ip: None, host: published, container: target, udp, count }
    }
}

impl From<PortSpec> for IngressPort {
    fn from(PortSpec { host, container, udp, count, host_ip: _ }: PortSpec) -> Self {
        Self { published: host, target: container, udp, count }
    }
}

impl IngressPort {
    pub fn host_span(&self) -> PortSpan {
        PortSpan::new(self.published, self.count, self.udp)
    }
}

impl PortSpec {
    pub fn host_span(&self) -> PortSpan {
        PortSpan::new(self.host, self.count, self.udp)
    }

    pub fn container_span(&self) -> PortSpan {
        PortSpan::new(self.container, self.count, self.udp)
    }

    /// The one address of the node at which other machines reach it, if it is limited to one.
    pub fn own_address(&self) -> Option<IpAddr> {
        self.host_ip.filter(|ip| !ip.is_loopback() && !ip.is_unspecified())
    }

    /// One entry for each of its ports.
    pub fn singles(&self) -> impl Iterator<Item = Self> + use<> {
        let first = self.clone();
        (0..self.count).map(move |offset| Self {
            host: if first.host == 0 { 0 } else { first.host.saturating_add(offset) },
            container: first.container.saturating_add(offset),
            count: 1,
            ..first
        })
    }

    /// Drops repeated ports, and joins consecutive ones if there are too many to list. A short list
    /// keeps its single ports, which the previous release can run.
    pub fn compact(ports: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut all = Vec::from_iter(ports);
        if all.iter().map(|port| usize::from(port.count)).sum::<usize>() <= PARTS_MAX {
            all = all.iter().flat_map(Self::singles).collect();
        }
        let key = |port: &Self| (port.host_span(), port.container);
        let is_wildcard = |port: &Self| port.host_ip.is_none_or(|ip| ip.is_unspecified());
        let mut wildcards = std::collections::BTreeMap::<_, Vec<_>>::new();
        for port in all.iter().filter(|port| is_wildcard(port) && port.host != 0) {
            wildcards.entry(key(port)).or_default().push(port.host_ip);
        }
        all.retain_mut(|port| {
            if !is_wildcard(port) || port.host == 0 {
                return true;
            }
            let Some(given) = wildcards.remove(&key(port)) else {
                return false;
            };
            // `0.0.0.0` beside `::` means all addresses.
            port.host_ip = port.host_ip.filter(|own| given.iter().all(|ip| *ip == Some(*own)));
            true
        });
        if all.len() > PARTS_MAX {
            all.sort_by_key(|port| (port.host_ip, port.udp, port.host));
            all.dedup_by(|next, run| {
                let follows = |first: u16, next| first.checked_add(run.count) == Some(next);
                let continues = (run.host_ip, run.udp) == (next.host_ip, next.udp)
                    && run.host != 0
                    && follows(run.host, next.host)
                    && follows(run.container, next.container);
                run.count = run.count.saturating_add(if continues { next.count } else { 0 });
                continues
            });
        }
        all
    }
}

pub(super) fn check_ranges(ports: impl Iterator<Item = PortSpec>) -> Result<(), String> {
    let mut shifted = 0;
    for PortSpec { host, container, count, .. } in ports.filter(|port| port.count != 1) {
        if host == 0 {
            return Err(format!(
                "the node chooses at most {PARTS_MAX} ports; give the range its ports there too"
            ));
        }
        if count == 0 || host.max(container).checked_add(count - 1).is_none() {
            return Err("a range needs ports from 1 to 65535 on both sides".to_owned());
        }
        shifted += if host == container { 0 } else { usize::from(count) };
    }
    if shifted > SHIFTED_MAX {
        return Err(format!(
            "ranges that change the port's number may have {SHIFTED_MAX} ports in all; use the same \
             numbers on the node and in the container"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(ip: &str, host: u16, container: u16, count: u16) -> PortSpec {
        PortSpec { host_ip: ip.parse().ok(), host, container, udp: false, count }
    }

    #[test]
    fn only_a_long_list_is_joined_into_ranges() {
        let short = PortSpec::compact([port("", 81, 81, 2), port("", 80, 80, 1)]);
        assert_eq!(short, [port("", 81, 81, 1), port("", 82, 82, 1), port("", 80, 80, 1)]);
        let singles = (60000..=u16::MAX).map(|number| port("", number, number, 1));
        let long = singles.chain([port("", 59999, 80, 1), port("", 50000, 50000, 9999)]);
        assert_eq!(
            PortSpec::compact(long),
            [port("", 50000, 50000, 9999), port("", 59999, 80, 1), port("", 60000, 60000, 5536)]
        );
        let repeated = vec![port("", 1, 1, u16::MAX); 100_000];
        assert_eq!(PortSpec::compact(repeated), [port("", 1, 1, u16::MAX)]);
    }

    #[test]
    fn a_port_on_both_wildcard_addresses_is_one_port() {
        let both = [port("0.0.0.0", 53, 53, 1), port("::", 53, 53, 1), port("10.0.0.1", 53, 53, 1)];
        assert_eq!(PortSpec::compact(both), [port("", 53, 53, 1), port("10.0.0.1", 53, 53, 1)]);
        let alone = [port("0.0.0.0", 53, 53, 1), port("::", 53, 54, 1)];
        assert_eq!(PortSpec::compact(alone.clone()), alone);
    }

    #[test]
    fn ranges_have_limits() {
        for (range, is_valid) in [
            (port("", 1, 1, u16::MAX), true),
            (port("", 2000, 4000, 1024), true),
            (port("", 2000, 4000, 1025), false),
            (port("", 65535, 1, 2), false),
            (port("", 0, 80, 2), false),
            (port("", 80, 80, 0), false),
        ] {
            assert_eq!(check_ranges([range.clone()].into_iter()).is_ok(), is_valid, "{range:?}");
        }
    }
}
