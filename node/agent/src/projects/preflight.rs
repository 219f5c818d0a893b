//! Finds out what would keep a service from running, before its old version is touched.

use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::spec::{GroupSpec, JobSpec, Program};
use starling_api::file::project::{ProjectJob, holds_volumes, inherited_volumes};
use starling_api::file::resources::NeededVolume;
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::view::volume_views::{CopyRole, VolumeView};

use crate::agent::Agent;
use crate::error::ServiceError;
use crate::jobs::{JobManager, host_paths};
use crate::store::Reader;

const FREE_BYTES_MIN: u64 = 1 << 20;

fn unschedulable(spec: &JobSpec, why: String, hint: impl Into<String>) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("unschedulable", format!("no node can run {}", spec.reference()))
            .because(why)
            .hint(hint),
    )
}

/// `a-b` and `c` give the same job name as `a` and `b-c`.
pub(super) fn check_name(reader: Reader<'_>, spec: &JobSpec) -> Result<(), ServiceError> {
    let mut others = reader
        .named(&spec.namespace, &spec.name)
        .into_iter()
        .filter(|other| other.spec.run_of.is_none());
    let Some(other) = others.find(|other| {
        other.spec.project_service() != spec.project_service()
            && (other.view.state.is_live() || other.spec.project().is_some())
    }) else {
        return Ok(());
    };
    let owner = other
        .spec
        .project_service()
        .map_or("a job outside this project".to_owned(), |(project, service)| {
            format!("the service {service} of the project {project}")
        });
    let complaint =
        Complaint::new("name_conflict", format!("the name {} is taken", spec.reference()));
    Err(ServiceError::conflict(
        complaint
            .because(format!("{owner} has it"))
            .hint("rename the service, or the project with -p"),
    ))
}

pub(super) fn check_nodes(core: &Core, spec: &JobSpec) -> Result<(), ServiceError> {
    for group in spec.groups.iter().filter(|group| group.count > 0 && !spec.global) {
        let eligible = core.state().nodes().filter(|(node, card)| group.may_be_on(node, card));
        let obstacles = eligible.map(|(node, card)| {
            let name = &card.name;
            Some(match group.needs_trust(node).filter(|_| !card.trusts_jobs) {
                Some(why) => (
                    format!("{name}: {why}"),
                    format!("restart the agent of {name} with --trust-jobs, or remove that option"),
                ),
                None if !card.capacity.fits(&group.ask()) => (
                    format!("{name} has {}, and it reserves {}", card.capacity, group.ask()),
                    "lower its reservations".to_owned(),
                ),
                None if core.is_lost(node) => (
                    format!("{name} is unreachable"),
                    format!("start {name}, or use `starling compose up --move-home`"),
                ),
                None => return None,
            })
        });
        let Some((reasons, hints)) = obstacles.collect::<Option<(Vec<_>, Vec<_>)>>() else {
            continue;
        };
        let constraints: Vec<_> = group.constraints.iter().map(ToString::to_string).collect();
        return Err(match hints.first() {
            Some(hint) => unschedulable(spec, few(reasons).join("; "), hint),
            None => unschedulable(
                spec,
                format!("none matches {}", constraints.join(", ")),
                "label a node with `starling node label`, or change the constraints",
            ),
        });
    }
    Ok(())
}

/// A global service is up only once it runs on every node that matches.
pub(super) fn check_global(core: &Core, now: Moment, spec: &JobSpec) -> Result<(), ServiceError> {
    let views = if spec.global { core.node_views(now) } else { Vec::new() };
    let open =
        views.iter().filter(|view| !(view.declines || view.cordoned || core.is_lost(&view.id)));
    let reasons = Vec::from_iter(open.filter_map(|view| {
        let card = core.state().node(&view.id).filter(|card| !card.trusts_jobs)?;
        let mut groups = spec.groups.iter().filter(|group| group.may_be_on(&view.id, card));
        Some(format!("{}: {}", view.name, groups.find_map(|group| group.needs_trust(&view.id))?))
    }));
    if reasons.is_empty() {
        return Ok(());
    }
    let complaint =
        Complaint::new("unschedulable", format!("not every node can run {}", spec.reference()));
    let hint =
        "restart their agents with --trust-jobs, or exclude them with a placement constraint";
    Err(ServiceError::conflict(complaint.because(few(reasons).join("; ")).hint(hint)))
}

