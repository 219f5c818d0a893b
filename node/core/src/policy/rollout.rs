//! Rolling updates: which generation each slot of a service is to run now.
//!
//! ```text
//! older ──its turn: its holder stops it──▶ between ──runs, and for long enough──▶ ready
//!   ▲ │                                      │
//!   └─┘ lost: placed anew, as it was         └─ never ready: nobody's turn comes
//! ```
//!
//! A pure function of intent, facts and who is thought to be gone. Nobody leads an update and
//! nobody remembers how far it is, so it does not matter who took it, dies or starts again.
//! Where two sides see different parts of the cluster, each replaces its own copies in turn.
//!
//! Where only some copies are to be replaced for now, nobody else's turn comes until a later spec
//! says so; new copies are then as the older ones are.
//!
//! Must never: give a copy that is ready its turn while as many others as the spec allows are
//! between two generations.

pub mod rollback;

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::{Generation, GroupName, SlotId};
use gossip_core::spec::{GroupSpec, JobKind, UpdateSpec};
use gossip_core::state::State;

/// How far an update is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roll {
    newest: Generation,
    /// Slots that stay at an older generation: their turn has not come, or it does the same.
    older: BTreeMap<SlotId, Generation>,
    /// Slots whose copy stops first, where others wait for their successors.
    going: BTreeSet<SlotId>,
    /// Of a service on each node: slots that are left over, for some node is lost, drained or full.
    vacant: BTreeSet<SlotId>,
}

/// Where one slot stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Nothing ran there since it is wanted.
    Fresh,
    /// It runs well what it is to run, or never ran anything else: it keeps nobody waiting.
    Settled(Generation),
    /// Its older copy is gone for one of this generation, which is not ready.
    Between(Generation),
    /// It runs something older, or did until its host was lost.
    Older { is_ready: bool, generation: Generation },
}

impl Roll {
    /// Of a job whose newest spec is known here.
    pub fn of(state: &State, job: &JobId, is_lost: impl Fn(&NodeId) -> bool) -> Option<Self> {
        let intent = state.job(job)?;
        let (newest, spec) = state.spec_of(job)?;
        let (older, going, vacant) = Default::default();
        let mut roll = Self { newest, older, going, vacant };
        // Most jobs are never changed, and a batch has no copies that serve anybody.
        if spec.kind != JobKind::Service || intent.generations.len() < 2 {
            return Some(roll);
        }
        // What not all ask for has no turn.
        for slot in state.unsettled(job) {
            let generation = state.claims(slot).map(|(_, claim)| claim.generation).max();
            roll.older.extend(generation.map(|generation| (slot.clone(), generation)));
        }
        for group in &spec.groups {
            let staged = |slot| (stage(state, &slot, &newest, &is_lost), slot);
            let mut stages: Vec<_> = slots(job, group).map(staged).collect();
            if spec.global {
                let changing = changing_nodes(state, (job, group), &is_lost);
                roll.go_by_nodes(state, &mut stages, changing, &is_lost);
            }
            roll.give_turns(state, stages, &spec.update, &is_lost);
        }
        Some(roll)
    }

    /// Where each node has a copy, one that stops its own may get any open slot: so what was in a slot
    /// says nothing, and as many open ones have their turn as nodes are `changing`.
    fn go_by_nodes(
        &mut self,
        state: &State,
        stages: &mut [(Stage, SlotId)],
        mut changing: usize,
        is_lost: impl Fn(&NodeId) -> bool,
    ) {
        let older = stages.iter().filter_map(|(stage, slot)| match stage {
            Stage::Older { generation, .. } if state.claims(slot).any(|(it, _)| !is_lost(it)) => {
                Some(*generation)
            }
            _ => None,
        });
        let left = older.max();
        for (stage, slot) in stages {
            let living = state.claims(slot).filter(|(node, _)| !is_lost(node));
            *stage = match (living.map(|(_, it)| it.is_ready()).max(), *stage) {
                (Some(false), Stage::Settled(generation)) => Stage::Between(generation),
                (Some(_), stage) => stage,
                // Its node was lost with the new version, and perhaps by it; not long before an undo.
                (None, Stage::Settled(generation) | Stage::Between(generation))
                    if state.claims(slot).any(|(_, it)| it.generation == generation)
                        && left.is_some_and(|it| it < generation) =>
                {
                    Stage::Between(generation)
                }
                (None, _) if changing > 0 => {
                    changing -= 1;
                    Stage::Between(self.newest)
                }
                (None, _) => {
                    self.vacant.insert(slot.clone());
                    Stage::Fresh
                }
            };
        }
    }

