//! Reports of tasks that start and end, gathered for a moment before they are appended.
//!
//! Each append is a signature, and a commit on every member: more work than a short task is. So
//! that a task runs is said a little later, and not at all if it has ended by then; and an end waits
//! for those of tasks that are just being launched. To the core that is a slower disk.
//!
//! Must never: keep back what the core waits for, or let anything overtake what it keeps.

use std::time::{Duration, Instant};

use gossip_core::fact::{ClaimState, Entry, Record};

/// The longest that a report waits: less than anybody sees.
const WAITS_FOR: Duration = Duration::from_millis(20);

/// The most of one append.
const REPORTS_MAX: usize = 128;

/// Those that wait.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    entries: Vec<Entry>,
    /// The ticket of the first, which stands for all, and when that is due.
    first: Option<(u64, Instant)>,
}

impl Reports {
    /// Keeps an append that is a report. Any other is given back, and goes behind those that wait.
    pub(crate) fn keep(
        &mut self,
        now: Instant,
        ticket: u64,
        entries: Vec<Entry>,
    ) -> Option<Vec<Entry>> {
        let of = match entries.as_slice() {
            _ if self.entries.len() >= REPORTS_MAX => return Some(entries),
            [Entry::Fact(Record::Claim(it))] if it.state == ClaimState::Running => {
                (&it.slot, it.epoch)
            }
            [Entry::Fact(Record::Outcome(it))] => (&it.slot, it.epoch),
            _ => return Some(entries),
        };
        self.entries.retain(
            |it| !matches!(it, Entry::Fact(Record::Claim(it)) if (&it.slot, it.epoch) == of),
        );
        self.entries.extend(entries);
        self.first.get_or_insert((ticket, now + WAITS_FOR));
        None
    }

    /// When they are to go at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.first.map(|(_, due)| due)
    }

    /// Whether they are to go now, while so many launches are under way.
    pub(crate) fn are_due(&self, now: Instant, launches: usize) -> bool {
        let are_ends = self.entries.iter().all(|it| matches!(it, Entry::Fact(Record::Outcome(_))));
        self.deadline().is_some_and(|due| due <= now || (are_ends && launches == 0))
    }

    /// All of them as one append.
    pub(crate) fn take(&mut self) -> Option<(u64, Vec<Entry>)> {
        Some((self.first.take()?.0, std::mem::take(&mut self.entries)))
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::fact::{Claim, Outcome, TaskEnd};

    use super::*;
    use crate::event_loop::unsent::tests::claim;

    fn runs(index: u32) -> Vec<Entry> {
        claim(index, 1, ClaimState::Running, 0)
    }

    fn ends(index: u32) -> Vec<Entry> {
        let Some(Entry::Fact(Record::Claim(claim))) = runs(index).pop() else { panic!("a claim") };
        let Claim { slot, generation, epoch, since: at, restarts, .. } = claim;
        let outcome = Outcome {
            containers: Vec::new(),
            final_update: None,
            slot,
            generation,
            epoch,
            end: TaskEnd::Stopped,
            at,
            restarts,
        };
        vec![Entry::Fact(Record::Outcome(outcome))]
    }

    #[test]
    fn a_short_task_is_told_of_once_and_at_once_unless_others_are_about_to_end() {
        let (mut reports, now) = (Reports::default(), Instant::now());
        assert_eq!(reports.keep(now, 1, runs(1)), None);
        assert!(!reports.are_due(now, 0));
        assert_eq!(reports.keep(now, 2, ends(1)), None);
        assert!(reports.are_due(now, 0) && !reports.are_due(now, 1));
        assert_eq!(reports.keep(now + WAITS_FOR / 2, 3, runs(2)), None);
        assert!(reports.are_due(now + WAITS_FOR, 1), "later ones do not put off the first");
        assert_eq!(reports.take(), Some((1, [ends(1), runs(2)].concat())));
        assert_eq!((reports.take(), reports.deadline()), (None, None));
    }

    #[test]
    fn what_the_core_waits_for_is_never_kept() {
        for state in [ClaimState::Starting, ClaimState::Stopping] {
            let entries = claim(1, 1, state, 0);
            assert_eq!(Reports::default().keep(Instant::now(), 1, entries.clone()), Some(entries));
        }
    }
}
