//! The first call for a job that has just come: few are asked, and not all of those waited for.
//!
//! ```text
//! the cheapest by their adverts ─▶ bids that nobody else could beat ─▶ a moment more ─▶ award
//!     ▲── as many again ◀── too few, or too dear      too late: all are asked, as ever
//! ```
//!
//! Who is asked holds room meanwhile. To ask all of a thousand would leave none for the calls of
//! others, who would then ask all, too.
//!
//! Every other call is also a question who runs these slots already. Must never lead to an award
//! once an heir may have begun.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::market::{Answer, Decline};
use gossip_core::moment::Moment;
use gossip_core::watch::FULL_MAX;

use crate::scheduler::driver::HEIR_DELAY;

/// From when a job is taken. No heir's turn comes so soon, and there is time to tell them then.
pub const HURRY_FOR: Duration = HEIR_DELAY.saturating_sub(Duration::from_millis(200));

/// Who is only a little slower than the first is waited for: it may be as cheap.
const GRACE: Duration = Duration::from_millis(50);

/// The fewest that are asked; beyond that, two for each slot.
const ASKED_MIN: usize = 8;

/// Those who were not asked are left alone unless they may be cheaper by more than a tenth of a node.
const WORTH_ASKING: u64 = 100;

/// What is to be done now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing yet.
    Wait,
    /// Award what is there.
    Award,
    /// Ask these too, and see then.
    Widen(BTreeSet<NodeId>),
    /// Ask these too, and wait for all.
    Ask(BTreeSet<NodeId>),
}

/// One such call.
#[derive(Clone, Debug)]
pub struct Hurry {
    until: Moment,
    slots: usize,
    /// With the least that each would take for one.
    asked: BTreeMap<NodeId, u64>,
    /// The same, the cheapest first.
    unasked: Vec<(NodeId, u64)>,
    /// Since when the bids are good enough.
    good_since: Option<Moment>,
}

impl Hurry {
    /// Whether among so many others some are not asked: to ask one is to connect with it then.
    pub fn shortlists(others: usize) -> bool {
        others > FULL_MAX
    }

    /// For so many slots, among all who live with the least that each would take; of equals the
    /// first are asked.
    pub fn new(until: Moment, slots: usize, mut all: Vec<(NodeId, u64)>) -> Self {
        all.sort_by_key(|(_, least)| *least);
        let is_short = Self::shortlists(all.len().saturating_sub(1));
        let asked = if is_short { ASKED_MIN.max(slots * 2) } else { all.len() };
        let unasked = all.split_off(asked.min(all.len()));
        Self { until, slots, asked: all.into_iter().collect(), unasked, good_since: None }
    }

    /// Who is asked first.
    pub fn asked(&self) -> BTreeSet<NodeId> {
        self.asked.keys().copied().collect()
    }

    /// When [`Self::next`] is to be asked at the latest.
    pub fn deadline(&self) -> Moment {
        self.good_since.map_or(self.until, |since| self.until.min(since + GRACE))
    }

    /// It is over now.
    pub fn end(&mut self, now: Moment) {
        self.until = self.until.min(now);
    }

    /// A node answers nothing any more.
    pub fn lose(&mut self, node: &NodeId) {
        self.unasked.retain(|(it, _)| it != node);
    }

    /// What follows from these answers, with those others still missing.
    pub fn next(
        &mut self,
        now: Moment,
        answers: &BTreeMap<NodeId, Answer>,
        missing: &BTreeSet<NodeId>,
    ) -> Next {
        let knows_more = |it: &Answer| {
            !it.held.is_empty() || matches!(it.decline, Some(Decline::Outdated { .. }))
        };
        let is_good = self.are_good(answers, missing);
        self.good_since = self.good_since.or(Some(now)).filter(|_| is_good);
        let falls_short = missing.is_empty() && !is_good;
        let are_others_full = self.unasked.first().is_none_or(|(_, least)| *least == u64::MAX);
        if now >= self.until || answers.values().any(knows_more) || (falls_short && are_others_full)
        {
            Next::Ask(self.ask(usize::MAX))
        } else if falls_short {
            Next::Widen(self.ask(self.asked.len()))
        } else if missing.is_empty() || now >= self.deadline() {
            Next::Award
        } else {
            Next::Wait
        }
    }

