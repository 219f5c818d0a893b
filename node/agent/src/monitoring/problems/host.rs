//! The conditions that only this host can see: its disk, its clock, its identity and its listeners.

use std::path::Path;

use gossip_core::condition::NodeCondition;
use gossip_core::moment::WallTime;
use gossip_core::room::Room;
use gossip_core::twin::Twin;
use starling_api::times;
use starling_core::Core;
use starling_core::problems::{Code, Condition};

use crate::agent::{Agent, Facts};
use crate::host::tls::Validity;
use crate::host::usage::Space;

/// What the core knows of this host.
#[derive(Debug)]
pub(super) struct State {
    room: Room,
    is_full: bool,
    conditions: Vec<Condition>,
}

impl State {
    pub(super) fn of(core: &Core, facts: &Facts) -> Self {
        let all = [
            removal(core, &facts.name),
            core.clock_is_off().map(|ahead_ms| clock(&facts.name, ahead_ms)),
            core.twin().map(|twin| duplicate(core, twin, facts)),
        ];
        let is_full =
            core.node_conditions(&core.me()).any(|condition| condition == NodeCondition::DiskFull);
        Self { room: core.room(), is_full, conditions: all.into_iter().flatten().collect() }
    }

    /// It reads the disk, so it must not run on the event loop.
    pub(super) fn conditions(mut self, agent: &Agent, now: WallTime) -> Vec<Condition> {
        let facts = &agent.facts;
        self.conditions.extend(disk(&facts.name, &facts.data, self.is_full.then_some(self.room)));
        let expiry = agent.certificate().and_then(|pem| Validity::of(&pem)?.expiry(now));
        self.conditions.extend(expiry.map(|expiry| {
            let cause =
                format!("the certificate of the HTTPS listeners of {} {expiry}", facts.name);
            let hint = "replace the file of --http-cert, then restart that agent";
            Condition::new(Code::CertificateExpiring, &facts.name, cause, hint)
        }));
        self.conditions
    }
}

/// `full` is what is left for the journal, if the disk is full.
fn disk(node: &str, data: &Path, full: Option<Room>) -> Option<Condition> {
    let (space, data) = (Space::under(data), data.display());
    let hint = "free disk space there; `starling image prune` removes unused images";
    let effect = match full {
        Some(Room::Reserve) => "this node accepts no new tasks and is using its reserve",
        Some(Room::Nothing) => {
            "the reserve is also full, and nothing is stored until space is freed"
        }
        Some(Room::Enough) => {
            "this node accepts no new tasks, and writes to its volumes and logs are about to fail"
        }
        None => {
            let percent = space.filter(Space::is_filling)?.percent_used;
            let cause = format!("{percent}% of the file system of {data} is used");
            return Some(Condition::new(Code::DiskFilling, node, cause, hint));
        }
    };
    let cause = format!("the disk of {data} is full: {effect}. Its tasks keep running");
    let full = Condition::new(Code::DiskFull, node, cause.clone(), hint);
    Some(full.with_warning(format!("{cause}; free disk space")))
}

fn clock(node: &str, ahead_ms: i64) -> Condition {
    let which = if ahead_ms > 0 { "behind" } else { "ahead of" };
    let seconds = ahead_ms.unsigned_abs() / 1000;
    let (effect, hint) = ("other nodes start scheduled jobs", "it with `timedatectl set-ntp true`");
    let cause = format!(
        "the clock of {node} is {} {which} those of most members: {effect}",
        times::show(seconds)
    );
    let warning = format!(
        "the clock of this host is {seconds}s {which} those of most members: {effect}. Synchronize {hint}"
    );
    Condition::new(Code::ClockSkew, node, cause, format!("synchronize {hint}"))
        .with_warning(warning)
}

fn duplicate(core: &Core, twin: Twin, facts: &Facts) -> Condition {
    let what = "another agent has this host's key: was its data directory or machine cloned?";
    let (cause, hint) = match twin {
        Twin::Outside(by) => (
            format!(
                "{what} {} rejected the other agent. This host's tasks keep running, and it \
                 accepts new ones a minute after that agent stops",
                core.node_name(&by)
            ),
            "see `starling status` there".to_owned(),
        ),
        Twin::Inside(by) => (
            format!(
                "{what} {} is connected to it and rejected this agent, which accepts no new tasks; \
                 its tasks keep running",
                core.node_name(&by)
            ),
            format!(
                "if this host is the clone: starling down, move {} away, then starling join TOKEN",
                facts.data.display()
            ),
        ),
    };
    let warning = format!("{cause}; {hint}");
    Condition::new(Code::DuplicateIdentity, &facts.name, cause, hint).with_warning(warning)
}

fn removal(core: &Core, node: &str) -> Option<Condition> {
    let removal = core.own_removal()?;
    let by = core.node_name(&removal.issuer().unwrap_or(removal.subject));
    let (what, next) = match removal.subject == core.me() {
        true => (
            "this host from its cluster".to_owned(),
            "starling up --new (a new cluster) or starling join --new TOKEN; both create a new identity",
        ),
        false => (
            format!("{}, through which this host was admitted", core.node_name(&removal.subject)),
            "starling join TOKEN with a new invitation",
        ),
    };
    let cause = format!("{by} removed {what}: it is disconnected and accepts no tasks");
    let warning = format!("{cause}. Run starling down, then {next}");
    let hint = format!("run starling down, then {next}");
    Some(
        Condition::new(Code::NodeRemoved, node, cause, hint)
            .since(removal.at)
            .with_warning(warning),
    )
}
