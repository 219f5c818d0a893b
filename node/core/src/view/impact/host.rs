//! What ties a task to its host, and what the other hosts lack for it.

use std::net::IpAddr;

use gossip_core::condition::NodeCondition;
use gossip_core::container::{MountSpec, Use, is_guarded};
use gossip_core::id::NodeId;
use gossip_core::spec::UnmetNeed;

use super::{Loss, Obstacle, Task};

/// Something of its host that a task uses, and that no other host can stand in for.
enum Tie<'a> {
    Data(&'a str),
    /// With whether it needs `--trust-jobs`, which no other node has.
    System(&'a str, bool),
    Device(&'a str),
    Address(IpAddr),
}

impl Tie<'_> {
    fn name(&self) -> String {
        match self {
            Self::Data(path) | Self::System(path, _) | Self::Device(path) => (*path).to_owned(),
            Self::Address(address) => address.to_string(),
        }
    }

    fn fix(&self, task: &Task<'_>) -> String {
        let is_project = task.spec.project().is_some();
        match self {
            Self::Device(_) => "select the nodes that have the device by a constraint",
            Self::Address(_) => "publish the port on all addresses, or on a floating address",
            Self::System(_, true) if is_project => {
                "restart another node's agent with --trust-jobs, and run `starling compose up --copies 2`"
            }
            Self::System(..) if is_project => {
                "run `starling compose up --copies 2`, with all its volumes in the project volume"
            }
            Self::Data(_) if is_project && task.spec.wants_failover() => {
                "use a share, or a relative path or a named volume that does not opt out"
            }
            Self::Data(_) if is_project => {
                "use relative paths, named volumes or shares, with `starling compose up --copies 2`"
            }
            Self::Data(_) if task.group.writes_host_paths() => "use a replicated volume or a share",
            Self::Data(_) | Self::System(..) => {
                "select the nodes that have the path by a constraint, or use a share"
            }
        }
        .to_owned()
    }
}

impl<'a> Loss<'a> {
    fn ties(&self, task: &Task<'a>) -> Vec<Tie<'a>> {
        let (group, mut all) = (task.group, Vec::new());
        let is_trusted = self
            .survivors
            .iter()
            .any(|node| self.view.cluster.state().node(node).is_some_and(|card| card.trusts_jobs));
        for mount in group.mounts().filter(|own| !own.is_on_every_node()) {
            let MountSpec::Bind { source, read_only, .. } = mount else { continue };
            let needs_trust = is_guarded(source, if *read_only { Use::Read } else { Use::Write });
            // Such a path pins a user of the project volume only while no other node permits it.
            if group.follows_with(mount) && !(needs_trust && group.pinned_node().is_some()) {
                continue;
            }
            all.push(match mount.is_system_path() {
                true => Tie::System(source, needs_trust && !is_trusted),
                false => Tie::Data(source),
            });
        }
        let floating =
            Vec::from_iter(self.view.cluster.state().floating_addresses().map(IpAddr::V4));
        for container in group.tasks.iter().filter_map(|own| own.run.container()) {
            let devices = container.devices.iter().filter(|device| !device.is_generic());
            all.extend(devices.map(|device| Tie::Device(&device.source)));
            let addresses = container.ports.iter().filter_map(|port| port.own_address());
            all.extend(addresses.filter(|own| !floating.contains(own)).map(Tie::Address));
        }
        // Such a path follows the project once nothing else holds the service.
        let is_minor = |tie: &Tie<'_>| matches!(tie, Tie::System(_, false));
        if task.spec.project().is_some() && !all.iter().all(is_minor) {
            all.retain(|tie| !is_minor(tie));
        }
        all
    }

    pub(super) fn check_ties(&self, task: &Task<'a>) -> Result<(), Obstacle> {
        let (ties, is_pinned) = (self.ties(task), task.group.pinned_node().is_some());
        // Constraints select nodes that have its devices and read-only paths.
        let is_selective =
            !is_pinned && task.group.selects_nodes() && !task.group.writes_host_paths();
        Err(if self.survivors.is_empty() {
            let cluster = self.view.cluster;
            match cluster.state().nodes().any(|(node, _)| cluster.is_lost(node)) {
                true => Obstacle::new("no other node is reachable", "see `starling status`"),
                false => Obstacle::new("there is no other node", "add two with `starling invite`"),
            }
        } else if task.spec.global {
            Obstacle::new("it has one replica on each node", "let it run on another node too")
        } else if !ties.is_empty() && !is_selective {
            let names = distinct(ties.iter().map(Tie::name)).join(", ");
            let fixes = distinct(ties.iter().map(|tie| tie.fix(task))).join("; ");
            Obstacle::new(format!("it uses {names} of {}", self.name), fixes)
        } else if let Some((_, path)) = task.spec.live_paths().find(|(node, _)| *node == task.node)
        {
            Obstacle::new(
                format!("it mounts {path} of {} in place", self.name),
                task.fix("run `starling compose up --force-recreate` there"),
            )
        } else if is_pinned {
            Obstacle::new(
                format!("it is pinned to {}", self.name),
                task.fix("deploy it without that constraint"),
            )
        } else {
            return Ok(());
        })
    }

    pub(super) fn unmet(&self, node: &NodeId) -> &'a [UnmetNeed] {
        let on_card = || Some(&*self.view.cluster.state().node(node)?.unmet);
        self.planned.unmet.get(node).map(Vec::as_slice).or_else(on_card).unwrap_or_default()
    }

    /// Leaves the candidates on which the task's start would get what it needs of the host.
    pub(super) fn keep_able(
        &self,
        task: &Task<'_>,
        nodes: &mut Vec<NodeId>,
    ) -> Result<(), Obstacle> {
        let lack = |node: &NodeId| task.group.lack_among(self.unmet(node));
        let first =
            nodes.iter().find_map(|node| Some((self.view.cluster.node_name(node), lack(node)?)));
        nodes.retain(|node| lack(node).is_none());
        match first.filter(|_| nodes.is_empty()) {
            Some((name, lack)) => Err(Obstacle::new(
                format!("it cannot start on {name}: {}", lack.what),
                format!("on {name}, {}", lack.fix),
            )),
            None => Ok(()),
        }
    }

    /// What the task would lack although it starts on that node.
    pub(super) fn shortfall(&self, task: &Task<'_>, to: &NodeId) -> Option<Obstacle> {
        let (cluster, group) = (self.view.cluster, task.group);
        let (name, card) = (cluster.node_name(to), cluster.state().node(to)?);
        let is_lost_host = |address: &IpAddr| {
            let own = cluster.state().node(&task.node).into_iter().flat_map(|own| &own.addresses);
            !address.is_loopback()
                && own
                    .filter_map(|own| own.split('/').nth(2))
                    .any(|own| own.parse() == Ok(*address))
        };
        let containers = group.tasks.iter().filter_map(|own| own.run.container());
        let mut hosts = containers.flat_map(|own| &own.names.hosts);
        if let Some(host) = hosts.find(|host| host.address.as_ref().is_none_or(is_lost_host)) {
            return Some(Obstacle::new(
                format!(
                    "{} reaches programs of {} as {}",
                    task.spec.reference(),
                    self.name,
                    host.name
                ),
                "run them as services, or point that name at an address that outlives the node",
            ));
        }
        if group.networking().is_some()
            && cluster.conditions(to).any(|own| own == NodeCondition::TunnelDown)
        {
            return Some(Obstacle::new(
                format!("the tunnel of {name} is down"),
                "see `starling status`",
            ));
        }
        let lack = card.lacks.first().filter(|_| group.volumes().next().is_some())?;
        Some(Obstacle::new(format!("{name} {}", lack.what), &lack.fix))
    }
}

/// In the order of their first appearance.
fn distinct(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = std::collections::BTreeSet::new();
    texts.filter(|text| seen.insert(text.clone())).collect()
}
