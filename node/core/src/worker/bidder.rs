//! The bidder: answers calls with what the ledger can really hold.
//!
//! A bid is firm because room is set aside before it is said. Having answered
//! a call at epoch e, a bidder refuses awards and calls below e for that
//! group, so that two drivers never both fill one slot from here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::constraint::Place;
use gossip_core::container;
use gossip_core::id::{JobId, NodeId};
use gossip_core::limits::LimitKind;
use gossip_core::market::{Answer, CALL_SLOTS_MAX, Call, Decline};
use gossip_core::moment::Moment;
use gossip_core::resources::Resources;
use gossip_core::slot::{COUNTER_MAX, ClaimRank, Epoch, GroupName};
use gossip_core::spec::{COUNT_MAX, GroupSpec, JobSpec};

use crate::policy::eligibility::Candidate;
use crate::worker::decline::{DeclineCause, Declined};
use crate::worker::footprint::{Bound, Footprint};
use crate::worker::ledger::{Hold, Ledger};
use crate::worker::stock::{Stock, pressure_price};

/// The longest hold a driver may ask for.
pub const HOLD_MAX: Duration = Duration::from_secs(10);

/// For how many groups the last answered epoch is remembered; the oldest id goes first.
pub const ANSWERED_MAX: usize = 65_536;

/// What one copy of the same group here adds to the price of another: more
/// than being completely full does, so that copies spread before they stack.
const SPREAD_PRICE: u64 = 1500;

/// What a node takes for a copy of a group with which it would use so much of what it has, beside so
/// many other copies; without what it has to fetch.
pub fn price(group: &GroupSpec, (used, of): (&Resources, &Resources), copies: u64) -> u64 {
    let fullness = |used: u64, of: u64| used.saturating_mul(1000).checked_div(of).unwrap_or(1000);
    // Who asks for none does not care how many are taken.
    let gpus = if group.ask().gpus == 0 { 0 } else { fullness(used.gpus, of.gpus) };
    let memory = fullness(used.memory_bytes, of.memory_bytes);
    match fullness(used.cpu_milli, of.cpu_milli).max(memory).max(gpus) {
        full if group.packs => 1000_u64.saturating_sub(full),
        full => full.saturating_add(SPREAD_PRICE * copies),
    }
}

/// What a node adds if the group prefers another. It outweighs load and fetching, but not a volume.
pub fn preference_price(group: &GroupSpec, node: &NodeId) -> u64 {
    let with_paths = group.host_grant.map(|grant| grant.node).or(group.source_node);
    let preferred = group.prefers.or(with_paths.filter(|_| group.count == 1));
    if preferred.is_some_and(|preferred| preferred != *node) { 500_000 } else { 0 }
}

/// Whether a node takes jobs that could take the node over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// It does.
    Given,
    /// It declines them.
    Withheld,
}

/// What a node cannot do.
#[derive(Clone, Debug, Default)]
pub struct Lacks {
    /// The limits that it cannot enforce, each with the reason.
    pub limits: BTreeMap<LimitKind, String>,
    /// Why it cannot run any container.
    pub containers: Option<String>,
    /// Why it cannot run containers that have their own user ids.
    pub user_namespaces: Option<String>,
}

impl Lacks {
    fn against(&self, group: &GroupSpec) -> Option<Declined> {
        let mut containers = group.tasks.iter().filter_map(|task| task.run.container());
        let unsupported = containers.find_map(|it| {
            let needs_ids = !it.has_trust(container::Trust::HostIds);
            self.containers.as_ref().or(self.user_namespaces.as_ref().filter(|_| needs_ids))
        });
        if let Some(why) = unsupported {
            let reason = format!("cannot run this container: {why}; run `starling doctor` there");
            return Some(Decline::Unfit { reason }.into());
        }
        let kinds = group.limit_kinds();
        let (kind, why) = self.limits.iter().find(|(kind, _)| kinds.contains(kind))?;
        let reason =
            format!("the job asks for {}, which this node cannot enforce: {why}", kind.field());
        Some(Declined::unfit(DeclineCause::UnenforcedLimit, reason))
    }
}

/// Answers calls.
#[derive(Clone, Debug)]
pub struct Bidder {
    /// What this node has.
    pub ledger: Ledger,
    trust: Trust,
    lacks: Lacks,
    /// What constraints are held against.
    pub place: Place,
    /// What it has of images.
    pub stock: Stock,
    answered: BTreeMap<(JobId, GroupName), Epoch>,
}

impl Bidder {
    /// A bidder over an empty ledger.
    pub fn new(ledger: Ledger, trust: Trust, lacks: Lacks, place: Place) -> Self {
        Self { ledger, trust, lacks, place, stock: Stock::default(), answered: BTreeMap::new() }
    }

