//! Footprints: what a copy means for others on its node, beside processors, memory and GPUs.
//!
//! A published port is one task's, a pool has its size, and some jobs want to be near each other
//! or apart. A node judges all that by its own ledger, holds included, so two tenders at once never
//! both get the same. Must never be a reason to stop anything: it counts when a copy is placed.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_core::container::PortSpec;
use gossip_core::market::Decline;
use gossip_core::pool::{self, Amounts, ITEMS_MAX, Items, Pool, PoolName, Pools, show_amount};
use gossip_core::spec::{GroupSpec, JobSpec, TaskSpec, reference};

use crate::worker::decline::{DeclineCause, Declined};

/// Of so many ports at the beginning of a pool any may be the first that is tried.
const FIRST_PORTS: u64 = 1024;

/// Of one copy of a group. Jobs are named with their namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    job: String,
    near: Vec<String>,
    avoid: Vec<String>,
    ports: Vec<PortSpec>,
    amounts: Amounts,
    /// The items that a framework chose from its offer.
    items: Items,
}

/// A copy that has its place.
#[derive(Clone, Debug, Default)]
pub struct Tenant {
    /// What it asked for.
    pub footprint: Arc<Footprint>,
    /// What it got of ranges and sets.
    pub items: Items,
}

impl Tenant {
    /// Who asked for that, and got these.
    pub fn new(asked: Arc<Footprint>, items: Items) -> Self {
        let footprint = match items.is_empty() {
            true => asked,
            false => Arc::unwrap_or_clone(asked).with(&items).into(),
        };
        Self { footprint, items }
    }
}

/// A node, as far as footprints go.
#[derive(Debug)]
pub struct Ground<'a> {
    /// What it has.
    pub pools: &'a Pools,
    /// Who is there.
    pub claimed: Vec<&'a Footprint>,
    /// Who may come, and with how many copies.
    pub held: Vec<(&'a Footprint, u32)>,
}

fn numbers(port: &PortSpec) -> std::ops::RangeInclusive<u16> {
    port.host..=port.host_span().last
}

/// How many more copies a node may have, and why no more than that.
pub type Bound = (u64, Declined);

impl Footprint {
    /// Of the ports, disk space and named resources that a framework has.
    pub(super) fn of_reserved(it: &gossip_core::resource_set::Quantity) -> Self {
        let both = |host| {
            [false, true].map(|udp| PortSpec {
                host_ip: None,
                host,
                container: host,
                udp,
                count: 1,
            })
        };
        Self {
            job: "a framework's reservation".to_owned(),
            ports: it.ports.iter().flat_map(both).collect(),
            amounts: it.amounts(),
            items: it.items(),
            ..Self::default()
        }
    }
    /// Of a group of that job.
    pub fn of(spec: &JobSpec, group: &GroupSpec) -> Self {
        let jobs =
            |names: &[String]| names.iter().map(|it| reference(&spec.namespace, it)).collect();
        let ports = group.tasks.iter().flat_map(TaskSpec::ports).filter(|it| it.host != 0);
        let offered = spec
            .framework_task()
            .map(|it| Self::of_reserved(&it.resources.total()))
            .unwrap_or_default();
        let fixed = group.tasks.iter().flat_map(TaskSpec::fixed_app_ports);
        Self {
            job: reference(&spec.namespace, spec.known_as()),
            near: jobs(&group.near),
            avoid: jobs(&group.avoid),
            ports: ports.cloned().chain(fixed).chain(offered.ports).collect(),
            items: offered.items,
            amounts: group.tasks.first().map(TaskSpec::takes).unwrap_or_default(),
        }
    }

    /// Of a copy that got these items: the ports among them are taken as if it had named them.
    #[must_use]
    pub fn with(mut self, items: &Items) -> Self {
        for host in items.get(&pool::ports().0).into_iter().flatten().flat_map(|it| it.parse()) {
            let port = |udp| PortSpec { host_ip: None, host, container: host, udp, count: 1 };
            self.ports.extend([false, true].map(port));
        }
        self
    }

    /// Whether it asks for nothing.
    pub fn is_plain(&self) -> bool {
        self.near.is_empty()
            && self.avoid.is_empty()
            && self.ports.is_empty()
            && self.amounts.is_empty()
    }

