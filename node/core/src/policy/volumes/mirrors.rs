//! Where the copies and votes of a replicated volume should be. Its tasks run on its primary.
//!
//! Volumes that are used together follow the one with the lowest id, and elastic ones the oldest. The
//! elastic volumes of a project count as used together, so that a service can gain one without a move.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use gossip_core::container::ProjectVolume;
use gossip_core::fact::Claim;
use gossip_core::id::{JobId, NodeId};
use gossip_core::mirror::{Mirror, MirrorCopy, cushion_bytes, disk_bytes};
use gossip_core::rendezvous;
use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec, OnLoss, UnmetNeed};

use super::copies::{self, Volume};
use super::mirror_space;
use crate::cluster::Cluster;
use crate::policy::{eligibility, feasibility, job_status, placer, sizing};
use crate::view::View;

const VOTERS: usize = 3;
/// A new copy leaves this much of its disk free.
const RESERVE_BYTES: u64 = 64 << 20;

/// What the primary should bring about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorPlacement {
    pub primary: NodeId,
    pub holders: BTreeSet<NodeId>,
    /// Empty if there are too few nodes.
    pub voters: BTreeSet<NodeId>,
}

/// Why no task can use a replicated volume now.
pub(crate) fn unavailable(cluster: &Cluster, volume: &Volume<'_>) -> Option<String> {
    volume.mirror?;
    let name = volume.reference();
    let Some(leading) = volume.leading() else {
        return Some(format!(
            "volume {name} has no copy; stop its jobs, then run `starling volume rm --force {name}` and `starling backup restore --volume {name}`"
        ));
    };
    let report = leading.copy.mirror.as_ref()?;
    let primary = report.primary.unwrap_or(leading.holder);
    let lost = report.voters.iter().find(|node| report.has_tiebreaker && cluster.is_lost(node));
    if let Some(lost) =
        lost.filter(|lost| **lost == primary || report.is_held || !leading.copy.is_usable())
    {
        let lost = cluster.node_name(lost);
        return Some(format!(
            "volume {name} is unavailable, because {lost} is unreachable and may have gone on alone; if no copy takes over and {lost} is gone for good, run `starling node rm {lost}`, and the tie-breaker decides"
        ));
    }
    let cause = match &leading.copy.error {
        _ if cluster.is_lost(&primary) || cluster.state().is_out(&primary) => format!(
            "is unreachable or removed; if no other copy takes over, see `starling volume promote {name}`"
        ),
        _ if cluster.has_failed_disk(&primary) => format!(
            "has a hung or read-only disk; if no other copy takes over, turn it off and see `starling volume promote {name}`"
        ),
        _ if report.is_held => format!(
            "has paused it until the volume's other nodes reply; if they are gone, see `starling volume promote {name}`"
        ),
        _ if leading.copy.is_usable() => return None,
        Some(error) => format!("has not mounted it: {error}"),
        None => "has not mounted it yet".to_owned(),
    };
    Some(format!(
        "volume {name} is unavailable: its primary {} {cause}",
        cluster.node_name(&primary)
    ))
}

/// Why no task of this node can use it.
pub(super) fn obstacle(cluster: &Cluster, volume: &Volume<'_>) -> Option<String> {
    unavailable(cluster, volume).or_else(|| {
        let primary = Some(volume.leading()?.holder).filter(|node| *node != cluster.me())?;
        Some(format!("volume {} is on {}", volume.name(), cluster.node_name(&primary)))
    })
}

/// The node that has a slot's replicated volume.
pub(crate) fn primary(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    cluster.state().mirrors().next()?;
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    Some(Volume::of_slot(cluster, spec, slot).iter().find_map(Volume::leading)?.holder)
}

