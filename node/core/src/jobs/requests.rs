//! What users ask of the node they reached: submit, update, stop, remove; and remove a node.
//!
//! An ask is answered once it is durable here and on as many other disks as it
//! asks for; if those do not confirm in time the answer says so, and names who did.
//! Durable is not placed, so the first tender does not wait for the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::fact::{Entry, Record};
use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::moment::Moment;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobSpec, OnLoss};

use super::Jobs;
use crate::cluster::Cluster;
use crate::effect::{Ack, Effect, Fate, Kept, Now, Reply, Ticket};
use crate::event::What;
use crate::outbox::{Change, Outbox};
use crate::policy::{admission, job_status};
use crate::scheduler::fast_path::HURRY_FOR;
use crate::view::View;

/// How long an answer waits for other members' fsync.
const REPLICATE_FOR: Duration = Duration::from_secs(2);

/// No request times out this soon after the agent's start. After a power cut, members admit it only
/// once they have found its previous connections dead.
const REJOIN_WITHIN: Duration = Duration::from_secs(6);

/// The most asks that wait at once; more are refused.
const ASKS_MAX: usize = 4096;

/// Asks that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct Asks {
    waiting: BTreeMap<Ticket, Waiting>,
}

/// What an append changes.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// Those of jobs and of objects.
    pub(super) ids: BTreeSet<JobId>,
    /// The namespace and name of each submitted job.
    pub(super) names: BTreeMap<(String, String), JobId>,
}

#[derive(Debug)]
struct Waiting {
    request: u64,
    about: About,
    writes: Writes,
    durable: bool,
    ack: Ack,
    persisted: BTreeSet<NodeId>,
    until: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum About {
    Job(JobId),
    Node(NodeId),
    /// What is said of this node: whoever asks it hears it, so its own disk is enough.
    Card,
    /// A note for another one.
    Note,
}

impl About {
    fn done(self, kept: Kept) -> Reply {
        match self {
            About::Job(job) => Reply::Accepted { job, kept },
            About::Node(node) => Reply::NodeRemoved { node, kept },
            About::Card => Reply::Described,
            About::Note => Reply::Noted { kept },
        }
    }

    pub(crate) fn refused(self, reason: String) -> Reply {
        match self {
            About::Job(_) => Reply::BadSpec { reason },
            About::Node(_) => Reply::NotRemoved { reason },
            About::Card | About::Note => Reply::NotDescribed { reason },
        }
    }
}

impl Asks {
    pub(super) fn deadline(&self) -> Option<Moment> {
        self.waiting.values().map(|ask| ask.until).min()
    }
}

impl Jobs {
    pub(crate) fn wait_for(
        &mut self,
        now: Now,
        (request, ack): (u64, Ack),
        (about, writes): (About, Option<Writes>),
        entries: Vec<Entry>,
        out: &mut Outbox,
    ) {
        let ticket = out.append(entries);
        let until = now.moment + REPLICATE_FOR;
        let (durable, persisted) = (false, BTreeSet::new());
        let waiting = Waiting {
            request,
            about,
            writes: writes.unwrap_or_default(),
            durable,
            ack,
            persisted,
            until,
        };
        self.asks.waiting.insert(ticket, waiting);
    }

