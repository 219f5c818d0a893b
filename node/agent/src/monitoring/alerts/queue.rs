//! The firing alerts, the notifications that wait, and each receiver's place among them. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use serde::{Deserialize, Serialize};
use starling_core::problems::Problem;

/// With the firing alerts, they fit into one replicated object.
pub(super) const QUEUED_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    Firing,
    Resolved,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notification {
    pub(super) status: Status,
    pub(super) at: WallTime,
    pub(super) problem: Problem,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Queue {
    pub(super) sender: Option<NodeId>,
    /// How often the role has been handed over since the last delivery.
    pub(super) handovers: u32,
    pub(super) firing: Vec<Problem>,
    /// The number of the first of `notifications`.
    first: u64,
    /// Each with the receivers that got it from another sender.
    notifications: VecDeque<(Notification, BTreeSet<String>)>,
    pub(super) receivers: BTreeMap<String, Progress>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    /// The number of its next notification. A heartbeat has none.
    next: Option<u64>,
    /// It is new or has missed notifications, and gets all firing alerts.
    pub(super) needs_all: bool,
    pub(super) dropped: u64,
    pub(super) last_delivery: Option<WallTime>,
    pub(super) error: Option<String>,
}

impl Queue {
    fn end(&self) -> u64 {
        self.first + self.notifications.len() as u64
    }

    /// Takes the name of each receiver, and whether it gets notifications.
    pub(super) fn set_receivers(&mut self, receivers: &BTreeMap<&str, bool>) {
        self.receivers.retain(|name, progress| {
            receivers.get(name.as_str()) == Some(&progress.next.is_some())
        });
        let (end, is_firing) = (self.end(), !self.firing.is_empty());
        for (name, is_notified) in receivers {
            self.receivers.entry((*name).to_owned()).or_insert_with(|| Progress {
                next: is_notified.then_some(end),
                needs_all: *is_notified && is_firing,
                ..Progress::default()
            });
        }
        self.trim();
    }

    pub(super) fn push(&mut self, notification: Notification) {
        self.notifications.push_back((notification, BTreeSet::new()));
        self.trim();
    }

    /// Drops what all receivers have, and then the oldest of too many.
    fn trim(&mut self) {
        let needed = self.receivers.values().filter_map(|progress| progress.next).min();
        let end = self.end();
        let first =
            needed.unwrap_or(end).max(end.saturating_sub(QUEUED_MAX as u64)).clamp(self.first, end);
        for _ in self.first..first {
            self.notifications.pop_front();
        }
        self.first = first;
        for progress in self.receivers.values_mut() {
            if let Some(next) = progress.next.filter(|next| *next < first) {
                progress.dropped += first - next;
                (progress.next, progress.needs_all) = (Some(first), true);
            }
        }
    }

    /// A receiver's undelivered notifications, with their numbers.
    pub(super) fn waiting(&self, name: &str) -> impl Iterator<Item = (u64, &Notification)> {
        let next = self.receivers.get(name).and_then(|progress| progress.next).unwrap_or(u64::MAX);
        let all = (self.first..).zip(&self.notifications);
        all.filter(move |(number, (_, delivered))| *number >= next && !delivered.contains(name))
            .map(|(number, (notification, _))| (number, notification))
    }

    pub(super) fn acknowledge(&mut self, name: &str, last: u64) {
        if let Some(next) = self.receivers.get_mut(name).and_then(|progress| progress.next.as_mut())
        {
            *next = (last + 1).max(*next);
        }
        self.trim();
    }

    /// Adopts the alerts of another sender, so that they are delivered and later resolved.
    pub(super) fn merge(&mut self, other: Self) {
        let is_firing =
            |own: &Self, problem: &Problem| own.firing.iter().any(|own| own.key() == problem.key());
        for (number, (notification, mut delivered)) in (other.first..).zip(other.notifications) {
            let is_known = self.notifications.iter().any(|(own, _)| *own == notification);
            if !is_firing(self, &notification.problem) && !is_known {
                let passed =
                    other.receivers.iter().filter(|(_, progress)| progress.next > Some(number));
                delivered.extend(passed.map(|(name, _)| name.clone()));
                self.notifications.push_back((notification, delivered));
            }
        }
        self.trim();
        for problem in other.firing {
            if !is_firing(self, &problem) && self.firing.len() < QUEUED_MAX {
                self.firing.push(problem);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_core::problems::{Code, Condition};

    use super::*;

    fn firing(subject: usize) -> Notification {
        let condition = Condition::new(Code::NodeLost, &subject.to_string(), String::new(), "");
        Notification {
            status: Status::Firing,
            at: WallTime(1),
            problem: condition.problem().clone(),
        }
    }

    #[test]
    fn a_receiver_that_is_down_loses_the_oldest_and_delays_no_other() {
        let mut queue = Queue::default();
        queue.set_receivers(&[("down", true), ("up", true), ("heartbeat", false)].into());
        for number in 0..QUEUED_MAX + 5 {
            queue.push(firing(number));
            assert_eq!(queue.waiting("up").count(), 1);
            queue.acknowledge("up", number as u64);
        }
        assert_eq!(queue.waiting("down").next(), Some((5, &firing(5))));
        let losses =
            queue.receivers.values().map(|progress| (progress.dropped, progress.needs_all));
        assert_eq!(losses.collect::<Vec<_>>(), [(5, true), (0, false), (0, false)]);
        queue.set_receivers(&[("up", true)].into());
        assert!(queue.notifications.is_empty());
    }

    #[test]
    fn what_the_other_sender_delivered_is_not_repeated() {
        let mut own = Queue::default();
        own.set_receivers(&[("down", true), ("up", true)].into());
        let mut other = own.clone();
        other.push(firing(1));
        other.acknowledge("up", 0);
        own.merge(other);
        assert_eq!(["down", "up"].map(|name| own.waiting(name).count()), [1, 0]);
    }

    #[test]
    fn both_sides_of_a_partition_keep_their_alerts() {
        let side = |subjects: [usize; 2]| {
            let mut queue = Queue::default();
            queue.set_receivers(&[("hook", true)].into());
            queue.firing = subjects.map(|subject| firing(subject).problem).into();
            subjects.into_iter().for_each(|subject| queue.push(firing(subject)));
            queue
        };
        let mut merged = side([1, 2]);
        merged.merge(side([2, 3]));
        assert_eq!((merged.firing.len(), merged.waiting("hook").count()), (3, 3));
    }
}