/// Whether another node has mounted a replicated volume of this claim. Its task can then do no
/// work, and its node may be unable to record that. Jobs that must not run twice still wait.
pub(crate) fn is_fenced(cluster: &Cluster, node: &NodeId, claim: &Claim) -> bool {
    let (state, job) = (cluster.state(), &claim.slot.job);
    if *node == cluster.me() || state.mirrors().next().is_none() {
        return false;
    }
    let Some(spec) = state.spec(&claim.generation.spec) else { return false };
    // Only recorded cards count, because watchers learn of no other change.
    let mounted_on = |name: &str| {
        let id = state.mirror_named(&spec.namespace, name)?.id;
        let directory = gossip_core::mirror::directory(id);
        let copies =
            state.nodes().filter_map(|(at, card)| Some((*at, card.volumes.get(&directory)?)));
        let (holder, copy) = copies.max_by_key(|(at, copy)| (copy.epoch, *at))?;
        copy.is_usable().then_some(holder)
    };
    let mut volumes = spec.group(&claim.slot.group).into_iter().flat_map(GroupSpec::volumes);
    volumes.any(|(name, _)| mounted_on(name).is_some_and(|holder| holder != *node))
        && !placer::waits_for_lost(cluster, job)
        && !crate::policy::once::is_awaited(cluster, spec)
        && !job_status::is_leased(cluster, job)
}

fn free_disk(cluster: &Cluster, node: &NodeId) -> Option<u64> {
    Some(cluster.advert_of(node)?.details.as_ref()?.disk.as_ref()?.free)
}

/// Whether a node that has no copy of the volume may get one.
pub(crate) fn accepts_copy(cluster: &Cluster, node: &NodeId, mirror: &Mirror) -> bool {
    let card = cluster.state().node(node).filter(|_| !cluster.is_lost(node));
    let size = mirror_space::size(cluster, mirror);
    // An elastic copy must be able to grow there.
    let headroom = if mirror.replication.is_elastic { size / 8 + cushion_bytes(0) } else { 0 };
    let needed = disk_bytes(size) + headroom + RESERVE_BYTES;
    card.is_some_and(|card| card.mirror_port.is_some() && !card.witness && card.emptied.is_none())
        && free_disk(cluster, node).is_none_or(|free| free >= needed)
}

type User<'a> = (JobId, &'a JobSpec, &'a GroupSpec);

/// The active jobs that mount it.
pub(crate) fn users<'a>(cluster: &'a Cluster, mirror: &Mirror) -> impl Iterator<Item = User<'a>> {
    all_users(cluster, mirror).filter(|(job, ..)| {
        cluster.state().job(job).is_some_and(|intent| intent.is_live())
            && !job_status::is_over(cluster, job)
    })
}

/// The jobs that mount it, including stopped and finished ones.
pub(crate) fn all_users<'a>(
    cluster: &'a Cluster,
    mirror: &Mirror,
) -> impl Iterator<Item = User<'a>> {
    let listed = cluster.state().relevant_jobs();
    let specs = listed
        .filter_map(|(job, _)| Some((*job, cluster.state().spec_of(job)?.1)))
        .filter(|(_, spec)| spec.namespace == mirror.namespace);
    let groups =
        specs.flat_map(|(job, spec)| spec.groups.iter().map(move |group| (job, spec, group)));
    groups.filter(|(_, _, group)| copies::names(group, &mirror.name))
}

/// Those that the services of this job's project use and can move with.
fn elastic_volumes<'a>(cluster: &'a Cluster, member: &JobSpec) -> Vec<&'a Mirror> {
    let elastic = cluster.state().mirrors().filter(|own| own.replication.is_elastic);
    let mut all = Vec::from_iter(elastic.filter(|own| own.namespace == member.namespace));
    let is_of_project = |own: &&Mirror| own.name.ends_with(ProjectVolume::SUFFIX);
    if member.project().is_none() || all.iter().all(is_of_project) {
        return Vec::new();
    }
    let services = cluster.state().services().map(|(_, spec)| spec);
    let own = services
        .filter(|spec| spec.namespace == member.namespace && spec.project() == member.project());
    let groups = Vec::from_iter(
        own.flat_map(|spec| &spec.groups).filter(|group| group.pinned_node().is_none()),
    );
    all.retain(|mirror| groups.iter().any(|group| copies::names(group, &mirror.name)));
    all
}

/// Whether a job's replicated volumes are on their way to one node, and if so, whether data is copied.
pub(crate) fn gathering(cluster: &Cluster, spec: &JobSpec) -> Option<bool> {
    let names = spec.groups.iter().flat_map(GroupSpec::volumes);
    let volumes =
        Vec::from_iter(names.map(|(name, _)| Volume::find(cluster, &spec.namespace, name)));
    let leading = Vec::from_iter(volumes.iter().filter_map(Volume::leading));
    let is_apart =
        leading.iter().any(|own| own.holder != leading[0].holder || !own.copy.is_usable());
    let is_working = leading.iter().all(|own| !cluster.is_lost(&own.holder));
    let mut reports = leading.iter().filter_map(|own| own.copy.mirror.as_deref());
    (leading.len() > 1 && is_apart && is_working).then(|| {
        reports.any(|own| {
            own.holders
                .iter()
                .any(|node| own.connected.contains(node) && !own.in_sync.contains(node))
        })
    })
}

