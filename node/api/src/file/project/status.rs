//! Whether a project works now, service by service, and what its rollout waits for.
//!
//! Invariant: `healthy` needs evidence. A replica on a node that is not heard from is not ready.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use gossip_core::health::HealthState;
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use starling_core::view::{JobState, TaskState};

use super::follow::GitSource;
use super::{Condition, Dependencies, is_scaled_away};
use crate::file::revision::{RevisionState, RevisionView};
use crate::frameworks::inventory::{Instance, Workload};

/// A replica that has failed counts as ready once it has run for this many milliseconds.
const RECOVERED_AFTER_MS: u64 = 10_000;
/// The usual ports of SSH, mail, DNS, message brokers and databases, which get no link.
const NOT_HTTP: [u16; 14] =
    [22, 25, 53, 465, 587, 993, 1433, 1883, 3306, 5432, 5672, 6379, 11211, 27017];

#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
pub struct ProjectsQuery {
    /// Add each project's `status`, without its services and data.
    #[serde(default)]
    pub status: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    Healthy,
    Deploying,
    Starting,
    /// A service does not work, or the current revision has failed.
    Degraded,
    /// A service does not work, and no other serves.
    Down,
    PartlyStopped,
    Stopped,
}

/// The worst comes first.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceState {
    Unreachable,
    Failed,
    Restarting,
    Unhealthy,
    /// A replica has no node.
    #[default]
    Pending,
    /// A rollout has not got to it yet.
    Waiting,
    Starting,
    Paused,
    Stopped,
    Ready,
    Scheduled,
    Completed,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ServiceStatus {
    pub name: String,
    /// Null before its first start.
    #[schemars(with = "Option<String>")]
    pub job: Option<JobId>,
    pub image: Option<String>,
    /// That of its worst replica.
    pub state: ServiceState,
    /// The cause of that state, or what it waits for.
    pub detail: String,
    pub ready: u32,
    pub wanted: u32,
    pub nodes: BTreeSet<String>,
}

/// A volume or a host path that the project writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ProjectData {
    /// A path starts with a slash.
    pub name: String,
    /// The time of its last good backup, in milliseconds.
    pub backup: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProjectStatus {
    pub health: Health,
    /// Why it is not healthy, or what its rollout waits for.
    pub reason: Option<String>,
    /// The current revision, without its changes.
    pub current: Option<RevisionView>,
    /// The addresses of its routes and published ports.
    pub links: Vec<String>,
    pub git: Option<GitSource>,
    pub has_data: bool,
    /// Since when all of its data has a good backup, in milliseconds.
    pub backup: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<ProjectData>,
}

/// What the answering node knows of the members and their jobs.
#[derive(Clone, Debug, Default)]
pub struct Members {
    pub now: WallTime,
    /// Those that it has not heard from lately.
    pub silent: BTreeSet<NodeId>,
    pub addresses: BTreeMap<NodeId, IpAddr>,
    pub floating: Option<IpAddr>,
    /// Why a job does no work although it runs or is scheduled.
    pub obstacles: BTreeMap<JobId, String>,
}

impl ServiceState {
    fn is_fault(self) -> bool {
        self <= Self::Pending
    }

    fn meets(self, condition: Condition) -> bool {
        match condition {
            Condition::Started => !matches!(self, Self::Pending | Self::Waiting | Self::Stopped),
            Condition::Healthy => self >= Self::Ready,
            Condition::Completed => self == Self::Completed,
        }
    }

    fn phrase(self) -> &'static str {
        match self {
            Self::Unreachable => "is unreachable",
            Self::Failed => "has failed",
            Self::Restarting => "is restarting",
            Self::Unhealthy => "is unhealthy",
            Self::Pending => "has no node",
            Self::Waiting => "is waiting",
            Self::Starting => "is starting",
            Self::Paused => "is paused",
            Self::Stopped => "is stopped",
            Self::Ready => "is ready",
            Self::Scheduled => "is scheduled",
            Self::Completed => "has completed",
        }
    }
}

fn replica_state(task: &Instance, members: &Members) -> (ServiceState, String) {
    let view = &task.view;
    let is_silent = view.node.is_some_and(|node| members.silent.contains(&node));
    if !view.ended && (is_silent || view.state == TaskState::Lost) {
        return (ServiceState::Unreachable, format!("its node {} does not answer", view.node_name));
    }
    let health = view.health.as_ref().map(|health| health.state);
    let is_recent = members.now.0.saturating_sub(view.since.0) < RECOVERED_AFTER_MS;
    let crash = view.last_end.as_ref().filter(|end| end.exit_code != 0 && is_recent);
    let state = match (view.state, &view.last_end) {
        (TaskState::Running, Some(end)) if view.is_crashing(members.now) => {
            return (ServiceState::Restarting, end.detail.clone());
        }
        (TaskState::Running, _) => match (health, crash) {
            (Some(HealthState::Unhealthy), _) => ServiceState::Unhealthy,
            (Some(HealthState::Starting), _) => {
                return (ServiceState::Starting, "its health check has not passed yet".to_owned());
            }
            (None, Some(end)) => {
                return (ServiceState::Starting, format!("it was restarted: {}", end.detail));
            }
            _ if task.is_ready => ServiceState::Ready,
            _ => ServiceState::Starting,
        },
        (TaskState::Starting | TaskState::Stopping, _) => ServiceState::Starting,
        (TaskState::Restarting, _) => ServiceState::Restarting,
        (TaskState::Paused, _) => ServiceState::Paused,
        (TaskState::Succeeded, _) => ServiceState::Completed,
        (TaskState::Failed, _) => ServiceState::Failed,
        _ => ServiceState::Pending,
    };
    let detail = gossip_core::health::without_check_output(&view.detail);
    (state, detail.split(gossip_core::fact::HINT).next().unwrap_or_default().to_owned())
}

