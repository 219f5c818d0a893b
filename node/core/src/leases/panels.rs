//! Reseating: another member takes the place of a witness that was removed.
//!
//! ```text
//! the first living witness votes ─▶ the others vote as it did ─▶ most have: holders ask the new panel
//! ```
//!
//! The rules are [`gossip_core::panel`]'s. Must never let anything run by a panel that this node has
//! closed, nor close one where some member could not follow: its copies would stop. The runs of a
//! schedule have its panel.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::fact::{NodeCard, VOTES};
use gossip_core::id::{JobId, NodeId};
use gossip_core::lease::WITNESSES_MIN;
use gossip_core::moment::Moment;
use gossip_core::panel::{Panel, Tally, VOTES_MAX, Vote, Votes};
use gossip_core::rendezvous;
use gossip_core::room::Room;
use gossip_core::state::State;

use super::Core;
use super::leasing::seats;
use crate::effect::Now;

/// With so many votes on a witness's card no more are begun: the rest is for those under way.
const BEGUN_MAX: usize = VOTES_MAX / 2;

/// How often it is looked whether an empty seat can be filled by now.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The witnesses of jobs, where they are not as the spec says or should not be.
#[derive(Debug, Default)]
pub(super) struct Panels {
    /// With when this node heard of each.
    later: BTreeMap<JobId, (Panel, Moment)>,
    /// Those with an empty seat, or a vote under way.
    short: BTreeSet<JobId>,
}

impl Panels {
    pub(super) fn later(&self, state: &State, job: &JobId) -> Option<&(Panel, Moment)> {
        self.later.get(&voted_as(state, job))
    }
}

fn has_room(votes: &Votes, job: &JobId, most: usize) -> bool {
    votes.len() < most || votes.contains_key(job)
}

/// Under which id a job's witnesses are voted on.
fn voted_as(state: &State, job: &JobId) -> JobId {
    state.spec_of(job).and_then(|(_, spec)| spec.run_of).map_or(*job, |of| of.job)
}

impl Core {
    /// Whose leave the copies of a job need, if anybody's.
    pub(super) fn panel(&self, job: &JobId) -> Option<Panel> {
        let (_, spec) = self.state.spec_of(job).filter(|_| self.is_leased(job))?;
        let later = self.panels.later(&self.state, job).map(|(panel, _)| panel.clone());
        Some(later.unwrap_or_else(|| Panel::first(spec.witnesses.clone())))
    }

    /// The same for people: those that are members.
    pub fn witness_names(&self, job: &JobId) -> Vec<String> {
        let panel = self.panel(job);
        let members = panel.iter().flat_map(|panel| self.members_of(panel));
        members.map(|node| self.node_name(node)).collect()
    }

    pub(super) fn members_of<'a>(&'a self, panel: &'a Panel) -> impl Iterator<Item = &'a NodeId> {
        panel.witnesses.iter().filter(|node| !self.state.is_out(node))
    }

    /// Whether this node answers as one of that panel; `None` is the first.
    pub(super) fn sits_in(&self, job: &JobId, panel: Option<&Panel>) -> bool {
        let (term, vote) = (panel.map_or(0, |it| it.term), voted_as(&self.state, job));
        let may_have_closed = match self.state.spec_of(job) {
            Some(_) => self.card.votes.get(&vote).is_some_and(|it| it.closes.term >= term),
            // It may be a run of any schedule.
            None => !self.card.votes.is_empty(),
        };
        let seated = self.panels.later(&self.state, job).map(|(panel, _)| panel);
        !may_have_closed && !self.is_rescued && self.is_taken_in(job) && seated == panel
    }

    pub(super) fn is_stopped_for_good(&self, job: &JobId) -> bool {
        self.state.job(job).is_some_and(|intent| !intent.is_live())
    }

    /// A node came, went, or says something new.
    pub(super) fn mark_panels(&mut self, now: Now, node: &NodeId) {
        let voted = self.state.node(node).into_iter().flat_map(|card| card.votes.keys());
        let jobs: Vec<_> = voted.chain(&self.panels.short).copied().collect();
        self.mark(now, jobs);
    }

    /// Follows the votes on a job's witnesses; answers whether this node's own changed.
    pub(super) fn look_at_panel(&mut self, now: Now, job: &JobId) -> bool {
        self.panels.short.remove(job);
        let vote = voted_as(&self.state, job);
        if !self.is_leased(job) || self.is_stopped_for_good(job) {
            return self.forget_panel(&vote);
        }
        let cards = self.state.nodes().chain(self.state.former_nodes());
        let votes = cards.filter_map(|(node, card)| Some((node, card.votes.get(&vote)?)));
        let tally = Tally::of(votes, |node| !self.state.is_out(node));
        let (voted_on, favoured) = tally.map_or((None, None), |it| (Some(it.panel), it.favoured));
        voted_on.iter().for_each(|panel| self.seat(now, vote, panel.clone()));
        // The spec that is known here may name other first witnesses than those who vote.
        let Some(closes) = voted_on.or_else(|| self.panel(job)) else { return false };
        let is_full = self.members_of(&closes).count() >= closes.witnesses.len().max(WITNESSES_MIN);
        if favoured.is_none() && (is_full || self.is_over(job)) {
            return self.forget_panel(&vote);
        }
        self.panels.short.insert(*job);
        let may_vote = closes.witnesses.contains(&self.me)
            && self.sits_in(job, Some(&closes).filter(|it| it.term > 0))
            && has_room(&self.card.votes, &vote, VOTES_MAX)
            && !(self.twin.is_some() || self.is_outcast());
        if !may_vote {
            return false;
        }
        if self.state.nodes().count() >= WITNESSES_MIN {
            self.look_again(*job, now.moment + LOOK_EVERY);
        }
        let next = favoured.or_else(|| self.proposal(&vote, &closes));
        next.map(|next| self.card.votes.insert(vote, Vote { closes, next })).is_some()
    }