/// The jobs and volumes that must be on the same node as a replicated volume.
pub(crate) struct Companions<'a> {
    cluster: &'a Cluster,
    users: Vec<User<'a>>,
    /// The volumes that are not replicated, with their nodes.
    plain: Vec<(&'a str, NodeId)>,
    /// The one that the others follow comes first.
    mirrors: Vec<&'a Mirror>,
}

impl<'a> Companions<'a> {
    pub(crate) fn of(cluster: &'a Cluster, mirror: &'a Mirror) -> Self {
        let (mut all, mut open) = (
            Self { cluster, users: Vec::new(), plain: Vec::new(), mirrors: Vec::new() },
            vec![mirror],
        );
        let mut projects = BTreeSet::new();
        while let Some(next) = open.pop() {
            if all.mirrors.contains(&next) {
                continue;
            }
            all.mirrors.push(next);
            // A `compose run` ends with its node, and does not hold its project back.
            for (job, spec, group) in users(cluster, next)
                .filter(|(_, spec, _)| !(spec.is_one_off() && spec.wants_failover()))
            {
                if all.users.iter().any(|known| known.0 == job && known.2.name == group.name) {
                    continue;
                }
                all.users.push((job, spec, group));
                if next.replication.is_elastic && projects.insert(spec.project()) {
                    open.extend(elastic_volumes(cluster, spec));
                }
                let slot = SlotId { job, group: group.name.clone(), index: 1 };
                for volume in Volume::of_slot(cluster, spec, &slot) {
                    match volume.mirror {
                        Some(id) => open.extend(cluster.state().mirror(id)),
                        None if spec.abandons_volumes => {}
                        None => all.plain.extend(
                            volume.for_slot(spec, &slot).map(|held| (volume.name(), held.home())),
                        ),
                    }
                }
            }
        }
        all.mirrors.sort_by_key(|own| (own.replication.is_elastic.then_some(own.created), own.id));
        all
    }

    /// Why the jobs could not run there.
    pub(crate) fn obstacle(&self, view: View<'_>, node: &NodeId) -> Option<String> {
        let unmet = self.cluster.state().node(node).map(|card| &*card.unmet);
        self.obstacle_with(view, node, unmet.unwrap_or_default())
    }