    /// The next so many.
    fn ask(&mut self, most: usize) -> BTreeSet<NodeId> {
        let next: Vec<_> = self.unasked.drain(..most.min(self.unasked.len())).collect();
        self.asked.extend(next.iter().copied());
        next.into_iter().map(|(node, _)| node).collect()
    }

    /// Whether there is a bid for each slot, and the others are not likely to be cheaper.
    fn are_good(&self, answers: &BTreeMap<NodeId, Answer>, missing: &BTreeSet<NodeId>) -> bool {
        // A node's next slot is to be had only with those before it.
        let so_far = |dearest: &mut u64, price: &u64| {
            *dearest = (*dearest).max(*price);
            Some(*dearest)
        };
        let mut prices: Vec<_> =
            answers.values().flat_map(|it| it.prices.iter().scan(0, so_far)).collect();
        let Some(last) = self.slots.checked_sub(1).filter(|last| *last < prices.len()) else {
            return false;
        };
        let dearest = *prices.select_nth_unstable(last).1;
        let least = |node| self.asked.get(node).copied().unwrap_or(0);
        missing.iter().all(|node| dearest <= least(node))
            && self.unasked.first().is_none_or(|(_, it)| dearest <= it.saturating_add(WORTH_ASKING))
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::slot::Epoch;

    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId::new([number; 32])
    }

    /// Of nodes that would each take at least their number.
    fn hurry(nodes: u8, slots: usize) -> Hurry {
        Hurry::new(Moment(500), slots, (0..nodes).rev().map(|it| (node(it), it.into())).collect())
    }

    fn next(hurry: &mut Hurry, now: u64, bids: &[(u8, &[u64])], is_all: bool) -> Next {
        let answer = |(by, prices): &(u8, &[u64])| {
            let (epoch, prices) = (Epoch { counter: 1, tender: 1 }, prices.to_vec());
            (node(*by), Answer { epoch, prices, decline: None, held: Vec::new() })
        };
        let answers: BTreeMap<_, _> = bids.iter().map(answer).collect();
        let mut missing = hurry.asked();
        missing.retain(|it| !is_all && !answers.contains_key(it));
        hurry.next(Moment(now), &answers, &missing)
    }

    #[test]
    fn among_few_all_are_asked_and_among_many_the_cheapest() {
        for (nodes, slots, asked) in [(17, 1, 17), (18, 1, 8), (50, 6, 12), (50, 900, 50)] {
            assert_eq!(hurry(nodes, slots).asked(), (0..asked).map(node).collect());
        }
    }

    #[test]
    fn who_cannot_be_cheaper_is_waited_for_a_moment_and_who_may_be_as_ever() {
        let mut one = hurry(3, 1);
        assert_eq!(next(&mut one, 10, &[(0, &[1])], false), Next::Wait);
        assert_eq!(one.deadline(), Moment(10) + GRACE);
        assert_eq!(next(&mut one, 60, &[(0, &[1])], false), Next::Award);
        for (slots, prices) in [(1, &[2][..]), (2, &[0]), (2, &[0, 1500]), (1, &[2, 0])] {
            let mut dear = hurry(3, slots);
            for now in [10, 499] {
                assert_eq!(next(&mut dear, now, &[(0, prices)], false), Next::Wait, "{prices:?}");
            }
        }
    }

    #[test]
    fn more_are_asked_where_the_first_take_too_little_or_too_much_and_all_where_it_is_late() {
        let more = || Next::Widen((8..16).map(node).collect());
        for (now, prices, what) in [
            (10, &[108][..], Next::Award),
            (10, &[109], more()),
            (10, &[], more()),
            (500, &[0], Next::Ask((8..20).map(node).collect())),
        ] {
            assert_eq!(next(&mut hurry(20, 1), now, &[(0, prices)], true), what, "{prices:?}");
        }
    }

    #[test]
    fn each_time_as_many_again_are_asked_until_nobody_is_left() {
        let mut one = hurry(40, 1);
        for asked in [8..16, 16..32, 32..40] {
            assert_eq!(next(&mut one, 10, &[], true), Next::Widen(asked.map(node).collect()));
        }
        assert_eq!(next(&mut one, 10, &[], true), Next::Ask(BTreeSet::new()));
    }
}
