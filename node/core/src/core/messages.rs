//! Routes peer messages to their owners.

use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::lease::{Refusal, Word};
use gossip_core::market::{Call, Draw, Message};
use gossip_core::spec::COUNT_MAX;

use super::Core;
use crate::effect::{Dice, Effect, Now};
use crate::event::What;

impl Core {
    fn called(&mut self, now: Now, from: NodeId, call: &Call) {
        if call.indices.len() > COUNT_MAX as usize {
            // No driver makes such a one, and it would take long to look through.
            return;
        }
        self.with_scheduler(|it, cx, out| it.other_drives(cx, now, from, call.job, out));
        self.with_bidding(|it, cx, out| it.reply_to_call(cx, now, from, call, out));
    }

    fn about_draw(&mut self, now: Now, from: NodeId, word: Draw) {
        match word {
            Draw::Offer(call) => self.worker.bidding.offered(now.moment, from, call),
            Draw::Ask { of, count } => {
                self.scheduler.hand_out(&self.cluster, now, from, (of, count), &mut self.outbox)
            }
            Draw::Given { of, indices } => {
                let is_won = self.worker.bidding.drawn(from, of, &indices);
                if is_won {
                    self.with_allocations(|it, cx, out| {
                        it.claim_pulled(cx, now, from, of, &indices, out)
                    });
                }
            }
        }
    }

    /// Somebody asks for leave, or answers.
    fn about_lease(&mut self, now: Now, from: NodeId, word: Word) {
        let (panel, slot, epoch, round, holds) = match word {
            Word::Ask { slot, epoch, round, holds } => (None, slot, epoch, round, holds),
            Word::AskAs { panel, slot, epoch, round, holds } => {
                (Some(panel), slot, epoch, round, holds)
            }
            Word::Granted { slot, round } => {
                return self
                    .with_allocations(|it, cx, out| it.let_run(cx, now, from, &slot, round, out));
            }
            Word::Refused { slot, round, why } => {
                return self.with_allocations(|it, cx, out| {
                    it.not_let_run(cx, now, &slot, round, why, out)
                });
            }
            Word::End { slot, epoch } => return self.leases.release(&from, &slot, epoch),
        };
        let sits = self
            .leases
            .sits_in(&self.cluster, &slot.job, panel.as_ref())
            .then_some(())
            .ok_or(Refusal::Unknown);
        let word = match sits.and_then(|()| {
            self.leases.lets_run(&self.cluster, now.moment, from, (&slot, epoch), holds)
        }) {
            Ok(()) => Word::Granted { slot, round },
            Err(why) => Word::Refused { slot, round, why },
        };
        self.outbox.send(from, Message::Lease(word));
    }

    pub(super) fn market(&mut self, now: Now, dice: &mut dyn Dice, from: NodeId, message: Message) {
        match message {
            Message::Call(call) => self.called(now, from, &call),
            Message::Award { epoch, .. } | Message::Release { epoch }
                if self.worker.bidding.is_pulling(&epoch) => {}
            Message::Award { epoch, indices } => {
                self.with_allocations(|it, cx, out| it.awarded(cx, now, from, epoch, &indices, out))
            }
            Message::Release { epoch } => self.worker.bidding.release_hold(&from, &epoch),
            Message::Answer(answer) => {
                self.with_scheduler(|it, cx, out| it.answered(cx, now, from, answer, out))
            }
            Message::Claimed { epoch, indices } => {
                self.with_scheduler(|it, cx, out| {
                    it.confirmed(cx, now, from, (epoch, indices, true), out)
                });
            }
            Message::Refused { epoch, indices } => {
                self.with_scheduler(|it, cx, out| {
                    it.confirmed(cx, now, from, (epoch, indices, false), out)
                });
            }
            Message::Away { for_ms } => {
                if self.cluster.excuse(from, now.moment, Duration::from_millis(for_ms.into())) {
                    self.outbox.push(Effect::Tell(What::NodeAway { node: from }));
                }
            }
            Message::Driving { job } => {
                self.with_scheduler(|it, cx, out| it.other_drives(cx, now, from, job, out))
            }
            Message::Probe { slot, rank, nonce } => self.worker.allocations.probed(
                &self.cluster,
                now.moment,
                from,
                (slot, rank),
                nonce,
                &mut self.outbox,
            ),
            Message::ReadyFor { rank, .. } if rank.node != from => {}
            Message::ReadyFor { slot, rank, ms } => self.worker.allocations.compare_seniority(
                &self.cluster,
                now.moment,
                dice,
                (slot, rank),
                Duration::from_millis(ms),
                &mut self.outbox,
            ),
            Message::Ready { slot, rank, nonce } => {
                self.with_allocations(|it, cx, out| {
                    it.winner_ready(cx, now, from, (&slot, rank), nonce, out)
                });
            }
            Message::Lease(word) => self.about_lease(now, from, word),
            Message::Draw(word) => self.about_draw(now, from, word),
            Message::MakeWay(call) => {
                let preempted = self.with_bidding(|it, cx, _| it.give_way(cx, now, &call));
                for id in &preempted {
                    self.with_allocations(|it, cx, out| it.outweigh(cx, now, id, out));
                }
            }
        }
    }
}
