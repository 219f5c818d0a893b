//! Appends that gossip has not taken yet, in their order.
//!
//! No effect of the core may be lost, and while the disk is full none is taken. A service
//! that is started again and again says so each time; so of what is said of one claim only
//! the last is kept, and what waits here is bounded by what this node runs.

use std::collections::VecDeque;

use gossip_core::fact::{Claim, ClaimState, Entry, Record};
use gossip_core::slot::SlotId;

/// Appends that wait, each with its ticket.
#[derive(Debug, Default)]
pub(crate) struct Unsent(VecDeque<(u64, Vec<Entry>)>);

impl Unsent {
    /// One more, in the place of an older one that says less of the same claim.
    pub(crate) fn push(&mut self, ticket: u64, entries: Vec<Entry>) {
        let older = only_claim(&entries).and_then(|claim| {
            // What was said of the slot last must stay the last.
            let last = self.0.iter_mut().rev().find(|(_, waiting)| is_about(waiting, &claim.slot));
            last.filter(|(_, last)| only_claim(last).is_some_and(|it| is_outdated(it, claim)))
        });
        match older {
            Some(older) => *older = (ticket, entries),
            None => self.0.push_back((ticket, entries)),
        }
    }

    /// Hands them over in their order, until one is not taken.
    pub(crate) fn send<E>(&mut self, mut send: impl FnMut(u64, Vec<Entry>) -> Result<(), E>) {
        while let Some((ticket, entries)) = self.0.front() {
            if send(*ticket, entries.clone()).is_err() {
                return;
            }
            self.0.pop_front();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The claim that is all there is in an append.
fn only_claim(entries: &[Entry]) -> Option<&Claim> {
    match entries {
        [Entry::Fact(Record::Claim(claim))] => Some(claim),
        _ => None,
    }
}

fn is_about(entries: &[Entry], slot: &SlotId) -> bool {
    entries.iter().any(|entry| match entry {
        Entry::Fact(Record::Claim(claim)) => claim.slot == *slot,
        Entry::Fact(Record::Outcome(outcome)) => outcome.slot == *slot,
        _ => false,
    })
}

/// Whether nobody needs `older` who hears of `newer`. A claim that begins is waited for: its
/// task starts when it is on the disk.
fn is_outdated(older: &Claim, newer: &Claim) -> bool {
    older.state != ClaimState::Starting && older.epoch == newer.epoch
}

#[cfg(test)]
pub(crate) mod tests {
    use gossip_core::fact::TaskEnd;
    use gossip_core::id::{ContentHash, JobId};
    use gossip_core::moment::WallTime;
    use gossip_core::slot::{Epoch, Generation};

    use super::*;

    pub(crate) fn claim(index: u32, epoch: u64, state: ClaimState, restarts: u32) -> Vec<Entry> {
        let group = "g".parse().expect("a name");
        vec![Entry::Fact(Record::Claim(Claim {
            slot: SlotId { job: JobId::new([3; 16]), group, index },
            generation: Generation { counter: 1, spec: ContentHash::of(b"spec") },
            epoch: Epoch { counter: epoch, tender: 1 },
            state,
            since: WallTime(0),
            restarts,
            paused: false,
            health: None,
            on_trial: false,
            ailing: None,
            last_restart: None,
            containers: Vec::new(),
            pod_times: None,
            address: None,
            readiness: None,
            items: Default::default(),
            gpus: Vec::new(),
        }))]
    }

    fn waiting() -> ClaimState {
        ClaimState::Waiting { last: TaskEnd::Stopped }
    }

    fn tickets(unsent: &mut Unsent, most: usize) -> Vec<u64> {
        let mut tickets = Vec::new();
        unsent.send(|ticket, _| {
            if tickets.len() == most {
                return Err(());
            }
            tickets.push(ticket);
            Ok(())
        });
        tickets
    }

    #[test]
    fn of_one_claim_the_last_word_is_kept_where_the_first_stood() {
        let mut unsent = Unsent::default();
        unsent.push(1, claim(1, 1, ClaimState::Starting, 0));
        unsent.push(2, claim(1, 1, ClaimState::Running, 0));
        unsent.push(3, claim(2, 1, ClaimState::Running, 0));
        for ticket in 4..1000 {
            let state = if ticket % 2 == 0 { waiting() } else { ClaimState::Running };
            unsent.push(ticket, claim(1, 1, state, 1));
        }
        // What begins is waited for, a later epoch is another claim, and what came after others
        // stays behind them.
        unsent.push(1000, claim(1, 2, ClaimState::Starting, 0));
        unsent.push(1001, claim(1, 2, ClaimState::Running, 0));
        let both = [claim(1, 2, waiting(), 1), claim(2, 1, waiting(), 1)].concat();
        unsent.push(1002, both);
        unsent.push(1003, claim(2, 1, waiting(), 2));
        assert_eq!(tickets(&mut unsent, 2), [1, 999]);
        assert_eq!(tickets(&mut unsent, 9), [3, 1000, 1001, 1002, 1003]);
        assert!(unsent.is_empty());
    }
}