    /// All that it asks, in words that are the same for those who ask the same.
    pub fn asks(&self) -> String {
        format!("{:?}", (&self.near, &self.avoid, &self.ports, &self.amounts))
    }

    /// The first items that none of the others has. Ports are tried from where `luck` says, for
    /// some other program may have the first for good; those that a task names come last.
    pub fn pick<'a>(
        &self,
        pools: &Pools,
        others: impl Iterator<Item = &'a Tenant> + Clone,
        luck: u64,
    ) -> Items {
        let pick = |(name, amount): (&PoolName, &u64)| {
            let (pool, are_ports) = (pools.get(name)?, *name == pool::ports().0);
            let taken: BTreeSet<_> =
                others.clone().filter_map(|it| it.items.get(name)).flatten().collect();
            let named = others.clone().flat_map(|it| &it.footprint.ports).flat_map(numbers);
            let named = named.chain(self.ports.iter().flat_map(numbers)).filter(|_| are_ports);
            let named: BTreeSet<_> = named.map(|it| it.to_string()).collect();
            let first = if are_ports { luck % pool.size().clamp(1, FIRST_PORTS) } else { 0 };
            let first = usize::try_from(first).ok()?;
            let all = pool.items()?.skip(first).chain(pool.items()?.take(first));
            let last = pool.items()?.filter(|it| named.contains(it));
            let all = all.filter(|it| !named.contains(it)).chain(last);
            let free = all.filter(|item| !taken.contains(item));
            Some((name.clone(), free.take(usize::try_from(*amount).ok()?).collect()))
        };
        self.amounts.iter().filter_map(pick).chain(self.items.clone()).collect()
    }
}

