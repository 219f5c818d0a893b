//! What is there and what is wanted, as an onlooker outside all nodes knows it.
//!
//! Which tasks run where, when they were last seen, and the union of all that
//! users asked for on any disk. Must never be asked by anything but judges.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::{TaskEnd, Update};
use gossip_core::id::{ContentHash, JobId};
use gossip_core::intent::JobIntent;
use gossip_core::slot::{Epoch, Generation, GroupName, SlotId};
use gossip_core::spec::{JobKind, JobSpec};
use starling_core::ledger::AllocationId;

use super::super::journal::{Item, merge};
use super::super::tasks::TaskName;

/// The onlooker's notes.
#[derive(Debug, Default)]
pub(crate) struct Sight {
    /// What runs, and whether it was told to stop.
    live: BTreeMap<SlotId, BTreeMap<(usize, TaskName), bool>>,
    /// When a copy that was not told to stop ended last.
    seen: BTreeMap<SlotId, u64>,
    /// When any copy ended last.
    ended: BTreeMap<SlotId, u64>,
    intents: BTreeMap<JobId, JobIntent>,
    specs: BTreeMap<ContentHash, JobSpec>,
    settled: BTreeMap<SlotId, BTreeSet<Generation>>,
    /// The placements that somebody has called lost.
    lost: BTreeMap<(SlotId, Generation), BTreeSet<Epoch>>,
    /// Of which generation each claim is.
    claimed: BTreeMap<AllocationId, Generation>,
    worst: usize,
}

impl Sight {
    /// A task runs; answers how many copies of its slot do now.
    pub(super) fn appeared(&mut self, host: usize, name: &TaskName) -> usize {
        let copies = self.live.entry(name.0.slot.clone()).or_default();
        copies.insert((host, name.clone()), false);
        let count = copies.len();
        self.worst = self.worst.max(count);
        count
    }

    pub(super) fn vanished(&mut self, at: u64, host: usize, name: &TaskName) {
        let slot = &name.0.slot;
        let copies = self.live.get_mut(slot);
        let ordered = copies.and_then(|copies| copies.remove(&(host, name.clone())));
        if ordered.is_some() {
            self.ended.insert(slot.clone(), at);
        }
        if ordered == Some(false) {
            self.seen.insert(slot.clone(), at);
        }
    }

    /// Whether a copy ended at most `within` ago, be it to make way for the next.
    pub(super) fn ended_lately(&self, at: u64, slot: &SlotId, within: u64) -> bool {
        self.ended.get(slot).is_some_and(|ended| ended + within >= at)
    }

    /// A task is told to stop; answers whether it runs and was not told before.
    pub(super) fn ordered(&mut self, host: usize, name: &TaskName) -> bool {
        let copies = self.live.get_mut(&name.0.slot);
        let ordered = copies.and_then(|copies| copies.get_mut(&(host, name.clone())));
        ordered.is_some_and(|ordered| !std::mem::replace(ordered, true))
    }

    /// Whether a copy that was not told to stop runs, or did at most `within` ago.
    pub(super) fn ran_lately(&self, at: u64, slot: &SlotId, within: u64) -> bool {
        let runs = self.live.get(slot).is_some_and(|copies| copies.values().any(|it| !it));
        runs || self.seen.get(slot).is_some_and(|seen| seen + within >= at)
    }

    /// Whether a copy of a job was told to stop, and has not yet.
    pub(super) fn is_stopping(&self, job: &JobId) -> bool {
        let copies = self.live.iter().filter(|(slot, _)| slot.job == *job);
        copies.flat_map(|(_, copies)| copies.values()).any(|ordered| *ordered)
    }

