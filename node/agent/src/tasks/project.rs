//! Starts the tasks of a replicated project in order, each with its paths of the project volume.

use std::io;
use std::time::Duration;

use gossip_core::container::ProjectVolume;
use gossip_core::fact::{Claim, ClaimState};
use gossip_core::health::HealthState;
use gossip_core::moment::WallTime;
use gossip_core::spec::JobSpec;
use runtime::Mount;
use starling_api::file::project::{Condition, DEPENDS_ON_LABEL};
use starling_core::Core;
use starling_core::effect::{Launch, Now};
use starling_core::worker::allocation::{STUCK_AFTER, streak_of};
use tokio::time::Instant;

use crate::agent::Agent;
use crate::store::Reader;

/// A dependency that does not come up must not keep the others down.
const READY_WITHIN: Duration = Duration::from_secs(300);
const PLACED_WITHIN: Duration = Duration::from_secs(30);
/// A job may arrive before the layout that it was made for.
const LAYOUT_WITHIN: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn await_dependencies(agent: &Agent, launch: &Launch) {
    let (began, hash) = (Instant::now(), launch.generation.spec);
    let limit = move |core: &Core, now: Now| patience(core, now.wall, core.state().spec(&hash)?);
    while agent.store.look(limit).await.ok().flatten().is_some_and(|limit| began.elapsed() < limit)
    {
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// How long in all the job should wait, or `None` if it can start.
fn patience(core: &Core, now: WallTime, spec: &JobSpec) -> Option<Duration> {
    let (state, (project, _)) =
        (core.state(), spec.project_service().filter(|_| spec.wants_failover())?);
    let wanted = Condition::of_label(spec.labels.get(DEPENDS_ON_LABEL)?);
    let awaited = state.unfinished_jobs().filter_map(|(job, _)| {
        let (_, other) = state
            .spec_of(job)
            .filter(|(_, other)| other.namespace == spec.namespace && other.schedule.is_none())?;
        let condition =
            *wanted.get(other.project_service().filter(|names| names.0 == project)?.1)?;
        let group = other.groups.first().filter(|group| group.count > 0 && !core.is_over(job))?;
        let remote = state
            .claims_in(*job, &group.name)
            .filter(|(node, claim)| **node != core.me() && !core.is_claim_lost(node, claim));
        let own = core
            .allocations()
            .values()
            .map(|own| &own.claim)
            .filter(|claim| claim.slot.job == *job);
        let claims = Vec::from_iter(remote.map(|(_, claim)| claim).chain(own));
        let is_settled = |claim: &&Claim| {
            let is_healthy =
                claim.health.as_ref().is_none_or(|health| health.state == HealthState::Healthy);
            let is_met =
                condition == Condition::Started || (condition == Condition::Healthy && is_healthy);
            let is_old = Duration::from_millis(now.0.saturating_sub(claim.since.0)) > READY_WITHIN;
            (claim.state == ClaimState::Running && (is_met || is_old))
                || streak_of(claim, now) >= STUCK_AFTER
        };
        (!claims.iter().any(is_settled)).then_some(if claims.is_empty() {
            PLACED_WITHIN
        } else {
            READY_WITHIN
        })
    });
    awaited.max()
}

/// An older agent accepts a service that uses the originals of a replicated project.
pub(super) async fn check_originals(agent: &Agent, launch: &Launch) -> io::Result<()> {
    let (began, hash) = (Instant::now(), launch.generation.spec);
    let refusal = move |reader: Reader<'_>| {
        let spec = reader
            .core
            .state()
            .spec(&hash)
            .filter(|spec| spec.project().is_some() && !spec.wants_failover())?;
        crate::store::layouts::check_originals(reader, spec).err()
    };
    while !launch.task.mounts().is_empty()
        && let Ok(Some(error)) = agent.store.read(refusal).await
    {
        if began.elapsed() > LAYOUT_WITHIN {
            return Err(io::Error::other(error.one_line()));
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
    Ok(())
}

/// The volumes of the request have their directories' names by now. The runtime follows no link in them.
pub(super) async fn narrow_mounts(
    agent: &Agent,
    launch: &Launch,
    request: &mut runtime::Launch,
) -> io::Result<()> {
    let Some(volume) = launch.task.run.container().and_then(|own| own.project_volume.as_ref())
    else {
        return Ok(());
    };
    for mount in request.place.mounts_mut() {
        if let Mount::Volume { name, target, .. } = mount
            && let Some((_, path)) =
                volume.paths.iter().find(|(own, _)| target == std::path::Path::new(own))
        {
            let path = ProjectVolume::path_of_replica(path, launch.id.slot.index);
            let (store, whole) = (agent.runtime.volume_store(), name.clone());
            *name = format!("{whole}/{path}");
            tokio::task::spawn_blocking(move || {
                runtime::volume::ownership::create_below(&store.open(&whole)?, &path)
            })
            .await??;
        }
    }
    Ok(())
}