    fn give_turns(
        &mut self,
        state: &State,
        stages: Vec<(Stage, SlotId)>,
        update: &UpdateSpec,
        is_lost: impl Fn(&NodeId) -> bool,
    ) {
        let (newest, mut between, mut come) = (self.newest, Vec::new(), 0);
        let (mut fresh, mut older) = (Vec::new(), Vec::new());
        for (stage, slot) in stages {
            let stays = match stage {
                Stage::Fresh => {
                    fresh.push(slot);
                    continue;
                }
                Stage::Settled(generation) => generation,
                Stage::Between(generation) => {
                    between.push(slot.clone());
                    generation
                }
                Stage::Older { is_ready, generation } => {
                    let cordoned = |node| state.node(node).is_some_and(|it| it.cordoned);
                    // One that a drain stops says so as if it were on trial, and takes a turn.
                    let keeps_to_it =
                        state.claims(&slot).any(|(node, it)| cordoned(node) && !it.on_trial);
                    older.push((keeps_to_it, is_ready, slot, generation));
                    continue;
                }
            };
            come += 1;
            if stays != newest {
                self.older.insert(slot, stays);
            }
        }
        if update.canaries.is_some()
            && let Some(usual) = older.iter().map(|(.., generation)| *generation).max()
        {
            self.older.extend(fresh.into_iter().map(|slot| (slot, usual)));
        }
        // One that is down has nothing to lose; of the others the lowest index is first. Where
        // no new work is taken an older copy may stay, which must not keep the others waiting.
        older.sort();
        let turns = update.at_once().saturating_sub(between.len());
        let turns = turns.min(update.still_to_come(come));
        if let Some(most) = update.unavailable {
            between.extend(older.iter().take(turns).map(|(.., slot, _)| slot.clone()));
            // Those that are down have used that up.
            let serves = |slot: &SlotId| {
                state.claims(slot).any(|(node, it)| it.is_ready() && !is_lost(node))
            };
            between.sort_by_cached_key(|slot| (serves(slot), slot.index));
            self.going.extend(between.into_iter().take(most.get() as usize));
        }
        self.older.extend(older.into_iter().skip(turns).map(|(.., slot, it)| (slot, it)));
    }

    /// Whether the older copy of a slot stops first, though the update lets successors start first.
    pub fn goes_first(&self, slot: &SlotId) -> bool {
        self.going.contains(slot)
    }

    /// Whether no node is there to take a slot, and no update waits for it.
    pub fn is_vacant(&self, slot: &SlotId) -> bool {
        self.vacant.contains(slot)
    }

    /// What a slot is to run now.
    pub fn generation(&self, slot: &SlotId) -> Generation {
        self.older.get(slot).copied().unwrap_or(self.newest)
    }

    /// What the job is to be in the end.
    pub fn newest(&self) -> Generation {
        self.newest
    }
}

/// Whether the copies of two generations do the same in the same places: only how many there are
/// differs, or what is said of them. None is replaced for that.
pub fn does_the_same(
    state: &State,
    group: &GroupName,
    one: &Generation,
    other: &Generation,
) -> bool {
    let of = |generation: &Generation| {
        let spec = state.spec(&generation.spec)?;
        Some((spec.update.anew, spec.group(group)?))
    };
    one == other || of(one).zip(of(other)).is_some_and(|(a, b)| a.0 == b.0 && a.1.runs_like(b.1))
}