impl ServiceStatus {
    /// A service that has no job yet.
    pub fn awaited(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            job: None,
            image: None,
            state: ServiceState::Waiting,
            detail: String::new(),
            ready: 0,
            wanted: 0,
            nodes: BTreeSet::new(),
        }
    }

    /// Adds one of its jobs. Docker Compose makes a job of each replica.
    pub fn add(&mut self, job: &Workload, members: &Members) {
        // A replica of a lost node no longer counts once another has its slot.
        let is_replaced = |task: &Instance| {
            let has_slot = |other: &Instance| {
                other.view.slot == task.view.slot && other.view.state != TaskState::Lost
            };
            task.view.state == TaskState::Lost && job.tasks.iter().any(has_slot)
        };
        let tasks = job.tasks.iter().filter(|task| {
            !(is_replaced(task)
                || is_scaled_away(&job.spec, &task.view)
                || (job.spec.global && task.view.ended))
        });
        let replicas = Vec::from_iter(tasks.map(|task| {
            match (replica_state(task, members), members.obstacles.get(&job.view.id)) {
                ((ServiceState::Ready, _), Some(why)) => {
                    (task, (ServiceState::Unreachable, why.clone()))
                }
                (own, _) => (task, own),
            }
        }));
        let worst = replicas.iter().map(|(_, own)| own.clone()).min();
        let update = job.view.updating.as_ref().filter(|update| !update.held);
        let own = match (job.view.state, worst, update) {
            (JobState::Stopped, ..) => (ServiceState::Stopped, String::new()),
            (JobState::Scheduled, ..) => match members.obstacles.get(&job.view.id) {
                Some(cause) => (ServiceState::Failed, cause.clone()),
                None => (ServiceState::Scheduled, String::new()),
            },
            (JobState::Succeeded, ..) => (ServiceState::Completed, String::new()),
            (JobState::Failed, worst, _) => (ServiceState::Failed, worst.unwrap_or_default().1),
            (_, None, _) if job.view.wanted == 0 => (ServiceState::Stopped, String::new()),
            (_, Some(worst), _) if worst.0 < ServiceState::Ready => worst,
            (_, _, Some(update)) => {
                let state =
                    if update.stuck { ServiceState::Pending } else { ServiceState::Starting };
                (state, format!("its update waits for {}", update.waits_for))
            }
            (_, worst, None) => worst.unwrap_or_default(),
        };
        if self.job.is_none() || own.0 < self.state {
            (self.state, self.detail) = own;
            self.job = Some(job.view.id);
            self.image = job.container().and_then(|own| own.image()).map(|own| own.name.clone());
        }
        self.wanted += job.view.wanted;
        for (task, (state, _)) in &replicas {
            self.ready += u32::from(*state == ServiceState::Ready);
            let is_placed = task.view.node.is_some() && !task.view.ended;
            self.nodes.extend(is_placed.then(|| task.view.node_name.clone()));
        }
    }

    fn describe(&self) -> String {
        let separator = if self.detail.is_empty() { "" } else { ": " };
        format!("{} {}{separator}{}", self.name, self.state.phrase(), self.detail)
    }
}

/// Says which dependencies each of the `unapplied` services of a rollout still waits for.
pub fn note_waits(
    services: &mut BTreeMap<String, ServiceStatus>,
    unapplied: &BTreeMap<String, Dependencies>,
) {
    for (name, dependencies) in unapplied {
        let is_open = |(other, condition): &(&String, &Condition)| {
            unapplied.contains_key(*other)
                || services.get(*other).is_some_and(|own| !own.state.meets(**condition))
        };
        let open = dependencies.iter().filter(is_open).map(|(other, condition)| match condition {
            Condition::Started => format!("{other} to start"),
            Condition::Healthy => format!("{other} to be healthy"),
            Condition::Completed => format!("{other} to complete"),
        });
        let open = Vec::from_iter(open).join(", and for ");
        if let Some(own) = services.get_mut(name).filter(|own| !own.state.is_fault()) {
            own.state = ServiceState::Waiting;
            own.detail = if open.is_empty() { open } else { format!("it waits for {open}") };
        }
    }
}

