//! The ledger: the only authority on what this node has left.
//!
//!     capacity = free + held + claimed
//!
//! Holds back bids and lapse by themselves; claims stay until their task is
//! gone. *Invariant 1:* held plus claimed never exceeds capacity by anything
//! taken here. Only claims found after a restart with less capacity may, since
//! their tasks run already; then nothing is free until they end.
//!
//! GPUs are whole and have names: each backs one hold or one claim at a time.

mod offers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::gpus::{GpuSpec, Which};
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Decline;
use gossip_core::moment::Moment;
use gossip_core::pool::{Items, Pools};
use gossip_core::resources::Resources;
use gossip_core::slot::{Epoch, GroupName, SlotId};

use crate::worker::footprint::{Footprint, Ground, Tenant};
use crate::worker::gpus::{self, Gpu};

/// The most tenders whose holds are kept at once; more calls are declined.
pub const HOLDS_MAX: usize = 1024;

/// Names one placement on this node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AllocationId {
    /// Which slot.
    pub slot: SlotId,
    /// By which tender.
    pub epoch: Epoch,
}

impl AllocationId {
    /// Where those of a slot begin, in their order.
    pub fn first(slot: &SlotId) -> Self {
        Self { slot: slot.clone(), epoch: Epoch { counter: 0, tender: 0 } }
    }
}

/// Room set aside for one tender until a deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Who called; only its award counts.
    pub driver: NodeId,
    /// What for.
    pub job: JobId,
    /// Which of its groups.
    pub group: GroupName,
    /// For one slot. Who wants all GPUs wants as many as there are.
    pub each: Resources,
    /// Which GPUs.
    pub which: GpuSpec,
    /// What else each slot takes. Whoever holds has seen that the [`Ground`] bears it.
    pub footprint: Arc<Footprint>,
    /// For how many slots.
    pub count: u32,
    /// When it lapses.
    pub until: Moment,
}

/// What this node has and who has it.
#[derive(Clone, Debug)]
pub struct Ledger {
    capacity: Resources,
    free: Resources,
    gpus: Vec<Gpu>,
    holds: BTreeMap<Epoch, Backed<Hold>>,
    claims: BTreeMap<AllocationId, Backed<Resources>>,
    pools: Pools,
    /// One for each claim.
    tenants: BTreeMap<AllocationId, Tenant>,
    offers: offers::OfferHolds,
}

/// Something, and the GPUs that back it.
#[derive(Clone, Debug)]
struct Backed<T> {
    it: T,
    gpus: Vec<String>,
}

impl Ledger {
    /// An empty ledger. The GPUs are counted here, whatever the capacity says of them.
    pub fn new(capacity: Resources, gpus: Vec<Gpu>) -> Self {
        let count = u64::try_from(gpus.len()).unwrap_or(u64::MAX);
        let capacity = Resources { gpus: count, ..capacity };
        let (holds, claims) = (BTreeMap::new(), BTreeMap::new());
        Self {
            capacity,
            free: capacity,
            gpus,
            holds,
            claims,
            pools: Pools::new(),
            tenants: BTreeMap::new(),
            offers: offers::OfferHolds::default(),
        }
    }

    /// Has these pools from now on. Claims keep what they have; holds of other ones are void.
    pub fn set_pools(&mut self, pools: &Pools) {
        if self.pools != *pools {
            self.pools.clone_from(pools);
            self.release_all();
        }
    }