    /// A copy could be counted on until now.
    pub(super) fn was_seen(&mut self, at: u64, slot: &SlotId) {
        self.seen.insert(slot.clone(), at);
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (usize, TaskName)> {
        self.live.values().flat_map(BTreeMap::keys).cloned()
    }

    /// Slots that have tasks, with how many.
    pub(super) fn copies(&self) -> impl Iterator<Item = (&SlotId, usize)> {
        self.live.iter().map(|(slot, copies)| (slot, copies.len())).filter(|(_, count)| *count > 0)
    }

    pub(super) fn copies_of(&self, slot: &SlotId) -> usize {
        self.live.get(slot).map_or(0, BTreeMap::len)
    }

    /// Whether the copies of a slot go on until their successors are ready.
    fn starts_first(&self, slot: &SlotId) -> bool {
        self.spec(&slot.job).is_some_and(|spec| spec.update.starts_first)
    }

    /// Whether a slot has more copies than one, and a successor that was to start first.
    pub(super) fn is_doubled(&self, slot: &SlotId) -> bool {
        if self.copies_of(slot) != 2 || !self.starts_first(slot) {
            return self.copies_of(slot) > 1;
        }
        self.has_twins(slot)
    }

    /// Whether it has two copies of one generation.
    pub(super) fn has_twins(&self, slot: &SlotId) -> bool {
        let copies = self.live.get(slot).into_iter().flat_map(BTreeMap::keys);
        let generations: BTreeSet<_> = copies.map(|(_, (id, _))| self.claimed.get(id)).collect();
        generations.len() < self.copies_of(slot)
    }

    /// Whether a slot has a copy of its job's newest spec, whichever generation that came with.
    pub(super) fn is_updated(&self, slot: &SlotId) -> bool {
        let newest = self.wanted_spec(&slot.job).map(|(_, generation, _)| generation.spec);
        let mut copies = self.live.get(slot).into_iter().flatten();
        copies.any(|((_, (id, _)), _)| self.claimed.get(id).map(|it| it.spec) == newest)
    }

    /// How many copies of a job's group may be between two generations; `None` for one that
    /// was never changed.
    pub(super) fn may_be_down(&self, job: &JobId) -> Option<usize> {
        let (intent, _, spec) = self.wanted_spec(job)?;
        let most = spec.update.unavailable.map_or(spec.update.at_once(), |it| it.get() as usize);
        (intent.generations.len() > 1).then_some(most)
    }

    /// On which hosts a slot has copies.
    pub(super) fn hosts(&self, slot: &SlotId) -> BTreeSet<usize> {
        let copies = self.live.get(slot).into_iter().flat_map(BTreeMap::keys);
        copies.map(|(host, _)| *host).collect()
    }

    /// How much those matter that would have to go with a job's copies.
    pub(super) fn priority_along(&self, job: &JobId) -> Option<u8> {
        let name = &self.spec(job)?.name;
        let specs = self.intents.keys().filter_map(|job| self.spec(job));
        let joining = specs.filter(|it| it.groups.iter().any(|it| it.joins() == Some(name)));
        joining.map(|it| it.priority).max()
    }

    /// Whether a slot goes with another job's, be that known or not.
    pub(super) fn joins(&self, slot: &SlotId) -> bool {
        self.spec(&slot.job).and_then(|it| it.group(&slot.group)?.joins()).is_some()
    }

    /// The slot whose network another one shares.
    pub(super) fn joined(&self, slot: &SlotId) -> Option<SlotId> {
        let name = self.spec(&slot.job)?.group(&slot.group)?.joins()?;
        let named = |job: &&JobId| self.spec(job).is_some_and(|spec| spec.name == name);
        Some(SlotId { job: *self.intents.keys().find(named)?, ..slot.clone() })
    }

    /// Where the copies of a slot run, in words.
    pub(super) fn places(&self, slot: &SlotId) -> String {
        let copies = self.live.get(slot).into_iter().flatten();
        let words: Vec<_> = copies
            .map(|((host, (id, start)), _)| format!("h{} {:?} start {start}", host + 1, id.epoch))
            .collect();
        words.join(", ")
    }

    /// The most copies one slot ever had.
    pub(crate) fn worst(&self) -> usize {
        self.worst
    }

    /// Takes note of a record.
    pub(crate) fn learn(&mut self, item: &Item) {
        match item {
            Item::Edit { job, edit } => merge(self.intents.entry(*job).or_default(), edit),
            Item::Fact(Update::Spec { hash, spec, .. }) => {
                if !self.specs.contains_key(hash) {
                    self.specs.insert(*hash, spec.clone());
                }
            }
            Item::Fact(Update::Outcome(outcome)) if outcome.end.is_final() => {
                let settled = self.settled.entry(outcome.slot.clone()).or_default();
                settled.insert(outcome.generation);
            }
            Item::Fact(Update::Outcome(it)) if matches!(it.end, TaskEnd::Lost { .. }) => {
                self.lost.entry((it.slot.clone(), it.generation)).or_default().insert(it.epoch);
            }
            Item::Fact(Update::Claim(claim)) => {
                let id = AllocationId { slot: claim.slot.clone(), epoch: claim.epoch };
                self.claimed.insert(id, claim.generation);
            }
            Item::Fact(_) | Item::EditObject(..) => {}
        }
    }

    /// Forgets what was noted but got to no disk: these records did.
    pub(crate) fn learn_again<'a>(&mut self, items: impl Iterator<Item = &'a Item>) {
        self.intents.clear();
        self.settled.clear();
        self.lost.clear();
        items.for_each(|item| self.learn(item));
    }

