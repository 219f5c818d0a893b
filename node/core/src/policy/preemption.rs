//! Preemption: which tasks make way for one that matters more, and which node is asked for that.
//!
//! Those that matter least go first, and of those whichever began last, which loses the least.
//! Whatever may stay stays. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::resources::Resources;

/// So soon it is known of a node that was asked whether anything goes there.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// What takes longer to end is not waited for: others are asked, too.
pub const GOES_WITHIN: Duration = Duration::from_secs(30);

/// So long room is waited for that nobody claims and nobody bids with: another tender holds it, and
/// needs it or gives it back.
const FREE_WITHIN: Duration = Duration::from_secs(1);

/// A task that matters less.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lesser<T> {
    /// Which.
    pub it: T,
    /// How much it matters.
    pub priority: u8,
    /// Since when it is there.
    pub since: WallTime,
    /// What is free once it is gone.
    pub takes: Resources,
}

/// What is free on a node, and what would make way there.
#[derive(Clone, Debug)]
pub struct Crowd<T> {
    free: Resources,
    /// Whoever goes first is last.
    lesser: Vec<Lesser<T>>,
}

impl<T> Crowd<T> {
    /// Of these, in any order.
    pub fn new(free: Resources, mut lesser: Vec<Lesser<T>>) -> Self {
        lesser.sort_by_key(|it| (Reverse(it.priority), it.since));
        Self { free, lesser }
    }

    /// Who has to go for one more that takes so much, which then has its room; `None` if all that
    /// would is not enough.
    pub fn make_way(&mut self, ask: &Resources) -> Option<Vec<Lesser<T>>> {
        let (mut free, mut going) = (self.free, Vec::new());
        while !free.fits(ask) {
            let Some(next) = self.lesser.pop() else {
                self.lesser.extend(going.into_iter().rev());
                return None;
            };
            free = free.saturating_add(&next.takes);
            going.push(next);
        }
        // What went first may have been too small, or have none of what is lacking.
        for at in (0..going.len()).rev() {
            if let Some(less) = free.checked_sub(&going[at].takes).filter(|less| less.fits(ask)) {
                free = less;
                self.lesser.push(going.remove(at));
            }
        }
        self.free = free.saturating_sub(ask);
        Some(going)
    }
}

/// One more copy on a node: what would have to go for it.
#[derive(Clone, Debug)]
pub struct Offer {
    /// How much the one of those matters that matters most.
    pub dearest: Option<u8>,
    /// How many would go.
    pub going: usize,
    /// How many other new copies came before it there.
    pub nth: usize,
    /// Where.
    pub node: NodeId,
}

/// What a driver did about room for one job, as long as that lacks copies.
#[derive(Clone, Debug, Default)]
pub struct Seek {
    /// Who was asked last, and when.
    asked: Option<(Moment, BTreeSet<NodeId>)>,
    /// Who was asked, and has nothing that goes.
    in_vain: BTreeSet<NodeId>,
    /// It got some copies since.
    has_helped: bool,
    /// Since when there seems to be room.
    free_since: Option<Moment>,
}

impl Seek {
    /// Whether somebody was asked.
    pub fn is_under_way(&self) -> bool {
        self.asked.is_some()
    }

    /// Some copies were placed.
    pub fn helped(&mut self) {
        (self.has_helped, self.free_since) = (true, None);
        self.in_vain.clear();
    }

    /// Whether somebody who was asked has yet to say what goes there, or until that is gone; `goes`
    /// says whether something does on one of these nodes.
    pub fn waits(&self, now: Moment, goes: impl FnOnce(&BTreeSet<NodeId>) -> bool) -> bool {
        self.asked.as_ref().is_some_and(|(at, nodes)| {
            now < *at + KNOWN_WITHIN || (now < *at + GOES_WITHIN && goes(nodes))
        })
    }

