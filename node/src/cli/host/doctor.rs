//! `doctor`: what this host can and cannot enforce, each with its fix.
//!
//! The runtime examines the machine; here is added what is the cluster's: the
//! ports, and the agent if one answers. It works without one.
//!
//! Must never: change the host, or say more of an agent than its status does.

mod peers;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use runtime::Protocol;
use runtime::doctor::{Finding, Host, State, Trials, diagnose, worst};
use runtime::gpu::Gpus;
use runtime::net::{InputRules, PortAccess};
use serde_json::json;
use starling_api::types::Status;

use crate::cli::block_on;
use crate::cli::errors::{FAILED, Failed};
use crate::cli::host::paths::Places;
use crate::cli::host::settings;
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::door::Door;

/// The members' port where `--listen` names none, and the operators' above it.
const MEMBERS: u16 = 7827;

/// `starling doctor`.
pub(crate) fn run(places: &Places, out: Output) -> Result<u8, Failed> {
    // First: it forks, and asking an agent may begin threads.
    let trials = Trials::run(&places.data);
    let status = ask(places)?;
    let host = Host::probe(&places.data, status.as_ref().map(|status| status.pid), trials);
    let mut findings = diagnose(&host);
    let gpus = Gpus::find(&settings::descriptions(places)?);
    findings.extend(runtime::gpu::findings(&gpus, host.ground.uid));
    findings.extend(storage().into_iter().filter(|_| host.ground.uid == 0));
    findings.extend(with_firewall(ports(status.as_ref(), &free), &sockets(status.as_ref())));
    findings.extend(agent(status.as_ref(), places, &findings));
    report(findings, out)
}

/// `starling doctor --peers`.
pub(crate) fn run_on_peers(places: &Places, out: Output) -> Result<u8, Failed> {
    report(block_on(peers::findings(&Door::Unix(places.socket_to_ask().to_owned())))?, out)
}

