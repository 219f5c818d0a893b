//! Lets one task at a time create a volume, so that jobs which share it are placed together.

use gossip_core::id::JobId;
use gossip_core::slot::{Generation, GroupName, SlotId};
use gossip_core::spec::JobSpec;
use gossip_core::volume::Creator;

use super::copies::{self, Volume};
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::policy::job_status;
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
    let Some(group) = spec.group(group) else { return usize::MAX };
    let if_new = |(name, is_written): (_, bool)| {
        let volume = Volume::find(view.cluster, &spec.namespace, name);
        let has_copy = match is_written && !spec.global {
            true => volume.binding().next().is_some(),
            false => volume.live().next().is_some(),
        };
        (!volume.is_cache() && !has_copy).then_some(volume)
    };
    let new: Vec<_> = group.volumes().filter_map(if_new).collect();
    if new.is_empty() {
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
            && other.groups.iter().any(|it| new.iter().any(|new| copies::names(it, new.name())))
    };
    let mut others =
        state.relevant_jobs().filter(|(other, intent)| *other != job && intent.is_live());
    if others.any(|(it, _)| state.spec_of(it).is_some_and(|(_, of)| shares(of)) && goes_first(it)) {
        return 0;
    }
    let is_single = |volume: &&Volume<'_>| volume.creator_for(spec, group) == Creator::User;
    let Some(single) = new.iter().find(is_single) else { return usize::MAX };
    // A node records a new copy just after the claim that creates it.
    let is_being_recorded = single.copies.is_empty()
        && state.claims_in(*job, &group.name).any(|(node, claim)| {
            let claimed = state.spec(&claim.generation.spec).and_then(|of| of.group(&group.name));
            !view.cluster.is_lost(node)
                && claimed.is_some_and(|of| copies::names(of, single.name()))
        });
    usize::from(!is_being_placed(job) && !is_being_recorded)
}

/// Why the slot must wait although it seems to have no data elsewhere: some may be about to reappear.
pub(crate) fn obstacle(
    cluster: &Cluster,
    (spec, slot): (&JobSpec, &SlotId),
    volumes: &[Volume<'_>],
) -> Option<String> {
    let mut data = volumes.iter().filter(|volume| !volume.is_cache());
    if let Some(volume) = data.clone().find(|it| may_be_reinstated(cluster, (spec, slot), it)) {
        return Some(format!("waiting for the removal of volume {} to be undone", volume.name()));
    }
    let mut cards = cluster.state().nodes().map(|(_, card)| card).chain([cluster.card()]);
    let restored = &cards.find(|card| card.restoring)?.name;
    let stays = super::last_placement(cluster, slot).is_some_and(|last| last.node == cluster.me());
    let is_known = (!spec.has_anonymous_volumes() || volumes.iter().any(Volume::is_anonymous))
        && data.all(|volume| stays && volume.for_slot(spec, slot).is_some());
    (!is_known).then(|| {
        format!("{restored} was restored and has yet to learn from a member which volumes it had")
    })
}

/// Whether the volume was removed, and a member that had not seen that gave it a user.
fn may_be_reinstated(
    cluster: &Cluster,
    (spec, slot): (&JobSpec, &SlotId),
    volume: &Volume<'_>,
) -> bool {
    let state = cluster.state();
    let unconfirmed: Vec<_> = volume.copies.iter().flat_map(|it| &it.copy.unconfirmed).collect();
    if unconfirmed.is_empty() || volume.for_slot(spec, slot).is_some() {
        return false;
    }
    let is_user = |job: &JobId| {
        let names_it = |other: &JobSpec| {
            other.namespace == spec.namespace
                && other.groups.iter().any(|group| copies::names(group, volume.name()))
        };
        *job == slot.job
            || (state.spec_of(job).is_some_and(|(_, other)| names_it(other))
                && !job_status::is_over(cluster, job))
    };
    let users = state.jobs().map(|(job, _)| job).filter(|job| is_user(job));
    state.job(&slot.job).is_none()
        || users.flat_map(|job| state.authors(job)).any(|author| unconfirmed.contains(&author))
}