    pub(crate) fn submission(
        &self,
        view: View<'_>,
        now: Now,
        job: JobId,
        spec: &JobSpec,
        out: &mut Outbox,
    ) -> Result<Vec<Entry>, Reply> {
        let bad = |reason: String| Reply::BadSpec { reason };
        if view.cluster.state().job(&job).is_some_and(|intent| !intent.is_live()) {
            return Err(Reply::StoppedBefore { job });
        }
        let spec = &admission::as_written(view.cluster, &job, spec)?;
        spec.check().map_err(|e| bad(e.to_string()))?;
        let (hash, blob) = spec.to_blob().map_err(|e| bad(e.to_string()))?;
        let label = (spec.namespace.clone(), spec.name.clone());
        if view.cluster.state().job(&job).is_none()
            && let Some(other) = live_job_named(view.cluster, &spec.namespace, &spec.name)
                .or(self.waiting_job(&job, &label))
                .or_else(|| live_duplicate(view.cluster, spec))
        {
            return Err(Reply::NameTaken { job: other });
        }
        if spec.on_loss == OnLoss::Wait && view.cluster.state().job(&job).is_none() {
            out.request(Change::Pin(job));
        }
        let counter = view.cluster.state().job(&job).and_then(JobIntent::generation);
        let again = counter.filter(|generation| generation.spec == hash);
        let counter = counter.map_or(1, |generation| generation.counter.saturating_add(1));
        let generation = again.unwrap_or(Generation { counter, spec: hash });
        if again.is_none() && spec.quota.is_none() {
            out.push(Effect::Tell(What::JobSubmitted { job, name: spec.name.clone() }));
        }
        if view.cluster.state().job(&job).is_none() && !view.scheduler.drives().contains_key(&job) {
            out.request(Change::StartFastPath(job, now.moment + HURRY_FOR));
        }
        Ok(go_to(view.cluster, now, job, generation, blob, out))
    }

    /// Another job of that label whose submission is not durable yet.
    fn waiting_job(&self, job: &JobId, label: &(String, String)) -> Option<JobId> {
        self.asks
            .waiting
            .values()
            .filter_map(|ask| ask.writes.names.get(label).copied())
            .find(|other| other != job)
    }

    pub(crate) fn ask_durable(&mut self, cluster: &Cluster, ticket: Ticket, out: &mut Outbox) {
        if let Some(ask) = self.asks.waiting.get_mut(&ticket) {
            ask.durable = true;
            self.answer_if_kept(cluster, ticket, out);
        }
    }

    pub(crate) fn ask_refused(&mut self, ticket: Ticket, reason: String, out: &mut Outbox) {
        if let Some(ask) = self.asks.waiting.remove(&ticket) {
            out.push(Effect::Reply { request: ask.request, reply: ask.about.refused(reason) });
        }
    }

    /// Nothing can be written any more: whoever waits for it is told.
    pub(crate) fn asks_stuck(&mut self, out: &mut Outbox) {
        let (done, stuck) =
            std::mem::take(&mut self.asks.waiting).into_iter().partition(|(_, ask)| ask.durable);
        self.asks.waiting = done;
        let stuck: BTreeMap<Ticket, Waiting> = stuck;
        for ask in stuck.into_values() {
            let reply = Reply::NoRoom { fate: Fate::Open };
            out.push(Effect::Reply { request: ask.request, reply });
        }
    }

    pub(crate) fn ask_persisted(
        &mut self,
        cluster: &Cluster,
        ticket: Ticket,
        by: NodeId,
        out: &mut Outbox,
    ) {
        if let Some(ask) = self.asks.waiting.get_mut(&ticket) {
            ask.persisted.insert(by);
            self.answer_if_kept(cluster, ticket, out);
        }
    }

    /// Answers an ask that is on as many disks as it asks for.
    fn answer_if_kept(&mut self, cluster: &Cluster, ticket: Ticket, out: &mut Outbox) {
        let Some(ask) = self.asks.waiting.get(&ticket).filter(|ask| ask.durable) else { return };
        let others = || cluster.others().count();
        let needed = match ask.ack {
            Ack::Local => 0,
            Ack::Replicated => others().min(1),
            // Half of the others and this node are more than half of all.
            Ack::Majority => others().div_ceil(2),
        };
        if keepers(cluster, ask).count() >= needed {
            self.answer(cluster, ticket, true, out);
        }
    }

    fn answer(&mut self, cluster: &Cluster, ticket: Ticket, is_enough: bool, out: &mut Outbox) {
        if let Some(ask) = self.asks.waiting.remove(&ticket) {
            let kept = Kept { by: keepers(cluster, &ask).collect(), is_enough };
            out.push(Effect::Reply { request: ask.request, reply: ask.about.done(kept) });
        }
    }

