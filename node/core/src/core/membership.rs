//! Who is a member changed, because somebody was removed or was not after all.
//!
//! The work of a removed node is wanted elsewhere at once: its claims count no
//! more, whatever it may still run. The removed node itself takes no work,
//! tenders none, and stops what it runs, for the cluster that wanted it there
//! has signed that it does not. That is a word, not a silence. If the removal
//! turns out to be void, it is a member again, with nothing running.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_core::advert::Advert;
use gossip_core::id::{JobId, NodeId};
use gossip_core::twin::Twin;
use gossip_core::watch::{Opinion, Verdict};

use super::Core;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::policy::{job_status, placer};

impl Core {
    pub(super) fn advert(&mut self, now: Now, advert: Arc<Advert>) {
        let node = advert.log.node;
        if self.cluster.state().is_out(&node) {
            return;
        }
        self.hear(now, node);
        let before: Vec<_> = self.cluster.conditions(&node).collect();
        if self.cluster.store_advert(now, node, advert) {
            self.poke(now);
        }
        if self.cluster.conditions(&node).ne(before) {
            self.conditions_changed(now, node);
        }
    }

    pub(super) fn judged(&mut self, now: Now, verdict: Verdict) {
        let Verdict { node, opinion, by } = verdict.clone();
        if node == self.cluster.me() || self.cluster.state().is_out(&node) {
            return;
        }
        self.cluster.record_verdict(now, verdict);
        self.outbox.push(Effect::Tell(What::NodeJudged { node, opinion, by }));
        if opinion.is_gone() {
            self.with_scheduler(|it, cx, out| it.wait_no_more(cx, now, &node, out));
            self.scheduler.leaves_off(now, &node, &mut self.outbox);
        }
        if opinion == Opinion::Alive {
            // What fitted nowhere may fit there.
            self.poke(now);
        }
    }

    pub(super) fn parted(
        &mut self,
        now: Now,
        (gone, back): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
    ) {
        for node in gone {
            self.scheduler.leaves_off(now, node, &mut self.outbox);
            self.cluster.remove_peer(node, &mut self.outbox);
        }
        self.cluster.readmit_peers(now, back, &mut self.outbox);
        if gone.contains(&self.cluster.me()) {
            self.with_allocations(|it, cx, out| it.stop_all(cx, now, out));
        }
        for node in gone.union(back) {
            self.mark_jobs_on(now, node);
        }
        // One node alone places some, and that may be another now; others may lack a witness.
        let jobs = self.cluster.state().jobs().map(|(job, _)| *job);
        let seated = jobs.filter(|job| {
            placer::waits_for_lost(&self.cluster, job) || job_status::is_leased(&self.cluster, job)
        });
        self.mark(now, seated.collect::<Vec<_>>());
        self.poke(now);
    }

    /// A node came, went, or says something new.
    pub(super) fn mark_panels(&mut self, now: Now, node: &NodeId) {
        let voted = self.cluster.state().node(node).into_iter().flat_map(|card| card.votes.keys());
        let jobs: Vec<_> = voted.chain(self.leases.incomplete_panels()).copied().collect();
        self.mark(now, jobs);
    }

    /// That is over once half of the others have told it of their jobs, and none of those lacks a word.
    pub(super) fn tick_restored(&mut self, now: Now) {
        self.cluster.finish_recall(&mut self.outbox);
        let Some(restored) = self.cluster.restored().filter(|_| self.cluster.twin().is_none())
        else {
            return;
        };
        let met = self.cluster.others().filter(|node| restored.has_met(node)).count();
        let sits = |job: &&JobId| {
            self.leases
                .panel(&self.cluster, job)
                .is_some_and(|it| it.witnesses.contains(&self.cluster.me()))
        };
        if met * 2 >= self.cluster.others().count()
            && self.cluster.state().jobs().map(|(job, _)| job).filter(sits).all(|it| {
                job_status::is_over(&self.cluster, it) || self.leases.is_taken_in(&self.cluster, it)
            })
        {
            if met == 0 {
                crate::jobs::cron::skip_due_runs(&self.cluster, now, &mut self.outbox);
            }
            self.cluster.finish_restore();
        }
    }

    /// Another agent has this node's key, or there is none any more. Where the members hear that
    /// one, and never heard this start, what this start launched runs there.
    pub(super) fn meet_twin(&mut self, now: Now, twin: Option<Twin>) {
        self.cluster.set_twin(twin);
        if self.cluster.is_turned_away() && self.cluster.heard_since().is_none() {
            self.with_allocations(|it, cx, out| it.stop_launched(cx, now, out));
        }
    }

    /// Stops everything here; what is still wanted runs elsewhere.
    pub(super) fn drain(&mut self, now: Now) {
        self.cluster.begin_shutdown();
        self.with_allocations(|it, cx, out| it.stop_all(cx, now, out));
    }
}
