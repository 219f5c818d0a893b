//! The recent events. Those that repeat are counted, and one kind cannot push out all of another.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::GroupName;
use starling_core::event::{Event, What};

use super::{EVENTS_KEPT, kind};

/// So many occurrences are listed, and then only the latest.
const AUCTIONS_LISTED: u64 = 3;
const TASK_EVENTS_LISTED: u64 = 10;

/// Of each kind, beyond the recent ones.
pub(super) const OLDER_KEPT: usize = 100;

/// Above this, a pending job's counts are dropped with its events, so it lists three more auctions.
const COUNTS_MAX: usize = 100_000;

/// The job, its slot, the kind and the node. An auction has no slot.
type Key = (JobId, Option<(GroupName, u32)>, &'static str, Option<NodeId>);

fn key(what: &What) -> Option<Key> {
    let (slot, node) = match what {
        What::TenderOpened { .. } | What::Unplaced { .. } => (None, None),
        What::Bid { node, .. } | What::Declined { node, .. } => (None, Some(*node)),
        What::Claimed { slot, node, .. }
        | What::Running { slot, node }
        | What::Checked { slot, node, .. }
        | What::Restarting { slot, node, .. } => {
            (Some((slot.group.clone(), slot.index)), Some(*node))
        }
        _ => return None,
    };
    Some((what.job()?, slot, kind(what), node))
}

#[derive(Debug, Default)]
pub(super) struct History {
    events: BTreeMap<u64, Arc<Event>>,
    older: BTreeMap<&'static str, VecDeque<Arc<Event>>>,
    /// The number of the latest occurrence, and how many came before it.
    latest: BTreeMap<Key, (u64, u64)>,
}

impl History {
    pub(super) fn all(&self) -> Vec<Arc<Event>> {
        let mut all: Vec<_> = self.older.values().flatten().cloned().collect();
        all.sort_by_key(|event| event.number);
        all.extend(self.events.values().cloned());
        all
    }

    /// Returns `None` for another auction that has placed nothing, which is only counted.
    pub(super) fn add(&mut self, mut event: Event) -> Option<Arc<Event>> {
        if let What::Awarded { job, .. } | What::JobStopped { job } = event.what {
            while let Some((auction, _)) = self
                .latest
                .range((job, None, "", None)..)
                .next()
                .filter(|(key, _)| key.0 == job && key.1.is_none())
            {
                self.latest.remove(&auction.clone());
            }
        }
        let number = event.number;
        if let Some(key) = key(&event.what) {
            let (previous, count) = self
                .latest
                .get(&key)
                .map_or((number, 0), |(previous, count)| (*previous, count.saturating_add(1)));
            let (count, is_auction) = (event.repeats.unwrap_or(count), key.1.is_none());
            if count >= if is_auction { AUCTIONS_LISTED } else { TASK_EVENTS_LISTED } {
                let is_new = event.repeats.replace(count).is_none();
                match self.events.remove(&previous) {
                    Some(first) if is_auction => {
                        (event.number, event.at) = (first.number, first.at)
                    }
                    None if is_auction && is_new => return None,
                    _ => {}
                }
            }
            self.latest.insert(key, (event.number, count));
        }
        let event = Arc::new(event);
        self.events.insert(event.number, Arc::clone(&event));
        if self.events.len() > EVENTS_KEPT
            && let Some((_, oldest)) = self.events.pop_first()
        {
            self.retire(oldest);
        }
        Some(event).filter(|event| event.number == number)
    }

    fn retire(&mut self, event: Arc<Event>) {
        if let Some(key) = key(&event.what)
            && self.latest.get(&key).is_some_and(|(latest, _)| *latest == event.number)
        {
            let unplaced = (key.0, None, kind(&What::Unplaced { job: key.0, slots: 0 }), None);
            let is_pending = key.1.is_none() && self.latest.contains_key(&unplaced);
            if !is_pending || self.latest.len() > COUNTS_MAX {
                self.latest.remove(&key);
            }
        }
        let older = self.older.entry(kind(&event.what)).or_default();
        if older.len() == OLDER_KEPT {
            older.pop_front();
        }
        older.push_back(event);
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::moment::WallTime;
    use gossip_core::slot::SlotId;

    use super::super::file::EventFile;
    use super::*;

    const JOB: JobId = JobId::new([1; 16]);
    const NODE: NodeId = NodeId::new([2; 32]);

    fn event(number: u64, what: What) -> Event {
        Event { number, at: WallTime(number), repeats: None, what }
    }

    #[test]
    fn auctions_are_only_counted_until_one_places_something() {
        let (mut history, unplaced) =
            (History::default(), |number| event(number, What::Unplaced { job: JOB, slots: 1 }));
        assert_eq!((1..=100).filter_map(|number| history.add(unplaced(number))).count(), 3);
        assert_eq!(
            Vec::from_iter(history.all().iter().map(|event| event.repeats)),
            [None, None, Some(99)]
        );
        history.add(event(101, What::Awarded { job: JOB, node: NODE, indices: vec![1] }));
        assert!(history.add(unplaced(102)).is_some());
    }

    #[test]
    fn many_pending_jobs_stop_adding_events_and_leave_other_kinds() {
        let (mut history, mut number) = (History::default(), 1);
        let jobs = (0..3000_u128).map(|n| JobId::new(n.to_be_bytes()));
        let mut is_listed = |what| {
            number += 1;
            history.add(event(number, what)).is_some()
        };
        is_listed(What::NodeLost { node: NODE });
        for expected in [6000, 6000, 6000, 0, 0] {
            let auctions = jobs.clone().flat_map(|job| {
                [What::TenderOpened { job, slots: 1, asked: 1 }, What::Unplaced { job, slots: 1 }]
            });
            assert_eq!(auctions.filter(|what| is_listed(what.clone())).count(), expected);
        }
        jobs.for_each(|job| _ = is_listed(What::JobStopped { job }));
        let all = history.all();
        assert_eq!(all[0].what, What::NodeLost { node: NODE });
        assert!(all.is_sorted_by_key(|event| event.number));
        assert_eq!((all.len(), history.latest.len()), (EVENTS_KEPT + 2 * OLDER_KEPT + 1, 0));
    }

    #[test]
    fn a_crash_loop_leaves_older_events_in_memory_and_on_disk() {
        let data = tempfile::tempdir().expect("a directory");
        let (mut file, mut history) = EventFile::open(data.path());
        history.add(event(1, What::NodeLost { node: NODE }));
        for number in 2..40_000 {
            let slot = SlotId {
                job: JOB,
                group: "main".parse().expect("a name"),
                index: number as u32 % 100,
            };
            assert!(history.add(event(number, What::Running { slot, node: NODE })).is_some());
            if number % 100 == 99 {
                file.append(&history.all()).expect("stores");
            }
        }
        assert_eq!((history.all()[0].number, history.all().len()), (1, 1001));
        assert_eq!(EventFile::open(data.path()).1.all()[0], history.all()[0]);
    }
}
