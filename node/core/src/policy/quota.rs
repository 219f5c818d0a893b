//! A namespace gets no more than its quota.
//!
//! ```text
//! driver: calls for no more than is left ─▶ bidder: takes no more than is left, as it knows it
//! ```
//!
//! Each slot counts once, however many run of it. What a service had once it has until it is
//! stopped or scaled down: a copy that is replaced, moves or was lost is no new one, and nobody else
//! gets what it is about to take again. Two nodes that place jobs of one namespace at the same
//! moment, or on two sides of a cut, may give away together more than there is. Nothing is stopped
//! for it.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::gpus::Which;
use gossip_core::id::JobId;
use gossip_core::market::{Call, Decline};
use gossip_core::quota::{Quota, Usage};
use gossip_core::resource_set::ResourceSet;
use gossip_core::resources::Resources;
use gossip_core::slot::{GroupName, SlotId};
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};

use super::job_status;
use crate::cluster::Cluster;
use crate::view::View;

/// What a quota leaves of some slots of a job.
struct Left {
    quota: Quota,
    /// What all others of the namespace have, and those of them that had it before.
    used: Usage,
    ask: Resources,
    /// Those that may be given away.
    indices: Vec<u32>,
}

impl Left {
    fn decline(&self, namespace: &str) -> Decline {
        let full = self.quota.lacks(&self.used, &self.ask);
        // Of a gang some may fit.
        let full =
            if full.is_empty() { "not enough is left for the whole gang".to_owned() } else { full };
        Decline::NotBidding { reason: format!("the quota of {namespace} is used up: {full}") }
    }
}

/// What the jobs of each namespace have, as far as it is known here.
pub(crate) fn usage(view: View<'_>) -> BTreeMap<String, Usage> {
    let mut all: BTreeMap<String, Usage> = BTreeMap::new();
    let idle = idle_reservations(view.cluster);
    for reserved in idle.parts().flat_map(|(reserved, _)| reserved) {
        all.entry(reserved.namespace.clone()).or_default().resources =
            idle.reserved_by(&reserved.namespace);
    }
    for (namespace, ask) in taken(view, |_| true).into_values() {
        let usage = all.entry(namespace.to_owned()).or_default();
        *usage = usage.with(&ask, 1);
    }
    all
}

/// What frameworks have reserved, without the part that already counts for their tasks.
fn idle_reservations(cluster: &Cluster) -> ResourceSet {
    let state = cluster.state();
    let others =
        state.nodes().filter(|(node, _)| **node != cluster.me()).map(|(node, card)| (*node, card));
    let cards = others
        .chain([(cluster.me(), cluster.card())])
        .filter(|(_, card)| !card.reservations.is_empty());
    cards.fold(ResourceSet::default(), |sum, (node, card)| {
        let claims = state
            .all_claims()
            .filter(|(at, claim)| **at == node && !cluster.is_claim_lost(at, claim));
        let tasks =
            claims.filter_map(|(_, claim)| state.spec(&claim.generation.spec)?.framework_task());
        sum.with(&tasks.fold(card.reservations.clone(), |idle, task| idle.without(&task.resources)))
    })
}

fn idle_usage(cluster: &Cluster, namespace: &str) -> Usage {
    Usage { resources: idle_reservations(cluster).reserved_by(namespace), ..Usage::default() }
}

/// The slots that somebody has, had or is about to, each with its namespace and what it asks.
fn taken(view: View<'_>, counts: impl Fn(&JobSpec) -> bool) -> BTreeMap<SlotId, (&str, Resources)> {
    let services = view.cluster.state().services().filter(|(_, spec)| counts(spec));
    let had = services.flat_map(|(job, spec)| {
        spec.slots(job).filter(|slot| had(view.cluster, slot)).map(move |slot| (slot, Some(spec)))
    });
    let claims = view
        .cluster
        .state()
        .all_claims()
        .filter(|(node, claim)| !view.cluster.is_claim_lost(node, claim));
    let claims = claims.map(|(_, claim)| (claim.slot.clone(), &claim.generation));
    let own = view.allocations.all().values().map(|it| (it.id.slot.clone(), &it.generation));
    let claimed = claims.chain(own).map(|(slot, it)| (slot, view.cluster.state().spec(&it.spec)));
    let awarded = view.scheduler.drives().values().flat_map(|drive| {
        let called = drive.tender.iter().flat_map(|tender| tender.slots());
        drive.pending.keys().cloned().chain(called)
    });
    let awarded = awarded.map(|slot| {
        let spec = view.cluster.state().spec_of(&slot.job).map(|(_, spec)| spec);
        (slot, spec)
    });
    let all = claimed.chain(awarded).chain(had).filter_map(|(slot, spec)| {
        let spec = spec.filter(|spec| counts(spec))?;
        let ask = weight(view.cluster, &spec.namespace, spec.group(&slot.group)?);
        Some((slot, (spec.namespace.as_str(), ask)))
    });
    // In an update it is the most of both versions.
    let mut taken = BTreeMap::new();
    for (slot, (namespace, ask)) in all {
        let (_, most) = taken.entry(slot).or_insert((namespace, ask));
        *most = most.saturating_add(&ask.saturating_sub(most));
    }
    taken
}

/// Whether a slot was claimed once, and is wanted since then.
fn had(cluster: &Cluster, slot: &SlotId) -> bool {
    let last = cluster.state().ranks(slot).max();
    last.is_some_and(|last| cluster.state().is_wanted_since(slot, last.generation))
}