    pub(crate) fn tick_asks(&mut self, cluster: &Cluster, now: Now, out: &mut Outbox) {
        let rejoined = cluster.started() + REJOIN_WITHIN;
        self.asks.waiting.values_mut().for_each(|ask| ask.until = ask.until.max(rejoined));
        let due = |ask: &Waiting| ask.until <= now.moment && ask.durable;
        let late: Vec<_> =
            self.asks.waiting.iter().filter(|(_, ask)| due(ask)).map(|(t, _)| *t).collect();
        for ticket in late {
            self.answer(cluster, ticket, false, out);
        }
        for ask in self.asks.waiting.values_mut().filter(|ask| ask.until <= now.moment) {
            // Not even durable here: a slow disk. Nothing may be answered yet.
            ask.until = now.moment + REPLICATE_FOR;
        }
    }

    /// Whether a change of this document is on its way to the journal.
    pub(super) fn is_writing(&self, id: JobId) -> bool {
        self.asks.waiting.values().any(|ask| !ask.durable && ask.writes.ids.contains(&id))
    }

    /// Whether too many requests await replication to accept another.
    pub(crate) fn is_busy(&self) -> bool {
        self.asks.waiting.len() >= ASKS_MAX
    }
}

/// A live job goes on with another spec, or with the same anew.
pub(crate) fn update(
    view: View<'_>,
    now: Now,
    job: JobId,
    spec: &JobSpec,
    over: Generation,
    out: &mut Outbox,
) -> Result<Vec<Entry>, Reply> {
    let bad = |reason: String| Reply::BadSpec { reason };
    let Some(intent) = view.cluster.state().job(&job) else { return Err(Reply::NoSuchJob { job }) };
    if !intent.is_live() {
        return Err(Reply::StoppedBefore { job });
    }
    if intent.generation() != Some(over) {
        return Err(Reply::ChangedBefore { job });
    }
    let spec = admission::vetted(view, &job, spec)?;
    let (spec, blob) = spec.to_blob().map_err(|e| bad(e.to_string()))?;
    let generation = Generation { counter: over.counter.saturating_add(1), spec };
    Ok(go_to(view.cluster, now, job, generation, blob, out))
}

/// This node drives what it took.
pub(super) fn go_to(
    cluster: &Cluster,
    now: Now,
    job: JobId,
    generation: Generation,
    blob: Vec<u8>,
    out: &mut Outbox,
) -> Vec<Entry> {
    out.request(Change::Schedule(job, generation));
    // What is asked for again settles nothing.
    let before = cluster.state().job(&job).filter(|it| !it.generations.contains(&generation));
    let over = before.into_iter().flat_map(JobIntent::latest).copied().collect();
    let edit = Edit::Submit { generation, over, at: now.wall };
    vec![Entry::Fact(Record::Spec(blob)), Entry::Edit { job, edit }]
}

fn live_job_named(cluster: &Cluster, namespace: &str, name: &str) -> Option<JobId> {
    let is_live = |job: &JobId| cluster.state().job(job).is_some_and(JobIntent::is_live);
    let is_there = |job: &JobId| {
        let spec = cluster.state().spec_of(job).map(|(_, spec)| spec);
        spec.is_some_and(|it| it.namespace == namespace && it.quota.is_none())
    };
    let mut named = cluster.state().jobs_named(name);
    named.find(|job| is_live(job) && is_there(job) && !job_status::is_over(cluster, job)).copied()
}

/// The members that have it on their disks. One that is removed may still confirm its own
/// removal, but nobody will hear anything from it again.
fn keepers(cluster: &Cluster, ask: &Waiting) -> impl Iterator<Item = NodeId> {
    ask.persisted.iter().copied().filter(|node| !cluster.state().is_out(node))
}

/// The job that runs the same Compose service for another client.
fn live_duplicate(cluster: &Cluster, spec: &JobSpec) -> Option<JobId> {
    spec.project_service()?;
    let state = cluster.state();
    let mut live = state.unfinished_jobs().map(|(job, _)| *job);
    live.find(|job| {
        state.spec_of(job).is_some_and(|(_, other)| spec.duplicates_service(other))
            && !job_status::is_over(cluster, job)
    })
}
