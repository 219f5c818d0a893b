//! Which appends are on whose disk: told once for each append and member.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;

use crate::api::Event;

/// The most appends whose copies are still followed; the oldest are let go first.
const FOLLOWED_MAX: usize = 16_384;

/// Ten times as long as any request waits. A new member confirms all followed appends at once.
const FOLLOWED_FOR: Duration = Duration::from_secs(60);

/// How much of this start's log each member has on its disk. The loop writes it, and the scribe
/// reads it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Confirmed(Arc<Mutex<BTreeMap<NodeId, u64>>>);

impl Confirmed {
    /// Whether all `members` have every record before `end`.
    pub(crate) fn by_all(&self, mut members: impl Iterator<Item = NodeId>, end: u64) -> bool {
        let stored = self.lock();
        members.all(|member| stored.get(&member).is_some_and(|next| *next >= end))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Appends in their order, each behind the number after its last record.
#[derive(Debug)]
pub(crate) struct Receipts {
    tickets: VecDeque<(u64, u64, Instant)>,
    stored: Confirmed,
}

impl Receipts {
    pub(crate) fn new(stored: Confirmed) -> Self {
        Self { tickets: VecDeque::new(), stored }
    }

    /// The append `ticket` ends before `end` and is on this disk.
    pub(crate) fn expect(&mut self, ticket: u64, end: u64, now: Instant) {
        self.tickets.drain(..self.tickets.partition_point(|(.., until)| *until <= now));
        if self.tickets.len() == FOLLOWED_MAX {
            self.tickets.pop_front();
        }
        self.tickets.push_back((end, ticket, now + FOLLOWED_FOR));
    }

    /// Who is known to hold everything before `end` already.
    pub(crate) fn confirmed(&self, ticket: u64, end: u64) -> Vec<Event> {
        let stored = self.stored.lock();
        let holders = stored.iter().filter(|(_, next)| **next >= end && end > 0);
        holders.map(|(by, _)| Event::Persisted { ticket, by: *by }).collect()
    }

    /// `by` holds everything before `next`; answers the appends of which that is news.
    pub(crate) fn persisted(&mut self, by: NodeId, next: u64) -> Vec<Event> {
        let mut stored = self.stored.lock();
        let before = stored.insert(by, next).unwrap_or(0);
        if next <= before {
            stored.insert(by, before);
            return Vec::new();
        }
        let [from, to] =
            [before, next].map(|at| self.tickets.partition_point(|(end, ..)| *end <= at));
        self.tickets
            .range(from..to)
            .map(|&(_, ticket, _)| Event::Persisted { ticket, by })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_confirms_each_append_once() {
        let (a, b) = (NodeId::new([1; 32]), NodeId::new([2; 32]));
        let tickets = |events: Vec<Event>| -> Vec<u64> {
            let ticket = |event| match event {
                Event::Persisted { ticket, .. } => ticket,
                other => panic!("{other:?}"),
            };
            events.into_iter().map(ticket).collect()
        };
        let (mut receipts, now) = (Receipts::new(Confirmed::default()), Instant::now());
        for (ticket, end) in [(10, 1), (11, 3), (12, 3), (13, 9)] {
            receipts.expect(ticket, end, now);
        }
        assert_eq!(tickets(receipts.persisted(a, 3)), [10, 11, 12]);
        assert_eq!(tickets(receipts.persisted(a, 2)), []);
        assert_eq!(tickets(receipts.persisted(b, 9)), [10, 11, 12, 13]);
        assert_eq!(tickets(receipts.persisted(a, 9)), [13]);
        assert_eq!(tickets(receipts.confirmed(14, 9)), [14, 14], "nothing new was written");
        receipts.expect(15, 10, now + FOLLOWED_FOR);
        assert_eq!(tickets(receipts.persisted(NodeId::new([3; 32]), 10)), [15]);
    }
}
