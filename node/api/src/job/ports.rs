//! The values of `--publish` and `--expose`, in Docker's short and Swarm's long syntax.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use gossip_core::container::{IngressPort, PortSpec};

/// What one `-p` publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ports {
    /// On the node of each replica.
    Node(PortSpec),
    /// Also through the nodes that run no replica.
    Ingress(IngressPort),
}

impl Ports {
    /// The plain ports among these.
    pub fn on_node<'a>(all: impl IntoIterator<Item = &'a Self>) -> Vec<PortSpec> {
        PortSpec::compact(all.into_iter().filter_map(|ports| match ports {
            Self::Node(range) => Some(range.clone()),
            Self::Ingress(_) => None,
        }))
    }

    /// The ingress ports among these.
    pub fn ingress(all: &[Self]) -> Vec<IngressPort> {
        let ranges = all.iter().filter_map(|ports| match ports {
            Self::Node(_) => None,
            Self::Ingress(range) => Some(range.into()),
        });
        PortSpec::compact(ranges).into_iter().map(IngressPort::from).collect()
    }
}

/// `published=8080,target=80[,protocol=udp][,mode=ingress|host]`. Both may be ranges.
fn long_syntax(text: &str) -> Result<Ports, String> {
    let (mut published, mut target, mut udp, mut is_ingress) = (None, None, false, true);
    for part in text.split(',') {
        let ports = |text: &str| {
            range(text).map(Some).ok_or_else(|| format!("{part:?} is not a port from 1 to 65535"))
        };
        match part.split_once('=') {
            Some(("published", value)) => published = ports(value)?,
            Some(("target", value)) => target = ports(value)?,
            Some(("protocol", value @ ("tcp" | "udp"))) => udp = value == "udp",
            Some(("mode", value @ ("ingress" | "host"))) => is_ingress = value == "ingress",
            _ => {
                return Err(format!(
                    "{part:?} is not one of published=PORT, target=PORT, protocol=tcp|udp and \
                     mode=ingress|host"
                ));
            }
        }
    }
    let port = mapping(text, published, target.ok_or("it needs target=PORT")?, udp)?;
    match is_ingress {
        true if port.host == 0 => Err("an ingress port needs published=PORT".to_owned()),
        true => Ok(Ports::Ingress(port.into())),
        false => Ok(Ports::Node(port)),
    }
}

/// Without `outer`, the node chooses its ports.
fn mapping(
    text: &str,
    outer: Option<RangeInclusive<u16>>,
    inner: RangeInclusive<u16>,
    udp: bool,
) -> Result<PortSpec, String> {
    if let Some(outer) = outer.as_ref().filter(|outer| outer.len() != inner.len()) {
        return Err(format!("{text:?} has {} ports for {}", outer.len(), inner.len()));
    }
    let (host, container) = (outer.map_or(0, |outer| *outer.start()), *inner.start());
    Ok(PortSpec { host_ip: None, host, container, udp, count: inner.end() - container + 1 })
}

/// `8080:80`, `127.0.0.1:8080:80/udp`, `[::1]:8080:80`, `8000-8002:80-82`.
pub fn ports(text: &str) -> Result<Ports, String> {
    if text.contains('=') {
        return long_syntax(text);
    }
    let bad = || {
        format!(
            "{text:?} is not a port; use a value such as 8080:80, 127.0.0.1:8080:80/udp or \
             8000-8002:80-82"
        )
    };
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let udp = match protocol {
        "tcp" => false,
        "udp" => true,
        _ => return Err(bad()),
    };
    let (rest, container) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (ip, host) = match rest.rsplit_once(':') {
        None => (None, rest),
        Some((ip, host)) => (Some(ip), host),
    };
    let bare = |ip: &str| ip.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let host_ip = ip.map(bare).transpose().map_err(|_not_an_address| bad())?;
    let inner = range(container).ok_or_else(bad)?;
    let outer = if matches!(host, "" | "0") { None } else { Some(range(host).ok_or_else(bad)?) };
    Ok(Ports::Node(PortSpec { host_ip, ..mapping(text, outer, inner, udp)? }))
}

pub fn exposed(text: &str) -> Result<Ports, String> {
    if text.contains([':', '=']) {
        return Err("give only the container's port; -p maps a port of the node".to_owned());
    }
    ports(text)
}

/// `80`, or `80-82`.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (port(first)?, port(last)?);
    (first <= last).then_some(first..=last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_as_docker_reads_them() {
        let port = |ip: Option<&str>, host, container, udp| PortSpec {
            host_ip: ip.map(|ip| ip.parse().expect("an address")),
            host,
            container,
            udp,
            count: 1,
        };
        for (text, led) in [
            ("8080:80", vec![port(None, 8080, 80, false)]),
            ("127.0.0.1:53:53/udp", vec![port(Some("127.0.0.1"), 53, 53, true)]),
            ("target=80,mode=host", vec![port(None, 0, 80, false)]),
            ("80", vec![port(None, 0, 80, false)]),
            ("0:80", vec![port(None, 0, 80, false)]),
            ("80-81", vec![port(None, 0, 80, false), port(None, 0, 81, false)]),
            ("127.0.0.1::80/udp", vec![port(Some("127.0.0.1"), 0, 80, true)]),
            ("[::1]:53:53", vec![port(Some("::1"), 53, 53, false)]),
            (
                "published=82-83,target=80-81,mode=host",
                vec![port(None, 82, 80, false), port(None, 83, 81, false)],
            ),
            ("1-65535:1-65535/udp", vec![PortSpec { count: u16::MAX, ..port(None, 1, 1, true) }]),
            ("82-83:80-81", vec![port(None, 82, 80, false), port(None, 83, 81, false)]),
        ] {
            assert_eq!(ports(text).map(|ports| Ports::on_node([&ports])), Ok(led), "{text}");
        }
        for (text, why) in [
            ("8000-8002:80", "3 ports for 1"),
            ("82-81:80-81", "not a port"),
            ("", "not a port"),
            ("target=80", "published"),
            ("published=1,target=2,mode=x", "mode=x"),
            ("80:0", "not a port"),
            ("a:80", "not a port"),
            ("1:2:3", "not a port"),
            ("80/sctp", "not a port"),
            ("65536:80", "not a port"),
            ("1.2.3.4:80", "not a port"),
        ] {
            let told = ports(text).expect_err(text);
            assert!(told.contains(why), "{text}: {told}");
        }
    }
}
