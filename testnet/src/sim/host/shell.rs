//! The shell around a core: inputs in, effects performed, clocks and wake-ups.
//!
//! A host's clock starts with its agent and runs a little wrong. Must never
//! let a core see another time, or another host.

use gossip_core::advert::Advert;
use gossip_core::id::NodeId;
use gossip_core::market::Message;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::spec::STOP_GRACE_MS;
use starling_core::effect::{Effect, Input, Now};
use starling_core::event::What;
use starling_core::ledger::AllocationId;

use super::super::air::{Air, Mail, Packet};
use super::super::mutant::Mutant;
use super::super::tasks::TaskName;
use super::{HEAL_AT, Host, Situation};

/// The time of day when a run begins: clocks can be set back from there.
const BEGINS_AT: u64 = 1_800_000_000_000;

impl Host {
    pub(super) fn clock(&self, at: u64) -> Moment {
        let began = self.agent.as_ref().map_or(0, |agent| agent.began);
        Moment((at - began) * self.rate / 1_000_000)
    }

    pub(super) fn wall(&self, at: u64) -> WallTime {
        WallTime((BEGINS_AT + at * self.rate / 1_000_000).saturating_add_signed(self.ahead_ms))
    }

    /// When this host's clock shows a moment.
    pub(super) fn time_of(&self, moment: Moment) -> u64 {
        let began = self.agent.as_ref().map_or(0, |agent| agent.began);
        began + moment.0 * 1_000_000 / self.rate
    }

    pub(super) fn step(&mut self, air: &mut Air, input: Input) {
        let input = match air.mutant {
            Some(mutant) => mutant.tell(self.me(), input),
            None => Some(input),
        };
        let now = Now { moment: self.clock(air.now), wall: self.wall(air.now) };
        let (Some(input), Some(agent)) = (input, &mut self.agent) else { return };
        let mut out = Vec::new();
        let core = &mut agent.core;
        core.handle(now, &mut air.dice, input, &mut out);
        let mut wake = core.deadline(now.moment);
        if wake <= now.moment {
            core.handle(now, &mut air.dice, Input::Tick, &mut out);
            wake = core.deadline(now.moment);
        }
        let used = core.ledger().used();
        air.bench.capacity.ledger(air.now, self.index, used, self.card.capacity);
        let wake = wake.0.max(now.moment.0 + 1);
        let wake_at = (agent.began + (wake * 1_000_000).div_ceil(self.rate)).max(air.now + 1);
        if agent.wake_at.is_none_or(|at| at <= air.now || wake_at < at) {
            agent.wake_at = Some(wake_at);
            self.later(air, wake_at - air.now, Mail::Wake);
        }
        self.perform(air, out);
        if air.bench.is_mixed {
            air.bench.compare_offers(air.now, self.index, self);
        }
    }

    pub(super) fn perform(&mut self, air: &mut Air, effects: Vec<Effect>) {
        for effect in effects {
            air.bench.reached.extend(Situation::of(&effect));
            match effect {
                Effect::Append { ticket, entries } => self.append(air, ticket, entries),
                Effect::Send { to, message } => self.say(air, to, message),
                Effect::Publish { free, capacity, running, bidding } => {
                    let Some(agent) = &mut self.agent else { return };
                    agent.advert_number += 1;
                    let (log, number) = (agent.log, agent.advert_number);
                    let details = air.bench.is_mixed.then(|| agent.core.details().into());
                    let next = self.journal.next(&log);
                    let wall = self.wall(air.now);
                    let advert = Advert {
                        log,
                        next,
                        number,
                        free,
                        capacity,
                        running,
                        bidding,
                        wall,
                        details,
                    };
                    for to in self.others() {
                        air.send(self.index, to, Packet::Advert(advert.clone()));
                    }
                }
                Effect::Launch(launch) => self.launch(air, *launch),
                Effect::Fetch { id, of, image: _ } => {
                    let takes = air.dice.range(5, 1500);
                    let is_here = air.now > HEAL_AT || air.dice.chance(900);
                    self.later(air, takes, Mail::Fetched { id, of, is_here });
                }
                // No simulated job has one.
                Effect::LaunchSidecar(launch) => self.launch_sidecar(air, *launch),
                Effect::StopSidecar { id, name, .. } => self.stop_sidecar(air, id, name),
                Effect::Framework(effect) => self.framework_effect(air, *effect),
                Effect::Prolong { id, until } => {
                    let name = self.named(id);
                    self.prolong(air, &name, until);
                }
                Effect::Stop { id, grace_ms } => {
                    air.note(Some(self.index), || format!("stops {id:?}"));
                    let name = self.named(id);
                    air.bench.stop_ordered(air.now, self.index, &name);
                    self.stop_task(air, &name, grace_ms);
                }
                Effect::Reply { request, reply } => {
                    air.note(Some(self.index), || format!("answers ask {request}: {reply:?}"));
                    air.bench.promises.replied(request, self.me(), &reply);
                    if self.uncordon_request == Some(request) {
                        air.bench.emptied.remove(&self.index);
                    }
                }
                Effect::Tell(what) => {
                    air.note(Some(self.index), || format!("{what:?}"));
                    if air.mutant == Some(Mutant::StopOnSilence) {
                        self.panic_if_alone(air, &what);
                    }
                }
            }
        }
    }

    /// The last start of an allocation.
    pub(super) fn named(&self, id: AllocationId) -> TaskName {
        let names = self.agent.as_ref().map(|agent| &agent.names);
        let start = names.and_then(|names| names.get(&id)).copied().unwrap_or(0);
        (id, start)
    }

    pub(super) fn say(&mut self, air: &mut Air, to: NodeId, message: Message) {
        let Some(index) = self.index_of(&to) else { return };
        match (air.mutant, &message) {
            (Some(Mutant::SecondAward), Message::Award { .. }) => {
                for other in self.others().filter(|other| *other != index) {
                    air.send(self.index, other, Packet::Market(message.clone()));
                }
            }
            (Some(Mutant::StopUnheard), Message::Probe { slot, rank, nonce }) => {
                let message = Message::Ready { slot: slot.clone(), rank: *rank, nonce: *nonce };
                let packet = Packet::Market(message);
                self.later(air, 1, Mail::Packet { from: index, packet });
            }
            _ => {}
        }
        air.send(self.index, index, Packet::Market(message));
    }

    pub(super) fn panic_if_alone(&mut self, air: &mut Air, what: &What) {
        let Some(core) = self.core() else { return };
        let others = self.peers.iter().filter(|node| **node != self.me());
        if !matches!(what, What::NodeLost { .. }) || !others.clone().all(|it| core.is_lost(it)) {
            return;
        }
        for name in self.tasks.names() {
            air.bench.stop_ordered(air.now, self.index, &name);
            self.stop_task(air, &name, STOP_GRACE_MS);
        }
    }
}