/// What one copy counts for. Of who wants all GPUs it is not known how many that will be.
pub(crate) fn weight(cluster: &Cluster, namespace: &str, group: &GroupSpec) -> Resources {
    let mut ask = group.ask();
    if cluster.state().policy(namespace).require_memory_limit {
        let limits = group
            .tasks
            .iter()
            .map(|task| task.resources.memory_bytes.max(task.limits.memory_bytes.unwrap_or(0)));
        ask.memory_bytes = limits.fold(0, u64::saturating_add);
    }
    if group.gpus().which != Which::All {
        return ask;
    }
    let most = cluster.state().nodes().map(|(_, card)| card.capacity.gpus).max().unwrap_or(0);
    Resources { gpus: most.max(ask.gpus), ..ask }
}

/// What the quota of a job's namespace leaves of these slots of it; `None` where there is none.
fn left(
    view: View<'_>,
    job: &JobId,
    spec: &JobSpec,
    group: &GroupName,
    these: &[u32],
) -> Option<Left> {
    let quota = *view.cluster.state().quota(&spec.namespace)?;
    let ask = weight(view.cluster, &spec.namespace, spec.group(group)?);
    let asked: BTreeSet<_> = these.iter().collect();
    let is_asked =
        |slot: &SlotId| slot.job == *job && slot.group == *group && asked.contains(&slot.index);
    let stays = |slot: &SlotId| spec.kind == JobKind::Service && had(view.cluster, slot);
    let (mut used, mut stay) = (idle_usage(view.cluster, &spec.namespace), BTreeSet::new());
    for (slot, (_, ask)) in taken(view, |it| it.namespace == spec.namespace) {
        if is_asked(&slot) {
            if !stays(&slot) {
                continue;
            }
            stay.insert(slot.index);
        }
        used = used.with(&ask, 1);
    }
    // What this node holds for others of them.
    let held = view.bidding.holds_in(&spec.namespace);
    let held = held.filter(|hold| hold.job != *job);
    let used = held.fold(used, |used, hold| used.with(&hold.each, hold.count));
    let mut fresh = quota.left(&used, &ask);
    let fits = |index: &u32| {
        let is_new = !stay.contains(index);
        let fits = !is_new || fresh > 0;
        fresh -= usize::from(is_new && fits);
        fits
    };
    let mut indices: Vec<_> = these.iter().copied().filter(fits).collect();
    if indices.len() < these.len() && job_status::gathers(view.cluster, job, spec) {
        indices.clear();
    }
    Some(Left { quota, used, ask, indices })
}

/// Those of these slots of a job that its namespace may have. Of a gang it is all or none.
pub(crate) fn within_quota(
    view: View<'_>,
    job: &JobId,
    spec: &JobSpec,
    group: &GroupName,
    these: Vec<u32>,
) -> Vec<u32> {
    left(view, job, spec, group, &these).map_or(these, |left| left.indices)
}

/// Leaves no more slots in a call than its namespace may have; says why that is none.
pub(crate) fn heed_quota(view: View<'_>, call: &mut Call, spec: &JobSpec) -> Option<Decline> {
    view.cluster.state().quota(&spec.namespace)?;
    let called: Vec<_> = call.indices.iter().collect();
    let mut left = self::left(view, &call.job, spec, &call.group, &called)?;
    call.indices = std::mem::take(&mut left.indices).into();
    call.indices.is_empty().then(|| left.decline(&spec.namespace))
}

/// Why a namespace may have no more of a group.
pub(crate) fn over_quota(
    view: View<'_>,
    job: &JobId,
    spec: &JobSpec,
    group: &GroupName,
) -> Option<Decline> {
    let left = left(view, job, spec, group, &[])?;
    (left.quota.left(&left.used, &left.ask) == 0).then(|| left.decline(&spec.namespace))
}

/// Why a service must not become so: its copies would ask for more than before, and for more
/// than its namespace may have. An update that failed, or is not through, may always go back.
pub(super) fn outgrows(view: View<'_>, job: &JobId, spec: &JobSpec) -> Option<String> {
    let quota = view.cluster.state().quota(&spec.namespace)?;
    let newest = view.cluster.state().spec_of(job);
    let (_, before) = newest.filter(|(it, _)| spec.update.went_back != Some(it.counter))?;
    let taken = taken(view, |it| it.namespace == spec.namespace).into_iter();
    let (own, others): (Vec<_>, Vec<_>) = taken.partition(|(slot, _)| slot.job == *job);
    let others = others
        .iter()
        .fold(idle_usage(view.cluster, &spec.namespace), |used, (_, (_, ask))| used.with(ask, 1));
    spec.groups.iter().find_map(|group| {
        let (ask, old) = (weight(view.cluster, &spec.namespace, group), before.group(&group.name)?);
        let has = own.iter().any(|(slot, (_, it))| slot.group == group.name && it.fits(&ask));
        let grows = !has && !weight(view.cluster, &spec.namespace, old).fits(&ask);
        let fits = quota.left(&others, &ask) >= group.count.min(old.count) as usize;
        let quota = format!("the quota of {}", spec.namespace);
        (grows && !fits).then(|| format!("resources: the updated replicas would exceed {quota}"))
    })
}

/// The namespace's usage with `unlisted` added and without the `ended` jobs, if it has a quota.
pub(crate) fn usage_with(
    view: View<'_>,
    namespace: &str,
    unlisted: Usage,
    ended: &BTreeSet<JobId>,
) -> Option<(Quota, Usage)> {
    let quota = *view.cluster.state().quota(namespace)?;
    let resources =
        idle_usage(view.cluster, namespace).resources.saturating_add(&unlisted.resources);
    let mut taken = taken(view, |it| it.namespace == namespace);
    taken.retain(|slot, _| !ended.contains(&slot.job));
    let used =
        taken.values().fold(Usage { resources, ..unlisted }, |used, (_, ask)| used.with(ask, 1));
    Some((
        quota,
        view.bidding.holds_in(namespace).fold(used, |used, it| used.with(&it.each, it.count)),
    ))
}