    /// Whom to ask for room for `count` copies, and each for how many: nobody where there seems to
    /// be some, nor where it would not be enough for a gang, which needs all.
    pub fn choose(
        &mut self,
        now: Moment,
        mut offers: Vec<Offer>,
        count: usize,
        gang: bool,
    ) -> BTreeMap<NodeId, usize> {
        let (asked, has_helped) = (self.asked.take(), std::mem::take(&mut self.has_helped));
        self.in_vain.extend(asked.filter(|_| !has_helped).into_iter().flat_map(|(_, nodes)| nodes));
        if offers.iter().all(|it| self.in_vain.contains(&it.node)) {
            self.in_vain.clear();
        }
        if !gang && offers.iter().any(|it| it.going == 0) {
            let since = *self.free_since.get_or_insert(now);
            if now < since + FREE_WITHIN {
                return BTreeMap::new();
            }
            offers.retain(|it| it.going > 0);
        }
        offers.sort_by_key(|it| {
            (self.in_vain.contains(&it.node), it.dearest, it.going, it.nth, it.node)
        });
        offers.truncate(count);
        let is_enough = !gang || offers.len() == count;
        if !is_enough || offers.iter().all(|it| it.going == 0) {
            return BTreeMap::new();
        }
        let mut copies = BTreeMap::new();
        offers.iter().for_each(|it| *copies.entry(it.node).or_default() += 1);
        (self.asked, self.free_since) = (Some((now, copies.keys().copied().collect())), None);
        copies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How much of the processor each takes, and how much it matters.
    fn crowd(free: u64, lesser: &[(u64, u8)]) -> Crowd<usize> {
        let lesser = lesser.iter().enumerate().map(|(it, (cpu_milli, priority))| Lesser {
            it,
            priority: *priority,
            since: WallTime(it as u64),
            takes: Resources::new(*cpu_milli, 0),
        });
        Crowd::new(Resources::new(free, 0), lesser.collect())
    }

    fn goes(crowd: &mut Crowd<usize>, cpu_milli: u64) -> Option<Vec<usize>> {
        let going = crowd.make_way(&Resources::new(cpu_milli, 0))?;
        Some(going.into_iter().map(|it| it.it).collect())
    }

    #[test]
    fn the_least_go_first_and_of_those_the_last() {
        let mut crowd = crowd(100, &[(100, 50), (100, 10), (100, 10)]);
        assert_eq!(goes(&mut crowd, 100), Some(vec![]), "there is room");
        assert_eq!(goes(&mut crowd, 100), Some(vec![2]));
        assert_eq!(goes(&mut crowd, 200), Some(vec![1, 0]));
        assert_eq!(goes(&mut crowd, 1), None);
    }

    #[test]
    fn nobody_goes_for_nothing() {
        let mut large = crowd(0, &[(500, 50), (100, 20), (200, 10)]);
        assert_eq!(goes(&mut large, 500), Some(vec![0]), "the small ones are not enough");
        assert_eq!(goes(&mut large, 300), Some(vec![2, 1]));
        let mut short = crowd(100, &[(100, 10), (100, 20)]);
        assert_eq!(goes(&mut short, 400), None);
        assert_eq!(goes(&mut short, 300), Some(vec![0, 1]), "all are there still");
    }

    #[test]
    fn who_loses_least_is_asked_and_the_next_one_if_that_was_in_vain() {
        let [a, b] = [1, 2].map(|n| NodeId::new([n; 32]));
        let offer = |node, dearest, going| Offer { dearest: Some(dearest), going, nth: 0, node };
        let offers = || vec![offer(a, 40, 1), offer(b, 20, 2)];
        let mut seek = Seek::default();
        assert_eq!(seek.choose(Moment(0), offers(), 1, false), BTreeMap::from([(b, 1)]));
        assert!(seek.waits(Moment(1999), |_| false) && !seek.waits(Moment(2000), |_| false));
        assert!(seek.waits(Moment(29_999), |nodes| nodes.contains(&b)));
        assert_eq!(seek.choose(Moment(2000), offers(), 1, false), BTreeMap::from([(a, 1)]));
        assert_eq!(seek.choose(Moment(4000), offers(), 3, true), BTreeMap::new(), "not enough");
        let free = || vec![offer(a, 40, 0), offer(b, 20, 2)];
        let asked = [5000, 5999, 6000].map(|at| seek.choose(Moment(at), free(), 1, false).len());
        assert_eq!(asked, [0, 0, 1], "somebody holds it for a moment");
    }
}