    /// The same, if the node has these unmet needs.
    pub(crate) fn obstacle_with(
        &self,
        view: View<'_>,
        node: &NodeId,
        unmet: &[UnmetNeed],
    ) -> Option<String> {
        if let Some((name, _)) = self.plain.iter().find(|(_, home)| home != node) {
            return Some(format!(
                "it is used together with volume {name}, which is not replicated"
            ));
        }
        let runs_elsewhere = |(job, spec, group): &&User<'_>| {
            spec.runs_once()
                && self
                    .cluster
                    .state()
                    .claims_in(*job, &group.name)
                    .any(|(at, _)| at != node && !self.cluster.is_lost(at))
        };
        if let Some((_, spec, _)) = self.users.iter().find(runs_elsewhere) {
            return Some(format!(
                "{} is never started again; give it a restart policy",
                spec.reference()
            ));
        }
        let card = self.cluster.state().node(node)?;
        let mut users = self.users.iter();
        if let Some((spec, lack)) =
            users.find_map(|(_, spec, group)| Some((spec, group.lack_among(unmet)?)))
        {
            return Some(format!(
                "{} cannot start on {}: {}",
                spec.reference(),
                card.name,
                lack.what
            ));
        }
        let fits = |group| eligibility::appears_eligible(view, node, group);
        let (_, spec, _) = self.users.iter().find(|(.., group)| !fits(group))?;
        Some(format!(
            "{} cannot run on {}, because of its architecture, constraints or resources, or a path, device or address of its host",
            spec.reference(),
            card.name
        ))
    }

    /// Whether a node has free capacity for the replicas of the services that it does not run yet.
    pub(crate) fn fit(&self, view: View<'_>, node: &NodeId) -> bool {
        let services = self.users.iter().filter(|(_, spec, _)| {
            (spec.kind == JobKind::Service || (spec.wants_failover() && spec.schedule.is_none()))
                && !spec.global
        });
        let needed = services.fold(Resources::default(), |sum, &(job, _, group)| {
            let name = &group.name;
            let placed =
                self.cluster.state().claims_in(job, name).filter(|(at, _)| *at == node).count();
            let open = group.count.saturating_sub(placed.try_into().unwrap_or(u32::MAX));
            let memory_bytes =
                sizing::size(view, &SlotId { job, group: name.clone(), index: 1 }, group);
            sum.saturating_add(&Resources { memory_bytes, ..group.ask() }.times(open))
        });
        let free = match *node == self.cluster.me() {
            true => view.bidding.bidder().ledger.unclaimed(),
            false => feasibility::free(view, node),
        };
        free.fits(&needed)
            && sizing::headroom(view, node).is_none_or(|left| left >= needed.memory_bytes)
    }

    /// Why the jobs would not move if the primary were lost now, and one of `replicas` took over.
    pub(crate) fn failover_obstacle(
        &self,
        view: View<'_>,
        primary: NodeId,
        replicas: &[&NodeId],
    ) -> Option<String> {
        if let Some(obstacle) = replicas.iter().map(|node| self.obstacle(view, node)).min()? {
            return Some(obstacle);
        }
        let mut specs = self.users.iter().map(|(_, spec, _)| spec);
        if let Some(spec) = specs.find(|spec| spec.on_loss == OnLoss::Wait) {
            return Some(format!(
                "{} waits for a lost node; give it another --on-loss or restart policy",
                spec.reference()
            ));
        }
        let is_in_sync = |mirror: &'a Mirror, node: &NodeId| {
            self.report(mirror).is_some_and(|report| report.in_sync.contains(node))
        };
        let mut others = self.cluster.alive();
        others.remove(&primary);
        let is_alone = |mirror: &&&'a Mirror| !others.iter().any(|node| is_in_sync(mirror, node));
        if let Some(mirror) = self.mirrors.iter().find(is_alone) {
            return Some(format!("volume {} has no replica in sync", mirror.name));
        }
        // A new primary that cannot run the jobs passes the volumes on.
        let takes_over = |node: &NodeId| {
            let gets =
                |mirror| is_in_sync(mirror, node) || accepts_copy(self.cluster, node, mirror);
            self.mirrors.iter().copied().all(gets)
                && !self.cluster.declines(node)
                && self.obstacle(view, node).is_none()
                && self.fit(view, node)
        };
        (!self.users.is_empty() && !others.iter().any(takes_over)).then(|| {
            "no other node accepts work and has the capacity; uncordon one, or free capacity there"
                .to_owned()
        })
    }

    fn report(&self, mirror: &'a Mirror) -> Option<&'a MirrorCopy> {
        Volume::find(self.cluster, &mirror.namespace, &mirror.name)
            .leading()?
            .copy
            .mirror
            .as_deref()
    }

    /// The target of a move that has not ended.
    pub(crate) fn requested(&self) -> Option<NodeId> {
        let target = |mirror: &&'a Mirror| {
            mirror
                .move_to
                .filter(|(_, term)| self.report(mirror).is_some_and(|report| report.term == *term))
        };
        self.mirrors.iter().find_map(target).map(|(node, _)| node)
    }
}

