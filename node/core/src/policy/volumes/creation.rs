//! Lets one task at a time create a volume, so that jobs which share it are placed together.

use gossip_core::fact::OBJECTS;
use gossip_core::id::JobId;
use gossip_core::slot::{Generation, GroupName, SlotId};
use gossip_core::spec::JobSpec;
use gossip_core::volume::Creator;

use super::copies::{self, Volume};
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::view::View;

/// How long a job yields to an older one that another node may be placing.
const YIELD_MS: u64 = 2000;

/// Whether the slot keeps data in a volume, and this node knows of none that it has.
pub(crate) fn starts_empty(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> bool {
    let spec = cluster.state().spec(&generation.spec);
    spec.is_some_and(|it| super::has_volumes(it) && !it.global && !it.abandons_volumes)
        && super::keeps(cluster, slot, generation)
        && super::last_placement(cluster, slot).is_none()
        && super::required_home(cluster, slot).is_none()
}

/// How many slots of the group one call may cover.
pub(crate) fn call_width(
    view: View<'_>,
    now: Now,
    job: &JobId,
    spec: &JobSpec,
    group: &GroupName,
) -> usize {
    let state = view.cluster.state();
    let named = spec.group(group).into_iter().flat_map(|it| it.volumes());
    let is_new = |name: &&str| {
        let volume = Volume::find(view.cluster, &spec.namespace, name);
        !volume.is_cache() && volume.live().next().is_none()
    };
    let new: Vec<_> = named.map(|(name, _)| name).filter(is_new).collect();
    // Older nodes state no copies, so the wait would never end.
    if new.is_empty() || state.level() < OBJECTS {
        return usize::MAX;
    }
    let is_being_placed = |job: &JobId| {
        let drive = view.scheduler.drives().get(job);
        drive.is_some_and(|it| it.tender.is_some() || !it.pending.is_empty())
    };
    let age = |job: &JobId| state.job(job).map(|it| (it.submitted, *job));
    let goes_first = |other: &JobId| {
        let is_recent = age(other).is_some_and(|(at, _)| at.0.abs_diff(now.wall.0) < YIELD_MS);
        is_being_placed(other) || (is_recent && age(other) < age(job) && state.wants_any(other))
    };
    let shares = |other: &JobSpec| {
        other.namespace == spec.namespace
            && other.groups.iter().any(|it| new.iter().any(|name| copies::names(it, name)))
    };
    let mut others = state.jobs().filter(|(other, intent)| *other != job && intent.is_live());
    if others.any(|(it, _)| state.spec_of(it).is_some_and(|(_, of)| shares(of)) && goes_first(it)) {
        return 0;
    }
    match copies::creator(spec) {
        Creator::User => usize::from(!is_being_placed(job)),
        _ => usize::MAX,
    }
}
