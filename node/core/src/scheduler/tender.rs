//! One tender, as the node that called it sees it.
//!
//!     Calling ──all answered, or time──▶ Awarded ──all confirmed, or time──▶ closed
//!
//! A job's first call may be awarded sooner, and ask fewer: see [`crate::scheduler::fast_path`].
//!
//! Bids are backed by holds that lapse by themselves, so a driver that dies
//! here costs nobody more than one hold. An award that is not answered counts
//! as held; whoever closes the tender is told, and must not call those slots
//! again too soon. This file compares prices and never learns what a job does.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{Answer, Call, Decline, Message};
use gossip_core::moment::Moment;
use gossip_core::round::Round;
use gossip_core::slot::{ClaimRank, Epoch, Generation, GroupName, SlotId};

use crate::event::What;
use crate::policy::once::Deciders;
use crate::scheduler::fast_path::{Hurry, Next};
use crate::scheduler::spread::Sharing;

/// How long a driver waits for bids: many round trips of a slow link.
pub const CALL_TIMEOUT: Duration = Duration::from_millis(600);

/// The same where another driver may have awarded these slots: until whoever stalls with such an
/// award has answered, or the watch has declared it dead.
pub const UNSURE_TIMEOUT: Duration = Duration::from_millis(2500);

/// How long a driver waits for a claim, which takes an fsync.
pub const AWARD_TIMEOUT: Duration = Duration::from_millis(2000);

/// How long bidders are asked to hold: the longest call and the way of an award, with room to spare.
pub const HOLD_FOR: Duration = Duration::from_secs(4);

/// What is called.
#[derive(Clone, Debug)]
pub struct Lot {
    /// Of which job.
    pub job: JobId,
    /// Of which spec.
    pub generation: Generation,
    /// The spec.
    pub spec: Vec<u8>,
    /// Which group.
    pub group: GroupName,
    /// Which indices.
    pub indices: Vec<u32>,
    /// Which of them have files on a node, and where: it gets them if it bids at all.
    pub homes: BTreeMap<u32, NodeId>,
    /// Which of those go to no other node.
    pub homebound: BTreeSet<u32>,
    /// Indices, each with a node that must not get it.
    pub excluded: BTreeSet<(u32, NodeId)>,
    /// Who may have which of them, where that must never be doubled: it is given to nobody unless
    /// they answer.
    pub doubted: BTreeMap<u32, BTreeSet<NodeId>>,
    /// Set if the other side of a partition could create the same run or volume.
    pub deciders: Option<Deciders>,
    /// Where its other copies are, if they are to be spread.
    pub sharing: Sharing,
    /// Nobody gets any unless all are taken.
    pub all_or_none: bool,
    /// A copy of an older generation keeps its slot until it has made way.
    pub heeds_older: bool,
    /// Another driver may have awarded some of them just now.
    pub is_unsure: bool,
}

/// What happens to a tender.
#[derive(Clone, Debug)]
pub enum Heard {
    /// A bid or decline.
    Answer(Answer),
    /// An award was taken.
    Claimed(Vec<u32>),
    /// An award was not taken.
    Refused(Vec<u32>),
}

/// What a tender wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Say this.
    Send(NodeId, Message),
    /// Tell people this.
    Tell(What),
    /// It is over.
    Closed(Closed),
}

/// How it ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Closed {
    /// Awarded and confirmed.
    pub claimed: Vec<(u32, NodeId)>,
    /// Awarded and not answered: perhaps claimed.
    pub unanswered: Vec<(u32, NodeId)>,
    /// Held already by somebody who said so.
    pub held: Vec<(u32, ClaimRank)>,
    /// Nobody took them.
    pub open: Vec<u32>,
    /// Those of them that somebody may have who did not answer.
    pub doubted: BTreeSet<u32>,
    /// Those of them that wait for the node with their files.
    pub homebound: BTreeSet<u32>,
    /// Who would have taken more, had it had room.
    pub full: BTreeSet<NodeId>,
    /// Some held room for it in vain, for there was not enough for all.
    pub fell_short: bool,
    /// The greatest epoch counter that somebody had answered before, if it was greater than this one's.
    pub outdated: Option<u64>,
}

#[derive(Clone, Debug)]
enum Phase {
    Calling { until: Moment, waiting: BTreeSet<NodeId>, answers: BTreeMap<NodeId, Answer> },
    Awarded { until: Moment, asked: BTreeMap<NodeId, BTreeSet<u32>>, closed: Closed },
    Over,
}