    /// Answers a call. `held` are the called indices that this node holds already.
    pub fn answer(
        &mut self,
        now: Moment,
        driver: NodeId,
        call: &Call,
        spec: &JobSpec,
        held: Vec<(u32, ClaimRank)>,
    ) -> Answer {
        let epoch = call.epoch;
        // Whatever it thinks of the call, what it holds it says: nobody else should take it.
        let decline =
            |decline, held| Answer { epoch, prices: vec![], decline: Some(decline), held };
        let Some(group) = spec.group(&call.group) else {
            return decline(Decline::Unfit { reason: format!("no group {}", call.group) }, held);
        };
        if let Some(unfit) = self.unfit(group) {
            return decline(unfit.decline, held);
        }
        let absurd = epoch.counter.max(call.generation.counter) > COUNTER_MAX;
        if absurd || call.indices.len() > COUNT_MAX as usize {
            return decline(Decline::Unfit { reason: "invalid call for bids".to_owned() }, held);
        }
        if let Err(answered) = self.may_answer(call) {
            return decline(Decline::Outdated { answered: answered.counter }, held);
        }
        let most = match self.bound(spec, &call.job, group) {
            Some((0, why)) => return decline(why.decline, held),
            bound => bound.and_then(|(most, _)| most.try_into().ok()).unwrap_or(usize::MAX),
        };
        let (each, which) = (group.ask(), group.gpus());
        let had: BTreeSet<_> = held.iter().map(|(index, _)| *index).collect();
        let had = call.indices.runs().iter().flat_map(|(first, last)| had.range(first..=last));
        let open = call.indices.len() - had.count();
        let open = open.min(most).min(CALL_SLOTS_MAX);
        let used_before = self.ledger.used();
        let hold = Hold {
            driver,
            job: call.job,
            group: call.group.clone(),
            each,
            which: which.clone(),
            footprint: Footprint::of(spec, group).into(),
            count: u32::try_from(open).unwrap_or(u32::MAX),
            until: now + Duration::from_millis(call.hold_ms.into()).min(HOLD_MAX),
        };
        let count = self.ledger.hold(epoch, hold);
        let copies = self.ledger.copies(&call.job, &call.group);
        let capacity = self.ledger.capacity();
        // What is fetched for one copy is there for the next.
        let fetching = self.stock.price(group);
        let pressed = pressure_price(self.stock.pressure);
        let prices = (1..=count)
            .map(|taken| {
                let used = used_before.saturating_add(&each.times(taken));
                let once = if taken == 1 { fetching } else { 0 };
                price(group, (&used, &capacity), copies + u64::from(taken) - 1)
                    + once
                    + pressed
                    + preference_price(group, &self.place.id)
            })
            .collect();
        let short = u64::from(count) < open as u64;
        let decline = short.then(|| {
            let many = || Decline::Full { lacks: "too many open bids".to_owned() };
            self.ledger.decline(&each, &which).unwrap_or_else(many)
        });
        Answer { epoch, prices, decline, held }
    }

    /// What it would answer to a call that is none: nothing is held for it, nor remembered.
    pub fn estimate(&self, now: Moment, driver: NodeId, call: &Call, spec: &JobSpec) -> Answer {
        let mut other = Self {
            ledger: self.ledger.clone(),
            trust: self.trust,
            lacks: self.lacks.clone(),
            place: self.place.clone(),
            stock: self.stock.clone(),
            answered: BTreeMap::new(),
        };
        other.answer(now, driver, call, spec, Vec::new())
    }

    /// How many more copies of a group this node may have, whatever processors, memory and GPUs are
    /// free, and why no more; `None` where there is no such bound.
    pub fn bound(&self, spec: &JobSpec, job: &JobId, group: &GroupSpec) -> Option<Bound> {
        let of_copies = spec.most_per_node(group).map(|most| {
            let reason = match spec.global {
                true => "already runs a replica of this global job".to_owned(),
                false => format!("it has as many copies as one node may have: {most}"),
            };
            let left = (most as u64).saturating_sub(self.ledger.promised(job, &group.name));
            let cause = (!spec.global).then_some(DeclineCause::MaxPerNode);
            (left, Declined { decline: Decline::NotBidding { reason }, cause })
        });
        let of_others = self.ledger.ground().bound(&Footprint::of(spec, group));
        of_copies.into_iter().chain(of_others).min_by_key(|(most, _)| *most)
    }

    /// Why this node never runs a group that others might.
    pub fn unfit(&self, group: &GroupSpec) -> Option<Declined> {
        self.obstacle(group).or_else(|| self.lacks.against(group))
    }

    /// The part of [`Self::unfit`] that other nodes can see too.
    pub(crate) fn obstacle(&self, group: &GroupSpec) -> Option<Declined> {
        let (place, trusts_jobs) = (&self.place, self.trust == Trust::Given);
        let candidate = Candidate { place, architecture: std::env::consts::ARCH, trusts_jobs };
        candidate.obstacle(group, |needed| self.stock.emulated.contains(needed))
    }