/// The users of a project volume run on one node.
pub(super) fn check_together(core: &Core, specs: &[JobSpec]) -> Result<(), ServiceError> {
    let (mut nodes, mut sum) =
        (Vec::from_iter(core.state().nodes()), gossip_core::resources::Resources::default());
    for spec in specs {
        for group in spec.groups.iter().filter(|group| group.project_volume().is_some()) {
            sum = sum.saturating_add(&group.ask().times(group.count));
            let fits_one_node =
                spec.most_per_node(group).is_none_or(|most| group.count as usize <= most);
            nodes.retain(|(node, card)| {
                fits_one_node && group.may_be_on(node, card) && card.capacity.fits(&sum)
            });
            if nodes.is_empty() {
                let why = "none can run it together with the other users of the project volume"
                    .to_owned();
                return Err(unschedulable(
                    spec,
                    why,
                    "change its placement or its reservations, or let its mounts opt out with `x-starling: {copies: 1}`",
                ));
            }
        }
    }
    Ok(())
}

/// Refuses to give up a running container while its successor could not be stored or started.
pub(super) async fn check_successor(
    agent: &Agent,
    spec: JobSpec,
    old: &ProjectJob,
) -> Result<(), ServiceError> {
    let active = old.tasks.iter().filter(|task| !task.view.ended);
    let holders = Vec::from_iter(active.filter_map(|task| task.view.node));
    if holders.is_empty() {
        return Ok(());
    }
    // The core learns of a full disk only from the first write that fails.
    if rustix::fs::statvfs(&*agent.facts.data)
        .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN)
    {
        return Err(unschedulable(
            &spec,
            format!("the disk of {} is full", agent.facts.name),
            "the service is unchanged; free disk space",
        ));
    }
    agent.store.look(move |core, now| check_available(core, now.moment, &spec, &holders)).await?
}

/// One of `holders` has the service's volumes. After a failover, a lost node is still among them.
fn check_available(
    core: &Core,
    now: Moment,
    spec: &JobSpec,
    holders: &[NodeId],
) -> Result<(), ServiceError> {
    let Some(group) = spec.groups.first().filter(|group| group.count > 0 && !spec.global) else {
        return Ok(());
    };
    let holder = holders.iter().copied().min_by_key(|node| core.is_lost(node));
    let has_volumes = group.project_volume().is_none()
        && (group.volumes().next().is_some() || spec.has_anonymous_volumes());
    let only = group.pinned_node().or(holder.filter(|_| has_volumes));
    let nodes =
        core.node_views(now).into_iter().filter(|view| only.is_none_or(|node| node == view.id));
    let reasons = nodes.map(|view| match () {
        () if core.is_lost(&view.id) => Some(format!("{} is unreachable", view.name)),
        () if view.declines || view.cordoned => {
            Some(format!("{} is cordoned, stopping or out of disk space", view.name))
        }
        () => None,
    });
    reasons.collect::<Option<Vec<_>>>().map_or(Ok(()), |reasons| {
        Err(unschedulable(
            spec,
            few(reasons).join("; "),
            "the service is unchanged; see `starling status`",
        ))
    })
}

pub(super) fn other_client(spec: &JobSpec, why: &str, remedy: &str) -> ServiceError {
    let complaint =
        Complaint::new("other_client", format!("{} was made by Docker Compose", spec.reference()));
    ServiceError::conflict(
        complaint.because(why).hint(format!("use `docker compose up`, or {remedy}")),
    )
}

/// A job continues one job, and its replicas share their mounts. So only one can inherit anonymous volumes.
pub(super) fn check_inheritance(
    spec: &JobSpec,
    service: &str,
    deployed: &[ProjectJob],
) -> Result<(), ServiceError> {
    let count = spec.groups.first().map_or(1, |group| group.count);
    let inherits = |spec: &JobSpec| inherited_volumes(spec).next().is_some();
    let mut own = deployed.iter().filter(|job| {
        job.service == service && job.spec.project_service().is_some() && !job.is_removed
    });
    if count > 1
        && (inherits(spec)
            || own.any(|job| inherits(&job.spec) || (job.number() > 1 && holds_volumes(&job.spec))))
    {
        let message = format!(
            "several replicas of {} cannot take over its anonymous volumes",
            spec.reference()
        );
        let complaint = Complaint::new("other_client", message)
            .because("they come from Docker Compose's containers, or from the project volume");
        return Err(ServiceError::conflict(complaint.hint(format!(
            "use `docker compose up` for its containers, `up --copies 2` for one replica, or delete their data with `starling compose rm -sv {service}`"
        ))));
    }
    Ok(())
}