/// What replicated volumes and backups need.
fn storage() -> [Finding; 2] {
    let replication = match mirror::mounts::obstacle() {
        None => Finding::ok("replication", "FUSE, loop devices and e2fsprogs are available"),
        Some(obstacle) => {
            let (what, fix) = obstacle.split_once("; ").unwrap_or((&obstacle, "run it as root"));
            Finding::warn(
                "replication",
                format!("this host can hold no replicated volume: {what}"),
                fix,
            )
        }
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let backups =
        match std::env::split_paths(&path).any(|directory| directory.join("restic").is_file()) {
            true => "restic is installed",
            false => "restic is not installed; install it before `starling backup configure`",
        };
    [replication, Finding::ok("backups", backups)]
}

fn report(findings: Vec<Finding>, out: Output) -> Result<u8, Failed> {
    let state = worst(&findings);
    match out.format {
        Format::Json => {
            let document = json!({ "state": state, "findings": findings });
            out.json(document.to_string().as_bytes())?;
        }
        Format::Quiet => {
            let troubled = findings.iter().filter(|finding| finding.state != State::Ok);
            troubled.map(|finding| finding.name).try_for_each(|name| out.line(name))?;
        }
        Format::Human => {
            for line in text(&findings) {
                out.line(&line)?;
            }
            out.note(&summary(&findings));
        }
    }
    Ok(if state == State::Fail { FAILED } else { 0 })
}

/// The agent's status; none if there is no agent to ask.
fn ask(places: &Places) -> Result<Option<Status>, Failed> {
    let mut client = Client::new(Door::Unix(places.socket_to_ask().to_owned()));
    // Whatever is wrong with an agent does not make the host another.
    block_on(async { Ok(client.get("/v1/status").await.and_then(|answer| answer.parse()).ok()) })
}

/// One line each; below it the fix, unless it is the one above.
fn text(findings: &[Finding]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut last = None;
    for finding in findings {
        let word = match finding.state {
            State::Ok => "ok",
            State::Warn => "warn",
            State::Fail => "FAIL",
        };
        lines.push(format!("{word:<5} {:<17} {}", finding.name, finding.what));
        if let Some(fix) = &finding.fix {
            if last != Some(fix) {
                lines.push(format!("       fix: {fix}"));
            }
            last = Some(fix);
        }
    }
    lines
}

fn summary(findings: &[Finding]) -> String {
    let count = |state| findings.iter().filter(|finding| finding.state == state).count();
    match (count(State::Fail), count(State::Warn)) {
        (0, 0) => "no problems found".to_owned(),
        (0, warnings) => format!("{warnings} of {} checks have warnings", findings.len()),
        (failures, warnings) => {
            format!("{failures} of {} checks failed, {warnings} with warnings", findings.len())
        }
    }
}

/// Whether a port can be had: `udp` or `tcp`, and its number.
type Port<'a> = &'a dyn Fn(&str, u16) -> io::Result<()>;

fn free(protocol: &str, port: u16) -> io::Result<()> {
    let address = (Ipv4Addr::UNSPECIFIED, port);
    match protocol {
        "udp" => UdpSocket::bind(address).map(drop),
        _ => TcpListener::bind(address).map(drop),
    }
}

fn ports(status: Option<&Status>, free: Port<'_>) -> Vec<Finding> {
    const NAME: &str = "ports";
    if let Some(status) = status {
        // The agent's own word; whether others hear it there only they can say.
        let listens = status.addresses.iter().chain(&status.operator_addresses);
        let listens: Vec<_> = listens.map(String::as_str).collect();
        return vec![Finding::ok(NAME, format!("the agent listens at {}", listens.join(" ")))];
    }
    let wanted = [("udp", MEMBERS), ("tcp", MEMBERS), ("udp", MEMBERS + 1)];
    let found: Vec<_> = wanted
        .into_iter()
        .filter_map(|(protocol, port)| {
            let error = free(protocol, port).err()?;
            let flag = if protocol == "udp" { "-lunp" } else { "-ltnp" };
            let what = match error.kind() {
                ErrorKind::AddrInUse => {
                    format!("{protocol} port {port} is taken by another program")
                }
                _ => format!("cannot bind {protocol} port {port}: {error}"),
            };
            let fix = format!(
                "starling up --listen 0.0.0.0:{}   or free it: ss {flag} 'sport = :{port}' \
                 shows the process",
                MEMBERS + 10
            );
            Some(Finding::fail(NAME, what, fix))
        })
        .collect();
    if found.is_empty() {
        let what = format!("{MEMBERS} (udp, tcp) and {} (udp) are free", MEMBERS + 1);
        return vec![Finding::ok(NAME, what)];
    }
    found
}

/// The socket in a member's multiaddress.
fn socket_of(address: &str) -> Option<(Protocol, SocketAddr)> {
    let mut parts = address.split('/').skip(2);
    let (ip, protocol, port) = (parts.next()?, parts.next()?, parts.next()?);
    let protocol = if protocol == "tcp" { Protocol::Tcp } else { Protocol::Udp };
    Some((protocol, SocketAddr::new(ip.parse().ok()?, port.parse().ok()?)))
}

/// The sockets that other hosts must reach: the agent's, or the default ones.
fn sockets(status: Option<&Status>) -> Vec<(Protocol, SocketAddr)> {
    let Some(status) = status else {
        let any = |port: u16| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        let (members, operators) = (any(MEMBERS), any(MEMBERS + 1));
        return vec![
            (Protocol::Tcp, members),
            (Protocol::Udp, members),
            (Protocol::Udp, operators),
        ];
    };
    let members = status.addresses.iter().filter_map(|address| socket_of(address));
    let operators = status.operator_addresses.iter().filter_map(|it| it.parse::<SocketAddr>().ok());
    let all = members.chain(operators.map(|socket| (Protocol::Udp, socket)));
    all.filter(|(_, socket)| !socket.ip().is_loopback()).collect()
}

/// Adds what the host's firewall does with the sockets to the findings about ports.
fn with_firewall(mut found: Vec<Finding>, sockets: &[(Protocol, SocketAddr)]) -> Vec<Finding> {
    if sockets.is_empty() {
        return found;
    }
    let (mut blocked, mut notes) = (BTreeSet::new(), BTreeSet::new());
    match InputRules::read() {
        Ok(rules) => {
            for &(protocol, socket) in sockets {
                let port = format!("{}/{protocol}", socket.port());
                match rules.access(protocol, socket) {
                    PortAccess::Open => {}
                    PortAccess::Restricted { chain } => {
                        notes
                            .insert(format!("{chain} denies {port} except where a rule allows it"));
                    }
                    PortAccess::Blocked { chain, fix } => {
                        blocked.insert((fix, format!("the firewall chain {chain} blocks {port}")));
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
    if !blocked.is_empty() {
        found.retain(|finding| finding.state != State::Ok);
    }
    found.extend(blocked.into_iter().map(|(fix, what)| Finding::warn("ports", what, fix)));
    if let Some(last) = found.last_mut() {
        last.what.extend(notes.iter().flat_map(|note| ["; ", note.as_str()]));
    }
    found
}

/// What the agent says of itself, as far as nothing above says it already.
fn agent(status: Option<&Status>, places: &Places, said: &[Finding]) -> Vec<Finding> {
    const NAME: &str = "agent";
    let Some(status) = status else {
        let what = format!("no agent responds at {}", places.socket_to_ask().display());
        return vec![Finding::ok(NAME, what)];
    };
    let runs =
        format!("{} runs as process {}, version {}", status.name, status.pid, status.version);
    let mut found = vec![Finding::ok(NAME, runs)];
    let news =
        status.warnings.iter().filter(|news| said.iter().all(|told| !news.starts_with(&told.what)));
    found.extend(news.map(|news| {
        if let Some((what, fix)) = news.split_once("; fix: ") {
            return Finding::warn(NAME, what, fix);
        }
        let what = format!("the running agent reports: {news}");
        let fix =
            "see `starling status`; after a change of the host, run `starling down && starling up`";
        Finding::warn(NAME, what, fix)
    }));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_finding_is_a_line_and_a_fix_is_said_once_in_a_row() {
        let findings = [
            Finding::ok("kernel", "Linux 6.1"),
            Finding::warn("cpu limit", "not limited", "sudo starling up"),
            Finding::warn("memory limit", "not limited", "sudo starling up"),
            Finding::fail("clock", "behind", "date -s"),
        ];
        assert_eq!(
            text(&findings),
            [
                "ok    kernel            Linux 6.1",
                "warn  cpu limit         not limited",
                "       fix: sudo starling up",
                "warn  memory limit      not limited",
                "FAIL  clock             behind",
                "       fix: date -s",
            ]
        );
        assert_eq!(summary(&findings), "1 of 4 checks failed, 2 with warnings");
        assert_eq!(summary(&findings[..1]), "no problems found");
    }

    #[test]
    fn a_taken_port_fails_with_another_to_take() {
        assert_eq!(
            ports(None, &|_, _| Ok(())),
            [Finding::ok("ports", "7827 (udp, tcp) and 7828 (udp) are free")]
        );
        let taken = |protocol: &str, port| match (protocol, port) {
            ("tcp", MEMBERS) => Err(io::Error::from(ErrorKind::AddrInUse)),
            _ => Ok(()),
        };
        let found = ports(None, &taken);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].state, State::Fail);
        assert_eq!(found[0].what, "tcp port 7827 is taken by another program");
        let fix = found[0].fix.as_deref().expect("a fix");
        assert!(fix.starts_with("starling up --listen 0.0.0.0:7837   "), "{fix}");
    }
}