/// The health and its reason. `rollout` is set while one is under way, and may name its stage.
pub fn judge(
    services: &[ServiceStatus],
    current: Option<&RevisionView>,
    rollout: Option<Option<String>>,
) -> (Health, Option<String>) {
    // What a waiting service waits for says more than it does.
    let rank = |own: &&ServiceStatus| match own.state {
        ServiceState::Waiting => (ServiceState::Starting, true),
        state => (state, false),
    };
    let worst = services.iter().min_by_key(rank).filter(|own| own.state < ServiceState::Ready);
    let (state, reason) = worst.map(|own| (own.state, own.describe())).unzip();
    let serves = services.iter().any(|own| own.ready > 0 || own.state == ServiceState::Scheduled);
    let faulty = if serves { Health::Degraded } else { Health::Down };
    let has_failed = current.is_some_and(|own| own.state == RevisionState::Failed);
    match (state, rollout) {
        (Some(ServiceState::Unreachable), _) => (faulty, reason),
        (_, Some(stage)) => (Health::Deploying, stage.or(reason)),
        (Some(state), _) if state.is_fault() => (faulty, reason),
        (Some(ServiceState::Starting | ServiceState::Waiting), _) => (Health::Starting, reason),
        // The revision has the reason.
        _ if has_failed && state != Some(ServiceState::Stopped) => (faulty, None),
        _ if !serves => (Health::Stopped, None),
        (Some(_), _) => (Health::PartlyStopped, reason),
        (None, _) => (Health::Healthy, None),
    }
}

/// Where a browser reaches these jobs. Routes come first.
pub fn links<'a>(jobs: impl Iterator<Item = &'a Workload>, members: &Members) -> Vec<String> {
    let (mut routes, mut ports) = (BTreeSet::new(), BTreeSet::new());
    for job in jobs.filter(|job| job.view.state.is_live()) {
        let Some(container) = job.container() else { continue };
        for route in container.networking.routes.iter().filter(|own| !own.host.contains('*')) {
            let scheme = if route.tls.is_some() { "https" } else { "http" };
            routes.insert(format!("{scheme}://{}{}", route.host, route.path));
        }
        let is_heard = |task: &&Instance| {
            task.is_running() && task.view.node.is_some_and(|node| !members.silent.contains(&node))
        };
        let Some(task) = job.tasks.iter().find(is_heard) else { continue };
        let own = task.view.node.and_then(|node| members.addresses.get(&node)).copied();
        let ingress = container.networking.ingress.iter().filter(|port| !port.udp);
        let ingress = ingress.map(|port| (members.floating.or(own), port.published, port.target));
        let direct = task.view.ports.iter().filter(|port| !port.udp).map(|port| {
            let fixed = port.host_ip.filter(|address| !address.is_unspecified());
            (
                fixed.map_or(own, |own| (!own.is_loopback()).then_some(own)),
                port.host,
                port.container,
            )
        });
        for (address, port, target) in ingress.chain(direct) {
            let Some(address) = address.filter(|_| !NOT_HTTP.contains(&target)) else { continue };
            let scheme = if [443, 8443].contains(&target) { "https" } else { "http" };
            ports.insert((port, format!("{scheme}://{}/", SocketAddr::new(address, port))));
        }
    }
    routes.into_iter().chain(ports.into_iter().map(|(_, link)| link)).collect()
}

#[cfg(test)]
mod tests {
    use ServiceState::*;

    use super::*;

    fn services(states: &[ServiceState]) -> Vec<ServiceStatus> {
        let service = |(index, state): (usize, &ServiceState)| ServiceStatus {
            state: *state,
            ready: u32::from(*state == Ready),
            ..ServiceStatus::awaited(&format!("s{index}"))
        };
        states.iter().enumerate().map(service).collect()
    }

    #[test]
    fn a_project_is_healthy_only_if_every_service_works() {
        for (states, is_deploying, expected) in [
            (&[Ready, Completed, Scheduled][..], false, Health::Healthy),
            (&[Ready, Ready], true, Health::Deploying),
            (&[Ready, Restarting], true, Health::Deploying),
            (&[Ready, Starting], false, Health::Starting),
            (&[Ready, Restarting], false, Health::Degraded),
            (&[Ready, Failed], false, Health::Degraded),
            (&[Ready, Unreachable], true, Health::Degraded),
            (&[Completed, Unhealthy], false, Health::Down),
            (&[Unreachable, Waiting], true, Health::Down),
            (&[Pending], false, Health::Down),
            (&[Ready, Paused], false, Health::PartlyStopped),
            (&[Stopped, Completed], false, Health::Stopped),
            (&[], false, Health::Stopped),
        ] {
            let (health, _) = judge(&services(states), None, is_deploying.then_some(None));
            assert_eq!(health, expected, "{states:?}");
        }
    }

    #[test]
    fn a_waiting_service_names_only_its_open_dependencies() {
        let all = services(&[Ready, Starting, Ready]).into_iter();
        let mut all = BTreeMap::from_iter(all.map(|own| (own.name.clone(), own)));
        let needs = ["s0", "s1"].map(|name| (name.to_owned(), Condition::Healthy));
        note_waits(&mut all, &[("s2".to_owned(), needs.into())].into());
        let ServiceStatus { state, detail, .. } = &all["s2"];
        assert!(*state == Waiting && detail.contains("s1") && !detail.contains("s0"), "{detail}");
    }
}