/// `None` unless this node is the primary. `failing` are the nodes that have not worked for a while, and
/// `distant` those that it seems unable to reach directly.
pub(crate) fn placement(
    view: View<'_>,
    mirror: &Mirror,
    failing: &BTreeSet<NodeId>,
    distant: &BTreeSet<NodeId>,
) -> Option<MirrorPlacement> {
    let (cluster, state, me) = (view.cluster, view.cluster.state(), view.cluster.me());
    let directory = gossip_core::mirror::directory(mirror.id);
    let own = cluster
        .card()
        .volumes
        .get(&directory)?
        .mirror
        .as_deref()
        .filter(|own| own.primary == Some(me))?;
    let companions = Companions::of(cluster, mirror);
    let leader = companions
        .mirrors
        .first()
        .filter(|first| first.id != mirror.id)
        .and_then(|first| companions.report(first));
    let able = state
        .nodes()
        .filter(|(node, card)| card.mirror_port.is_some() && !cluster.is_lost(node))
        .map(|(node, _)| node);
    let pool: BTreeSet<_> = able
        .chain(&own.holders)
        .chain(&own.voters)
        .copied()
        .filter(|node| !state.is_out(node))
        .collect();
    let drain = |node: &NodeId| state.node(node).and_then(|card| card.emptied);
    let is_witness = |node: &NodeId| state.node(node).is_some_and(|card| card.witness);
    let has_diverged = |node: &NodeId| {
        state
            .node(node)
            .and_then(|card| card.volumes.get(&directory)?.mirror.as_ref())
            .is_some_and(|copy| copy.is_diverged)
    };
    let rank = |node: &NodeId| {
        (*node != me, cluster.declines(node), rendezvous::rank(me.as_bytes(), node, &pool))
    };

    let mut candidates = Vec::from_iter(pool.iter().copied().filter(|node| {
        !has_diverged(node) && (own.holders.contains(node) || accepts_copy(cluster, node, mirror))
    }));
    let loads = mirror_space::replica_loads(cluster, mirror, candidates.iter().copied());
    candidates.sort_by_cached_key(|node| {
        let is_leaving = drain(node).is_some_and(|drain| drain.moves_volumes || drain.leaves_files);
        let is_new = !own.holders.contains(node);
        let is_apart = leader.is_some_and(|leader| !leader.holders.contains(node));
        (
            failing.contains(node),
            is_leaving || is_witness(node),
            companions.obstacle(view, node).is_some(),
            is_apart,
            !own.in_sync.contains(node),
            is_new,
            is_new && distant.contains(node),
            !companions.fit(view, node) || cluster.declines(node),
            // The order of the holders must not change with their load.
            is_new.then(|| (loads.get(node), Reverse(free_disk(cluster, node)))),
            rank(node),
        )
    });
    let is_content = companions.users.is_empty()
        || companions.mirrors.iter().any(|used| {
            super::records::mounters(view, used.id).any(|(own, _)| own.runs_or_resumes())
        });
    let is_reachable = |node: &NodeId| {
        candidates.contains(node) && !cluster.is_lost(node) && !failing.contains(node)
    };
    // Moving the primary stops its pods.
    let is_held_by_budget = || {
        companions.mirrors.iter().any(|used| {
            super::records::mounters(view, used.id)
                .any(|(own, _)| !crate::policy::budgets::allows(cluster, &own.id.slot))
        })
    };
    let is_suitable = |node: &NodeId| {
        is_reachable(node)
            && (drain(node).is_none() || (*node == me && is_held_by_budget()))
            && !is_witness(node)
            && companions.obstacle(view, node).is_none()
            && (!cluster.declines(node) || (*node == me && is_content))
    };
    let has_all = |node: &NodeId| {
        companions
            .mirrors
            .iter()
            .all(|used| companions.report(used).is_some_and(|report| report.in_sync.contains(node)))
    };
    let primary = match leader {
        Some(leader) => leader.primary.filter(is_reachable),
        None => {
            let mut in_sync = Vec::from_iter(candidates.iter().copied().filter(has_all));
            in_sync.sort_by_cached_key(|node| gossip_core::reboot::is_due(state, node));
            let order = [me].into_iter().chain(in_sync).chain(candidates.iter().copied());
            let with_capacity = order.clone().filter(|node| companions.fit(view, node));
            companions.requested().into_iter().chain(with_capacity).chain(order).find(is_suitable)
        }
    };
    let primary = primary.unwrap_or(me);
    let requested = companions.requested().filter(is_suitable);
    candidates.sort_by_key(|node| (*node != primary, Some(*node) != requested));
    let holders: BTreeSet<_> =
        candidates.into_iter().take(mirror.replication.copies.into()).collect();

    let mut voters = Vec::from_iter(pool.iter().copied().filter(|_| pool.len() >= VOTERS));
    voters.sort_by_cached_key(|node| {
        (
            *node != me,
            !holders.contains(node),
            failing.contains(node),
            !own.voters.contains(node),
            distant.contains(node) && !own.voters.contains(node),
            !is_witness(node),
            rank(node),
        )
    });
    // The tasks keep running until all their volumes are there.
    let primary = if leader.is_some() || has_all(&primary) { primary } else { me };
    Some(MirrorPlacement { primary, holders, voters: voters.into_iter().take(VOTERS).collect() })
}
