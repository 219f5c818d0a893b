//! A record is merged into the state, and whatever it touches is looked at again.
//!
//! Nothing is decided here: what is to be done follows from the state, never from one record.

use std::collections::BTreeSet;

use gossip_core::fact::Update;
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::state::Touched;

use super::Core;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::policy::volumes::mirrors;

impl Core {
    pub(super) fn learn_all(&mut self, now: Now, updates: Vec<(LogId, Update)>) {
        let mut has_notes = false;
        let may_collide = updates.iter().any(|(_, it)| {
            matches!(
                it,
                Update::Card(_) | Update::Opened { .. } | Update::Object(..) | Update::Removal(_)
            )
        });
        for (log, update) in updates {
            has_notes |= matches!(&update, Update::Card(card) | Update::Opened { card, .. } if !card.notes.is_empty());
            self.learn(now, log, update);
        }
        if may_collide && self.cluster.settle_overlay_block(now) {
            self.cluster.publish_card(&mut self.outbox);
        }
        if has_notes {
            self.read_notes(now);
        }
    }

    fn learn(&mut self, now: Now, log: LogId, update: Update) {
        let known = self.cluster.state().node(&log.node).is_some();
        // It may be now what some job asks for.
        let is_other = !known || matches!(update, Update::Card(_));
        let was_out = self.cluster.state().is_out(&log.node);
        let starts_anew = matches!(update, Update::Opened { .. })
            && self.cluster.state().log_of(&log.node).is_some_and(|before| before < log);
        if log.node != self.cluster.me() {
            if starts_anew {
                self.cluster.remember_claims(log.node, now.moment);
            }
            self.tell_update(log.node, &update);
            self.worker.allocations.note_doubles(
                &self.cluster,
                now,
                log.node,
                &update,
                &mut self.outbox,
            );
        }
        if let Update::Card(card) | Update::Opened { card, .. } = &update {
            self.recall_volumes(log, card);
        }
        if let Update::Intent { job, intent } = &update
            && !intent.is_live()
            && self.cluster.state().job(job).is_some_and(gossip_core::intent::JobIntent::is_live)
        {
            self.outbox.push(Effect::Tell(What::JobStopped { job: *job }));
        }
        let may_unblock = match &update {
            // Its resources are free before that is written, and adverts say so later.
            Update::Outcome(_) => true,
            // Another pod's affinity may wait for it.
            Update::Claim(claim) => self.is_new_pod(&log.node, claim),
            _ => false,
        };
        if may_unblock {
            self.scheduler.retry_queued(now.moment);
        }
        let drain = || self.cluster.state().node(&log.node).and_then(|card| card.emptied);
        if matches!(&update, Update::Card(card) if card.emptied != drain()) {
            // A drain changes which of two replicas stays.
            self.mark_jobs_on(now, &log.node);
        }
        if let Update::Card(card) = &update {
            // The primary of a replicated volume may have changed.
            let mirrors =
                card.volumes.values().filter_map(|copy| self.cluster.state().mirror(copy.id));
            let users: BTreeSet<_> = mirrors
                .flat_map(|mirror| mirrors::users(&self.cluster, mirror))
                .map(|(job, ..)| job)
                .collect();
            self.mark(now, users);
        }
        self.changed.add_steps(self.cluster.state(), log.node, &update);
        // A card of an earlier start that arrives before this start's opening looks current until then.
        let state = self.cluster.state();
        let replaced = state
            .log_of(&log.node)
            .zip(state.node(&log.node))
            .filter(|_| starts_anew && log.node == self.me())
            .map(|(earlier, card)| (earlier, card.clone()));
        let touched = self.cluster.apply(log, update);
        if let Some((earlier, card)) = replaced {
            self.recall_volumes(earlier, &card);
        }
        self.changed.add(self.cluster.state(), &touched);
        if matches!(touched, Touched::Node(..) | Touched::Members { .. }) {
            let jobs: Vec<_> = self.cluster.state().global_jobs().copied().collect();
            self.mark(now, jobs);
        }
        match touched {
            Touched::Node(node, jobs) => {
                let is_out = self.cluster.state().is_out(&node);
                if node != self.cluster.me() && !is_out {
                    self.cluster.welcome(node, now.moment);
                }
                if known && is_out != was_out {
                    // It shows another grant than before.
                    let (it, nobody) = (BTreeSet::from([node]), BTreeSet::new());
                    let changed = if is_out { (&it, &nobody) } else { (&nobody, &it) };
                    self.parted(now, changed);
                }
                if starts_anew {
                    self.scheduler.leaves_off(now, &node, &mut self.outbox);
                }
                if !known {
                    let name = self.cluster.state().node(&node).map(|card| card.name.clone());
                    self.outbox.push(Effect::Tell(What::NodeJoined {
                        node,
                        name: name.unwrap_or_default(),
                    }));
                }
                if is_other {
                    self.poke(now);
                }
                self.mark(now, jobs);
                let state = self.cluster.state();
                if state.node(&node).is_some_and(|card| card.emptied.is_some()) {
                    let held: BTreeSet<_> =
                        state.held_by(&node).map(|claim| claim.slot.job).collect();
                    self.mark(now, held);
                }
                self.mark_panels(now, &node);
            }
            Touched::Job(job) => self.mark(now, [job]),
            Touched::Buried(jobs) => {
                self.worker.bidding.forget_removed_jobs(&self.cluster);
                self.mark(now, jobs);
            }
            Touched::Members { gone, back } => self.parted(now, (&gone, &back)),
            Touched::Spec(hash) => {
                self.with_allocations(|it, cx, _| it.adopt_spec(cx, &hash));
                let waiting: Vec<_> = self.cluster.state().jobs_of_spec(&hash).copied().collect();
                self.mark(now, waiting);
            }
            Touched::Object { is_setting: true, .. } => {
                // A replica may no longer have to wait for a lost node.
                let claims = self.cluster.state().all_claims().map(|(_, claim)| claim.slot.job);
                self.mark(now, claims.collect::<BTreeSet<_>>());
                self.poke(now);
            }
            Touched::Object { .. } | Touched::Nothing => {}
        }
    }

    fn is_new_pod(&self, node: &NodeId, claim: &gossip_core::fact::Claim) -> bool {
        let state = self.cluster.state();
        state.spec(&claim.generation.spec).is_some_and(|spec| spec.pod().is_some())
            && state.claims(&claim.slot).all(|(holder, _)| holder != node)
    }

    fn tell_update(&mut self, node: NodeId, update: &Update) {
        match update {
            Update::Claim(claim) => self.outbox.push(Effect::Tell(What::of_claim(node, claim))),
            Update::Outcome(outcome) => {
                let (slot, end) = (outcome.slot.clone(), outcome.end.clone());
                self.outbox.push(Effect::Tell(What::Ended { slot, node, end }));
            }
            Update::Intent { job, intent }
                if intent.is_live() && self.cluster.state().job(job).is_none() =>
            {
                let spec = intent.generation().and_then(|it| self.cluster.state().spec(&it.spec));
                if spec.is_none_or(|spec| spec.quota.is_none()) {
                    let name = spec.map(|spec| spec.name.clone()).unwrap_or_default();
                    self.outbox.push(Effect::Tell(What::JobSubmitted { job: *job, name }));
                }
            }
            _ => {}
        }
    }
}
