//! Stops preempted allocations once the preemption is durable.

use gossip_core::fact::{ClaimState, Entry, Record};

use super::{Allocations, AllocationsContext};
use crate::effect::{Now, Ticket};
use crate::outbox::Outbox;
use crate::worker::allocation::Cause;
use crate::worker::ledger::AllocationId;

impl Allocations {
    /// Stops a copy for one that matters more. It is written down first: an agent that starts anew
    /// must not take that for its end.
    pub(crate) fn outweigh(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get_mut(id).filter(|it| it.has_task()) else {
            return self.stop(cx, now, id, Cause::Outweighed, out);
        };
        let claim = it.say(ClaimState::Stopping, now.wall);
        let ticket = out.append(vec![Entry::Fact(Record::Claim(claim))]);
        self.preempted.insert(ticket, id.clone());
    }

    /// That is on disk.
    pub(crate) fn outweighed(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        ticket: Ticket,
        out: &mut Outbox,
    ) {
        if let Some(id) = self.preempted.remove(&ticket) {
            self.stop(cx, now, &id, Cause::Outweighed, out);
        }
    }

    /// It does not get there: the copy goes on.
    pub(crate) fn not_outweighed(&mut self, ticket: Ticket) {
        let id = self.preempted.remove(&ticket);
        if let Some(it) = id.and_then(|id| self.by_id.get_mut(&id)) {
            it.claim.state = ClaimState::Running;
        }
    }

    /// What was told to make way before this start goes on doing so.
    pub(crate) fn go_on_making_way(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        out: &mut Outbox,
    ) {
        let is_stopping = self.by_id.values().filter(|it| it.is_outweighed());
        for id in is_stopping.map(|it| it.id.clone()).collect::<Vec<_>>() {
            self.stop(cx, now, &id, Cause::Outweighed, out);
        }
    }
}
