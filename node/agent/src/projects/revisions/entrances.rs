//! Moves published ports and routes between the services of one project.

use gossip_core::container::{PortSpan, Route};
use gossip_core::spec::{JobSpec, Program};
use starling_api::file::project::{Replace, UpRequest};

use crate::error::ServiceError;
use crate::projects::Projects;
use crate::projects::inventory::Member;
use crate::projects::replace::check_ports;

/// What only one job can have.
#[derive(Debug, PartialEq, Eq)]
enum Entrance {
    Ports(PortSpan),
    Route { host: String, path: String },
}

impl Entrance {
    fn route(route: &Route) -> Self {
        Self::Route { host: route.host.clone(), path: route.path.clone() }
    }

    fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Ports(own), Self::Ports(theirs)) => own.overlaps(*theirs),
            _ => self == other,
        }
    }

    fn of(spec: &JobSpec) -> Vec<Self> {
        let tasks = spec.groups.iter().flat_map(|group| &group.tasks);
        let mut all = Vec::new();
        for own in tasks.filter_map(|task| task.run.container()) {
            let fixed = own.published_ports().filter(|port| port.host != 0);
            all.extend(fixed.map(|port| Self::Ports(port.host_span())));
            all.extend(own.networking.routes.iter().map(Self::route));
        }
        all
    }
}

/// The spec without the ports and routes that these members have.
pub(in crate::projects) fn without_held(replaced: &[Member], spec: &JobSpec) -> JobSpec {
    let jobs = replaced.iter().filter_map(|member| member.job.as_ref());
    let held = Vec::from_iter(jobs.flat_map(|job| Entrance::of(&job.spec)));
    let is_new = |ports| !held.iter().any(|own| own.overlaps(&Entrance::Ports(ports)));
    let mut wanted = spec.clone();
    for task in wanted.tasks_mut() {
        let Program::Container(own) = &mut task.run else { continue };
        own.ports.retain(|port| is_new(port.host_span()));
        own.networking.ingress.retain(|port| is_new(port.host_span()));
        own.networking.routes.retain(|route| !held.contains(&Entrance::route(route)));
    }
    wanted
}

/// Refuses the ports and routes that another job has. The `replaced` members will release theirs.
pub(in crate::projects) async fn check(
    projects: &Projects,
    replaced: &[Member],
    spec: &JobSpec,
) -> Result<(), ServiceError> {
    let mut wanted = without_held(replaced, spec);
    for task in wanted.tasks_mut() {
        let Program::Container(own) = &mut task.run else { continue };
        // Their subnets may not exist yet.
        own.networking.addresses.clear();
        own.networking.lans.clear();
    }
    crate::network::check_conflicts(&projects.network, &wanted).await?;
    check_ports(projects, replaced, spec).await
}

/// Whether the request gives a port or a route of this member to another service. It must then stop first.
pub(super) fn loses_any(member: &Member, request: &UpRequest) -> bool {
    let own = request.services.get(member.service()).filter(|own| own.replace != Replace::Never);
    let Some((job, own)) = member.job.as_ref().filter(|_| member.is_live()).zip(own) else {
        return false;
    };
    let (mut released, kept) = (Entrance::of(&job.spec), Entrance::of(&own.spec));
    released.retain(|entrance| !kept.contains(entrance));
    let mut wanted = request.services.values().flat_map(|service| Entrance::of(&service.spec));
    !member.is_one_off()
        && !released.is_empty()
        && wanted.any(|entrance| {
            !kept.contains(&entrance) && released.iter().any(|own| own.overlaps(&entrance))
        })
}

/// The name of each single port for TCP and of each route, with the container's port.
pub(super) fn targets(spec: &JobSpec) -> Vec<(String, u16)> {
    let mut all = Vec::new();
    for own in spec.groups.iter().filter_map(|group| group.networking()) {
        let ports = own.ingress.iter().filter(|port| !port.udp && port.count == 1);
        all.extend(ports.map(|port| (format!("port {}", port.published), port.target)));
        all.extend(
            own.routes
                .iter()
                .map(|route| (format!("route {}{}", route.host, route.path), route.port)),
        );
    }
    for task in spec.groups.iter().flat_map(|group| &group.tasks) {
        let ports =
            task.ports().iter().filter(|port| !port.udp && port.host != 0 && port.count == 1);
        all.extend(ports.map(|port| (format!("port {}", port.host), port.container)));
    }
    all
}
