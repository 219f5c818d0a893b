//! The values of `--publish` and `--expose`, in Docker's short and Swarm's long syntax.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use gossip_core::container::{IngressPort, PortSpec};

/// What one `-p` publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ports {
    /// On the node of each replica: the first of a range, and its length.
    Node(PortSpec, usize),
    /// Also through the nodes that run no replica.
    Ingress(IngressPort),
}

impl Ports {
    pub fn on_node(&self) -> impl Iterator<Item = PortSpec> {
        let range = match self {
            Self::Node(first, length) => Some((first, *length)),
            Self::Ingress(_) => None,
        };
        range.into_iter().flat_map(|(first, length)| {
            (0..=u16::MAX).take(length).map(move |offset| PortSpec {
                host: if first.host == 0 { 0 } else { first.host + offset },
                container: first.container + offset,
                ..*first
            })
        })
    }

    pub fn ingress(&self) -> Option<IngressPort> {
        match self {
            Self::Node(..) => None,
            Self::Ingress(port) => Some(*port),
        }
    }
}

/// `published=8080,target=80[,protocol=udp][,mode=ingress|host]`.
fn long_syntax(text: &str) -> Result<Ports, String> {
    let (mut published, mut target, mut udp, mut is_ingress) = (None, None, false, true);
    for part in text.split(',') {
        let port = |text: &str| {
            let port = text.parse::<u16>().ok().filter(|it| *it > 0);
            port.map(Some).ok_or_else(|| format!("{part:?} is not a port from 1 to 65535"))
        };
        match part.split_once('=') {
            Some(("published", value)) => published = port(value)?,
            Some(("target", value)) => target = port(value)?,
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
    match (published, target.ok_or("it needs target=PORT")?, is_ingress) {
        (Some(published), target, true) => {
            Ok(Ports::Ingress(IngressPort { published, target, udp }))
        }
        (None, _, true) => Err("an ingress port needs published=PORT".to_owned()),
        (host, container, false) => {
            Ok(Ports::Node(PortSpec { host_ip: None, host: host.unwrap_or(0), container, udp }, 1))
        }
    }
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
    let from =
        |host| Ports::Node(PortSpec { host_ip, host, container: *inner.start(), udp }, inner.len());
    if matches!(host, "" | "0") {
        return Ok(from(0));
    }
    let outer = range(host).ok_or_else(bad)?;
    if outer.len() != inner.len() {
        return Err(format!("{text:?} has {} ports for {}", outer.len(), inner.len()));
    }
    Ok(from(*outer.start()))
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
            ("82-83:80-81", vec![port(None, 82, 80, false), port(None, 83, 81, false)]),
        ] {
            assert_eq!(ports(text).map(|ports| ports.on_node().collect()), Ok(led), "{text}");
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
