//! Checks a host, finds what it needs to become a full member, and makes those changes.
//!
//! Invariant: a check changes nothing but a temporary file, and reports all of a host's obstacles.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use runtime::doctor::State;
use serde::Deserialize;
use starling_api::types::Complaint;

use super::host::Host;
use super::packages::{self, Installation};
use crate::cli::host::doctor::ports::{self, Audience, ClosedPort};
use crate::cli::host::settings::Settings;
use crate::client::ssh::last_errors;

/// It is opened with the others, so that `cluster configure --http-listen` works later.
const HTTPS: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 7829);
const ACCEPT: &str = "fix that and repeat the command, or accept it with --ignore-checks";

/// What applies to all hosts.
pub(super) struct Policy {
    /// From the flags for the hosts.
    pub(super) settings: Settings,
    /// The cluster's, by protocol.
    pub(super) listeners: std::collections::BTreeMap<String, Option<SocketAddr>>,
    pub(super) is_founding: bool,
    pub(super) ignores_checks: bool,
    /// Whether it installs packages and opens ports.
    pub(super) prepares: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    installation: Option<Installation>,
    /// Commands of ufw or firewalld.
    openings: BTreeSet<String>,
    pub(super) advertise: Option<IpAddr>,
    /// The warnings of `doctor`. Packages may remove some.
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Report {
    findings: Vec<Finding>,
    /// The previous release has neither these nor `--advertise`.
    closed_ports: Option<Vec<ClosedPort>>,
}

#[derive(Deserialize)]
struct Finding {
    name: String,
    state: State,
    what: String,
    fix: Option<String>,
}

impl Report {
    fn texts(&self, state: State) -> Vec<String> {
        let is_listed = |own: &Finding| {
            state == State::Warn && own.name == ports::NAME && self.closed_ports.is_some()
        };
        let own = self.findings.iter().filter(|own| own.state == state && !is_listed(own));
        let text = |Finding { name, what, fix, .. }: &Finding| {
            format!("{name}: {what}; fix: {}", fix.as_deref().unwrap_or_default())
        };
        own.map(text).collect()
    }
}

impl Policy {
    /// The addresses of the listeners that a host will have.
    fn planned(&self) -> Vec<SocketAddr> {
        let own = &self.settings.tcp;
        let shared = self.listeners.iter().filter(|_| own.cluster_listeners != Some(false));
        let all = std::collections::BTreeMap::from_iter(shared.chain(&own.listeners));
        all.into_values().flatten().copied().collect()
    }

    /// Tells `doctor` the ports that the agent will have.
    fn exports(&self) -> String {
        let Settings { listen, operator_listen, tcp, .. } = &self.settings;
        let mut planned = self.planned();
        let may_follow =
            !tcp.listeners.contains_key("http") && tcp.cluster_listeners != Some(false);
        planned.extend((may_follow && !self.listeners.contains_key("http")).then_some(HTTPS));
        let all = [
            ("STARLING_LISTEN", listen.clone()),
            ("STARLING_OPERATOR_LISTEN", Vec::from_iter(*operator_listen)),
            ("STARLING_PLANNED_LISTENERS", planned),
        ];
        let set = all.into_iter().filter(|(_, addresses)| !addresses.is_empty()).map(
            |(name, addresses)| {
                let list = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",");
                format!("; export {name}={}", shell_words::quote(&list))
            },
        );
        String::from_iter([":".to_owned()].into_iter().chain(set))
    }

    /// Fails, or with `--ignore-checks` only warns.
    fn judge(&self, host: &Host, failed: Complaint) -> Result<(), Complaint> {
        if self.ignores_checks {
            failed.why.iter().for_each(|why| host.warn(why));
        }
        if self.ignores_checks || failed.why.is_empty() { Ok(()) } else { Err(failed.hint(ACCEPT)) }
    }