    /// Who is here, and who may come.
    pub fn ground(&self) -> Ground<'_> {
        Ground {
            pools: &self.pools,
            claimed: self.tenants().map(|it| &*it.footprint).collect(),
            held: self.holds.values().map(|hold| (&*hold.it.footprint, hold.it.count)).collect(),
        }
    }

    /// What an allocation has of ranges and sets.
    pub fn items(&self, id: &AllocationId) -> Items {
        self.tenants.get(id).map(|it| it.items.clone()).unwrap_or_default()
    }

    /// Everything this node offers.
    pub fn capacity(&self) -> Resources {
        self.capacity
    }

    /// What nobody holds or claims.
    pub fn free(&self) -> Resources {
        self.free
    }

    /// The same, of the GPUs those that an ask may mean.
    pub fn free_for(&self, which: &GpuSpec) -> Resources {
        Resources { gpus: count(&self.free_gpus(which)), ..self.free }
    }

    /// How many slots of `each` would fit now, at most `most`.
    pub fn room(&self, each: &Resources, which: &GpuSpec, most: u32) -> u32 {
        let times = |have: u64, ask: u64| have.checked_div(ask).unwrap_or(u64::MAX);
        let each = self.whole(each, which);
        let free = self.free_for(which);
        let fit = times(free.cpu_milli, each.cpu_milli)
            .min(times(free.memory_bytes, each.memory_bytes))
            .min(times(free.gpus, each.gpus));
        u32::try_from(fit).unwrap_or(u32::MAX).min(most)
    }

    /// Why not one slot of `each` fits now; none if one does.
    pub fn decline(&self, each: &Resources, which: &GpuSpec) -> Option<Decline> {
        let each = self.whole(each, which);
        let lacks = |has: Resources, gpus: u64| {
            let lacks = Resources { gpus, ..has }.lacking(&each)?;
            let which = gpus::show(which).filter(|_| gpus < each.gpus);
            Some(which.map_or(lacks.clone(), |which| format!("{lacks} ({which})")))
        };
        match lacks(self.capacity, count(&gpus::meant(&self.gpus, which))) {
            Some(lacks) => Some(Decline::TooLarge { lacks }),
            None => {
                lacks(self.free, count(&self.free_gpus(which))).map(|lacks| Decline::Full { lacks })
            }
        }
    }

    pub(crate) fn has_claim(&self, id: &AllocationId) -> bool {
        self.claims.contains_key(id)
    }

    /// The claims that came of one auction.
    pub(crate) fn claims_of(&self, epoch: Epoch) -> impl Iterator<Item = &AllocationId> {
        self.claims.keys().filter(move |id| id.epoch == epoch)
    }

    /// What an allocation has.
    pub fn claimed(&self, id: &AllocationId) -> Resources {
        self.claims.get(id).map(|claim| claim.it).unwrap_or_default()
    }

    /// The same, of the GPUs those that an ask may mean.
    pub fn claimed_for(&self, id: &AllocationId, which: &GpuSpec) -> Resources {
        let meant = gpus::meant(&self.gpus, which);
        let has = self.claims.get(id).into_iter().flat_map(|claim| &claim.gpus);
        let gpus = has.filter(|id| meant.iter().any(|gpu| gpu.id == **id)).count();
        Resources { gpus: u64::try_from(gpus).unwrap_or(u64::MAX), ..self.claimed(id) }
    }

    /// What is asked here: of who wants all GPUs, all.
    pub fn whole(&self, each: &Resources, which: &GpuSpec) -> Resources {
        let all =
            if which.which == Which::All { count(&gpus::meant(&self.gpus, which)) } else { 0 };
        Resources { gpus: each.gpus.max(all), ..*each }
    }

    /// The GPUs that an ask may mean and that back nothing.
    fn free_gpus(&self, which: &GpuSpec) -> Vec<&Gpu> {
        if self.free.gpus == 0 {
            return Vec::new();
        }
        let held = self.holds.values().flat_map(|hold| &hold.gpus);
        let taken: BTreeSet<_> =
            self.claims.values().flat_map(|claim| &claim.gpus).chain(held).collect();
        let mut gpus = gpus::meant(&self.gpus, which);
        gpus.retain(|gpu| !taken.contains(&gpu.id));
        // Reserved GPUs are counted, not named.
        gpus.truncate(usize::try_from(self.free.gpus).unwrap_or(usize::MAX));
        gpus
    }

    /// Free GPUs for one slot, by name, if there are enough.
    pub fn gpus_for(&self, each: &Resources, which: &GpuSpec) -> Vec<String> {
        self.pick(which, self.whole(each, which).gpus)
    }

    fn pick(&self, which: &GpuSpec, count: u64) -> Vec<String> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        self.free_gpus(which).into_iter().take(count).map(|gpu| gpu.id.clone()).collect()
    }

    /// Sets room aside, replacing an earlier hold of the same tender; answers
    /// for how many slots it was possible.
    pub fn hold(&mut self, epoch: Epoch, mut hold: Hold) -> u32 {
        self.release(&epoch);
        hold.each = self.whole(&hold.each, &hold.which);
        hold.count = if self.holds.len() < HOLDS_MAX {
            self.room(&hold.each, &hold.which, hold.count)
        } else {
            0
        };
        if hold.count == 0 {
            return 0;
        }
        let count = hold.count;
        let gpus = self.pick(&hold.which, hold.each.times(count).gpus);
        self.holds.insert(epoch, Backed { it: hold, gpus });
        self.settle();
        count
    }

    /// The hold of a tender.
    pub fn held(&self, epoch: &Epoch) -> Option<&Hold> {
        self.holds.get(epoch).map(|hold| &hold.it)
    }

    /// Gives a tender's hold back.
    pub fn release(&mut self, epoch: &Epoch) -> Option<Hold> {
        let hold = self.holds.remove(epoch)?;
        self.settle();
        Some(hold.it)
    }

    /// Gives all holds back.
    pub fn release_all(&mut self) {
        self.holds.clear();
        self.settle();
    }

    /// Turns one slot of a hold into a claim, and says which GPUs are its own; none where the
    /// hold has no slot left.
    #[must_use]
    pub fn claim(&mut self, id: &AllocationId) -> Option<Vec<String>> {
        let hold = self.holds.get_mut(&id.epoch).filter(|hold| hold.it.count > 0)?;
        hold.it.count -= 1;
        let each = hold.it.each;
        let kept = hold.gpus.len().saturating_sub(usize::try_from(each.gpus).unwrap_or(usize::MAX));
        let gpus = hold.gpus.split_off(kept);
        let footprint = Arc::clone(&hold.it.footprint);
        let is_used_up = hold.it.count == 0;
        let items = footprint.pick(&self.pools, self.tenants(), id.epoch.tender);
        self.tenants.insert(id.clone(), Tenant::new(footprint, items));
        if is_used_up {
            self.holds.remove(&id.epoch);
        }
        self.claims.insert(id.clone(), Backed { it: each, gpus: gpus.clone() });
        self.settle();
        Some(gpus)
    }

    /// Enters a claim that was made before a restart, with its GPUs, whether or not it fits.
    pub fn adopt(&mut self, id: AllocationId, ask: Resources, gpus: Vec<String>, tenant: Tenant) {
        self.tenants.insert(id.clone(), tenant);
        let ask = Resources { gpus: u64::try_from(gpus.len()).unwrap_or(u64::MAX), ..ask };
        self.claims.insert(id, Backed { it: ask, gpus });
        self.settle();
    }

    /// Gives a claim without a task other GPUs where this machine has its own no more, as
    /// far as some are free: it may have begun anew with others.
    pub fn renew_gpus(&mut self, id: &AllocationId, which: &GpuSpec) -> Option<Vec<String>> {
        let claim = self.claims.get(id)?;
        let is_here = |id: &String| self.gpus.iter().any(|gpu| gpu.id == *id);
        if claim.gpus.iter().all(is_here) {
            return None;
        }
        let mut claim = self.claims.remove(id)?;
        self.settle();
        let count = match which.which {
            Which::All => count(&gpus::meant(&self.gpus, which)),
            Which::Any | Which::Named(_) => claim.it.gpus,
        };
        let fresh = self.pick(which, count);
        let renewed = (count > 0 && fresh.len() as u64 == count).then_some(fresh);
        if let Some(fresh) = &renewed {
            claim.it.gpus = count;
            claim.gpus.clone_from(fresh);
        }
        self.claims.insert(id.clone(), claim);
        self.settle();
        renewed
    }

    /// Frees what an allocation had; its task is gone.
    pub fn free_claim(&mut self, id: &AllocationId) {
        self.claims.remove(id);
        self.tenants.remove(id);
        self.settle();
    }

    /// Drops lapsed holds.
    pub fn lapse(&mut self, now: Moment) {
        self.holds.retain(|_, hold| hold.it.until > now);
        self.settle();
    }

    /// When the next hold lapses.
    pub fn deadline(&self) -> Option<Moment> {
        self.holds.values().map(|hold| hold.it.until).min()
    }

    /// How many claims there are for one group of a job.
    pub fn copies(&self, job: &JobId, group: &GroupName) -> u64 {
        self.claims.keys().filter(|id| id.slot.job == *job && id.slot.group == *group).count()
            as u64
    }

    /// How many copies of the group may come to run here, or do.
    pub fn promised(&self, job: &JobId, group: &GroupName) -> u64 {
        let holds = self.holds.values().map(|hold| &hold.it);
        let holds = holds.filter(|hold| hold.job == *job && hold.group == *group);
        holds.map(|hold| u64::from(hold.count)).sum::<u64>() + self.copies(job, group)
    }

    /// What is free once the holds have lapsed.
    pub fn unclaimed(&self) -> Resources {
        self.claims.values().fold(self.capacity(), |left, claim| left.saturating_sub(&claim.it))
    }

    /// Claimed plus held, for judges.
    pub fn used(&self) -> Resources {
        let holds = self.holds.values().map(|hold| hold.it.each.times(hold.it.count));
        let claims = self.claims.values().map(|claim| claim.it);
        claims.chain(holds).fold(Resources::default(), |sum, part| sum.saturating_add(&part))
    }

    fn tenants(&self) -> impl Iterator<Item = &Tenant> + Clone {
        self.tenants.values().chain(self.offers.set_aside.iter().map(|it| &it.1))
    }

    fn settle(&mut self) {
        let reserved = self.offers.set_aside.as_ref().map(|it| it.0).unwrap_or_default();
        self.free = self.capacity.saturating_sub(&self.used()).saturating_sub(&reserved);
    }
}

