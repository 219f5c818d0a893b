//! Some cores on perfect wires: every message arrives at once, tasks start at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gossip_core::advert::Advert;
use gossip_core::fact::{Entry, NodeCard, Record, TaskEnd, Update};
use gossip_core::grant::Chain;
use gossip_core::id::{ClusterId, JobId};
use gossip_core::intent::JobIntent;
use gossip_core::log::LogId;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::removal::Removal;
use gossip_core::resources::Resources;
use gossip_core::sign::Key;
use gossip_core::spec::JobSpec;

use super::super::{Core, Finds, Identity, SidecarFinds};
use crate::effect::{Ack, Ask, Dice, Effect, Input, Now, Reply};
use crate::event::What;
use crate::worker::bidder::Lacks;
use crate::worker::ledger::AllocationId;

pub(super) struct Count(pub(super) u64);
impl Dice for Count {
    fn roll(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn key(at: usize) -> Key {
    Key::from_seed([u8::try_from(at).expect("few") + 1; 32])
}

/// Some cores on perfect wires; tasks start at once and run until told.
pub(super) struct Cluster {
    pub(super) now: u64,
    pub(super) cores: Vec<Core>,
    pub(super) logs: Vec<LogId>,
    pub(super) intents: BTreeMap<JobId, JobIntent>,
    pub(super) mail: VecDeque<(usize, Input)>,
    pub(super) dead: Vec<usize>,
    /// It hears all but others' records, as one does whose disk stalls.
    pub(super) behind: Option<usize>,
    pub(super) tasks: BTreeMap<(usize, AllocationId), ()>,
    /// Those that run, with which start each is.
    pub(super) sidecars: BTreeMap<(usize, AllocationId, String), u32>,
    pub(super) replies: Vec<Reply>,
    pub(super) told: Vec<What>,
    pub(super) dice: Count,
    /// When supervisors kill tasks.
    pub(super) ends: BTreeMap<(usize, AllocationId), Moment>,
    /// While set, tasks do not come to run.
    pub(super) starts_wait: bool,
    /// Starts that wait, and ends of sidecars.
    pub(super) late: Vec<(usize, Input)>,
    /// How the fetches of images end, all at once; `None` while they go on.
    pub(super) fetches_end: Option<bool>,
    /// How many there were.
    pub(super) fetches: usize,
    /// While set, all hear what each has free.
    pub(super) tells_adverts: bool,
    /// To whom anything was said about placing work.
    pub(super) spoken_to: BTreeSet<usize>,
}

impl Cluster {
    pub(super) fn new(capacities: &[u64]) -> Self {
        let mut cluster = Self {
            now: 0,
            cores: vec![],
            logs: vec![],
            intents: BTreeMap::new(),
            mail: VecDeque::new(),
            dead: vec![],
            behind: None,
            tasks: BTreeMap::new(),
            sidecars: BTreeMap::new(),
            replies: vec![],
            told: vec![],
            dice: Count(0),
            ends: BTreeMap::new(),
            starts_wait: false,
            late: vec![],
            fetches_end: Some(true),
            fetches: 0,
            tells_adverts: false,
            spoken_to: BTreeSet::new(),
        };
        for (at, cpu_milli) in capacities.iter().enumerate() {
            cluster.add(at, *cpu_milli, 1, vec![], &BTreeMap::new());
        }
        cluster.run(0);
        for at in 0..capacities.len() {
            let log = cluster.logs[at];
            let card = cluster.cores[at].state().node(&log.node).expect("itself").clone();
            for to in 0..capacities.len() {
                let opened = Update::Opened { card: card.clone(), holdings: vec![] };
                cluster.mail.push_back((to, Input::Updates(vec![(log, opened)])));
            }
        }
        cluster.run(0);
        cluster
    }

    pub(super) fn add(
        &mut self,
        at: usize,
        cpu_milli: u64,
        start: u64,
        past: Vec<(LogId, Update)>,
        found: &Finds,
    ) {
        let key = key(at);
        let log = LogId { node: key.id(), start, nonce: 0 };
        let card = NodeCard {
            capacity: Resources::new(cpu_milli, 1 << 30),
            ..NodeCard::of(format!("n{at}"), Chain::found(&key, 0).1)
        };
        let identity = Identity {
            node: key.id(),
            cluster: ClusterId::new([0; 32]),
            card,
            lacks: Lacks::default(),
            gpus: Vec::new(),
            is_rescued: false,
            is_restored: false,
        };
        let mut out = Vec::new();
        let mut sidecars = SidecarFinds::new();
        for ((_, id, name), start) in self.sidecars.iter().filter(|((node, ..), _)| *node == at) {
            sidecars.entry(id.clone()).or_default().insert(name.clone(), (*start, true));
        }
        let (state, found) = (past.into_iter().collect(), (found, &sidecars));
        let core = Core::start_from(self.clock(), identity, state, found, &mut out);
        if at == self.cores.len() {
            self.cores.push(core);
            self.logs.push(log);
        } else {
            self.cores[at] = core;
            self.logs[at] = log;
        }
        self.perform(at, out);
    }

    /// One more, which knows what the first does.
    pub(super) fn join(&mut self, cpu_milli: u64) {
        self.add(self.cores.len(), cpu_milli, 1, self.past(), &Finds::new());
        self.run(0);
    }

    /// Those who were cut off are not any more, and hear what they missed.
    pub(super) fn mend(&mut self) {
        for at in std::mem::take(&mut self.dead) {
            let mut missed = self.past();
            missed.retain(|(log, _)| *log != self.logs[at]);
            self.mail.push_back((at, Input::Updates(missed)));
        }
    }

    pub(super) fn clock(&self) -> Now {
        Now { moment: Moment(self.now), wall: WallTime(self.now) }
    }

    pub(super) fn perform(&mut self, at: usize, out: Vec<Effect>) {
        for effect in out {
            match effect {
                Effect::Append { ticket, entries } => {
                    let updates: Vec<_> = entries
                        .into_iter()
                        .map(|entry| (self.logs[at], self.update(at, entry)))
                        .collect();
                    for to in (0..self.cores.len()).filter(|to| !self.dead.contains(to)) {
                        if to == at || self.behind != Some(to) {
                            self.mail.push_back((to, Input::Updates(updates.clone())));
                        }
                    }
                    self.mail.push_back((at, Input::Durable(ticket)));
                    let other = self.logs[usize::from(at == 0 && self.logs.len() > 1)].node;
                    self.mail.push_back((at, Input::Persisted { ticket, by: other }));
                }
                Effect::Send { to, message } => {
                    let from = self.logs[at].node;
                    let to = self.logs.iter().position(|log| log.node == to).expect("known");
                    self.spoken_to.insert(to);
                    if !self.dead.contains(&to) {
                        self.mail.push_back((to, Input::Market { from, message }));
                    }
                }
                Effect::Launch(launch) => {
                    self.tasks.insert((at, launch.id.clone()), ());
                    self.ends.extend(launch.until.map(|until| ((at, launch.id.clone()), until)));
                    let started = (at, Input::Started(launch.id));
                    if self.starts_wait {
                        self.late.push(started);
                    } else {
                        self.mail.push_back(started);
                    }
                }
                Effect::LaunchSidecar(launch) => {
                    let (id, name, start) = (launch.id, launch.task.name, launch.restarts);
                    assert!(self.sidecars.insert((at, id.clone(), name.clone()), start).is_none());
                    self.mail.push_back((at, Input::Sidecar { id, name, start, end: None }));
                }
                Effect::StopSidecar { id, name, .. } => {
                    let end = Some(TaskEnd::signalled(15));
                    let start =
                        self.sidecars.remove(&(at, id.clone(), name.clone())).expect("runs");
                    self.late.push((at, Input::Sidecar { id, name, start, end }));
                }
                Effect::Framework(_) => {}
                Effect::Prolong { id, until } => _ = self.ends.insert((at, id), until),
                Effect::Fetch { id, of, .. } => {
                    self.fetches += 1;
                    if let Some(is_here) = self.fetches_end {
                        self.mail.push_back((at, Input::Fetched { id, of, is_here }));
                    }
                }
                Effect::Stop { id, .. } => {
                    // One that is being started does not hear of it: it is asked again.
                    let begins = |(_, input): &(usize, Input)| matches!(input, Input::Started(late) if *late == id);
                    if !self.late.iter().any(begins) {
                        self.tasks.remove(&(at, id.clone()));
                        let end = TaskEnd::signalled(15);
                        self.mail.push_back((at, Input::Ended { id, end }));
                    }
                }
                Effect::Publish { free, capacity, running, bidding } => {
                    let (log, next, number) = (self.logs[at], 0, self.now);
                    let (wall, details) =
                        (self.clock().wall, Some(self.cores[at].details().into()));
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
                    let said = || match self.tells_adverts {
                        true => Input::Advert(advert.clone().into()),
                        false => Input::Heard(log.node),
                    };
                    let all =
                        (0..self.cores.len()).filter(|to| *to != at && !self.dead.contains(to));
                    self.mail.extend(all.map(|to| (to, said())));
                }
                Effect::Reply { reply, .. } => self.replies.push(reply),
                Effect::Tell(what) => self.told.push(what),
            }
        }
    }

    pub(super) fn update(&mut self, at: usize, entry: Entry) -> Update {
        match entry {
            Entry::Fact(Record::Open { card, holdings }) => Update::Opened { card, holdings },
            Entry::Fact(Record::Card(card)) => Update::Card(card),
            Entry::Fact(Record::Claim(claim)) => Update::Claim(claim),
            Entry::Fact(Record::Round(round)) => Update::Round(round),
            Entry::Fact(Record::Outcome(outcome)) => Update::Outcome(outcome),
            Entry::Fact(Record::Spec(blob)) => {
                let spec = JobSpec::from_blob(&blob).expect("valid");
                Update::of_spec(blob, spec)
            }
            Entry::Fact(other) => panic!("a core does not write {other:?}"),
            Entry::EditObject(..) => panic!("these tests write no objects"),
            Entry::Edit { job, edit } => {
                let intent = self.intents.entry(job).or_default();
                intent.apply(&edit);
                Update::Intent { job, intent: intent.clone() }
            }
            Entry::Remove { node, at: time, .. } => {
                let key = key(at);
                let (cluster, chain) = Chain::found(&key, 0);
                Update::Removal(Removal::sign(&key, &cluster, (node, chain), vec![], time))
            }
        }
    }

    /// Delivers everything, then lets `ms` pass in steps of ten.
    pub(super) fn run(&mut self, ms: u64) {
        let until = self.now + ms;
        loop {
            while let Some((to, input)) = self.mail.pop_front() {
                if !self.dead.contains(&to) {
                    let mut out = Vec::new();
                    let now = self.clock();
                    self.cores[to].handle(now, &mut self.dice, input, &mut out);
                    self.perform(to, out);
                }
            }
            if self.now >= until {
                return;
            }
            self.now += 10;
            self.kill_those_due();
            for at in 0..self.cores.len() {
                self.mail.push_back((at, Input::Tick));
            }
        }
    }

    fn kill_those_due(&mut self) {
        let is_due = |until: &Moment| until.0 <= self.now;
        let due = self.ends.iter().filter(|(_, until)| is_due(until)).map(|(task, _)| task.clone());
        for (at, id) in due.collect::<Vec<_>>() {
            self.ends.remove(&(at, id.clone()));
            if self.tasks.remove(&(at, id.clone())).is_some() {
                self.mail.push_back((at, Input::Ended { id, end: TaskEnd::Expired }));
            }
        }
    }

    pub(super) fn ask(&mut self, at: usize, ask: Ask) {
        self.mail.push_back((at, Input::Asked { request: 0, ask, ack: Ack::default() }));
        self.run(50);
    }

    pub(super) fn places(&self) -> Vec<(usize, u32)> {
        let alive = |at: &usize| !self.dead.contains(at);
        self.tasks.keys().map(|(at, id)| (*at, id.slot.index)).filter(|(at, _)| alive(at)).collect()
    }

    pub(super) fn past(&self) -> Vec<(LogId, Update)> {
        let state = self.cores[0].state();
        let mut past = Vec::new();
        for log in &self.logs {
            let card = state.node(&log.node).expect("known").clone();
            past.push((*log, Update::Opened { card, holdings: state.holdings(&log.node) }));
        }
        for (rank, outcome) in state.all_outcomes() {
            let log = self.logs.iter().find(|log| log.node == rank.node).expect("a member");
            past.push((*log, Update::Outcome(outcome.clone())));
        }
        for removal in state.removals().counting() {
            past.push((self.logs[0], Update::Removal(removal.clone())));
        }
        for (job, intent) in state.jobs() {
            for generation in &intent.generations {
                let (hash, spec) = (generation.spec, state.spec(&generation.spec).expect("known"));
                past.push((self.logs[0], Update::Spec { hash, spec: spec.clone(), blob: None }));
            }
            past.push((self.logs[0], Update::Intent { job: *job, intent: intent.clone() }));
        }
        past
    }
}
