//! The way of an append from the core to gossip: reports gather, and all waits its turn.
//!
//! Must never lose one, or change their order.

use std::time::Instant;

use gossip::Room;
use gossip_core::fact::Entry;

use super::Running;
use crate::agent::symptoms::DiskWait;

impl Running {
    pub(super) fn append(&mut self, ticket: u64, entries: Vec<Entry>) {
        // On a full disk each stays by itself, to be replaced by the next about its claim.
        let entries = match self.core.room() {
            Room::Enough => self.reports.keep(Instant::now(), ticket, entries),
            Room::Reserve | Room::Nothing => Some(entries),
        };
        if let Some(entries) = entries {
            self.queue_reports();
            self.unsent.push(ticket, entries);
        }
    }

    /// Hands over all that is due, as far as gossip takes it.
    pub(super) fn send_appends(&mut self) {
        if self.down.is_some() || self.reports.are_due(Instant::now(), self.launching.len()) {
            self.queue_reports();
        }
        let symptoms = &self.parts.agent.symptoms;
        if self.core.room() == Room::Nothing {
            return symptoms.forget_appends();
        }
        self.unsent.send(|ticket, entries| {
            self.gossip
                .try_append(ticket, entries)
                .map(|()| symptoms.begin_wait(DiskWait::Append(ticket)))
        });
    }

    fn queue_reports(&mut self) {
        if let Some((ticket, entries)) = self.reports.take() {
            self.unsent.push(ticket, entries);
        }
    }
}