    /// Sets the host's plan.
    pub(super) async fn check(&self, host: &mut Host) -> Result<(), Complaint> {
        host.upload().await?;
        host.note("checking the host");
        let report: Report = host.doctor(&self.exports()).await?;
        let (opened, mut closed): (Vec<_>, Vec<_>) = report
            .closed_ports
            .iter()
            .flatten()
            .partition(|port| port.is_permanent && self.prepares);
        let is_unused = !self.planned().iter().any(|own| own.port() == HTTPS.port());
        closed.retain(|own| !(is_unused && own.port == format!("{}/tcp", HTTPS.port())));
        let is_needed = |port: &&ClosedPort| match port.audience {
            Audience::Members | Audience::Daemons => true,
            // Otherwise the context uses SSH.
            Audience::Operators => self.is_founding && host.shell.needs_password(),
            Audience::Clients => false,
        };
        let mut failed =
            Complaint::new("checks_failed", "the host has obstacles, and was not changed");
        let mut warnings = report.texts(State::Warn);
        failed.why = report.texts(State::Fail);
        if report.findings.iter().any(|own| own.name == ports::NAME && own.state == State::Fail) {
            failed.why.push("to use other ports, end this command with `-- --listen 0.0.0.0:PORT`, instead of running `starling up`".to_owned());
        }
        if !closed.is_empty() {
            let names = BTreeSet::from_iter(closed.iter().map(|own| own.port.as_str()));
            let fixes = BTreeSet::from_iter(closed.iter().map(|own| own.fix.as_str()));
            let text = format!(
                "its firewall blocks {}; fix: run this there, and add it to the saved rules: {}",
                Vec::from_iter(names).join(", "),
                Vec::from_iter(fixes).join("; ")
            );
            if closed.iter().any(is_needed) {
                failed.code =
                    if failed.why.is_empty() { "port_closed".to_owned() } else { failed.code };
                failed.why.push(text);
            } else {
                host.warn(&text);
            }
        }
        let installation = Installation::of(host.programs()).filter(|_| self.prepares);
        if installation.is_none() {
            warnings.extend(lacking(host.programs()));
        }
        let is_known = |ip: &IpAddr| {
            let mut addresses = host.status.iter().flat_map(|status| &status.addresses);
            addresses.any(|own| own.split('/').nth(2) == Some(&ip.to_string()))
        };
        let may_advertise = self.settings.advertise.is_none() && report.closed_ports.is_some();
        let advertise = host.mapped_address().await.filter(|ip| may_advertise && !is_known(ip));
        let openings = opened.iter().map(|own| own.fix.clone()).collect();
        host.plan = Plan { installation, openings, advertise, warnings };
        self.judge(host, failed)
    }

    /// Carries out the host's plan.
    pub(super) async fn prepare(&self, host: &mut Host) -> Result<(), Complaint> {
        let mut warnings = host.plan.warnings.clone();
        if let Some(Installation { manager, packages, script }) = &host.plan.installation {
            host.note(&format!("installing {}", packages.join(", ")));
            let mut ran = host.run(&format!("{script}; {}; true", packages::find_script())).await?;
            let found = String::from_utf8_lossy(&std::mem::take(&mut ran.stdout)).into_owned();
            warnings = host.doctor::<Report>(&self.exports()).await?.texts(State::Warn);
            // A host without internet is still of use, and `status` reports what the cluster lacks.
            warnings.extend(
                lacking(&found)
                    .map(|text| format!("{text}. {manager} printed:\n{}", last_errors(&ran))),
            );
        }
        warnings.iter().flat_map(|text| text.lines()).for_each(|line| host.warn(line));
        for command in &host.plan.openings {
            let ran = host.run(command).await?;
            if !ran.status.success() {
                let failed =
                    Complaint::new("port_closed", "cannot open a port in the host's firewall");
                self.judge(
                    host,
                    failed.because(format!("`{command}` failed: {}", last_errors(&ran))),
                )?;
            }
        }
        host.install().await
    }

    /// Tests the ports between a member and the others.
    pub(super) async fn test_ports(&self, host: &Host) -> Result<(), Complaint> {
        host.note("testing the ports");
        let report: Report = match host.starling("doctor --peers", &[], "").await {
            Err(error) if error.code == "usage" => {
                host.warn("its release cannot do that");
                return Ok(());
            }
            report => Report { closed_ports: None, ..report? },
        };
        report.texts(State::Warn).iter().for_each(|text| host.warn(text));
        let failed = Complaint::new("port_closed", "the host has joined, but ports are closed");
        self.judge(host, Complaint { why: report.texts(State::Fail), ..failed })
    }
}

fn lacking(found: &str) -> Option<String> {
    let missing = Some(packages::missing(found)).filter(|all| !all.is_empty())?.join(", ");
    Some(format!(
        "it lacks {missing}. Backups need restic, replicated volumes e2fsprogs and losetup, and `compose follow` git and ssh"
    ))
}

/// What it will do to a host, one line each.
pub(super) fn steps(host: &Host) -> Vec<String> {
    let Plan { installation, openings, advertise, .. } = &host.plan;
    let packages = installation
        .iter()
        .map(|own| format!("install {} with {}", own.packages.join(", "), own.manager));
    packages
        .chain(openings.iter().map(|command| format!("run `{command}`")))
        .chain(host.package.iter().map(|own| format!("install {}", own.name)))
        .chain(advertise.map(|ip| format!("advertise {ip}, which leads to it through NAT")))
        .collect()
}
