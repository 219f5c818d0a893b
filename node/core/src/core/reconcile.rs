//! Looking: what changed of a job is looked at once for all that changed, and soon.

use std::time::Duration;

use gossip_core::fact::{Entry, Record};
use gossip_core::id::JobId;

use super::{Core, Dice};
use crate::effect::{Effect, Now};

/// A large job is looked at again at most this often for each thousand of its slots.
const LOOK_PER_THOUSAND_SLOTS: Duration = Duration::from_millis(2);

/// And so many times less often while another node drives it.
const LED_RARER: u32 = 5;

impl Core {
    /// Jobs to be looked at again, large ones not too often.
    pub(super) fn mark(&mut self, now: Now, jobs: impl IntoIterator<Item = JobId>) {
        for job in jobs {
            let slots = self
                .state
                .spec_of(&job)
                .map_or(0, |(_, spec)| spec.groups.iter().map(|group| group.count).sum::<u32>());
            let is_led = self.drives.get(&job).is_some_and(|it| !it.own && it.other.is_some());
            let gap = LOOK_PER_THOUSAND_SLOTS * (slots / 1000) * if is_led { LED_RARER } else { 1 };
            let earliest = self.looked.get(&job).map_or(now.moment, |at| *at + gap);
            let next = self.dirty.entry(job).or_insert(earliest);
            *next = (*next).min(earliest).max(now.moment);
        }
    }

    pub(super) fn look(&mut self, now: Now, dice: &mut dyn Dice, out: &mut Vec<Effect>) {
        let due: Vec<_> =
            self.dirty.iter().filter(|(_, at)| **at <= now.moment).map(|(job, _)| *job).collect();
        let mut has_voted = false;
        for job in due {
            self.dirty.remove(&job);
            self.looked.insert(job, now.moment);
            has_voted |= self.look_at_panel(now, &job);
            self.look_at_holdings(now, dice, &job, out);
            self.look_at_balance(now, &job, out);
            self.gather(now, &job, out);
            self.look_at_needs(now, dice, &job, out);
            self.look_at_remains(&job, out);
            self.look_at_times(now, &job, out);
        }
        if has_voted {
            self.append(vec![Entry::Fact(Record::Card(self.card.clone()))], out);
        }
        self.call_next(now, dice, out);
    }
}
