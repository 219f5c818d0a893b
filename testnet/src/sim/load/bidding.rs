//! The shipped cores under a load, on wires and disks that take their time and never fail.
//!
//! Records are handed over as what they mean, unsigned: how they travel is tried elsewhere.
//!
//! Among many, no machine holds every node's copy of the state. There jobs are given to a few
//! nodes, which alone hear cards and adverts, and records go only to their job's driver. Nothing
//! that is left out decides a placement while no driver fails.

use std::collections::{BTreeMap, VecDeque};

use gossip_core::advert::Advert;
use gossip_core::fact::{Claim, Entry, NodeCard, Outcome, Record, TaskEnd, Update};
use gossip_core::grant::Chain;
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::log::LogId;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::resources::DEFAULT_ASK;
use gossip_core::sign::Key;
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use starling_core::Core;
use starling_core::bidder::Lacks;
use starling_core::core::{Finds, Identity};
use starling_core::effect::{Ack, Ask, Effect, Input, Now};

use super::{CORES, Load, WIRE_MS};
use crate::sim::dice::Seeded;

/// A commit, milliseconds.
pub(in crate::sim) const DISK_MS: u64 = 1;

/// A job that has not begun an hour after the last one came never will.
const GIVEN_UP_MS: u64 = 3_600_000;

/// Up to so many nodes each hears everything, and is given jobs.
const ALL_HEAR_MAX: usize = 25;

/// So many are given jobs where there are more.
const DRIVERS: usize = 8;

struct Market<'a> {
    load: &'a Load,
    now: u64,
    logs: Vec<LogId>,
    places: BTreeMap<NodeId, usize>,
    /// The first so many nodes are given jobs; which one each.
    drivers: usize,
    given_to: Vec<usize>,
    mail: BTreeMap<u64, VecDeque<(usize, Input)>>,
    /// Of each job when those of its tasks end that were started.
    ends: Vec<Vec<u64>>,
    not_started: usize,
}

/// When each job is over.
pub(super) fn ends(load: &Load) -> Vec<u64> {
    let not_started = load.jobs.iter().map(|job| job.tasks_ms.len()).sum();
    let (ends, mail) = (vec![Vec::new(); load.jobs.len()], BTreeMap::new());
    let mut dice = Seeded::new(load.seed);
    let drivers = if load.nodes <= ALL_HEAR_MAX { load.nodes } else { DRIVERS };
    let given_to = load.jobs.iter().map(|_| dice.index(drivers)).collect();
    let (now, logs, places) = Default::default();
    let mut market = Market { load, now, logs, places, drivers, given_to, mail, ends, not_started };
    let mut cores: Vec<_> = (0..load.nodes).map(|node| market.start(node)).collect();
    for (number, job) in load.jobs.iter().enumerate() {
        market.post(job.comes_ms, market.given_to[number], submission(number, job.tasks_ms.len()));
    }
    let given_up = load.jobs.last().map_or(0, |job| job.comes_ms) + GIVEN_UP_MS;
    // `None` where it has to be asked anew.
    let mut wakes = vec![None; load.nodes];
    while market.not_started > 0 && market.now < given_up {
        let due = (0..load.nodes).filter(|node| wakes[*node] <= Some(market.now));
        let ticks: Vec<_> = due.map(|node| (node, Input::Tick)).collect();
        for (node, input) in market.mail.remove(&market.now).into_iter().flatten().chain(ticks) {
            let mut effects = Vec::new();
            cores[node].handle(market.clock(), &mut dice, input, &mut effects);
            effects.into_iter().for_each(|effect| market.perform(node, effect));
            wakes[node] = None;
        }
        let wake = |(at, core): (&mut Option<u64>, &Core)| {
            *at.get_or_insert_with(|| core.deadline(Moment(market.now)).0)
        };
        let next =
            wakes.iter_mut().zip(&cores).map(wake).chain(market.mail.keys().take(1).copied());
        market.now = next.min().unwrap_or(given_up).max(market.now + 1);
    }
    let jobs = market.ends.iter().zip(&load.jobs);
    let ends =
        jobs.map(|(ends, job)| ends.iter().max().filter(|_| ends.len() == job.tasks_ms.len()));
    ends.map(|end| end.copied().unwrap_or(given_up)).collect()
}

pub(in crate::sim) fn submission(number: usize, tasks: usize) -> Input {
    let task = TaskSpec::of(Program::process(vec!["work".to_owned()], None));
    let spec = JobSpec::of_task(format!("job-{number}"), JobKind::Batch, tasks as u32, task);
    let job = JobId::new((number as u128).to_le_bytes());
    Input::Asked { request: 0, ask: Ask::Submit { job, spec: Box::new(spec) }, ack: Ack::Local }
}

fn number_of(job: &JobId) -> usize {
    u128::from_le_bytes(*job.as_bytes()) as usize
}