fn count(gpus: &[&Gpu]) -> u64 {
    u64::try_from(gpus.len()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: Resources = Resources::new(500, 10);

    fn ledger() -> Ledger {
        Ledger::new(Resources::new(2000, 100), Vec::new())
    }

    fn epoch(tender: u64) -> Epoch {
        Epoch { counter: 1, tender }
    }

    fn hold(count: u32, until: u64) -> Hold {
        Hold {
            footprint: Arc::default(),
            driver: NodeId::new([0; 32]),
            job: JobId::new([0; 16]),
            group: GroupName::main(),
            each: HALF,
            which: GpuSpec::default(),
            count,
            until: Moment(until),
        }
    }

    fn id(tender: u64, index: u32) -> AllocationId {
        let slot = SlotId { job: JobId::new([0; 16]), group: GroupName::main(), index };
        AllocationId { slot, epoch: epoch(tender) }
    }

    #[test]
    fn holds_and_claims_never_exceed_capacity() {
        let mut ledger = ledger();
        assert_eq!(ledger.hold(epoch(1), hold(3, 10)), 3);
        assert_eq!(ledger.hold(epoch(2), hold(3, 10)), 1, "only what is left");
        assert_eq!(ledger.hold(epoch(3), hold(1, 10)), 0);
        assert_eq!(ledger.free().cpu_milli, 0);
        assert_eq!(ledger.claim(&id(1, 1)), Some(Vec::new()));
        assert_eq!(ledger.used().cpu_milli, 2000, "a claim takes the place of its hold");
        assert_eq!(ledger.claim(&id(3, 1)), None, "nothing was held for it");
    }

    #[test]
    fn a_hold_lapses_and_is_replaced_not_doubled() {
        let mut ledger = ledger();
        assert_eq!(ledger.hold(epoch(1), hold(2, 10)), 2);
        assert_eq!(ledger.hold(epoch(1), hold(4, 20)), 4);
        ledger.lapse(Moment(19));
        assert_eq!(ledger.free().cpu_milli, 0);
        ledger.lapse(Moment(20));
        assert_eq!(ledger.free(), ledger.capacity());
        assert_eq!(ledger.claim(&id(1, 1)), None, "a lapsed hold backs nothing");
    }

    #[test]
    fn adopted_claims_may_exceed_a_smaller_capacity() {
        let mut ledger = Ledger::new(HALF, Vec::new());
        ledger.adopt(id(1, 1), HALF, Vec::new(), Tenant::default());
        ledger.adopt(id(1, 2), HALF, Vec::new(), Tenant::default());
        assert_eq!(ledger.free(), Resources::default());
        ledger.free_claim(&id(1, 1));
        assert_eq!(ledger.free(), Resources::default());
        ledger.free_claim(&id(1, 2));
        assert_eq!(ledger.free(), HALF);
    }

    #[test]
    fn an_ask_for_nothing_fits_any_number_of_times() {
        assert_eq!(ledger().room(&Resources::default(), &GpuSpec::default(), 7), 7);
    }

    /// Three GPUs, the last of another vendor, and one half of the rest for each slot.
    fn with_gpus() -> Ledger {
        let gpu = |at: u32| Gpu {
            id: format!("/dev/gpu{at}"),
            names: [at.to_string(), format!("GPU-{at}")].into(),
            vendor: if at < 2 { "nvidia" } else { "amd" }.to_owned(),
        };
        Ledger::new(Resources::new(9000, 900), (0..3).map(gpu).collect())
    }

    fn ask(gpus: u64, which: Which) -> (Resources, GpuSpec) {
        (Resources { gpus, ..HALF }, GpuSpec { which, vendor: None })
    }

    fn hold_gpus(ledger: &mut Ledger, tender: u64, count: u32, ask: (Resources, GpuSpec)) -> u32 {
        ledger.hold(epoch(tender), Hold { each: ask.0, which: ask.1, ..hold(count, 10) })
    }

    #[test]
    fn a_gpu_backs_one_thing_at_a_time() {
        let mut ledger = with_gpus();
        assert_eq!(hold_gpus(&mut ledger, 1, 9, ask(1, Which::Any)), 3);
        assert_eq!(ledger.free().gpus, 0);
        assert_eq!(hold_gpus(&mut ledger, 2, 1, ask(1, Which::Any)), 0);
        let full = ledger.decline(&ask(1, Which::Any).0, &GpuSpec::default());
        assert_eq!(full, Some(Decline::Full { lacks: "gpus 0 < 1".to_owned() }));
        let first = ledger.claim(&id(1, 1)).expect("held");
        let second = ledger.claim(&id(1, 2)).expect("held");
        assert!(first.len() == 1 && second.len() == 1 && first != second);
        ledger.release(&epoch(1));
        assert_eq!(ledger.free().gpus, 1, "the third was not awarded");
        assert_eq!(hold_gpus(&mut ledger, 2, 1, ask(1, Which::Any)), 1);
        let third = ledger.claim(&id(2, 1)).expect("held");
        assert!(!third.contains(&first[0]) && !third.contains(&second[0]));
        ledger.free_claim(&id(1, 1));
        assert_eq!(hold_gpus(&mut ledger, 3, 1, ask(1, Which::Any)), 1);
        assert_eq!(ledger.claim(&id(3, 1)), Some(first));
    }

    #[test]
    fn gpus_are_had_by_name_by_vendor_and_all_at_once() {
        let mut ledger = with_gpus();
        let named = |name: &str| ask(1, Which::Named(vec![name.to_owned()]));
        assert_eq!(hold_gpus(&mut ledger, 1, 5, named("GPU-1")), 1, "there is one of that name");
        assert_eq!(ledger.claim(&id(1, 1)), Some(vec!["/dev/gpu1".to_owned()]));
        assert_eq!(hold_gpus(&mut ledger, 2, 1, named("1")), 0, "by another name");
        let why = |ledger: &Ledger, ask: (Resources, GpuSpec)| {
            ledger.decline(&ask.0, &ask.1).expect("it does not fit").to_string()
        };
        assert_eq!(why(&ledger, named("1")), "no room now: gpus 0 < 1 (called 1)");
        assert!(why(&ledger, named("7")).starts_with("too large for this node: gpus 0 < 1"));
        assert_eq!(hold_gpus(&mut ledger, 2, 1, ask(1, Which::All)), 0);
        assert_eq!(why(&ledger, ask(1, Which::All)), "no room now: gpus 2 < 3 (all at once)");
        let mut amd = ask(1, Which::All);
        amd.1.vendor = Some("amd".to_owned());
        assert_eq!(hold_gpus(&mut ledger, 2, 4, amd), 1);
        ledger.release_all();
        ledger.free_claim(&id(1, 1));
        assert_eq!(hold_gpus(&mut ledger, 3, 4, ask(1, Which::All)), 1);
        assert_eq!(ledger.claim(&id(3, 1)).map(|gpus| gpus.len()), Some(3));
        assert_eq!(ledger.free().gpus, 0);
        let none = Ledger::new(Resources::new(1000, 1000), Vec::new());
        assert_eq!(
            why(&none, ask(1, Which::All)),
            "too large for this node: gpus 0 < 1 (all at once)"
        );
    }

    #[test]
    fn claims_from_before_a_restart_keep_their_gpus_unless_those_are_gone() {
        let mut ledger = with_gpus();
        let any = GpuSpec::default();
        ledger.adopt(id(1, 1), HALF, vec!["/dev/gpu0".to_owned()], Tenant::default());
        ledger.adopt(id(1, 2), HALF, vec!["/dev/gpu9".to_owned()], Tenant::default());
        assert_eq!(ledger.free().gpus, 1);
        assert_eq!(ledger.renew_gpus(&id(1, 1), &any), None);
        assert_eq!(ledger.renew_gpus(&id(1, 2), &any), Some(vec!["/dev/gpu1".to_owned()]));
        ledger.adopt(
            id(1, 3),
            HALF,
            vec!["/dev/gpu8".to_owned(), "/dev/gpu2".to_owned()],
            Tenant::default(),
        );
        assert_eq!(ledger.renew_gpus(&id(1, 3), &any), None, "there is one, and it had two");
        assert_eq!(ledger.free().gpus, 0);
        ledger.free_claim(&id(1, 1));
        ledger.free_claim(&id(1, 2));
        let all = GpuSpec { which: Which::All, vendor: None };
        assert_eq!(ledger.renew_gpus(&id(1, 3), &all).map(|gpus| gpus.len()), Some(3));
    }
}
