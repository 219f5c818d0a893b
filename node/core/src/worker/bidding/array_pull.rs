//! A node that was too full for an array takes its next tasks as its own end, and nobody
//! else is asked or waited for. The driver's side is `array_offers`.
//!
//! ```text
//! call ─▶ full ─▶ offer ─▶ room is free ─▶ hold, ask ─▶ given ─▶ claim ─┐
//!                               ▲───────────────────────────────────────┘
//! ```
//!
//! A draw is a late bid for the same call, so the next call for that job ends it, whoever makes it.
//! Must never take room that another job was declined, unless that one matters less.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{Call, Draw, DrawId, Message};
use gossip_core::moment::Moment;
use gossip_core::slot::Epoch;

use super::calls::Had;
use super::{Bidding, BiddingContext, calls};
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::scheduler::queue::RETRY_MAX;
use crate::view::View;
use crate::worker::allocation::Phase;

/// Who was declined and still waits has called again by then.
const WAITS_FOR: Duration = RETRY_MAX.saturating_mul(2);

/// Of so many jobs it is remembered. One is enough to end the draws.
const DECLINED_MAX: usize = 256;

/// Who waits for room here, and from whom this node draws.
#[derive(Debug, Default)]
pub(super) struct Draws {
    declined: BTreeMap<JobId, Declined>,
    source: Option<Source>,
    number: u64,
}

#[derive(Debug)]
struct Declined {
    epoch: Epoch,
    priority: u8,
    until: Moment,
}

#[derive(Debug)]
struct Source {
    driver: NodeId,
    call: Call,
    priority: u8,
    /// The draw for which room is held.
    asked: Option<DrawId>,
}

impl Draws {
    /// A call was answered; with its job's priority where there was too little room for it.
    pub(super) fn note(&mut self, now: Moment, call: &Call, waits_at: Option<u8>) {
        self.declined.remove(&call.job);
        let Some(priority) = waits_at else { return };
        self.declined.retain(|_, it| it.until > now);
        if self.declined.len() >= DECLINED_MAX {
            self.declined.pop_first();
        }
        let declined = Declined { epoch: call.epoch, priority, until: now + WAITS_FOR };
        self.declined.insert(call.job, declined);
    }

    /// Whether the hold of that call is a draw's: its own award or release may come late, or twice.
    pub(super) fn holds_for(&self, epoch: &Epoch) -> bool {
        self.source.as_ref().and_then(|it| it.asked).is_some_and(|it| it.epoch == *epoch)
    }

    fn has_rival(&self, now: Moment, job: &JobId, priority: u8) -> bool {
        let is_one = |it: &Declined| it.priority >= priority && it.until > now;
        self.declined.iter().any(|(other, it)| other != job && is_one(it))
    }
}

impl Bidding {
    pub(crate) fn offered(&mut self, now: Moment, driver: NodeId, call: Call) {
        let draws = &mut self.draws;
        let last = draws.declined.get(&call.job).filter(|it| it.epoch == call.epoch);
        if let Some(&Declined { priority, .. }) = last
            && draws.source.as_ref().is_none_or(|it| it.asked.is_none())
            && !draws.has_rival(now, &call.job, priority)
        {
            draws.source = Some(Source { driver, call, priority, asked: None });
        }
    }

    /// What was offered of a job is void, and no room is held for it any more.
    pub(super) fn stop_drawing(&mut self, job: &JobId) {
        let source = self.draws.source.take_if(|it| it.call.job == *job);
        if let Some(Source { driver, asked: Some(of), .. }) = source {
            self.bidder.release(&driver, &of.epoch);
        }
    }

    /// Asks for as many as there is room for, if it is time to.
    pub(crate) fn draw(&mut self, cx: BiddingContext<'_>, now: Now, out: &mut Outbox) {
        let Some(source) =
            self.draws.source.as_ref().filter(|it| self.is_to_draw(cx.view(self), it))
        else {
            return;
        };
        let (driver, call) = (source.driver, source.call.clone());
        let of = DrawId { job: call.job, epoch: call.epoch, number: self.draws.number + 1 };
        // Where one is still asked, its hold has lapsed without an answer.
        let is_over = source.asked.is_some()
            || cx.scheduler.has_left_off(cx.cluster, &driver)
            || self.draws.has_rival(now.moment, &call.job, source.priority);
        let count = if is_over {
            0
        } else {
            let spec = calls::called_spec(cx.cluster, &call);
            self.answer_call(cx, now, driver, call, spec, Had::default()).prices.len()
        };
        self.draws.number = of.number;
        self.draws.source.take_if(|_| count == 0);
        self.draws.source.iter_mut().for_each(|it| it.asked = Some(of));
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        out.send(driver, Message::Draw(Draw::Ask { of, count }));
    }

    /// Each draw is a commit on every member. So while more of its tasks are about to begin than
    /// would be drawn, it waits for more room: those keep this node busy.
    fn is_to_draw(&self, view: View<'_>, Source { call, .. }: &Source) -> bool {
        let Some(spec) = view.cluster.state().spec(&call.generation.spec) else { return false };
        let Some(group) = spec.group(&call.group) else { return false };
        let ledger = &self.bidder.ledger;
        let room = ledger.room(&group.ask(), &group.gpus(), u32::MAX) as usize;
        let own = view.allocations.all().values().filter(|it| it.id.slot.job == call.job);
        let beginning = own.filter(|it| matches!(it.phase, Phase::Claiming(_) | Phase::Starting));
        room > 0
            && ledger.held(&call.epoch).is_none()
            && room >= beginning.count()
            && self.bidder.bound(spec, &call.job, group).is_none_or(|(most, _)| most > 0)
    }

    /// Returns whether the tasks are to be claimed.
    pub(crate) fn drawn(&mut self, from: NodeId, of: DrawId, won: &[u32]) -> bool {
        let is_asked = |it: &&mut Source| it.driver == from && it.asked == Some(of);
        let Some(source) = self.draws.source.as_mut().filter(is_asked) else { return false };
        if won.is_empty() {
            // If it has more it calls.
            self.draws.declined.remove(&of.job);
            self.stop_drawing(&of.job);
            return false;
        }
        source.asked = None;
        true
    }

    /// Whether the hold of this epoch belongs to a pending pull.
    pub(crate) fn is_pulling(&self, epoch: &Epoch) -> bool {
        self.draws.holds_for(epoch)
    }
}
