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
use gossip_core::room::Room;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobKind, JobSpec, OnLoss};

use super::Core;
use crate::effect::{Ack, Ask, Effect, Fate, Kept, Now, Reply, Ticket};
use crate::event::What;
use crate::hurry::HURRY_FOR;

/// How long an answer waits for other members' fsync.
const REPLICATE_FOR: Duration = Duration::from_secs(2);

/// The most asks that wait at once; more are refused.
const ASKS_MAX: usize = 4096;

/// Asks that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct Asks {
    waiting: BTreeMap<Ticket, Waiting>,
}

#[derive(Debug)]
struct Waiting {
    request: u64,
    about: About,
    /// Namespace and name of a submission.
    label: Option<(String, String)>,
    durable: bool,
    ack: Ack,
    persisted: BTreeSet<NodeId>,
    until: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum About {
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

    fn refused(self, reason: String) -> Reply {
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

impl Core {
    pub(super) fn asked(
        &mut self,
        now: Now,
        (request, ack): (u64, Ack),
        ask: Ask,
        out: &mut Vec<Effect>,
    ) {
        if self.asks.waiting.len() >= ASKS_MAX || self.is_rescued {
            return out.push(Effect::Reply { request, reply: Reply::Busy });
        }
        if self.is_outcast() {
            return out.push(Effect::Reply { request, reply: Reply::Outcast });
        }
        // To stop something makes room, and to have no more come, and the reserve is for that too.
        let makes_room = matches!(&ask, Ask::Stop(_) | Ask::Remove(_) | Ask::Describe(_));
        if self.room == Room::Nothing || (self.room == Room::Reserve && !makes_room) {
            let reply = Reply::NoRoom { fate: Fate::Dropped };
            return out.push(Effect::Reply { request, reply });
        }
        let label = match &ask {
            Ask::Submit { spec, .. } | Ask::SubmitOnce { spec, .. } => {
                Some((spec.namespace.clone(), spec.name.clone()))
            }
            Ask::Update { .. } | Ask::Stop(_) | Ask::Remove(_) => None,
            Ask::RemoveNode { .. } | Ask::Describe(_) | Ask::Note(..) => None,
        };
        let (job, mut entries) = match ask {
            Ask::Submit { job, spec } => match self.submission(now, job, &spec, out) {
                Ok(entries) => (job, entries),
                Err(reply) => return out.push(Effect::Reply { request, reply }),
            },
            Ask::SubmitOnce { job, spec, nowhere_else } => {
                let known = self.state.job(&job).and_then(JobIntent::generation);
                let known = known.and_then(|it| self.state.spec(&it.spec)).cloned();
                let ask = Ask::Submit { job, spec: known.map_or(spec, Box::new) };
                self.asked(now, (request, ack), ask, out);
                if !nowhere_else {
                    self.drives.entry(job).and_modify(|drive| drive.end_hurry(now.moment));
                }
                return;
            }
            Ask::Update { job, spec, over } => match self.update(now, job, &spec, over) {
                Ok(entries) => (job, entries),
                Err(reply) => return out.push(Effect::Reply { request, reply }),
            },
            Ask::Stop(job) if self.is_removed_at_its_end(&job) => {
                (job, vec![Entry::Edit { job, edit: Edit::Remove }])
            }
            Ask::Stop(job) => (job, vec![Entry::Edit { job, edit: Edit::Stop }]),
            Ask::Remove(job) => (job, vec![Entry::Edit { job, edit: Edit::Remove }]),
            Ask::RemoveNode { node, grants } => {
                let entries = vec![Entry::Remove { node, grants, at: now.wall }];
                let about = (About::Node(node), None);
                return self.wait_for(now, (request, ack), about, entries, out);
            }
            Ask::Note(to, said) => {
                return match self.leave_note(to, said) {
                    Ok(card) => self.wait_for(now, (request, ack), (About::Note, None), card, out),
                    Err(why) => {
                        out.push(Effect::Reply { request, reply: About::Note.refused(why) })
                    }
                };
            }
            Ask::Describe(said) => {
                let reply = match self.describe(now, (said, None), out) {
                    Ok(entries) if entries.is_empty() => Reply::Described,
                    Ok(entries) => {
                        let (own, about) = ((request, Ack::Local), (About::Card, None));
                        return self.wait_for(now, own, about, entries, out);
                    }
                    Err(reason) => Reply::NotDescribed { reason },
                };
                return out.push(Effect::Reply { request, reply });
            }
        };
        let submits = entries.iter().any(|entry| matches!(entry, Entry::Fact(_)));
        if !submits && self.state.job(&job).is_none() {
            let reply = Reply::NoSuchJob { job };
            return out.push(Effect::Reply { request, reply });
        }
        if !submits {
            entries.extend(self.call_off_runs(&job));
        }
        self.wait_for(now, (request, ack), (About::Job(job), label), entries, out);
    }

    fn wait_for(
        &mut self,
        now: Now,
        (request, ack): (u64, Ack),
        (about, label): (About, Option<(String, String)>),
        entries: Vec<Entry>,
        out: &mut Vec<Effect>,
    ) {
        let ticket = self.append(entries, out);
        let until = now.moment + REPLICATE_FOR;
        let (durable, persisted) = (false, BTreeSet::new());
        let waiting = Waiting { request, about, label, durable, ack, persisted, until };
        self.asks.waiting.insert(ticket, waiting);
    }

    fn submission(
        &mut self,
        now: Now,
        job: JobId,
        spec: &JobSpec,
        out: &mut Vec<Effect>,
    ) -> Result<Vec<Entry>, Reply> {
        let bad = |reason: String| Reply::BadSpec { reason };
        if self.state.job(&job).is_some_and(|intent| !intent.is_live()) {
            return Err(Reply::StoppedBefore { job });
        }
        let spec = &self.as_written(&job, spec)?;
        spec.check().map_err(|e| bad(e.to_string()))?;
        let (hash, blob) = spec.to_blob().map_err(|e| bad(e.to_string()))?;
        let label = (spec.namespace.clone(), spec.name.clone());
        if self.state.job(&job).is_none()
            && let Some(other) =
                self.live_job_named(&spec.namespace, &spec.name).or(self.waiting_job(&job, &label))
        {
            return Err(Reply::NameTaken { job: other });
        }
        if spec.on_loss == OnLoss::Wait && self.state.job(&job).is_none() {
            self.seats.take(job);
        }
        let counter = self.state.job(&job).and_then(JobIntent::generation);
        let again = counter.filter(|generation| generation.spec == hash);
        let counter = counter.map_or(1, |generation| generation.counter.saturating_add(1));
        let generation = again.unwrap_or(Generation { counter, spec: hash });
        if again.is_none() && spec.quota.is_none() {
            out.push(Effect::Tell(What::JobSubmitted { job, name: spec.name.clone() }));
        }
        if self.state.job(&job).is_none() && !self.drives.contains_key(&job) {
            self.drives.entry(job).or_default().hurries_until = Some(now.moment + HURRY_FOR);
        }
        Ok(self.go_to(now, job, generation, blob))
    }

    /// A live job goes on with another spec, or with the same anew.
    pub(super) fn update(
        &mut self,
        now: Now,
        job: JobId,
        spec: &JobSpec,
        over: Generation,
    ) -> Result<Vec<Entry>, Reply> {
        let bad = |reason: String| Reply::BadSpec { reason };
        let Some(intent) = self.state.job(&job) else { return Err(Reply::NoSuchJob { job }) };
        if !intent.is_live() {
            return Err(Reply::StoppedBefore { job });
        }
        if intent.generation() != Some(over) {
            return Err(Reply::ChangedBefore { job });
        }
        let spec = self.vetted(&job, spec)?;
        let (spec, blob) = spec.to_blob().map_err(|e| bad(e.to_string()))?;
        let generation = Generation { counter: over.counter.saturating_add(1), spec };
        Ok(self.go_to(now, job, generation, blob))
    }

    /// What a job would be as it is written, or why it cannot be so, whoever has room for it.
    pub fn vetted(&self, job: &JobId, spec: &JobSpec) -> Result<JobSpec, Reply> {
        let bad = |reason: String| Reply::BadSpec { reason };
        let spec = self.as_written(job, spec)?;
        spec.check().map_err(|e| bad(e.to_string()))?;
        self.outgrows(job, &spec).map_or(Ok(spec), |flaw| Err(bad(flaw)))
    }

    /// This node drives what it took.
    pub(super) fn go_to(
        &mut self,
        now: Now,
        job: JobId,
        generation: Generation,
        blob: Vec<u8>,
    ) -> Vec<Entry> {
        self.drives.entry(job).or_default().take(generation);
        // What is asked for again settles nothing.
        let before = self.state.job(&job).filter(|it| !it.generations.contains(&generation));
        let over = before.into_iter().flat_map(JobIntent::latest).copied().collect();
        let edit = Edit::Submit { generation, over, at: now.wall };
        vec![Entry::Fact(Record::Spec(blob)), Entry::Edit { job, edit }]
    }

    /// Another job of that label whose submission is not durable yet.
    fn waiting_job(&self, job: &JobId, label: &(String, String)) -> Option<JobId> {
        let other = |ask: &Waiting| match ask.about {
            About::Job(other) if other != *job => Some(other),
            About::Job(_) | About::Node(_) | About::Card | About::Note => None,
        };
        let mut same = self.asks.waiting.values().filter(|ask| ask.label.as_ref() == Some(label));
        same.find_map(other)
    }

    fn live_job_named(&self, namespace: &str, name: &str) -> Option<JobId> {
        let is_live = |job: &JobId| self.state.job(job).is_some_and(JobIntent::is_live);
        let is_there = |job: &JobId| {
            let spec = self.state.spec_of(job).map(|(_, spec)| spec);
            spec.is_some_and(|it| it.namespace == namespace && it.quota.is_none())
        };
        let mut named = self.state.jobs_named(name);
        named.find(|job| is_live(job) && is_there(job) && !self.is_over(job)).copied()
    }

    /// Whether nothing of a job is wanted any more: all slots of a batch have ended, or it was
    /// stopped.
    pub fn is_over(&self, job: &JobId) -> bool {
        let Some((_, spec)) = self.state.spec_of(job) else { return false };
        // A service may be scaled to nothing for a while.
        let runs_again = (spec.schedule.is_some() || spec.kind == JobKind::Service)
            && self.state.job(job).is_some_and(JobIntent::is_live);
        !runs_again && !self.state.wants_any(job)
    }

    pub(super) fn ask_durable(&mut self, ticket: Ticket, out: &mut Vec<Effect>) {
        if let Some(ask) = self.asks.waiting.get_mut(&ticket) {
            ask.durable = true;
            self.answer_if_kept(ticket, out);
        }
    }

    pub(super) fn ask_refused(&mut self, ticket: Ticket, reason: String, out: &mut Vec<Effect>) {
        if let Some(ask) = self.asks.waiting.remove(&ticket) {
            out.push(Effect::Reply { request: ask.request, reply: ask.about.refused(reason) });
        }
    }

    /// Nothing can be written any more: whoever waits for it is told.
    pub(super) fn asks_stuck(&mut self, out: &mut Vec<Effect>) {
        let (done, stuck) =
            std::mem::take(&mut self.asks.waiting).into_iter().partition(|(_, ask)| ask.durable);
        self.asks.waiting = done;
        let stuck: BTreeMap<Ticket, Waiting> = stuck;
        for ask in stuck.into_values() {
            let reply = Reply::NoRoom { fate: Fate::Open };
            out.push(Effect::Reply { request: ask.request, reply });
        }
    }

    pub(super) fn ask_persisted(&mut self, ticket: Ticket, by: NodeId, out: &mut Vec<Effect>) {
        if let Some(ask) = self.asks.waiting.get_mut(&ticket) {
            ask.persisted.insert(by);
            self.answer_if_kept(ticket, out);
        }
    }

    /// Answers an ask that is on as many disks as it asks for.
    fn answer_if_kept(&mut self, ticket: Ticket, out: &mut Vec<Effect>) {
        let Some(ask) = self.asks.waiting.get(&ticket).filter(|ask| ask.durable) else { return };
        let others = || self.others().count();
        let needed = match ask.ack {
            Ack::Local => 0,
            Ack::Replicated => others().min(1),
            // Half of the others and this node are more than half of all.
            Ack::Majority => others().div_ceil(2),
        };
        if self.keepers(ask).count() >= needed {
            self.answer(ticket, true, out);
        }
    }

    /// The members that have it on their disks. One that is removed may still confirm its own
    /// removal, but nobody will hear anything from it again.
    fn keepers(&self, ask: &Waiting) -> impl Iterator<Item = NodeId> {
        ask.persisted.iter().copied().filter(|node| !self.state.is_out(node))
    }

    fn answer(&mut self, ticket: Ticket, is_enough: bool, out: &mut Vec<Effect>) {
        if let Some(ask) = self.asks.waiting.remove(&ticket) {
            let kept = Kept { by: self.keepers(&ask).collect(), is_enough };
            out.push(Effect::Reply { request: ask.request, reply: ask.about.done(kept) });
        }
    }

    pub(super) fn tick_asks(&mut self, now: Now, out: &mut Vec<Effect>) {
        let due = |ask: &Waiting| ask.until <= now.moment && ask.durable;
        let late: Vec<_> =
            self.asks.waiting.iter().filter(|(_, ask)| due(ask)).map(|(t, _)| *t).collect();
        for ticket in late {
            self.answer(ticket, false, out);
        }
        for ask in self.asks.waiting.values_mut().filter(|ask| ask.until <= now.moment) {
            // Not even durable here: a slow disk. Nothing may be answered yet.
            ask.until = now.moment + REPLICATE_FOR;
        }
    }
}