    fn wanted_spec(&self, job: &JobId) -> Option<(&JobIntent, Generation, &JobSpec)> {
        let intent = self.intents.get(job)?;
        let generation = intent.generation()?;
        Some((intent, generation, self.specs.get(&generation.spec)?))
    }

    pub(crate) fn spec(&self, job: &JobId) -> Option<&JobSpec> {
        self.wanted_spec(job).map(|(_, _, spec)| spec)
    }

    /// How many start together, of a job whose tasks do: as few as any of its versions has.
    pub(super) fn gang(&self, job: &JobId) -> Option<u32> {
        self.spec(job).filter(|spec| spec.gang)?;
        self.versions(job).flat_map(|it| &it.groups).map(|group| group.count).min()
    }

    /// Whether anybody ever claimed a slot.
    pub(super) fn was_claimed(&self, slot: &SlotId) -> bool {
        let first = AllocationId::first(slot);
        self.claimed.range(first..).next().is_some_and(|(id, _)| id.slot == *slot)
    }

    /// Whether there was a job that matters more than this one, and may have its room: some node
    /// may not have heard yet that it does not any more.
    pub(super) fn matters_less(&self, job: &JobId) -> bool {
        let least = self.versions(job).map(|it| it.priority).min();
        least.is_some() && self.specs.values().map(|it| it.priority).max() > least
    }

    /// All specs that a job ever had, by its name.
    fn versions(&self, job: &JobId) -> impl Iterator<Item = &JobSpec> {
        let name = self.spec(job).map(|spec| &spec.name);
        self.specs.values().filter(move |it| Some(&it.name) == name)
    }

    /// Whether the task runs and was not told to stop.
    pub(super) fn runs(&self, host: usize, name: &TaskName) -> bool {
        self.live.get(&name.0.slot).and_then(|it| it.get(&(host, name.clone()))) == Some(&false)
    }

    pub(crate) fn has_one_version(&self, job: &JobId) -> bool {
        self.intents.get(job).is_some_and(|it| it.generations.len() == 1)
    }

    pub(crate) fn is_service(&self, job: &JobId) -> bool {
        self.wanted_spec(job).is_some_and(|(_, _, spec)| spec.kind == JobKind::Service)
    }

