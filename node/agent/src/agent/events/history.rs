//! The recent events. Those that repeat are counted, so that they do not push out the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::GroupName;
use starling_core::event::{Event, What};

use super::{EVENTS_KEPT, kind};

/// So many occurrences are listed, and then only the latest.
const AUCTIONS_LISTED: u64 = 3;
const TASK_EVENTS_LISTED: u64 = 10;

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
    /// The number of the latest occurrence, and how many came before it.
    latest: BTreeMap<Key, (u64, u64)>,
}

impl History {
    pub(super) fn all(&self) -> Vec<Arc<Event>> {
        self.events.values().cloned().collect()
    }

    /// Returns `None` for another auction that has placed nothing, which is only counted.
    pub(super) fn add(&mut self, mut event: Event) -> Option<Arc<Event>> {
        if let What::Awarded { job, .. } = event.what {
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
                event.repeats = Some(count);
                if let Some(first) = self.events.remove(&previous).filter(|_| is_auction) {
                    (event.number, event.at) = (first.number, first.at);
                }
            }
            self.latest.insert(key, (event.number, count));
        }
        let event = Arc::new(event);
        self.events.insert(event.number, Arc::clone(&event));
        if self.events.len() > EVENTS_KEPT
            && let Some((oldest, dropped)) = self.events.pop_first()
            && let Some(key) = key(&dropped.what)
            && self.latest.get(&key).is_some_and(|(latest, _)| *latest == oldest)
        {
            self.latest.remove(&key);
        }
        Some(event).filter(|event| event.number == number)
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