/// One call and what came of it.
#[derive(Clone, Debug)]
pub struct Tender {
    epoch: Epoch,
    lot: Lot,
    phase: Phase,
    hurry: Option<Hurry>,
    /// Who bid what, once anything was awarded.
    round: Option<Round>,
}

impl Tender {
    /// Calls `candidates` for bids on `lot`.
    pub fn open(
        now: Moment,
        epoch: Epoch,
        lot: Lot,
        candidates: BTreeSet<NodeId>,
        out: &mut Vec<Step>,
    ) -> Self {
        out.push(Step::Tell(What::TenderOpened {
            job: lot.job,
            slots: u32::try_from(lot.indices.len()).unwrap_or(u32::MAX),
            asked: u32::try_from(candidates.len()).unwrap_or(u32::MAX),
        }));
        let patience = if lot.is_unsure { UNSURE_TIMEOUT } else { CALL_TIMEOUT };
        let (until, answers) = (now + patience, BTreeMap::new());
        let phase = Phase::Calling { until, waiting: candidates.clone(), answers };
        let tender = Self { epoch, lot, phase, hurry: None, round: None };
        let call = tender.call(tender.lot.indices.clone());
        for node in candidates {
            out.push(Step::Send(node, Message::Call(call.clone())));
        }
        tender
    }

    /// The same for the first call for a job.
    pub fn hurried(now: Moment, epoch: Epoch, lot: Lot, hurry: Hurry, out: &mut Vec<Step>) -> Self {
        let tender = Self::open(now, epoch, lot, hurry.asked(), out);
        Self { hurry: Some(hurry), ..tender }
    }

    /// With the next step it is one like any other.
    pub fn end_hurry(&mut self, now: Moment) {
        self.hurry.iter_mut().for_each(|hurry| hurry.end(now));
    }

    /// Who bid what, if anything was awarded.
    pub fn take_round(&mut self) -> Option<Round> {
        self.round.take()
    }

    /// What bidders are told of these slots.
    pub fn call(&self, indices: Vec<u32>) -> Call {
        Call {
            epoch: self.epoch,
            job: self.lot.job,
            generation: self.lot.generation,
            spec: self.lot.spec.clone(),
            group: self.lot.group.clone(),
            indices: indices.into(),
            hold_ms: u32::try_from(HOLD_FOR.as_millis()).unwrap_or(u32::MAX),
        }
    }

    /// Names the tender.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The group that was called.
    pub fn group(&self) -> &GroupName {
        &self.lot.group
    }

