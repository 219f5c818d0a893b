//! Another member takes the place of a witness that was removed.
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

use gossip_core::fact::NodeCard;
use gossip_core::id::{JobId, NodeId};
use gossip_core::lease::WITNESSES_MIN;
use gossip_core::moment::Moment;
use gossip_core::panel::{Panel, Tally, VOTES_MAX, Vote, Votes};
use gossip_core::rendezvous;
use gossip_core::room::Room;
use gossip_core::state::State;

use super::Leases;
use super::witness::seats;
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::{Change, Outbox};
use crate::policy::job_status;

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

impl Leases {
    /// Whose leave the copies of a job need, if anybody's.
    pub(crate) fn panel(&self, cluster: &Cluster, job: &JobId) -> Option<Panel> {
        let (_, spec) =
            cluster.state().spec_of(job).filter(|_| job_status::is_leased(cluster, job))?;
        let later = self.panels.later(cluster.state(), job).map(|(panel, _)| panel.clone());
        Some(later.unwrap_or_else(|| Panel::first(spec.witnesses.clone())))
    }

    /// The same for people: those that are members.
    pub(crate) fn witness_names(&self, cluster: &Cluster, job: &JobId) -> Vec<String> {
        let panel = self.panel(cluster, job);
        let members = panel.iter().flat_map(|panel| members_of(cluster, panel));
        members.map(|node| cluster.node_name(node)).collect()
    }

    /// Whether this node answers as one of that panel; `None` is the first.
    pub(crate) fn sits_in(&self, cluster: &Cluster, job: &JobId, panel: Option<&Panel>) -> bool {
        let (term, vote) = (panel.map_or(0, |it| it.term), voted_as(cluster.state(), job));
        let may_have_closed = match cluster.state().spec_of(job) {
            Some(_) => cluster.card().votes.get(&vote).is_some_and(|it| it.closes.term >= term),
            // It may be a run of any schedule.
            None => !cluster.card().votes.is_empty(),
        };
        let seated = self.panels.later(cluster.state(), job).map(|(panel, _)| panel);
        !may_have_closed
            && !cluster.is_rescued()
            && self.is_taken_in(cluster, job)
            && seated == panel
    }

    /// Follows the votes on a job's witnesses; answers whether this node's own changed.
    pub(crate) fn look_at_panel(
        &mut self,
        cluster: &Cluster,
        now: Now,
        job: &JobId,
        out: &mut Outbox,
    ) -> bool {
        self.panels.short.remove(job);
        let vote = voted_as(cluster.state(), job);
        if !job_status::is_leased(cluster, job) || job_status::is_stopped_for_good(cluster, job) {
            return self.forget_panel(cluster, &vote, out);
        }
        let cards = cluster.state().nodes().chain(cluster.state().former_nodes());
        let votes = cards.filter_map(|(node, card)| Some((node, card.votes.get(&vote)?)));
        let tally = Tally::of(votes, |node| !cluster.state().is_out(node));
        let (voted_on, favoured) = tally.map_or((None, None), |it| (Some(it.panel), it.favoured));
        voted_on.iter().for_each(|panel| self.seat(now, vote, panel.clone(), out));
        // The spec that is known here may name other first witnesses than those who vote.
        let Some(closes) = voted_on.or_else(|| self.panel(cluster, job)) else { return false };
        let is_full =
            members_of(cluster, &closes).count() >= closes.witnesses.len().max(WITNESSES_MIN);
        if favoured.is_none() && (is_full || job_status::is_over(cluster, job)) {
            return self.forget_panel(cluster, &vote, out);
        }
        self.panels.short.insert(*job);
        let may_vote = closes.witnesses.contains(&cluster.me())
            && self.sits_in(cluster, job, Some(&closes).filter(|it| it.term > 0))
            && has_room(&cluster.card().votes, &vote, VOTES_MAX)
            && !(cluster.twin().is_some() || cluster.is_outcast());
        if !may_vote {
            return false;
        }
        if cluster.state().nodes().count() >= WITNESSES_MIN {
            out.look_again(*job, now.moment + LOOK_EVERY);
        }
        let next = favoured.or_else(|| proposal(cluster, &vote, &closes));
        let Some(next) = next else { return false };
        out.request(Change::SetVote(vote, Some(Vote { closes, next })));
        true
    }

    fn seat(&mut self, now: Now, vote: JobId, panel: Panel, out: &mut Outbox) {
        if panel.term == 0 || self.panels.later.get(&vote).is_some_and(|(it, _)| *it == panel) {
            return;
        }
        out.request(Change::SetPanel(vote, panel.clone()));
        self.panels.later.insert(vote, (panel, now.moment));
    }

    /// Once nothing of a stopped job runs, or is to. A run of a schedule may be begun by one that has not
    /// heard of the stop: those votes stay until nothing else is left of their job.
    fn forget_panel(&mut self, cluster: &Cluster, vote: &JobId, out: &mut Outbox) -> bool {
        let is_known =
            self.panels.later.contains_key(vote) || cluster.card().votes.contains_key(vote);
        let is_meant = |job: &JobId| voted_as(cluster.state(), job) == *vote;
        let goes_on = || {
            cluster.state().all_claims().any(|(_, claim)| is_meant(&claim.slot.job))
                || cluster
                    .state()
                    .jobs()
                    .any(|(job, _)| is_meant(job) && !job_status::is_over(cluster, job))
        };
        let has_runs =
            || cluster.state().spec_of(vote).is_some_and(|(_, it)| it.schedule.is_some());
        if !is_known || !job_status::is_stopped_for_good(cluster, vote) || has_runs() || goes_on() {
            return false;
        }
        self.panels.later.remove(vote);
        out.request(Change::SetVote(*vote, None));
        cluster.card().votes.contains_key(vote)
    }

