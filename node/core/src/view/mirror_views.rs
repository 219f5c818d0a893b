//! The state of replicated volumes as users see it.

use gossip_core::id::NodeId;
use gossip_core::mirror::{Damage, Mirror, Replication};
use serde::{Deserialize, Serialize};

use super::View;
use super::volume_views::{CopyRole, VolumeView};
use crate::policy::standby;
use crate::policy::volumes::copies::Volume;
use crate::policy::volumes::mirror_space;
pub use crate::policy::volumes::mirror_space::{Addition, MIRRORS_MAX, Refusal, rounded};
pub use crate::policy::volumes::mirrors::MirrorPlacement;
use crate::policy::volumes::mirrors::{Companions, unavailable};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicationView {
    /// The size of an elastic volume is the space that its data takes.
    #[serde(flatten)]
    pub settings: Replication,
    /// It is mounted at its full size, and all its copies are in sync and intact.
    pub healthy: bool,
    /// The volume and its jobs would move if the primary were lost now.
    pub automatic_failover: bool,
    pub problems: Vec<String>,
    /// Its only problem is that a replica has not fetched an image yet.
    #[serde(skip)]
    pub awaits_image: bool,
    /// The volume would fail over, but its jobs would not.
    #[serde(skip)]
    pub has_immovable_jobs: bool,
    #[serde(skip)]
    pub voters: Vec<NodeId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MirrorView {
    pub state: MirrorState,
    pub mounted: bool,
    /// Set while it is syncing.
    pub percent: Option<u8>,
    /// Its ext4 image, below the node's data directory.
    pub image: String,
    #[serde(flatten)]
    pub damage: Damage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MirrorState {
    Primary,
    InSync,
    Syncing,
    Stale,
    Diverged,
}

/// The primary may be the only source of such an image.
fn missing_image(core: View<'_>, mirror: &Mirror, replica: NodeId) -> Option<String> {
    let image = standby::missing_for_volume(core, replica, mirror).next()?;
    Some(format!(
        "is replicated, but {} has not fetched {} for its tasks yet; if this persists, free disk space on that node or load the image there",
        core.cluster.node_name(&replica),
        image.name
    ))
}

pub(super) fn add_replication(core: View<'_>, volume: &Volume<'_>, view: &mut VolumeView) {
    let cluster = core.cluster;
    let Some(mirror) = volume.mirror.and_then(|id| cluster.state().mirror(id)) else { return };
    let report = volume.leading().and_then(|held| held.copy.mirror.clone()).unwrap_or_default();
    let (name, companions) = (view.reference(), Companions::of(cluster, mirror));
    let mut problems = Vec::from_iter(unavailable(cluster, volume));
    let (is_available, mut is_intact) = (problems.is_empty(), true);
    for copy in &mut view.copies {
        let held = volume
            .copies
            .iter()
            .find(|held| held.holder == copy.node_id && held.copy.id == copy.key());
        let Some(own) = held.and_then(|held| held.copy.mirror.as_ref()) else { continue };
        let (node, percent) =
            (copy.node_id, report.syncing.get(&copy.node_id).copied().filter(|_| is_available));
        let is_in_sync = report.in_sync.contains(&node) && own.in_sync.contains(&node);
        let (state, role) = match percent {
            _ if own.is_diverged || copy.key() != mirror.id => {
                (MirrorState::Diverged, CopyRole::Diverged)
            }
            _ if is_in_sync && report.primary == Some(node) => {
                (MirrorState::Primary, CopyRole::Current)
            }
            Some(_) => (MirrorState::Syncing, CopyRole::Moving),
            None if is_in_sync => (MirrorState::InSync, CopyRole::Moving),
            None => (MirrorState::Stale, CopyRole::Moving),
        };
        let (image, is_primary) =
            (format!("run/mirrors/{}/image", copy.id), state == MirrorState::Primary);
        if state == MirrorState::Diverged {
            problems.push(format!("the copy of volume {name} on {0} has diverged; rescue what you need from DATA/{image} there, then run `starling volume rm {name} --node {0}`", copy.node));
        }
        let damage = own.damage;
        if damage.damaged_blocks > 0 && state <= MirrorState::InSync {
            is_intact = false;
            problems.push(format!("the copy of volume {name} on {} has {} damaged blocks that no other copy has repaired; if that lasts, replace the affected files from a backup", copy.node, damage.damaged_blocks));
        }
        if damage.conflicting_blocks > 0 {
            problems.push(format!("the copies of volume {name} differed in {} blocks that had no checksum, and the primary's were used; check the data, then delete the others, which are in DATA/run/mirrors/{}/conflicts on {}", damage.conflicting_blocks, copy.id, copy.node));
        }
        if is_available && report.slow.contains(&node) {
            problems.push(format!("volume {name} is slowed by the disk of {}, which takes over ten times as long as another copy's; check that disk, or add a node that can take the copy", copy.node));
        }
        let mounted = own.is_mounted && !own.is_held && is_primary;
        copy.moving_to = companions
            .requested()
            .filter(|to| is_primary && *to != node)
            .map(|to| cluster.node_name(&to));
        (copy.state, copy.mirror) =
            (role, Some(MirrorView { state, mounted, percent, image, damage }));
    }
    view.copies.sort_by_key(|copy| {
        copy.mirror.as_ref().map_or(MirrorState::Diverged, |mirror| mirror.state)
    });
    let is_up = |node: &&NodeId| report.connected.contains(node) && !cluster.is_lost(node);
    let in_sync = view.copies.iter().filter(|copy| {
        copy.mirror.as_ref().is_some_and(|mirror| mirror.state == MirrorState::InSync)
    });
    let (replicas, settings) =
        (Vec::from_iter(in_sync.map(|copy| &copy.node_id).filter(is_up)), mirror.replication);
    let cause = volume
        .leading()
        .and_then(|held| held.copy.error.as_ref())
        .map_or_else(|| "; see `starling volume ls`".to_owned(), |error| format!(": {error}"));
    let (is_complete, has_size) =
        (replicas.len() + 1 >= settings.copies.max(2).into(), report.size >= settings.size);
    let automatic_failover = is_available
        && !replicas.is_empty()
        && (report.voters.len() > 2 || report.has_tiebreaker)
        && report.voters.iter().all(|node| is_up(&node));
    let obstacle = match report.primary.filter(|_| automatic_failover) {
        Some(primary) => companions.failover_obstacle(core, primary, &replicas),
        None => replicas.iter().map(|node| companions.obstacle(core, node)).min().flatten(),
    };
    let has_immovable_jobs = automatic_failover && obstacle.is_some();
    let problem = match obstacle {
        _ if replicas.len() + 1 < settings.min_copies.into() => Some(format!(
            "has too few copies in sync, so writes wait until another is or `starling volume update {name} --min-copies 1`{cause}"
        )),
        _ if settings.copies == 1 => Some(format!(
            "has not finished its conversion; run `starling volume update {name} --copies 1` or `--copies 2`"
        )),
        _ if !is_complete => {
            Some(format!("has {} of {} copies in sync{cause}", replicas.len() + 1, settings.copies))
        }
        _ if !has_size => Some(format!("has not grown yet{cause}")),
        Some(obstacle) => {
            Some(format!("is replicated, but its tasks cannot fail over: {obstacle}"))
        }
        None => (!automatic_failover && cluster.state().nodes().count() > 2)
            .then(|| format!("cannot fail over without a third node that votes{cause}")),
    };
    let missing = replicas.iter().find_map(|node| missing_image(core, mirror, **node));
    let has_images = missing.is_none();
    let awaits_image = !has_images && problem.is_none() && problems.is_empty();
    let problem = problem.or(missing);
    problems
        .extend(problem.filter(|_| is_available).map(|problem| format!("volume {name} {problem}")));
    view.replication = Some(ReplicationView {
        settings: Replication { size: mirror_space::size(cluster, mirror), ..settings },
        healthy: is_available && is_complete && has_size && is_intact,
        automatic_failover: automatic_failover && has_images && !has_immovable_jobs,
        has_immovable_jobs,
        problems,
        awaits_image,
        voters: report.voters.iter().copied().collect(),
    });
}