    fn seat(&mut self, now: Now, vote: JobId, panel: Panel) {
        if panel.term == 0 || self.panels.later.get(&vote).is_some_and(|(it, _)| *it == panel) {
            return;
        }
        for it in self.allocations.values_mut() {
            let is_meant = |_: &&mut _| voted_as(&self.state, &it.id.slot.job) == vote;
            it.lease.as_mut().filter(is_meant).into_iter().for_each(|lease| lease.seat(&panel));
        }
        self.panels.later.insert(vote, (panel, now.moment));
    }

    /// Once nothing of a stopped job runs, or is to. A run of a schedule may be begun by one that has not
    /// heard of the stop: those votes stay until nothing else is left of their job.
    fn forget_panel(&mut self, vote: &JobId) -> bool {
        let is_known = self.panels.later.contains_key(vote) || self.card.votes.contains_key(vote);
        let is_meant = |job: &JobId| voted_as(&self.state, job) == *vote;
        let goes_on = || {
            self.state.all_claims().any(|(_, claim)| is_meant(&claim.slot.job))
                || self.state.jobs().any(|(job, _)| is_meant(job) && !self.is_over(job))
        };
        let has_runs = || self.state.spec_of(vote).is_some_and(|(_, it)| it.schedule.is_some());
        if !is_known || !self.is_stopped_for_good(vote) || has_runs() || goes_on() {
            return false;
        }
        self.panels.later.remove(vote);
        self.card.votes.remove(vote).is_some()
    }

    /// Who is to follow a panel, where this node is the one to say so and there is something to say.
    fn proposal(&self, job: &JobId, panel: &Panel) -> Option<Vec<NodeId>> {
        let alive = self.alive();
        let (living, silent): (Vec<_>, Vec<_>) =
            self.members_of(panel).copied().partition(|node| alive.contains(node));
        let most = panel.most(living.len() + silent.len());
        let may_vote =
            |node| self.state.node(node).is_some_and(|it| has_room(&it.votes, job, BEGUN_MAX));
        let has_copy = |node: &NodeId| {
            self.state.holdings(node).iter().any(|it| voted_as(&self.state, &it.slot.job) == *job)
        };
        // Whose disk is full neither votes nor hears of votes; of one that is cordoned nobody knows that.
        let follows = |(node, card): (&NodeId, &NodeCard)| {
            let is_able = !alive.contains(node) || !self.declines(node);
            card.level >= VOTES && (is_able || (card.cordoned && !has_copy(node)))
        };
        let may = living.first() == Some(&self.me)
            && living.len() >= most
            && self.room == Room::Enough
            && has_room(&self.card.votes, job, BEGUN_MAX)
            && living.iter().all(may_vote)
            && self.state.nodes().all(follows);
        if !may {
            return None;
        }
        let mut others: Vec<_> = alive.iter().filter(|it| !living.contains(it)).copied().collect();
        others.sort_by_key(|node| rendezvous::rank(job.as_bytes(), node, &alive));
        let mut next = [living, silent, others].concat();
        next.truncate(seats(next.len()));
        (next.len() >= WITNESSES_MIN).then_some(next)
    }

    /// Live jobs of which fewer witnesses would be most once that node is removed. Should it live
    /// behind a cut, most of the others and most of these need not have one in common.
    pub fn relying_on(&self, node: &NodeId) -> Vec<String> {
        let relies = |panel: Panel| {
            let members = self.members_of(&panel).count();
            panel.witnesses.contains(node)
                && panel.most(members.saturating_sub(1)) < panel.most(members)
        };
        let jobs = self.state.jobs().map(|(job, _)| job);
        let jobs = jobs.filter(|job| self.panel(job).is_some_and(relies) && !self.is_over(job));
        jobs.filter_map(|job| Some(self.state.spec_of(job)?.1.reference())).collect()
    }

    /// Why a job's copies are not let run, where too many of their witnesses are lost.
    pub(crate) fn lacks_witnesses(&self, job: &JobId) -> Option<String> {
        let panel = self.panel(job)?;
        let (lost, heard): (Vec<_>, Vec<_>) =
            self.members_of(&panel).partition(|node| self.is_lost(node));
        let all = lost.len() + heard.len();
        if all == 0 {
            return Some("all its witnesses were removed: stop it, and run it anew".to_owned());
        }
        (heard.len() < panel.most(all)).then(|| {
            let mut names: Vec<_> = lost.into_iter().map(|node| self.node_name(node)).collect();
            names.sort_unstable();
            let (most, names) = (panel.most(all), names.join(", "));
            format!("it takes {most} of its {all} witnesses, and silent are {names}")
        })
    }
}
