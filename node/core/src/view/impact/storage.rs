//! Where a task's volumes would be after the loss of a node.

use gossip_core::id::NodeId;
use gossip_core::mirror::{MirrorCopy, tiebreaker_object};
use gossip_core::object::{Kind, ObjectName};

use super::{Loss, Obstacle, Task};
use crate::policy::volumes::copies::{self, Volume};
use crate::policy::volumes::mirrors::{self, Companions};

impl Loss<'_> {
    /// The nodes on which the task would find all its data, the likeliest first.
    pub(super) fn nodes_with_data(&self, task: &Task<'_>) -> Result<Vec<NodeId>, Obstacle> {
        let (cluster, mut nodes) =
            (self.view.cluster, Vec::from_iter(self.survivors.iter().copied()));
        // The agent puts those of a planned project into its volume.
        if task.group.has_anonymous_volumes()
            && !task.spec.abandons_volumes
            && !(task.is_planned && task.spec.wants_failover())
        {
            let reason =
                format!("its anonymous volumes, or those of its image, are only on {}", self.name);
            return Err(Obstacle::new(
                reason,
                task.fix("mount a replicated volume at each of their paths"),
            ));
        }
        let mut plain = Vec::new();
        for volume in Volume::of_slot(cluster, task.spec, &task.slot) {
            let name = volume.reference();
            if let Some(mirror) = volume.mirror.and_then(|id| cluster.state().mirror(id)) {
                let in_sync = self.check_quorum(&volume)?;
                // A new primary passes the volume on only to a node that can run all its users.
                let companions = Companions::of(cluster, mirror);
                let is_able = |node: &NodeId| {
                    companions.obstacle_with(self.view, node, self.unmet(node)).is_none()
                };
                let may_get =
                    |node: &NodeId| mirrors::accepts_copy(cluster, node, mirror) && is_able(node);
                let shares_it = |other: &Task<'_>| {
                    other.spec.namespace == mirror.namespace
                        && copies::names(other.group, &mirror.name)
                };
                let chosen =
                    self.moved.iter().find(|(_, other)| shares_it(other)).map(|(node, _)| node);
                nodes.retain(|node| {
                    chosen.map_or_else(
                        || in_sync.contains(node) || may_get(node),
                        |chosen| chosen == node,
                    )
                });
                nodes.sort_by_cached_key(|node| {
                    (!is_able(node), !companions.fit(self.view, node), !in_sync.contains(node))
                });
            } else if task
                .group
                .project_volume()
                .is_some_and(|own| own.name == volume.name() && task.is_planned)
                || self.planned.replicated.contains(&format!(
                    "{}/{}",
                    task.spec.namespace,
                    volume.name()
                ))
            {
                nodes.retain(|node| {
                    cluster
                        .state()
                        .node(node)
                        .is_some_and(|card| card.mirror_port.is_some() && !card.witness)
                });
                if self.voters_left() < 2 {
                    return Err(Obstacle::new(
                        format!("volume {name} would have no majority"),
                        self.add_voter(),
                    ));
                }
            } else if !task.spec.abandons_volumes
                && !volume.is_cache()
                && (volume.copies.is_empty() || volume.for_slot(task.spec, &task.slot).is_some())
            {
                plain.push(name);
            }
        }
        if plain.is_empty() {
            return Ok(nodes);
        }
        let reason = match &plain[..] {
            [name] => format!("volume {name} is only on {}", self.name),
            all => format!("volumes {} are only on {}", all.join(", "), self.name),
        };
        let update = |name| format!("`starling volume update {name} --copies 2 --size SIZE`");
        let commands = Vec::from_iter(plain.iter().map(update)).join(" and ");
        Err(Obstacle::new(reason, task.fix(&format!("run {commands}"))))
    }

    fn voters_left(&self) -> usize {
        self.view.cluster.state().voters_among(|node| self.survivors.contains(node))
    }

    fn add_voter(&self) -> &'static str {
        let state = self.view.cluster.state();
        let has = |object: ObjectName| state.version_of(&object).is_some();
        if state.nodes().count() != 2 {
            "start or add a third node; `starling up --witness` is enough"
        } else if has(tiebreaker_object()) {
            "if this lasts, see `starling cluster tiebreaker status`"
        } else if has(ObjectName::new(Kind::Backup, "", "")) {
            "run `starling cluster tiebreaker set`, so that the store of the backups votes"
        } else {
            "run `starling cluster tiebreaker set REPOSITORY`, or add a third node; `starling up --witness` is enough"
        }
    }

    /// For a task on another node.
    pub(super) fn check_quorums(&self, task: &Task<'_>) -> Result<(), Obstacle> {
        let cluster = self.view.cluster;
        let names = task
            .group
            .volumes()
            .filter(|(name, _)| cluster.state().mirror_named(&task.spec.namespace, name).is_some());
        names.into_iter().try_for_each(|(name, _)| {
            self.check_quorum(&Volume::find(cluster, &task.spec.namespace, name)).map(drop)
        })
    }

    /// Returns the in-sync copies that would be left.
    fn check_quorum(&self, volume: &Volume<'_>) -> Result<Vec<NodeId>, Obstacle> {
        let (cluster, name, none) = (self.view.cluster, volume.reference(), MirrorCopy::default());
        let report = volume.leading().and_then(|held| held.copy.mirror.as_deref()).unwrap_or(&none);
        let is_left =
            |node: &&NodeId| self.survivors.contains(node) && report.connected.contains(node);
        let in_sync = Vec::from_iter(report.in_sync.iter().filter(is_left).copied());
        let mirror = volume.mirror.and_then(|id| cluster.state().mirror(id));
        let has_spare = |mirror| {
            self.survivors
                .iter()
                .filter(|node| {
                    in_sync.contains(node) || mirrors::accepts_copy(cluster, node, mirror)
                })
                .count()
        };
        let obstacle = if !report.has_majority(|node| is_left(&node)) {
            let lost = report
                .voters
                .iter()
                .find(|node| cluster.is_lost(node))
                .map(|node| cluster.node_name(node));
            let otherwise = if self.voters_left() > 1 {
                "wait for its copies to connect"
            } else {
                self.add_voter()
            };
            let fix = lost.map_or(otherwise.to_owned(), |lost| {
                format!("start {lost}, or run `starling node rm {lost}` and keep three nodes")
            });
            Obstacle::new(format!("volume {name} would have no majority"), fix)
        } else if in_sync.is_empty() {
            Obstacle::new(
                format!("volume {name} has no other copy in sync"),
                format!("see `starling volume inspect {name}`"),
            )
        } else if mirror
            .is_some_and(|mirror| has_spare(mirror) < mirror.replication.min_copies.into())
        {
            let fix = format!("run `starling volume update {name} --min-copies 1`");
            return Err(Obstacle::new(
                format!("volume {name} would have too few copies to accept writes"),
                fix,
            ));
        } else {
            return Ok(in_sync);
        };
        Err(Obstacle {
            is_pending: self.voters_left() > 1
                && !report.voters.iter().any(|node| cluster.is_lost(node)),
            ..obstacle
        })
    }
}