/// Of a group with a copy on each node: how many nodes have stopped theirs, and are to take the next.
fn changing_nodes(
    state: &State,
    (job, group): (&JobId, &GroupSpec),
    is_lost: impl Fn(&NodeId) -> bool,
) -> usize {
    let slots: Vec<_> = slots(job, group).collect();
    let mut ends: Vec<_> = slots.iter().flat_map(|slot| state.outcomes(slot)).collect();
    ends.sort_by_key(|(rank, it)| (rank.generation, it.at));
    let mut last: BTreeMap<_, _> = ends.iter().map(|(rank, it)| (rank.node, &it.end)).collect();
    state.claims_in(*job, &group.name).for_each(|(node, _)| _ = last.remove(node));
    let takes = |node| state.node(node).is_some_and(|it| !it.cordoned && group.may_be_on(node, it));
    // A successor that could not start keeps its turn.
    let has_turn = |end: &TaskEnd| matches!(end, TaskEnd::Stopped | TaskEnd::GivenBack { .. });
    last.iter().filter(|(node, end)| has_turn(end) && !is_lost(node) && takes(node)).count()
}

fn slots(job: &JobId, group: &GroupSpec) -> impl Iterator<Item = SlotId> {
    group.indices().map(|index| SlotId { job: *job, group: group.name.clone(), index })
}

fn stage(
    state: &State,
    slot: &SlotId,
    newest: &Generation,
    is_lost: impl Fn(&NodeId) -> bool,
) -> Stage {
    let living = || state.claims(slot).filter(|(node, _)| !is_lost(node)).map(|(_, claim)| claim);
    let ready = living().filter(|claim| claim.is_ready()).map(|claim| claim.generation).max();
    if ready == Some(*newest) {
        // Where it started first, the one before it takes room until it is gone.
        let starts_first = state.spec(&newest.spec).is_some_and(|it| it.update.starts_first);
        let is_double = starts_first
            && (living().any(|claim| claim.generation < *newest)
                || super::surge::of(state, slot, &is_lost).is_some());
        return if is_double { Stage::Between(*newest) } else { Stage::Settled(*newest) };
    }
    let claimed = state.claims(slot).map(|(node, claim)| claim.rank(*node));
    let ranks: Vec<_> = claimed.chain(state.outcomes(slot).map(|(rank, _)| *rank)).collect();
    let is_older = |it: &Generation| it < newest && !does_the_same(state, &slot.group, it, newest);
    // A successor that was to start first may have come and gone beside the copy that is there.
    let there =
        state.claims(slot).filter(|(node, _)| !is_lost(node)).map(|(node, it)| it.rank(*node));
    let Some(last) = there.max().or(ranks.iter().max().copied()) else { return Stage::Fresh };
    if living().next().is_none() && !state.is_wanted_since(slot, last.generation) {
        return Stage::Fresh;
    }
    let is_told = living().next().is_none()
        && state.outcomes(slot).any(|(rank, it)| {
            // A service's copy ends so only where it was told to: its turn has come already.
            *rank == last && matches!(it.end, TaskEnd::Stopped | TaskEnd::Exited { .. })
        });
    // What was forgotten since cannot be placed anew as it was.
    let is_forgotten = living().next().is_none() && state.spec(&last.generation.spec).is_none();
    let generation = if is_told || is_forgotten { *newest } else { last.generation };
    if is_older(&generation) {
        return Stage::Older { is_ready: ready.is_some(), generation };
    }
    if ready == Some(generation) || !ranks.iter().any(|rank| is_older(&rank.generation)) {
        return Stage::Settled(generation);
    }
    Stage::Between(generation)
}
