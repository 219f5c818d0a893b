//! `doctor`: what this host can and cannot enforce, each with its fix.
//!
//! The runtime examines the machine; here is added what is the cluster's: the
//! ports, and the agent if one answers. It works without one.
//!
//! Must never: change the host, or say more of an agent than its status does.

mod peers;
pub(crate) mod ports;

use std::net::SocketAddr;

use clap::Args;
use runtime::doctor::{Finding, Host, State, Trials, diagnose, worst};
use runtime::gpu::Gpus;
use serde_json::json;
use starling_agent::host::programs::{self, RESTIC_FIX};
use starling_api::types::Status;

use self::ports::ClosedPort;
use crate::cli::block_on;
use crate::cli::errors::{FAILED, Failed};
use crate::cli::host::paths::Places;
use crate::cli::host::settings::{self, Settings};
use crate::cli::host::up::{member_address, operator_address};
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::door::Door;

/// `node add` sets the hidden ones by their variables, which the program of any release accepts.
#[derive(Args, Clone, Debug)]
pub(crate) struct DoctorArgs {
    /// Instead, test the ports between this node and the other members
    #[arg(long)]
    peers: bool,
    #[arg(long, hide = true, env = "STARLING_LISTEN", value_delimiter = ',', value_parser = member_address)]
    listen: Vec<SocketAddr>,
    #[arg(long, hide = true, env = "STARLING_OPERATOR_LISTEN", value_parser = operator_address)]
    operator_listen: Option<SocketAddr>,
    #[arg(long, hide = true, env = "STARLING_PLANNED_LISTENERS", value_delimiter = ',')]
    planned_listeners: Vec<SocketAddr>,
}

/// `starling doctor`.
pub(crate) fn run(args: DoctorArgs, places: &Places, out: Output) -> Result<u8, Failed> {
    let DoctorArgs { peers, listen, operator_listen, planned_listeners } = args;
    if peers {
        let door = Door::Unix(places.socket_to_ask().to_owned());
        return report(block_on(peers::findings(&door))?, &[], out);
    }
    // First: it forks, and asking an agent may begin threads.
    let trials = Trials::run(&places.data);
    let status = ask(places)?;
    let host = Host::probe(&places.data, status.as_ref().map(|status| status.pid), trials);
    let mut findings = diagnose(&host);
    let gpus = Gpus::find(&settings::descriptions(places)?);
    findings.extend(runtime::gpu::findings(&gpus, host.ground.uid));
    if host.ground.uid == 0 {
        findings.extend([replication(), block_on(async { Ok(backups().await) })?]);
    }
    let given = Settings { listen, operator_listen, ..Settings::default() };
    let settings = given.or(Settings::load(&places.data).unwrap_or_default());
    let (found, closed) = ports::check(status.as_ref(), &settings, &planned_listeners, places);
    findings.extend(found);
    findings.extend(agent(status.as_ref(), places, &findings));
    report(findings, &closed, out)
}

fn replication() -> Finding {
    let Some(obstacle) = mirror::mounts::obstacle() else {
        return Finding::ok("replication", "FUSE, loop devices and e2fsprogs are available");
    };
    let (what, fix) = obstacle.split_once("; ").unwrap_or((&obstacle, "run it as root"));
    Finding::warn("replication", format!("this host can hold no replicated volume: {what}"), fix)
}

/// If the cluster has backups, its agent reports a missing restic.
async fn backups() -> Finding {
    const NAME: &str = "backups";
    if programs::find("restic").is_none() {
        return Finding::ok(
            NAME,
            "restic is not installed; install it before `starling backup configure`",
        );
    }
    match programs::restic_defect().await {
        Some(defect) => Finding::warn(NAME, format!("this host has {defect}"), RESTIC_FIX),
        None => Finding::ok(NAME, "restic is installed"),
    }
}

fn report(findings: Vec<Finding>, closed: &[ClosedPort], out: Output) -> Result<u8, Failed> {
    let state = worst(&findings);
    match out.format {
        Format::Json => {
            let document = json!({ "state": state, "findings": findings, "closed_ports": closed });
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
}