impl Ground<'_> {
    /// The narrowest bound on more copies of `it`; `None` where there is none.
    pub fn bound(&self, it: &Footprint) -> Option<Bound> {
        let company =
            self.company(it).map(|reason| Declined::unfit(DeclineCause::NearOrAvoid, reason));
        let items =
            || self.too_many_items(it).map(|reason| Declined::from(Decline::Unfit { reason }));
        let unfit = company.or_else(items).map(|why| (0, why));
        let pools = it.amounts.iter().map(|(name, amount)| self.pool(name, *amount));
        let ports = it.ports.iter().map(|port| self.port(port, &it.job));
        unfit.into_iter().chain(pools).chain(ports).min_by_key(|(most, _)| *most)
    }

    /// What nobody holds or claims of each pool.
    pub fn free(&self) -> Amounts {
        self.pools.iter().map(|(name, it)| (name.clone(), self.left_of(name, it.size()))).collect()
    }

    /// The ports of the node's range that nobody holds or claims.
    pub(super) fn free_ports(&self) -> gossip_core::resource_set::Ports {
        let taken = self.all().flat_map(|(it, _)| &it.ports).flat_map(numbers).collect();
        self.pools.get(&pool::ports().0).map(|it| it.ports().without(&taken)).unwrap_or_default()
    }

    fn all(&self) -> impl Iterator<Item = (&Footprint, u32)> {
        self.claimed.iter().map(|it| (*it, 1)).chain(self.held.iter().copied())
    }

    /// Who is here and must not be, or is not and must be.
    fn company(&self, it: &Footprint) -> Option<String> {
        let clash =
            |other: &Footprint| it.avoid.contains(&other.job) || other.avoid.contains(&it.job);
        if let Some((other, _)) = self.all().find(|(other, _)| clash(other)) {
            return Some(format!("{} is here, and the two share no node", other.job));
        }
        let missed = it.near.iter().find(|job| !self.claimed.iter().any(|it| it.job == **job))?;
        Some(format!("it is to be near {missed}, which is not here"))
    }

    fn too_many_items(&self, it: &Footprint) -> Option<String> {
        let has_items = |name| self.pools.get(name).and_then(Pool::items).is_some();
        let asked = it.amounts.iter().filter(|(name, _)| has_items(*name));
        let ports_per_item = pool::OPEN_PORTS_MAX / ITEMS_MAX;
        let asked =
            asked
                .map(|(name, amount)| {
                    if *name == pool::ports().0 { amount.div_ceil(ports_per_item) } else { *amount }
                })
                .fold(0, u64::saturating_add);
        (asked > ITEMS_MAX)
            .then(|| format!("a task gets at most {ITEMS_MAX} items of ranges and sets"))
    }

    fn pool(&self, name: &PoolName, each: u64) -> Bound {
        let lacks = |has| format!("{name} {} < {}", show_amount(has), show_amount(each));
        let size = match self.pools.get(name).map(Pool::size) {
            None => {
                let reason = format!("it has no resource {name}");
                return (0, Declined::unfit(DeclineCause::MissingResource, reason));
            }
            Some(size) if size < each => {
                return (0, Decline::TooLarge { lacks: lacks(size) }.into());
            }
            Some(size) => size,
        };
        let free = self.left_of(name, size);
        (free / each.max(1), Decline::Full { lacks: lacks(free % each.max(1)) }.into())
    }

    fn left_of(&self, name: &PoolName, size: u64) -> u64 {
        let of = |(it, copies): (&Footprint, u32)| {
            Some(it.amounts.get(name)?.saturating_mul(copies.into()))
        };
        self.all().filter_map(of).fold(size, u64::saturating_sub)
    }

    fn port(&self, port: &PortSpec, job: &str) -> Bound {
        let only_at = |it: &PortSpec| it.host_ip.filter(|ip| !ip.is_unspecified());
        let is_same = |other: &PortSpec| {
            let is_apart = only_at(port).zip(only_at(other)).is_some_and(|(a, b)| a != b);
            other.host_span().overlaps(port.host_span()) && !is_apart
        };
        let owner = self.all().find(|(it, _)| it.ports.iter().any(is_same));
        let lacks = format!(
            "port {} is taken by {}",
            port.host_span(),
            owner.map_or(job, |(it, _)| &it.job)
        );
        (owner.is_none().into(), Declined::new(DeclineCause::PortTaken, Decline::Full { lacks }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publishing(ip: &str, udp: bool) -> Footprint {
        let port = PortSpec { host_ip: ip.parse().ok(), host: 80, container: 8080, udp, count: 1 };
        Footprint { job: "web".into(), ports: vec![port], ..Footprint::default() }
    }

    #[test]
    fn a_port_is_chosen_that_no_other_task_has_or_names() {
        let name = pool::ports().0;
        let pools = [(name.clone(), "80-83".parse().expect("a range"))].into();
        let items = [(name.clone(), vec!["82".to_owned()])].into();
        let other = [Tenant::new(publishing("", false).into(), items)];
        let it = Footprint { amounts: [(name.clone(), 1)].into(), ..Footprint::default() };
        let chosen = [0, 1, 2, 3].map(|luck| it.pick(&pools, other.iter(), luck)[&name].concat());
        assert_eq!(chosen, ["81", "81", "83", "83"]);
        let ground = Ground { pools: &pools, claimed: vec![&other[0].footprint], held: vec![] };
        let mut late = publishing("", false);
        late.ports[0].host = 82;
        let (most, why) = ground.bound(&late).expect("one");
        assert_eq!(most, 0, "nobody names one that was chosen");
        assert_eq!(why.cause, Some(DeclineCause::PortTaken));
    }

    #[test]
    fn a_port_is_one_tasks_at_each_address_from_the_hold_on() {
        let (pools, there) = (Pools::new(), publishing("192.0.2.1", false));
        let ground = Ground { pools: &pools, claimed: vec![], held: vec![(&there, 1)] };
        for (ip, udp, most) in [
            ("", false, 0),
            ("0.0.0.0", false, 0),
            ("192.0.2.1", false, 0),
            ("192.0.2.2", false, 1),
            ("", true, 1),
        ] {
            assert_eq!(ground.bound(&publishing(ip, udp)).expect("one").0, most, "{ip} {udp}");
        }
        assert_eq!(ground.bound(&Footprint::default()), None);
        let near = Footprint { near: vec!["web".into()], ..Footprint::default() };
        let (most, why) = ground.bound(&near).expect("one");
        assert_eq!(most, 0, "who may come is not here");
        assert_eq!(why.cause, Some(DeclineCause::NearOrAvoid));
    }
}