    /// Whether no greater call of that group was answered; else the epoch of that one.
    fn may_answer(&mut self, call: &Call) -> Result<(), Epoch> {
        let key = (call.job, call.group.clone());
        let last = self.answered.get(&key);
        if let Some(answered) = last.filter(|answered| **answered > call.epoch) {
            return Err(*answered);
        }
        if self.answered.len() >= ANSWERED_MAX && last.is_none() {
            self.answered.pop_first();
        }
        self.answered.insert(key, call.epoch);
        Ok(())
    }

    /// Drops the answered epochs of jobs that can have no further auction.
    pub(crate) fn forget(&mut self, is_removed: impl Fn(&JobId) -> bool) {
        self.answered.retain(|(job, _), _| !is_removed(job));
    }

    /// The hold that an award of `driver` may turn into claims, if there is one.
    pub fn awardable(&self, driver: &NodeId, epoch: &Epoch) -> Option<&Hold> {
        let hold = self.ledger.held(epoch).filter(|hold| hold.driver == *driver)?;
        let key = (hold.job, hold.group.clone());
        let outdated = self.answered.get(&key).is_some_and(|answered| answered > epoch);
        (!outdated).then_some(hold)
    }

    /// Forgets a hold that `driver` called for.
    pub fn release(&mut self, driver: &NodeId, epoch: &Epoch) {
        if self.ledger.held(epoch).is_some_and(|hold| hold.driver == *driver) {
            self.ledger.release(epoch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::tests::{DRIVER, call, spec};
    use gossip_core::container::{self, ContainerSpec, ImageSpec, RootSpec};
    use gossip_core::id::ContentHash;
    use gossip_core::labels::Labels;
    use gossip_core::spec::Program;

    fn bidder() -> Bidder {
        let ledger = Ledger::new(Resources::new(1000, 1 << 30), Vec::new());
        let place = Place { id: DRIVER, name: "h1".to_owned(), labels: Labels::new() };
        Bidder::new(ledger, Trust::Withheld, Lacks::default(), place)
    }

    #[test]
    fn who_could_take_the_node_over_is_declined_unless_the_node_trusts_its_jobs() {
        let mut spec = spec(100);
        let root = RootSpec::Path("/srv/root".to_owned());
        let mut container = ContainerSpec::new(root, vec!["true".to_owned()]);
        container.trust.insert(container::Trust::HostIds);
        spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
        let mut bidder = bidder();
        let answer = bidder.answer(Moment(0), DRIVER, &call(1, 1, &[1], 100), &spec, vec![]);
        assert!(matches!(answer.decline, Some(Decline::Unfit { .. })), "{answer:?}");
        bidder.trust = Trust::Given;
        let answer = bidder.answer(Moment(0), DRIVER, &call(1, 2, &[1], 100), &spec, vec![]);
        assert_eq!((answer.prices.len(), answer.decline), (1, None));
    }

    #[test]
    fn a_limit_that_this_node_lacks_is_declined_and_the_others_are_not() {
        let mut bidder = bidder();
        bidder.lacks.limits.insert(LimitKind::Cpuset, "no such controller".to_owned());
        let mut spec = spec(100);
        spec.groups[0].tasks[0].limits.io_weight = Some(100);
        let answer = bidder.answer(Moment(0), DRIVER, &call(1, 1, &[1], 100), &spec, vec![]);
        assert_eq!(answer.decline, None);
        spec.groups[0].tasks[0].limits.cpuset_cpus = Some("0".to_owned());
        let answer = bidder.answer(Moment(0), DRIVER, &call(1, 2, &[1], 100), &spec, vec![]);
        let Some(Decline::Unfit { reason }) = answer.decline else { panic!("{answer:?}") };
        assert!(reason.contains("cpuset-cpus") && reason.contains("no such"), "{reason}");
    }

    #[test]
    fn only_a_node_that_fits_its_constraints_bids_for_a_job() {
        let mut bidder = bidder();
        let mut spec = spec(100);
        spec.groups[0].constraints = vec!["node.labels.zone==attic".parse().expect("one")];
        let answer = bidder.answer(Moment(0), DRIVER, &call(1, 1, &[1], 100), &spec, vec![]);
        let Some(Decline::Unfit { reason }) = answer.decline else { panic!("{answer:?}") };
        assert!(reason.contains("node.labels.zone==attic"), "{reason}");
        bidder.place.labels.insert("zone".to_owned(), "attic".to_owned());
        let answer = bidder.answer(Moment(0), DRIVER, &call(1, 2, &[1], 100), &spec, vec![]);
        assert_eq!((answer.prices.len(), answer.decline), (1, None));
    }

    #[test]
    fn a_node_has_no_more_copies_than_one_may_have_nor_promises_more() {
        let (mut bidder, mut spec) = (bidder(), spec(100));
        spec.groups[0].max_per_node = std::num::NonZeroU32::new(2);
        let mut answer = |epoch| {
            bidder.answer(Moment(0), DRIVER, &call(epoch, 1, &[1, 2, 3], 100), &spec, vec![])
        };
        assert_eq!(answer(1).prices.len(), 2);
        let second = answer(2);
        assert!(matches!(second.decline, Some(Decline::NotBidding { .. })), "{second:?}");
    }

    #[test]
    fn a_bid_is_backed_by_a_hold_and_later_slots_cost_more() {
        let mut bidder = bidder();
        let answer =
            bidder.answer(Moment(0), DRIVER, &call(1, 1, &[1, 2, 3], 400), &spec(400), vec![]);
        assert_eq!(answer.prices.len(), 2);
        assert!(answer.prices[0] < answer.prices[1]);
        assert!(matches!(answer.decline, Some(Decline::Full { .. })), "for the third");
        assert_eq!(bidder.ledger.free().cpu_milli, 200);
    }

    #[test]
    fn an_image_that_is_not_here_is_paid_for_once_and_never_makes_copies_stack() {
        let mut spec = spec(100);
        let mut image = ImageSpec::named("app".to_owned());
        image.id = Some(ContentHash::of(b"x"));
        let container = ContainerSpec::new(RootSpec::Image(image), Vec::new());
        spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
        let prices = |bidder: &mut Bidder, epoch| {
            bidder.answer(Moment(0), DRIVER, &call(1, epoch, &[1, 2], 100), &spec, vec![]).prices
        };
        let mut lacking = bidder();
        let mut having = bidder();
        having.stock.held.insert(ContentHash::of(b"x"));
        let (fetches, has) = (prices(&mut lacking, 1), prices(&mut having, 1));
        assert!(has[0] < fetches[0] && fetches[0] < has[1], "{has:?} {fetches:?}");
        assert_eq!(has[1], fetches[1]);
    }

    #[test]
    fn a_call_below_an_answered_epoch_is_outdated_and_its_award_too() {
        let mut bidder = bidder();
        bidder.answer(Moment(0), DRIVER, &call(2, 1, &[1], 100), &spec(100), vec![]);
        bidder.answer(Moment(0), DRIVER, &call(3, 2, &[1], 100), &spec(100), vec![]);
        let answer = bidder.answer(Moment(0), DRIVER, &call(2, 9, &[1], 100), &spec(100), vec![]);
        assert_eq!(answer.decline, Some(Decline::Outdated { answered: 3 }));
        assert!(bidder.awardable(&DRIVER, &Epoch { counter: 2, tender: 1 }).is_none());
        assert!(bidder.awardable(&DRIVER, &Epoch { counter: 3, tender: 2 }).is_some());
        let stranger = NodeId::new([9; 32]);
        assert!(bidder.awardable(&stranger, &Epoch { counter: 3, tender: 2 }).is_none());
        for (is_removed, left) in [(false, 1), (true, 0)] {
            bidder.forget(|_| is_removed);
            assert_eq!(bidder.answered.len(), left);
        }
    }

    #[test]
    fn what_can_never_fit_is_told_apart_from_what_does_not_fit_now() {
        let mut bidder = bidder();
        let large = bidder.answer(Moment(0), DRIVER, &call(1, 1, &[1], 4000), &spec(4000), vec![]);
        assert!(matches!(large.decline, Some(Decline::TooLarge { .. })));
        let mut bad = call(1, 2, &[1], 100);
        bad.epoch.counter = COUNTER_MAX + 1;
        let unfit = bidder.answer(Moment(0), DRIVER, &bad, &spec(100), vec![]);
        assert!(matches!(unfit.decline, Some(Decline::Unfit { .. })));
    }

    #[test]
    fn slots_held_here_are_named_and_not_bid_for() {
        let mut bidder = bidder();
        let call = call(1, 1, &[1, 2], 100);
        let rank = ClaimRank { generation: call.generation, epoch: call.epoch, node: DRIVER };
        let answer = bidder.answer(Moment(0), DRIVER, &call, &spec(100), vec![(1, rank)]);
        assert_eq!((answer.prices.len(), answer.held.len()), (1, 1));
        // A stale driver hears of it too, or it would place a second copy elsewhere.
        let stale = crate::core::tests::call(0, 1, &[1, 2], 100);
        let answer = bidder.answer(Moment(0), DRIVER, &stale, &spec(100), vec![(1, rank)]);
        assert_eq!((answer.prices.len(), answer.held.len()), (0, 1));
    }
}