    /// What was called.
    pub fn slots(&self) -> impl Iterator<Item = SlotId> + use<'_> {
        let Lot { job, group, indices, .. } = &self.lot;
        indices.iter().map(|index| SlotId { job: *job, group: group.clone(), index: *index })
    }

    /// Whether it looks who may have what it gives away.
    pub fn looks_for_others(&self) -> bool {
        !self.lot.doubted.is_empty()
    }

    /// When it wants to be stepped.
    pub fn deadline(&self) -> Option<Moment> {
        match &self.phase {
            Phase::Calling { until, .. } => {
                Some(self.hurry.as_ref().map_or(*until, Hurry::deadline))
            }
            Phase::Awarded { until, .. } => Some(*until),
            Phase::Over => None,
        }
    }

    /// A word of `from` about this tender.
    pub fn hear(&mut self, now: Moment, from: NodeId, heard: Heard, out: &mut Vec<Step>) {
        match (&mut self.phase, heard) {
            (Phase::Calling { waiting, answers, .. }, Heard::Answer(answer)) => {
                let awaited = waiting.remove(&from);
                if awaited {
                    self.lot.tell(from, &answer, out);
                    answers.insert(from, answer);
                }
            }
            (Phase::Awarded { asked, closed, .. }, Heard::Claimed(indices)) => {
                for index in indices {
                    if asked.get_mut(&from).is_some_and(|open| open.remove(&index)) {
                        closed.claimed.push((index, from));
                    }
                }
            }
            (Phase::Awarded { asked, closed, .. }, Heard::Refused(indices)) => {
                for index in indices {
                    if asked.get_mut(&from).is_some_and(|open| open.remove(&index)) {
                        closed.open.push(index);
                    }
                }
            }
            // A bid after the award, a doubled confirmation: the network's ordinary noise.
            _ => {}
        }
        if let Phase::Awarded { asked, .. } = &mut self.phase
            && asked.get(&from).is_some_and(BTreeSet::is_empty)
        {
            asked.remove(&from);
        }
        self.step(now, out);
    }

    /// `node` is gone, and answers nothing any more. What it was awarded it may have claimed.
    pub fn lose(&mut self, now: Moment, node: &NodeId, out: &mut Vec<Step>) {
        match &mut self.phase {
            Phase::Calling { waiting, .. } => {
                waiting.remove(node);
                self.hurry.iter_mut().for_each(|hurry| hurry.lose(node));
            }
            Phase::Awarded { asked, closed, .. } => {
                let open = asked.remove(node).into_iter().flatten();
                closed.unanswered.extend(open.map(|index| (index, *node)));
            }
            Phase::Over => return,
        }
        self.step(now, out);
    }

    /// Moves on where everything is in, or time is up.
    pub fn step(&mut self, now: Moment, out: &mut Vec<Step>) {
        if let (Some(hurry), Phase::Calling { waiting, answers, .. }) =
            (&mut self.hurry, &self.phase)
        {
            match hurry.next(now, answers, waiting) {
                Next::Wait => return,
                Next::Award => self.award(now, out),
                Next::Widen(others) => return self.ask_too(now, others, out),
                Next::Ask(others) => self.ask_too(now, others, out),
            }
            self.hurry = None;
        }
        if let Phase::Calling { until, waiting, .. } = &self.phase
            && (waiting.is_empty() || *until <= now)
        {
            self.award(now, out);
        }
        if let Phase::Awarded { until, asked, .. } = &self.phase
            && (*until <= now || asked.is_empty())
        {
            self.close(out);
        }
    }

    fn ask_too(&mut self, now: Moment, others: BTreeSet<NodeId>, out: &mut Vec<Step>) {
        let call = self.call(self.lot.indices.clone());
        let Phase::Calling { until, waiting, .. } = &mut self.phase else { return };
        for node in others {
            *until = now + CALL_TIMEOUT;
            waiting.insert(node);
            out.push(Step::Send(node, Message::Call(call.clone())));
        }
    }

    /// Gives up before the award: whoever bid may forget it. `false` once awards are out.
    pub fn stand_down(&mut self, out: &mut Vec<Step>) -> bool {
        let Phase::Calling { answers, waiting, .. } = &self.phase else { return false };
        for node in answers.keys().chain(waiting) {
            out.push(Step::Send(*node, Message::Release { epoch: self.epoch }));
        }
        self.phase = Phase::Over;
        true
    }

    fn award(&mut self, now: Moment, out: &mut Vec<Step>) {
        let Phase::Calling { answers, waiting, .. } =
            std::mem::replace(&mut self.phase, Phase::Over)
        else {
            return;
        };
        let outdated = answers.values().filter_map(|answer| match answer.decline {
            Some(Decline::Outdated { answered }) => Some(answered),
            _ => None,
        });
        let is_full =
            |(_, answer): &(_, &Answer)| matches!(answer.decline, Some(Decline::Full { .. }));
        let full = answers.iter().filter(is_full).map(|(node, _)| *node).collect();
        let mut closed = Closed { outdated: outdated.max(), full, ..Closed::default() };
        let held = self.held(&answers);
        closed.doubted = self.still_doubted(&answers);
        let mut awards = self.share_out(&held, &answers, &mut closed);
        if self.lot.all_or_none && !closed.open.is_empty() {
            closed.fell_short = !awards.is_empty();
            closed.open.extend(std::mem::take(&mut awards).into_values().flatten());
            // Who bid for some has no room for all.
            let bidders = answers.iter().filter(|(_, answer)| !answer.prices.is_empty());
            closed.full.extend(bidders.map(|(node, _)| *node));
        }
        closed.held = held.into_iter().collect();
        self.round = Round::of(self.lot.job, &answers, waiting.len(), &awards);
        for node in answers.keys().chain(&waiting).filter(|node| !awards.contains_key(node)) {
            out.push(Step::Send(*node, Message::Release { epoch: self.epoch }));
        }
        for (node, indices) in &awards {
            let (job, epoch) = (self.lot.job, self.epoch);
            out.push(Step::Tell(What::Awarded { job, node: *node, indices: indices.clone() }));
            out.push(Step::Send(*node, Message::Award { epoch, indices: indices.clone() }));
        }
        let asked = awards.into_iter().map(|(node, is)| (node, is.into_iter().collect())).collect();
        self.phase = Phase::Awarded { until: now + AWARD_TIMEOUT, asked, closed };
    }

    /// Who gets which slot: the one that has its files, else whoever takes least for it.
    fn share_out(
        &self,
        held: &BTreeMap<u32, ClaimRank>,
        answers: &BTreeMap<NodeId, Answer>,
        closed: &mut Closed,
    ) -> BTreeMap<NodeId, Vec<u32>> {
        let mut awards: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        let next_of = |node: NodeId, awards: &BTreeMap<NodeId, Vec<u32>>| {
            let taken = awards.get(&node).map_or(0, Vec::len);
            let price = answers.get(&node)?.prices.get(taken)?;
            Some(Reverse((*price, node)))
        };

        let (mut others, mut sharing) = (Vec::new(), self.lot.sharing.clone());
        for index in self.lot.indices.iter().filter(|index| !held.contains_key(index)) {
            if closed.doubted.contains(index) {
                closed.open.push(*index);
                continue;
            }
            let home = self
                .lot
                .homes
                .get(index)
                .filter(|home| !self.lot.excluded.contains(&(*index, **home)));
            match home.filter(|home| next_of(**home, &awards).is_some()) {
                Some(home) => {
                    sharing.take(home);
                    awards.entry(*home).or_default().push(*index);
                }
                None if self.lot.homebound.contains(index) => {
                    closed.homebound.insert(*index);
                    closed.open.push(*index);
                }
                None => others.push(*index),
            }
        }
        let mut offers: BinaryHeap<_> =
            answers.keys().filter_map(|node| next_of(*node, &awards)).collect();
        // Who has an older copy of a slot cannot have its successor beside it.
        let has =
            answers.iter().flat_map(|(node, it)| it.held.iter().map(|(index, _)| (*index, *node)));
        let older = has.filter(|(index, _)| !held.contains_key(index));
        let excluded: BTreeSet<_> = older.chain(self.lot.excluded.iter().copied()).collect();
        for index in others {
            let next = if sharing.is_asked_for() || !excluded.is_empty() {
                let able = answers.keys().filter(|node| !excluded.contains(&(index, **node)));
                let all = able.filter_map(|node| next_of(*node, &awards));
                all.min_by_key(|Reverse(offer)| (sharing.around(&offer.1), *offer))
            } else {
                offers.pop()
            };
            let Some(Reverse((_, node))) = next else {
                closed.open.push(index);
                continue;
            };
            sharing.take(&node);
            awards.entry(node).or_default().push(index);
            offers.extend(next_of(node, &awards));
        }
        awards
    }

    /// Slots that somebody may have who did not say what it has.
    fn still_doubted(&self, answers: &BTreeMap<NodeId, Answer>) -> BTreeSet<u32> {
        let says = |node: &NodeId| {
            let outdated =
                |answer: &Answer| matches!(answer.decline, Some(Decline::Outdated { .. }));
            answers.get(node).is_some_and(|answer| !outdated(answer))
        };
        if self.lot.deciders.as_ref().is_some_and(|deciders| !deciders.agree(says)) {
            return self.lot.indices.iter().copied().collect();
        }
        let doubted = self.lot.doubted.iter().filter(|(_, nodes)| !nodes.iter().all(says));
        doubted.map(|(index, _)| *index).collect()
    }

    /// The best claim that was reported for each called slot.
    fn held(&self, answers: &BTreeMap<NodeId, Answer>) -> BTreeMap<u32, ClaimRank> {
        let mut best: BTreeMap<u32, ClaimRank> = BTreeMap::new();
        for (index, rank) in answers.values().flat_map(|answer| &answer.held) {
            // One of a newer generation is no reason to start an older; nor is any where there must
            // never be two.
            if rank.generation >= self.lot.generation
                || self.lot.heeds_older
                || self.lot.doubted.contains_key(index)
            {
                let seen = best.entry(*index).or_insert(*rank);
                *seen = (*seen).max(*rank);
            }
        }
        best
    }

    fn close(&mut self, out: &mut Vec<Step>) {
        let Phase::Awarded { asked, mut closed, .. } =
            std::mem::replace(&mut self.phase, Phase::Over)
        else {
            return;
        };
        for (node, open) in asked {
            closed.unanswered.extend(open.into_iter().map(|index| (index, node)));
        }
        if !closed.open.is_empty() {
            let slots = u32::try_from(closed.open.len()).unwrap_or(u32::MAX);
            out.push(Step::Tell(What::Unplaced { job: self.lot.job, slots }));
        }
        out.push(Step::Closed(closed));
    }
}

impl Lot {
    fn tell(&self, node: NodeId, answer: &Answer, out: &mut Vec<Step>) {
        let job = self.job;
        if let Some(price) = answer.prices.first() {
            let slots = u32::try_from(answer.prices.len()).unwrap_or(u32::MAX);
            out.push(Step::Tell(What::Bid { job, node, slots, price: *price }));
        } else if let Some(decline) = &answer.decline {
            let reason = decline.to_string();
            out.push(Step::Tell(What::Declined { job, node, reason }));
        }
    }
}

#[cfg(test)]
mod tests;