/// Who a node of that number is.
pub(in crate::sim) fn member(node: usize) -> (Key, Identity) {
    let key = Key::from_seed(*ContentHash::of(&node.to_le_bytes()).as_bytes());
    let (cluster, chain) = Chain::found(&key, 0);
    let capacity = DEFAULT_ASK.times(CORES as u32);
    let card = NodeCard { capacity, ..NodeCard::of(format!("h{node}"), chain) };
    let (lacks, gpus) = (Lacks::default(), Vec::new());
    let identity = Identity {
        node: key.id(),
        cluster,
        card,
        lacks,
        gpus,
        is_rescued: false,
        is_restored: false,
    };
    (key, identity)
}

impl Market<'_> {
    fn start(&mut self, node: usize) -> Core {
        let (key, identity) = member(node);
        self.places.insert(key.id(), node);
        self.logs.push(LogId { node: key.id(), start: 1, nonce: 0 });
        let mut effects = Vec::new();
        let core = Core::start(self.clock(), identity, Vec::new(), &Finds::new(), &mut effects);
        effects.into_iter().for_each(|effect| self.perform(node, effect));
        core
    }

    fn clock(&self) -> Now {
        Now { moment: Moment(self.now), wall: WallTime(self.now) }
    }

    fn post(&mut self, after_ms: u64, to: usize, input: Input) {
        self.mail.entry(self.now + after_ms).or_default().push_back((to, input));
    }

    fn tell_others(&mut self, after_ms: u64, from: usize, input: &Input) {
        let others = (0..self.drivers).filter(|to| *to != from);
        others.for_each(|to| self.post(after_ms, to, input.clone()));
    }

    fn spread(&mut self, from: usize, updates: &[(LogId, Update)]) {
        for to in (0..self.drivers).filter(|to| *to != from) {
            let hears = |(_, update): &&(LogId, Update)| match update {
                _ if self.drivers == self.load.nodes => true,
                Update::Claim(Claim { slot, .. }) | Update::Outcome(Outcome { slot, .. }) => {
                    self.given_to[number_of(&slot.job)] == to
                }
                other => matches!(other, Update::Opened { .. }),
            };
            let heard: Vec<_> = updates.iter().filter(hears).cloned().collect();
            if !heard.is_empty() {
                self.post(DISK_MS + WIRE_MS + DISK_MS, to, Input::Updates(heard));
            }
        }
    }

    fn perform(&mut self, node: usize, effect: Effect) {
        let log = self.logs[node];
        match effect {
            Effect::Append { ticket, entries } => {
                let updates = entries.into_iter().filter_map(|entry| meaning(log, entry));
                let updates: Vec<_> = updates.map(|update| (log, update)).collect();
                self.spread(node, &updates);
                self.post(DISK_MS, node, Input::Updates(updates));
                self.post(DISK_MS, node, Input::Durable(ticket));
            }
            Effect::Send { to, message } => {
                if let Some(&to) = self.places.get(&to) {
                    self.post(WIRE_MS, to, Input::Market { from: log.node, message });
                }
            }
            Effect::Publish { free, capacity, running, bidding } => {
                let (number, wall, details) = (self.now, WallTime(self.now), None);
                let advert = Advert {
                    log,
                    next: 0,
                    number,
                    free,
                    capacity,
                    running,
                    bidding,
                    wall,
                    details,
                };
                self.tell_others(WIRE_MS, node, &Input::Advert(advert.into()));
            }
            Effect::Launch(launch) => {
                let id = launch.id;
                let job = number_of(&id.slot.job);
                let takes = self.load.jobs[job].tasks_ms[id.slot.index as usize - 1];
                self.ends[job].push(self.now + takes);
                self.not_started = self.not_started.saturating_sub(1);
                self.post(1, node, Input::Started(id.clone()));
                self.post(takes, node, Input::Ended { id, end: TaskEnd::Exited { code: 0 } });
            }
            // Nothing is stopped, fetched or leased here, and nobody listens.
            _ => {}
        }
    }
}

/// Each job is written once.
pub(in crate::sim) fn meaning(log: LogId, entry: Entry) -> Option<Update> {
    Some(match entry {
        Entry::Fact(Record::Open { card, holdings }) => Update::Opened { card, holdings },
        Entry::Fact(Record::Claim(claim)) => Update::Claim(claim),
        Entry::Fact(Record::Round(round)) => Update::Round(round),
        Entry::Fact(Record::Outcome(outcome)) => Update::Outcome(outcome),
        Entry::Fact(Record::Spec(blob)) => Update::Spec {
            hash: ContentHash::of(&blob),
            spec: JobSpec::from_blob(&blob).ok()?,
            blob: None,
        },
        Entry::Edit { job, edit } => {
            let mut intent = JobIntent::default();
            intent.apply(&edit);
            intent.authors.insert(intent.generation()?, log.node);
            Update::Intent { job, intent }
        }
        Entry::Fact(_) | Entry::EditObject(..) | Entry::Remove { .. } => return None,
    })
}
