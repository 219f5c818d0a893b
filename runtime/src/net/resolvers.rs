//! Finds name servers that a container on the bridge can reach.
//!
//! A resolver on the host's loopback is unreachable from there, so its upstream servers are
//! used. There is no fallback to a public resolver, which would leak internal names.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::files::{
    RESOLV_CONF, UPSTREAM_RESOLV_CONF, has_reachable_server, has_server, resolv_conf,
};
use crate::input::{self, Text};
use crate::names::Names;

/// Where systemd-resolved, NetworkManager and dnsmasq list their upstream servers.
const UPSTREAM_FILES: [&str; 3] =
    [UPSTREAM_RESOLV_CONF, "/run/NetworkManager/no-stub-resolv.conf", "/run/dnsmasq/resolv.conf"];
const DNSMASQ_CONF: &str = "/etc/dnsmasq.conf";
const DNSMASQ_DIR: &str = "/etc/dnsmasq.d";
const DNSMASQ_FILES_MAX: usize = 64;
/// A configuration of dnsmasq may list many blocked names.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The resolv.conf of a container on the bridge.
pub fn bridge_resolv_conf(names: &Names) -> String {
    let host = read(RESOLV_CONF);
    let upstream = if has_reachable_server(&host) { None } else { upstream(&host) };
    resolv_conf(&host, upstream.as_deref(), names)
}

/// The resolv.conf whose servers the cluster's name server asks. They may be on loopback.
pub(super) fn forwarded_resolv_conf() -> String {
    let host = read(RESOLV_CONF);
    if has_server(&host) { host } else { upstream(&host).unwrap_or_default() }
}

/// A warning if containers on the bridge get no name server by default.
pub fn resolver_warning() -> Option<String> {
    (!has_server(&forwarded_resolv_conf())).then(|| {
        format!(
            "containers on the bridge have no DNS: {RESOLV_CONF} lists no name server that they \
             can reach; fix: starling run --dns ADDRESS IMAGE"
        )
    })
}

fn upstream(host: &str) -> Option<String> {
    let mut texts = UPSTREAM_FILES.into_iter().map(read);
    texts.find(|text| has_reachable_server(text)).or_else(|| {
        let entries = fs::read_dir(DNSMASQ_DIR).into_iter().flatten().flatten();
        let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        files.retain(|path| path.extension().is_none_or(|extension| extension == "conf"));
        files.push(DNSMASQ_CONF.into());
        files.sort();
        let configs = files.iter().take(DNSMASQ_FILES_MAX).map(read);
        let servers: String =
            configs.map(|config| dnsmasq_servers(&config, |path| read(Path::new(path)))).collect();
        (!servers.is_empty()).then(|| format!("{host}\n{servers}"))
    })
}

/// The upstream servers of a dnsmasq configuration, as resolv.conf lines. Servers for one
/// domain or on another port are left out, because resolv.conf cannot express them.
/// `read_file` returns the contents of a file named by `resolv-file`.
pub fn dnsmasq_servers(config: &str, read_file: impl Fn(&str) -> String) -> String {
    let lines = config.lines().filter_map(|line| {
        let (key, value) = line.split_once('=')?;
        let value = value.split_whitespace().next()?;
        match key.trim() {
            "server" => {
                let address: IpAddr = value.strip_suffix("#53").unwrap_or(value).parse().ok()?;
                Some(format!("nameserver {address}\n"))
            }
            "resolv-file" => Some(read_file(value) + "\n"),
            _ => None,
        }
    });
    lines.collect()
}

/// A missing or unreadable file lists no servers.
fn read(path: impl AsRef<Path>) -> String {
    let bytes = input::read_file(path.as_ref(), FILE_BYTES_MAX).unwrap_or_default();
    Text::decode(&bytes).lossy().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_general_dnsmasq_servers_on_port_53_are_used() {
        let config = "#server=192.0.2.1\nserver=/corp/192.0.2.2\nserver=192.0.2.3#5353\nserver=\n\
                      server = 192.0.2.4 # office\nserver=2001:db8::1#53\nno-resolv\n";
        assert_eq!(
            dnsmasq_servers(config, |_| String::new()),
            "nameserver 192.0.2.4\nnameserver 2001:db8::1\n"
        );
    }
}