/// Has a service's new volumes created where its anonymous ones are, which outlive `down`.
pub(super) fn keep_together(spec: &JobSpec, volumes: &[VolumeView], needed: &mut [NeededVolume]) {
    let own = volumes
        .iter()
        .filter(|volume| volume.anonymous && volume.used_by.contains(&spec.reference()));
    for (name, _) in spec.groups.iter().flat_map(GroupSpec::volumes) {
        let name = format!("{}/{name}", spec.namespace);
        let wanted = needed.iter_mut().find(|volume| volume.name == name);
        if let Some(beside) = wanted.and_then(|volume| volume.beside.as_mut()) {
            beside.extend(own.clone().map(|volume| volume.name.clone()));
        }
    }
}

/// Names the volumes of a service that were written on both sides of a partition.
pub(super) fn diverged_volumes(spec: &JobSpec, volumes: &[VolumeView]) -> Vec<String> {
    let is_used = |volume: &&VolumeView| {
        volume.namespace == spec.namespace
            && spec.groups.iter().flat_map(GroupSpec::volumes).any(|(name, _)| name == volume.name)
    };
    volumes.iter().filter(is_used).filter(|volume| volume.split || volume.copies.iter().any(|copy| copy.state == CopyRole::Diverged))
.map(|volume| format!("the volume {} has copies with different data, and only one is used; see `starling volume ls`", volume.reference())).collect()
}

/// A pinned service cannot reach a volume of another node.
pub(super) fn check_volumes(
    core: &Core,
    spec: &JobSpec,
    old: Option<&ProjectJob>,
    volumes: &[VolumeView],
) -> Result<(), ServiceError> {
    let Some(node) =
        spec.groups.first().and_then(GroupSpec::pinned_node).filter(|_| !spec.abandons_volumes)
    else {
        return Ok(());
    };
    let origin = old.map(|old| old.spec.origin().unwrap_or(old.view.id).to_string());
    let is_used = |volume: &&VolumeView| {
        let is_named = spec
            .groups
            .iter()
            .flat_map(GroupSpec::volumes)
            .any(|(name, _)| name == gossip_core::volume::mount_name(&volume.name));
        volume.namespace == spec.namespace
            && (is_named
                || (spec.has_anonymous_volumes()
                    && origin.as_ref().is_some_and(|origin| volume.name.starts_with(origin))))
    };
    for volume in volumes.iter().filter(is_used).filter(|volume| {
        !volume.cache && volume.copies.iter().all(|copy| copy.node_id != node || !copy.is_needed())
    }) {
        if let Some(copy) = volume.copies.iter().find(|copy| copy.is_needed()) {
            let (name, volume) = (core.node_name(&node), volume.reference());
            return Err(unschedulable(
                spec,
                format!("it needs the machine {name}, and its volume {volume} is on {}", copy.node),
                format!("starling volume move {volume} {name}"),
            ));
        }
    }
    Ok(())
}

/// Another checkout may have files that the home node lacks. Their copies then serve there too.
pub(super) async fn drop_missing_paths(jobs: &JobManager, spec: &mut JobSpec) -> Vec<String> {
    let mut notices = Vec::new();
    for task in spec.tasks_mut() {
        let Program::Container(container) = &mut task.run else { continue };
        let Some(live) = &mut container.live_paths else { continue };
        while let Some(path) =
            host_paths::lacking(jobs, live.node, &live.sources.values().cloned().collect()).await
            && live.sources.extract_if(.., |_, source| *source == path).count() > 0
        {
            notices.push(format!("the home node has no {path}, and uses the shipped copy"));
        }
        container.live_paths.take_if(|live| live.sources.is_empty());
    }
    notices
}
