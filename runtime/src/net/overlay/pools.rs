//! Chooses the replicas of each service that get new connections from this node. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::plan::{Link, Plan, Readiness, Replica};
use crate::net::Subnet;

/// How long a replica without checks may take to listen, while others can serve.
const WARM_UP: Duration = Duration::from_secs(2);

/// The pool of each service, by its virtual address.
pub(super) type Pools = BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>;

/// The blocks of the nodes to which there is no path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unreachable(BTreeSet<Subnet>);

impl Unreachable {
    pub(super) fn of(links: &[Link]) -> Self {
        Self(links.iter().filter(|link| link.via.is_none()).map(|link| link.block).collect())
    }

    pub(super) fn contains(&self, address: Ipv4Addr) -> bool {
        self.0.first().is_some_and(|any| self.0.contains(&Subnet::around(address, any.prefix())))
    }
}

/// Since when each replica without checks has been running.
#[derive(Debug, Default)]
pub(super) struct Starts(BTreeMap<Ipv4Addr, Instant>);

impl Starts {
    pub(super) fn note(&mut self, now: Instant, plan: &Plan) {
        let all = plan.services.iter().flat_map(|it| &it.replicas);
        let running = all.filter(|it| it.readiness != Readiness::No);
        let since = |it: &Replica| (it.address, self.0.get(&it.address).copied().unwrap_or(now));
        self.0 = running.map(since).collect();
    }

    /// Whether a pool may have changed with time since `last`.
    pub(super) fn was_warming_at(&self, last: Instant) -> bool {
        self.0.values().any(|since| *since + WARM_UP > last)
    }

    pub(super) fn pools(&self, now: Instant, plan: &Plan, links: &[Link]) -> Pools {
        let down = Unreachable::of(links);
        // Unreachable replicas come last: with nothing else left, a probe may just have been late.
        let rank = |it: &Replica| {
            let is_warm = self.0.get(&it.address).is_some_and(|since| now - *since >= WARM_UP);
            let is_reserve = match it.readiness {
                Readiness::No => return None,
                Readiness::Reserve => true,
                Readiness::Unchecked => !is_warm,
                Readiness::Yes => false,
            };
            Some((down.contains(it.address), is_reserve))
        };
        let pool = |replicas: &[Replica]| {
            let best = replicas.iter().filter_map(rank).min();
            let chosen = replicas.iter().filter(|it| best.is_some() && rank(it) == best);
            chosen.map(|it| it.address).collect()
        };
        plan.services.iter().map(|it| (it.address, pool(&it.replicas))).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::net::overlay::Service;

    /// A service at 10.76.0.N whose replica I is at 10.64.4I.N.
    pub(in crate::net::overlay) fn service(
        number: u8,
        name: &str,
        network: &str,
        states: &[Readiness],
    ) -> Service {
        let networks = BTreeSet::from([network.to_owned()]);
        let replica = |(index, readiness): (u8, &Readiness)| Replica {
            fixed: Vec::new(),
            is_direct: false,
            index: index.into(),
            address: Ipv4Addr::new(10, 64, 4 * index, number),
            hostname: None,
            networks: networks.clone(),
            readiness: *readiness,
            resolvers: Vec::new(),
            is_internal: false,
            links: BTreeMap::new(),
        };
        Service {
            name: name.to_owned(),
            namespace: network.split('/').next().expect("a namespace").to_owned(),
            address: Ipv4Addr::new(10, 76, 0, number),
            replicas: (1..).zip(states).map(replica).collect(),
            networks,
            alias_networks: Default::default(),
            aliases: BTreeSet::new(),
            ports: BTreeSet::new(),
            ingress: Vec::new(),
            selection: None,
        }
    }

    #[test]
    fn the_pool_is_the_best_replicas_on_this_side_of_a_partition() {
        use Readiness::{No, Reserve, Unchecked, Yes};
        let pool = |states: &[Readiness], seconds, down: &[u8]| {
            let plan =
                Plan { services: vec![service(9, "web", "a/b", states).into()], ..Plan::default() };
            let (mut starts, now) = (Starts::default(), Instant::now());
            starts.note(now, &plan);
            let block = |index: &u8| Subnet::around(Ipv4Addr::new(10, 64, 4 * index, 0), 22);
            let links: Vec<_> =
                down.iter().map(|it| Link { block: block(it), via: None, mtu: 0 }).collect();
            let pools = starts.pools(now + Duration::from_secs(seconds), &plan, &links);
            pools.into_values().flatten().map(|it| it.octets()[2] / 4).collect::<Vec<_>>()
        };
        assert_eq!(pool(&[Yes, No, Reserve, Unchecked], 0, &[]), [1]);
        assert_eq!(pool(&[Yes, No, Reserve, Unchecked], 2, &[]), [1, 4]);
        assert_eq!(pool(&[Yes, No, Reserve], 0, &[1]), [3]);
        assert_eq!(pool(&[Yes, No], 0, &[1]), [1]);
        assert_eq!(pool(&[No], 9, &[]), [0; 0]);
    }
}