    /// Live jobs of which fewer witnesses would be most once that node is removed. Should it live
    /// behind a cut, most of the others and most of these need not have one in common.
    pub(crate) fn relying_on(&self, cluster: &Cluster, node: &NodeId) -> Vec<String> {
        let relies = |panel: Panel| {
            let members = members_of(cluster, &panel).count();
            panel.witnesses.contains(node)
                && panel.most(members.saturating_sub(1)) < panel.most(members)
        };
        let jobs = cluster.state().jobs().map(|(job, _)| job);
        let jobs = jobs.filter(|job| {
            self.panel(cluster, job).is_some_and(relies) && !job_status::is_over(cluster, job)
        });
        jobs.filter_map(|job| Some(cluster.state().spec_of(job)?.1.reference())).collect()
    }

    /// Why a job's copies are not let run, where too many of their witnesses are lost.
    pub(crate) fn lacks_witnesses(&self, cluster: &Cluster, job: &JobId) -> Option<String> {
        let panel = self.panel(cluster, job)?;
        let (lost, heard): (Vec<_>, Vec<_>) =
            members_of(cluster, &panel).partition(|node| cluster.is_lost(node));
        let all = lost.len() + heard.len();
        if all == 0 {
            return Some("all witnesses were removed; stop the job and run it again".to_owned());
        }
        (heard.len() < panel.most(all)).then(|| {
            let mut names: Vec<_> = lost.into_iter().map(|node| cluster.node_name(node)).collect();
            names.sort_unstable();
            let (most, names) = (panel.most(all), names.join(", "));
            format!("needs {most} of its {all} witnesses; unreachable: {names}")
        })
    }

    /// Whether it may witness for a job, as far as backups go.
    pub(crate) fn is_taken_in(&self, cluster: &Cluster, job: &JobId) -> bool {
        let Some(restored) = cluster.restored() else { return true };
        self.panel(cluster, job).is_some_and(|panel| {
            let others: Vec<_> =
                members_of(cluster, &panel).filter(|it| **it != cluster.me()).collect();
            let met = others.iter().filter(|it| restored.has_met(it)).count();
            met >= panel.most(others.len() + 1).min(others.len())
        })
    }

    /// The panel that replaced the job's first one, if any.
    pub(crate) fn elected_panel(&self, cluster: &Cluster, job: &JobId) -> Option<&Panel> {
        self.panels.later(cluster.state(), job).map(|(panel, _)| panel)
    }

    /// The jobs whose panel lacks a witness or is being replaced.
    pub(crate) fn incomplete_panels(&self) -> &BTreeSet<JobId> {
        &self.panels.short
    }
}

fn members_of<'a>(cluster: &'a Cluster, panel: &'a Panel) -> impl Iterator<Item = &'a NodeId> {
    panel.witnesses.iter().filter(|node| !cluster.state().is_out(node))
}

/// Who is to follow a panel, where this node is the one to say so and there is something to say.
fn proposal(cluster: &Cluster, job: &JobId, panel: &Panel) -> Option<Vec<NodeId>> {
    let alive = cluster.alive();
    let (living, silent): (Vec<_>, Vec<_>) =
        members_of(cluster, panel).copied().partition(|node| alive.contains(node));
    let most = panel.most(living.len() + silent.len());
    let may_vote =
        |node| cluster.state().node(node).is_some_and(|it| has_room(&it.votes, job, BEGUN_MAX));
    let has_copy = |node: &NodeId| {
        cluster
            .state()
            .holdings(node)
            .iter()
            .any(|it| voted_as(cluster.state(), &it.slot.job) == *job)
    };
    // Whose disk is full neither votes nor hears of votes; of one that is cordoned nobody knows that.
    let follows = |(node, card): (&NodeId, &NodeCard)| {
        let is_able = !alive.contains(node) || !cluster.declines(node);
        is_able || (card.cordoned && !has_copy(node))
    };
    let may = living.first() == Some(&cluster.me())
        && living.len() >= most
        && cluster.room() == Room::Enough
        && has_room(&cluster.card().votes, job, BEGUN_MAX)
        && living.iter().all(may_vote)
        && cluster.state().nodes().all(follows);
    if !may {
        return None;
    }
    let mut others: Vec<_> = alive.iter().filter(|it| !living.contains(it)).copied().collect();
    others.sort_by_key(|node| rendezvous::rank(job.as_bytes(), node, &alive));
    let mut next = [living, silent, others].concat();
    next.truncate(seats(next.len()));
    (next.len() >= WITNESSES_MIN).then_some(next)
}

fn has_room(votes: &Votes, job: &JobId, most: usize) -> bool {
    votes.len() < most || votes.contains_key(job)
}

/// Under which id a job's witnesses are voted on.
pub(crate) fn voted_as(state: &State, job: &JobId) -> JobId {
    state.spec_of(job).and_then(|(_, spec)| spec.run_of).map_or(*job, |of| of.job)
}