    /// Every slot of every job that is not stopped, with its kind and whether
    /// it has come to its end; and with its ask. What matters more comes first.
    pub(super) fn slots(&self) -> Vec<Wanted> {
        let mut slots = Vec::new();
        for job in self.intents.keys() {
            let Some((intent, generation, spec)) = self.wanted_spec(job) else { continue };
            for group in &spec.groups {
                let (fewest, _) = self.counts(intent, &group.name);
                for index in 1..=if intent.is_live() { fewest } else { 0 } {
                    let slot = SlotId { job: *job, group: group.name.clone(), index };
                    let settled = self.is_settled(&slot, &generation);
                    let (kind, ask, priority) = (spec.kind, group.ask(), spec.priority);
                    slots.push(Wanted { slot, kind, settled, ask, priority });
                }
            }
        }
        slots.sort_by_key(|it| Reverse(it.priority));
        slots
    }

    fn is_settled(&self, slot: &SlotId, generation: &Generation) -> bool {
        let most = self.specs.get(&generation.spec).and_then(|spec| spec.reruns);
        let lost = || self.lost.get(&(slot.clone(), *generation)).map_or(0, BTreeSet::len);
        self.settled.get(slot).is_some_and(|settled| settled.contains(generation))
            || most.is_some_and(|most| lost() > most as usize)
    }

    /// Whether a claim is for a task of a batch that has come to its end before.
    pub(super) fn is_done(&self, id: &AllocationId) -> bool {
        !self.is_service(&id.slot.job)
            && self.claimed.get(id).is_some_and(|it| self.is_settled(&id.slot, it))
    }

    /// Of which generation a claim is whose task never runs again.
    pub(super) fn runs_once(&self, id: &AllocationId) -> Option<Generation> {
        let generation = self.claimed.get(id)?;
        self.specs.get(&generation.spec)?.runs_once().then_some(*generation)
    }

    /// Whether nobody could have had a reason to stop a slot's only copy: it
    /// belongs to a live job that was never changed, and has not ended.
    pub(super) fn is_wanted(&self, slot: &SlotId) -> bool {
        self.wanted_spec(&slot.job).is_some_and(|(intent, generation, spec)| {
            let ended = spec.kind == JobKind::Batch && self.is_settled(slot, &generation);
            let is_there = spec.group(&slot.group).is_some_and(|it| slot.index <= it.count);
            intent.is_live() && intent.generations.len() == 1 && is_there && !ended
        })
    }

    /// Whether a slot is wanted by one of several who changed its job apart, and not by all.
    pub(super) fn is_disputed(&self, slot: &SlotId) -> bool {
        self.intents.get(&slot.job).filter(|intent| intent.is_live()).is_some_and(|intent| {
            let (fewest, most) = self.counts(intent, &slot.group);
            (fewest + 1..=most).contains(&slot.index)
        })
    }

    /// What all are to do of a service that was changed apart.
    pub(crate) fn merged(&self, job: &JobId) -> Option<JobSpec> {
        let (intent, _, spec) = self.wanted_spec(job)?;
        let is_apart = intent.is_live() && intent.latest().count() > 1;
        let mut spec = Some(spec).filter(|it| is_apart && it.kind == JobKind::Service)?.clone();
        for group in &mut spec.groups {
            group.count = self.counts(intent, &group.name).0;
        }
        Some(spec)
    }

    /// The fewest and the most copies that any of a job's latest versions asks for.
    fn counts(&self, intent: &JobIntent, group: &GroupName) -> (u32, u32) {
        let specs = intent.latest().filter_map(|it| self.specs.get(&it.spec));
        let counts: Vec<_> = specs.filter_map(|it| Some(it.group(group)?.count)).collect();
        let (fewest, most) = (counts.iter().min(), counts.iter().max());
        (fewest.copied().unwrap_or(0), most.copied().unwrap_or(0))
    }
}

/// A slot of a live job.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) slot: SlotId,
    pub(super) kind: JobKind,
    /// Of a batch: it has a final outcome.
    pub(super) settled: bool,
    pub(super) ask: gossip_core::resources::Resources,
    pub(super) priority: u8,
}
