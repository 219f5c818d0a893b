//! A group: what is placed together, and where it may be. Nothing here looks at what a node has free.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::{BadSpec, COUNT_MAX, Program, TaskSpec, Unknown};
use crate::id::NodeId;
use crate::job::constraint::{CONSTRAINTS_MAX, Constraint, Place};
use crate::job::container::{HostGrant, MountSpec};
use crate::job::gpus::GpuSpec;
use crate::job::limits::LimitKind;
use crate::job::resources::Resources;
use crate::job::slot::{GroupName, check_job_name};
use crate::job::spread::{SPREADS_MAX, Spread};
use crate::replica::fact::NodeCard;

/// The most jobs that a group is to be near to, and away from, together.
pub const NEIGHBOURS_MAX: usize = 32;

/// `order` is searched for each replica.
const ORDER_MAX: usize = 1000;

/// Tasks placed together on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupSpec {
    /// Unique within the job.
    pub name: GroupName,
    /// Wanted copies at submission; later scales are intent, not spec.
    pub count: u32,
    /// What runs in each copy. The first is what it is for; the others are its sidecars.
    pub tasks: Vec<TaskSpec>,
    /// What its nodes must all be.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<Constraint>,
    /// Over what its copies are spread, the largest places first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<Spread>,
    /// The most copies that one node may have, where there is such a bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_per_node: Option<NonZeroU32>,
    /// Jobs of its namespace of which a node must have a copy when it takes one of these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub near: Vec<String>,
    /// Jobs of its namespace with which it never shares a node, whichever comes first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub avoid: Vec<String>,
    /// Whether its copies go to the fullest node that has room, and not to the emptiest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub packs: bool,
    /// Whether copies that run are moved, one by one, to nodes that have two fewer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rebalances: bool,
    /// The order in which replica numbers are used, once a replica other than the last was removed.
    /// It has each number from 1 to its length; higher ones follow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub order: Vec<u32>,
    // These stay last and sorted: see `extension`.
    /// Set by the node that accepts the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_grant: Option<HostGrant>,
    /// The node that gets its replicas whenever it can run them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefers: Option<NodeId>,
    /// The node that its host paths refer to. The node that accepts the job sets it. It is no
    /// constraint, so that it lapses with the mounts, or when the user selects nodes.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::extension::node_as_text"
    )]
    pub source_node: Option<NodeId>,
    /// The host paths that the user asked every node to create.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sources_to_create: BTreeSet<String>,
    /// The host paths that were empty on the source node, so that any node's empty directory is as good.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sources_without_data: BTreeSet<String>,
    /// What a newer version wrote.
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl GroupSpec {
    /// The numbers of its replicas, unless they are 1 to `count`.
    fn chosen(&self) -> Option<&[u32]> {
        self.order.get(..self.count as usize)
    }

    /// The highest number of its replicas, or 0.
    pub fn last_index(&self) -> u32 {
        self.chosen().and_then(|all| all.iter().copied().max()).unwrap_or(self.count)
    }

    pub fn has_index(&self, index: u32) -> bool {
        self.chosen().map_or((1..=self.count).contains(&index), |all| all.contains(&index))
    }

    /// The numbers of its replicas, ascending.
    pub fn indices(&self) -> impl Iterator<Item = u32> + Clone {
        self.indices_after(0)
    }

    pub(super) fn indices_after(&self, done: u32) -> impl Iterator<Item = u32> + Clone {
        (done + 1..=self.last_index()).filter(|index| self.has_index(*index))
    }

    /// Removes these replicas. The others keep their numbers, and scaling up brings these back first.
    pub fn remove_replicas(&mut self, removed: &BTreeSet<u32>) {
        let mut order = self.order.clone();
        order.extend((1..=self.count).skip(order.len()));
        let present = &mut order[..self.count as usize];
        present.sort_by_key(|index| removed.contains(index));
        self.count = present.partition_point(|index| !removed.contains(index)) as u32;
        if !self.order.is_empty() || !order.is_sorted() {
            self.order = order;
        }
    }

    /// Whether it uses something that came with the fetcher.
    pub fn has_mesos_options(&self) -> bool {
        !self.order.is_empty()
            || self.constraints.iter().any(Constraint::is_pattern)
            || self.tasks.iter().any(TaskSpec::has_mesos_options)
    }
    /// Whether its constraints allow a node, as far as a card tells.
    pub fn may_be_on(&self, node: &NodeId, card: &NodeCard) -> bool {
        let (id, NodeCard { name, labels, .. }) = (*node, card);
        let place = LazyCell::new(|| Place { id, name: name.clone(), labels: labels.clone() });
        self.constraints.iter().all(|it| it.may_fit(&place))
            && self.path_pin().is_none_or(|pinned| pinned == id)
            && self.pod().is_none_or(|pod| pod.affinity.allows(name, labels, None))
    }

    /// Whether a copy of the one is as good as one of the other: the same tasks, allowed in the same places.
    pub fn runs_like(&self, other: &Self) -> bool {
        let pins = self.path_pin().zip(other.path_pin());
        let [own, other] =
            [self, other].map(|it| (&it.tasks, &it.constraints, &it.near, &it.avoid));
        // A spec that no agent has accepted yet has no pin.
        own == other && pins.is_none_or(|(own, other)| own == other)
    }

    /// Whether they agree in what counts only at the moment when a copy is placed.
    pub fn is_placed_like(&self, other: &Self) -> bool {
        let [own, other] =
            [self, other].map(|it| (&it.spread, it.max_per_node, it.packs, it.prefers));
        own == other
    }

    /// The jobs that it is to be near to, or away from.
    pub fn neighbours(&self) -> impl Iterator<Item = &String> {
        self.near.iter().chain(&self.avoid)
    }

    /// As a group of the job of that name.
    pub(super) fn check(&self, job: &str) -> Result<(), BadSpec> {
        if self.neighbours().count() > NEIGHBOURS_MAX
            || self.neighbours().any(|name| name == job)
            || self.avoid.iter().any(|name| self.near.contains(name) || self.joins() == Some(name))
        {
            return Err(BadSpec::Neighbours);
        }
        self.neighbours().try_for_each(|name| check_job_name(name))?;
        if self.constraints.len() > CONSTRAINTS_MAX {
            return Err(BadSpec::Constraints(self.constraints.len()));
        }
        if self.spread.len() > SPREADS_MAX {
            return Err(BadSpec::Spreads(self.spread.len()));
        }
        if self.count > COUNT_MAX {
            return Err(BadSpec::Count { group: self.name.clone(), count: self.count });
        }
        if self.order.len() > ORDER_MAX {
            return Err(BadSpec::Mesos(
                "single replicas can be removed only from up to 1000; scale it instead",
            ));
        }
        if !BTreeSet::from_iter(&self.order).into_iter().copied().eq((1..).take(self.order.len())) {
            return Err(BadSpec::Mesos("the order of replicas must have each number once"));
        }
        self.check_tasks()
    }

    /// The job whose copies' network its own share, each that of the one with its index.
    pub fn joins(&self) -> Option<&str> {
        self.tasks.first()?.run.joins()
    }

    /// What its replicas ask of the cluster network; `None` if they get no address in it.
    pub fn networking(&self) -> Option<&crate::container::Networking> {
        let container = self.tasks.first()?.run.container()?;
        (container.network == crate::container::NetworkSpec::Bridge)
            .then_some(&container.networking)
    }

    /// The node that a constraint names by its full id.
    pub fn named_node(&self) -> Option<NodeId> {
        self.constraints.iter().find_map(Constraint::node)
    }

    /// The only node that may run it, by a constraint or by its host paths.
    pub fn pinned_node(&self) -> Option<NodeId> {
        self.named_node().or_else(|| self.path_pin())
    }

    /// Whether it is pinned, or its clients reach it at an address of its own node.
    pub fn depends_on_its_node(&self) -> bool {
        let has_node_address = |task: &TaskSpec| match &task.run {
            Program::Container(own) => {
                !own.ports.is_empty() || own.network == crate::container::NetworkSpec::Host
            }
            _ => false,
        };
        self.pinned_node().is_some() || self.tasks.iter().any(has_node_address)
    }

    /// Why this node runs it only with `--trust-jobs`.
    pub fn needs_trust(&self, node: &NodeId) -> Option<String> {
        let is_granted = self.host_grant.is_some_and(|grant| grant.node == *node);
        self.tasks.iter().find_map(|task| match &task.run {
            _ if task.oom_score_adj.is_some_and(|score| score < 0) => {
                Some("it asks to be spared when the node runs out of memory".to_owned())
            }
            Program::Container(container)
                if is_granted && container.trust.is_empty() && !container.share_needs_trust() =>
            {
                None
            }
            Program::Container(container) => container.needs_trust(),
            Program::Process { user, .. } => {
                user.as_ref().map(|user| format!("it asks to run as the node's user {user}"))
            }
        })
    }

    /// Whether a copy leaves files on its node for the next one.
    pub fn keeps_files(&self) -> bool {
        self.writes_host_paths() || self.writes_volumes()
    }

    /// Whether it has a writable volume: named, anonymous or declared by an image.
    pub fn writes_volumes(&self) -> bool {
        self.mounts().any(|it| matches!(it, MountSpec::Volume { read_only: false, .. }))
            || self.tasks.iter().any(|it| it.has_image_volumes)
    }

    /// The host paths that it mounts, each with whether it is writable. Omits those that follow its project.
    pub fn binds(&self) -> impl Iterator<Item = (&str, bool)> {
        self.mounts().filter(|mount| !self.follows_with(mount)).filter_map(|mount| match mount {
            MountSpec::Bind { source, read_only, .. } => Some((source.as_str(), !read_only)),
            _ => None,
        })
    }

    /// Whether it has a writable bind mount.
    pub fn writes_host_paths(&self) -> bool {
        self.binds().any(|(_, is_written)| is_written)
    }

    /// Whether it has volumes that are deleted with its job: its images' or unnamed ones.
    pub fn has_anonymous_volumes(&self) -> bool {
        self.mounts().any(MountSpec::is_anonymous)
            || self.tasks.iter().any(|it| it.has_image_volumes)
    }

    /// The names of its volumes, each with whether it may be written to.
    pub fn volumes(&self) -> impl Iterator<Item = (&str, bool)> {
        self.mounts()
            .filter_map(|it| match it {
                MountSpec::Volume { name, .. } if name.is_empty() => None,
                MountSpec::Volume { name, read_only, .. } => Some((name.as_str(), !read_only)),
                MountSpec::Share { .. } | MountSpec::Bind { .. } | MountSpec::Tmpfs { .. } => None,
            })
            .chain(self.project_volume().map(|volume| (volume.name.as_str(), false)))
    }

    pub fn project_volume(&self) -> Option<&crate::container::ProjectVolume> {
        self.tasks.iter().find_map(|task| task.run.container()?.project_volume.as_deref())
    }

    pub fn mounts(&self) -> impl Iterator<Item = &MountSpec> {
        self.tasks.iter().flat_map(TaskSpec::mounts)
    }

    /// The limits it asks for that not every node has the means for.
    pub fn limit_kinds(&self) -> BTreeSet<LimitKind> {
        self.tasks.iter().flat_map(|task| task.limits.kinds()).collect()
    }

    /// What one copy of the group takes.
    pub fn ask(&self) -> Resources {
        let each = self.tasks.iter().map(|task| &task.resources);
        each.fold(Resources::default(), |sum, task| sum.saturating_add(task))
    }

    /// Which GPUs one copy of the group takes: its first task's.
    pub fn gpus(&self) -> GpuSpec {
        self.tasks.first().map(|task| task.gpus.clone()).unwrap_or_default()
    }
}
