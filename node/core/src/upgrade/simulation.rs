//! Runs the order from seeds, with stale views, delayed answers, cut links and power cuts.

use super::*;

const SEEDS: u64 = 300;
const FAULTY_STEPS: u32 = 1000;

struct Node {
    id: NodeId,
    step: Step,
    is_on: bool,
    view: Order,
    /// While it asks: the peers that have not agreed yet.
    awaited: Option<Vec<usize>>,
}

impl Node {
    fn is_restarting(&self) -> bool {
        matches!(self.step, Step::Trial | Step::Handover)
    }
}

struct World {
    random: u64,
    nodes: Vec<Node>,
    volumes: BTreeMap<String, MirrorCopy>,
    cut: BTreeSet<(usize, usize)>,
    asks_peers: bool,
}

fn index(id: &NodeId) -> usize {
    id.as_bytes()[0].into()
}

impl World {
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % limit
    }

    fn new(seed: u64, asks_peers: bool) -> Self {
        let mut world = Self {
            random: seed,
            nodes: Vec::new(),
            volumes: BTreeMap::new(),
            cut: BTreeSet::new(),
            asks_peers,
        };
        let ids = Vec::from_iter((0..2 + seed % 5).map(|number| NodeId::new([number as u8; 32])));
        for number in 0..=world.below(3) {
            let ring = ids.iter().copied().cycle().skip(world.below(ids.len()));
            let holders = BTreeSet::from_iter(ring.clone().take(2 + world.below(2)));
            let voters = ring.clone().take(if ids.len() > 2 { 3 } else { 0 }).collect();
            world.volumes.insert(
                number.to_string(),
                MirrorCopy {
                    primary: ring.clone().next(),
                    in_sync: holders.clone(),
                    connected: &holders | &voters,
                    holders,
                    voters,
                    ..MirrorCopy::default()
                },
            );
        }
        let member = |id: &NodeId| {
            (
                *id,
                Member {
                    name: id.short(),
                    step: Step::Fetching,
                    is_reachable: true,
                    is_stuck: false,
                    holds_address: false,
                },
            )
        };
        let view = Order {
            members: ids.iter().map(member).collect(),
            volumes: world.volumes.clone(),
            is_forced: false,
        };
        world.nodes.extend(ids.into_iter().map(|id| Node {
            id,
            step: Step::Fetching,
            is_on: true,
            view: view.clone(),
            awaited: None,
        }));
        world
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[from].is_on
            && self.nodes[to].is_on
            && (from == to || !self.cut.contains(&(from.min(to), from.max(to))))
    }

    fn gossip(&mut self, from: usize, to: usize) {
        let (Node { id, step, .. }, is_reachable) = (&self.nodes[from], self.reaches(from, to));
        let (id, step, view) = (*id, *step, &mut self.nodes[to].view);
        let member = view.members.get_mut(&id).expect("a member");
        member.is_reachable = is_reachable;
        if is_reachable {
            member.step = step;
            view.volumes.extend(
                self.volumes
                    .iter()
                    .filter(|(_, volume)| volume.primary == Some(id))
                    .map(|(name, volume)| (name.clone(), volume.clone())),
            );
        }
    }

    /// Its primaries drop the node, or take it back after a resync.
    fn set_connected(&mut self, node: usize, is_connected: bool) {
        let id = self.nodes[node].id;
        for volume in self.volumes.values_mut().filter(|volume| volume.primary != Some(id)) {
            if is_connected {
                volume.connected.insert(id);
                volume.in_sync.extend(volume.holders.get(&id));
            } else {
                volume.connected.remove(&id);
                volume.in_sync.remove(&id);
            }
        }
    }

    /// Returns whether the node begins to restart.
    fn ask(&mut self, node: usize) -> bool {
        let own = &self.nodes[node];
        let Some(mut awaited) = own.awaited.clone() else {
            let peers =
                own.view.members.iter().filter(|(id, member)| {
                    self.asks_peers && **id != own.id && member.is_reachable
                });
            self.nodes[node].awaited =
                (own.view.next() == Some(own.id)).then(|| peers.map(|(id, _)| index(id)).collect());
            return false;
        };
        let Some(peer) = awaited.pop() else { return self.nodes[node].awaited.take().is_some() };
        self.gossip(peer, peer);
        let agrees = self.reaches(node, peer)
            && self.nodes[peer].awaited.is_none()
            && self.nodes[peer].view.obstacle(&self.nodes[node].id).is_none();
        self.nodes[node].awaited = agrees.then_some(awaited);
        false
    }

    /// The checker. It counts what restarts have taken, because a fault can always follow a decision.
    fn is_safe(&self) -> bool {
        self.volumes.values().all(|volume| {
            let working = |nodes: &BTreeSet<NodeId>| {
                nodes
                    .intersection(&volume.connected)
                    .filter(|id| !self.nodes[index(id)].is_restarting())
                    .count()
            };
            working(&volume.in_sync) > 0
                && (volume.voters.is_empty() || working(&volume.voters) >= 2)
        })
    }

    fn advance(&mut self, node: usize) {
        self.gossip(node, node);
        let (step, is_primary) = (
            self.nodes[node].step,
            self.volumes.values().any(|volume| volume.primary == Some(self.nodes[node].id)),
        );
        self.nodes[node].step = match step {
            Step::Fetching => Step::Staged,
            Step::Staged if self.ask(node) => Step::Trial,
            Step::Confirmed if self.ask(node) => Step::Handover,
            _ if self.below(8) > 0 => step,
            Step::Trial if is_primary => Step::Confirmed,
            Step::Trial | Step::Handover => Step::Done,
            _ => step,
        };
        if self.nodes[node].is_restarting() {
            self.set_connected(node, false);
        } else if self.below(8) == 0 {
            self.set_connected(node, true);
        }
    }

    fn run(mut self) -> Result<(), &'static str> {
        for time in 0..20 * FAULTY_STEPS {
            let (a, b, is_faulty) =
                (self.below(self.nodes.len()), self.below(self.nodes.len()), time < FAULTY_STEPS);
            match self.below(100) {
                0 if is_faulty => (self.nodes[a].is_on, self.nodes[a].awaited) = (false, None),
                1..5 if is_faulty => _ = self.cut.insert((a, b)),
                5..10 => {
                    self.nodes[a].is_on = true;
                    self.cut.remove(&(a, b));
                }
                10..50 if self.nodes[a].is_on => self.advance(a),
                _ => self.gossip(a, b),
            }
            if !self.is_safe() {
                return Err("unsafe");
            } else if self.nodes.iter().all(|node| node.step == Step::Done) {
                return Ok(());
            }
        }
        Err("unfinished")
    }
}

#[test]
fn no_restart_costs_a_volume_its_majority_or_its_last_copy() {
    for seed in 0..SEEDS {
        assert_eq!(World::new(seed, true).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_checker_finds_nodes_that_trust_their_own_view() {
    assert!((0..SEEDS).any(|seed| World::new(seed, false).run() == Err("unsafe")));
}

#[test]
fn nodes_wait_for_a_lost_voter_or_a_failure_and_primaries_go_last() {
    let mut order = World::new(1, true).nodes.swap_remove(0).view;
    let ids = Vec::from_iter(order.members.keys().copied());
    order.volumes.values_mut().for_each(|volume| volume.primary = Some(ids[0]));
    order.members.values_mut().for_each(|member| member.step = Step::Staged);
    let with = |change: fn(&mut Member)| {
        let mut order = order.clone();
        change(order.members.get_mut(&ids[1]).expect("a member"));
        order.next()
    };
    assert_eq!(with(|_| {}), Some(ids[1]));
    assert_eq!(with(|member| member.holds_address = true), Some(ids[2]));
    assert_eq!(with(|member| member.is_reachable = false), None);
    assert_eq!(with(|member| member.step = Step::Failed), None);
}
