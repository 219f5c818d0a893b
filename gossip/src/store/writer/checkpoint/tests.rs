//! Checkpoints by seeds: two nodes write, exchange, restart and forget in any order, and know the
//! same in the end as somebody who forgot nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use gossip_core::fact::{Claim, ClaimState, Entry, NodeCard, Outcome, Record, TaskEnd};
use gossip_core::grant::{Chain, Role};
use gossip_core::id::{ClusterId, ContentHash, JobId, NodeId};
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::log::{BATCH_RECORDS_MAX, Batch, LogId, logs_of};
use gossip_core::moment::WallTime;
use gossip_core::round::Round as Bids;
use gossip_core::sign::Key;
use gossip_core::slot::{CHAPTER_GENERATIONS, Epoch, Generation, GroupName, SlotId};
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use gossip_core::state::State;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::{Author, Round, Scribe};
use crate::admission::members::Notice;
use crate::replication::crash_guard::Suspects;
use crate::replication::log_state::Knowledge;
use crate::start::{Learned, learn};
use crate::store::journal::{FILE, Journal};

mod floor;
mod objects;
mod runs;

const JOBS: u8 = 6;

/// Each takes half a second. `STARLING_SEEDS` is a count, or a range such as `100..500`.
fn seeds() -> std::ops::Range<u64> {
    let seeds = std::env::var("STARLING_SEEDS").unwrap_or_else(|_| "12".to_owned());
    let (first, end) = seeds.split_once("..").unwrap_or(("0", &seeds));
    first.parse().expect("a number")..end.parse().expect("a number")
}

/// A node without sockets and threads: its scribe, and what it told.
struct Host {
    scribe: Option<Scribe>,
    state: State,
    /// Everything that it ever wrote but for checkpoints, which say nothing new.
    written: Vec<Batch>,
    key: Key,
    cluster: ClusterId,
    chain: Chain,
    start: u64,
    epoch: u64,
    tombstones: usize,
    dir: tempfile::TempDir,
}

impl Host {
    fn new(key: Key, cluster: ClusterId, chain: Chain) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (state, written) = (State::default(), Vec::new());
        let mut host = Self {
            scribe: None,
            state,
            written,
            key,
            cluster,
            chain,
            start: 0,
            epoch: 0,
            tombstones: usize::MAX,
            dir,
        };
        host.restart();
        host
    }

    /// Begins anew with what is on the disk, and says what it holds.
    fn restart(&mut self) {
        drop(self.scribe.take());
        let (journal, contents) = Journal::open(self.dir.path(), self.key.id()).expect("opens");
        let Learned { knowledge, past, .. } =
            learn(&contents, self.cluster, self.key.id(), Suspects::default());
        self.state = State::default();
        past.into_iter().for_each(|(log, update)| drop(self.state.apply(log, update)));
        let holdings = self.state.holdings(&self.key.id());
        self.start += 1;
        let log = LogId { node: self.key.id(), start: self.start, nonce: 7 };
        let (key, cluster, chain) = (self.key.clone(), self.cluster, self.chain.clone());
        let author = Author { key, cluster, chain, log };
        self.scribe =
            Some(Scribe::new(author, journal, knowledge, Notice::default(), self.tombstones));
        let card = card(&self.chain, self.start);
        self.append(vec![Entry::Fact(Record::Open { card, holdings })]);
    }

    fn hash(&self) -> ContentHash {
        self.state.canonical_hash().expect("encodes")
    }

    fn knowledge(&self) -> &Knowledge {
        &self.scribe.as_ref().expect("runs").knowledge
    }

    /// Keeps a copy of its disk, or begins anew from the one that it has: then what it wrote
    /// since is only known to the other.
    fn save_or_restore(&mut self, other: &mut Self, dice: &mut StdRng) {
        let [file, copy] = [FILE, "copy"].map(|name| self.dir.path().join(name));
        if !copy.exists() {
            let journal = &mut self.scribe.as_mut().expect("runs").journal;
            crate::store::backup::write(&journal.snapshot().expect("read"), &copy).expect("copied");
            return;
        }
        while other.pull(self, dice) {}
        drop(self.scribe.take());
        fs::rename(copy, file).expect("restored");
        self.restart();
    }

    /// One commit of what `work` does.
    fn commit(&mut self, work: impl FnOnce(&mut Scribe, &mut Round)) {
        let scribe = self.scribe.as_mut().expect("runs");
        let mut round = Round::default();
        work(scribe, &mut round);
        scribe.bury_unsaid(&mut round);
        scribe.bundle(&mut round);
        round.note();
        assert!(round.committed.flawed.is_empty(), "{:?}", round.committed.flawed);
        for (_, written) in &round.committed.appends {
            assert!(written.is_ok(), "{written:?}");
        }
        let is_ahead = scribe.journal.commit_ahead(&round.writes).expect("written");
        scribe.sign(&mut round.writes).expect("signed");
        if !is_ahead {
            scribe.journal.commit(&round.writes).expect("written");
        }
        for (log, update) in round.news.updates {
            self.state.apply(log, update);
        }
    }

    fn append(&mut self, entries: Vec<Entry>) {
        let mut written = Vec::new();
        self.commit(|scribe, round| {
            scribe.append(0, entries, round);
            scribe.bundle(round);
            written.clone_from(&round.writes.batches);
        });
        self.written.extend(written);
    }

    fn checkpoint(&mut self) {
        self.commit(|scribe, round| {
            if scribe.can_tell() {
                scribe.checkpoint(round).expect("written");
            }
        });
    }

    fn unload(&mut self) {
        let with_tasks = |state: &State| -> Vec<_> {
            let claimed: BTreeSet<_> = state.all_claims().map(|(_, it)| it.slot.job).collect();
            state.jobs().map(|(job, _)| *job).filter(|job| claimed.contains(job)).collect()
        };
        let before = with_tasks(&self.state);
        self.commit(|scribe, round| {
            let removed = scribe.knowledge.documents().removed();
            scribe.knowledge.unload(scribe.author.log, &removed, &mut round.news);
        });
        assert_eq!(with_tasks(&self.state), before);
    }

    /// One piece of what it lacks of what the other has, if there is any.
    fn pull(&mut self, from: &mut Self, dice: &mut StdRng) -> bool {
        let theirs = from.scribe.as_mut().expect("runs");
        let (ours, own) = (self.knowledge(), self.scribe.as_ref().map(|it| it.author.log));
        let wants = theirs
            .knowledge
            .held()
            .iter()
            .filter(|(log, next)| Some(**log) != own && ours.next_of(log) < **next);
        let wants: Vec<_> = wants.map(|(log, _)| (*log, ours.next_of(log))).collect();
        if wants.is_empty() {
            return false;
        }
        let (log, next) = wants[dice.random_range(0..wants.len())];
        let leap = self.scribe.as_ref().and_then(|it| it.leaps.end(&log));
        let next = leap.filter(|end| theirs.knowledge.next_of(&log) > *end).unwrap_or(next);
        let mut found = theirs.journal.read(&log, next, dice.random_range(1..4000)).expect("read");
        let sender = from.key.id();
        // As the network may bring them.
        match dice.random_range(0..8) {
            0 => found.reverse(),
            1 => found.extend(found.clone()),
            2 => found.retain(|_| dice.random_bool(0.5)),
            _ => {}
        }
        self.commit(|scribe, round| {
            for batch in found {
                assert_eq!(batch.verify(&scribe.author.cluster), Ok(()));
                scribe.take(sender, batch, round);
            }
        });
        true
    }

    fn kept(&mut self) -> Vec<Batch> {
        let scribe = self.scribe.as_mut().expect("runs");
        let logs: Vec<_> = scribe.knowledge.held().keys().copied().collect();
        let read = |log| scribe.journal.read(log, 0, usize::MAX).expect("read");
        logs.iter().flat_map(read).collect()
    }

    /// Something that a node does, and never the same twice.
    fn act(&mut self, dice: &mut StdRng) {
        self.epoch += 1;
        let (me, job) = (self.key.id(), JobId::new([dice.random_range(1..=JOBS); 16]));
        let entries = match dice.random_range(0..32) {
            0 => vec![Entry::Edit { job, edit: Edit::Remove }],
            1 => vec![Entry::Edit { job, edit: Edit::Stop }],
            2..=8 => {
                let (blob, hash) = spec(self.epoch, &me);
                let generation =
                    Generation { counter: self.epoch * CHAPTER_GENERATIONS / 8, spec: hash };
                let latest = self.state.job(&job).into_iter().flat_map(JobIntent::latest);
                let edit = Edit::Submit {
                    generation,
                    over: latest.copied().collect(),
                    at: WallTime(self.epoch),
                };
                vec![Entry::Fact(Record::Spec(blob)), Entry::Edit { job, edit }]
            }
            9..=12 => vec![Entry::Fact(Record::Card(card(&self.chain, 1000 + self.epoch)))],
            13..=22 => {
                let held = self.state.holdings(&me);
                let Some(claim) = held.first() else { return };
                let (slot, generation) = (claim.slot.clone(), claim.generation);
                let (epoch, end, at) = (claim.epoch, TaskEnd::Stopped, WallTime(self.epoch));
                let outcome = Outcome {
                    containers: Vec::new(),
                    final_update: None,
                    slot,
                    generation,
                    epoch,
                    end,
                    at,
                    restarts: 0,
                };
                vec![Entry::Fact(Record::Outcome(outcome))]
            }
            _ => {
                let index = dice.random_range(1..4);
                let awards = [(me, vec![index])].into();
                let round = Bids::of(job, &BTreeMap::new(), 0, &awards).expect("awarded");
                let round = Record::Round(Bids { at: WallTime(self.epoch), ..round });
                [Record::Claim(claim(job, index, self.epoch)), round].map(Entry::Fact).into()
            }
        };
        self.append(entries);
    }
}

fn card(chain: &Chain, number: u64) -> NodeCard {
    NodeCard::of(number.to_string(), chain.clone())
}

fn spec(number: u64, by: &NodeId) -> (Vec<u8>, ContentHash) {
    let run = Program::process(vec!["true".into(), format!("{number} {by}")], None);
    let spec = JobSpec::of_task("web".into(), JobKind::Service, 1, TaskSpec::of(run));
    let (hash, blob) = spec.to_blob().expect("encodes");
    (blob, hash)
}

fn claim(job: JobId, index: u32, counter: u64) -> Claim {
    Claim {
        slot: SlotId { job, group: GroupName::main(), index },
        generation: Generation { counter: 1, spec: ContentHash::of(b"spec") },
        epoch: Epoch { counter, tender: 0 },
        state: ClaimState::Running,
        since: WallTime(counter),
        restarts: 0,
        paused: false,
        health: None,
        on_trial: false,
        ailing: None,
        last_restart: None,
        containers: Vec::new(),
        pod_times: None,
        address: None,
        readiness: None,
        items: Default::default(),
        gpus: Vec::new(),
    }
}

/// What can be seen of a state: of removed jobs no more than that.
#[derive(Debug, PartialEq)]
struct Seen {
    jobs: BTreeMap<JobId, JobIntent>,
    removed: BTreeSet<JobId>,
    specs: BTreeSet<ContentHash>,
    claims: Vec<(NodeId, Claim)>,
    outcomes: Vec<Outcome>,
    rounds: Vec<(WallTime, NodeId)>,
    names: Vec<String>,
}

fn seen(state: &State) -> Seen {
    let all = (1..=JOBS).map(|n| JobId::new([n; 16]));
    let is_removed = |job: &JobId| state.job(job).is_some_and(|intent| intent.removed);
    let removed: BTreeSet<_> = all.filter(is_removed).collect();
    let live = state.jobs().filter(|(job, _)| !removed.contains(job));
    let jobs: BTreeMap<_, _> = live.map(|(job, intent)| (*job, intent.clone())).collect();
    let specs = jobs.values().flat_map(|intent| &intent.generations);
    let specs = specs.map(|generation| generation.spec);
    let outcomes = state.all_outcomes().filter(|(_, it)| !removed.contains(&it.slot.job));
    Seen {
        specs: specs.filter(|hash| state.spec(hash).is_some()).collect(),
        claims: state.all_claims().map(|(node, claim)| (*node, claim.clone())).collect(),
        outcomes: outcomes.map(|(_, outcome)| outcome.clone()).collect(),
        rounds: jobs.keys().filter_map(|it| state.round(it)).map(|(it, by)| (it.at, by)).collect(),
        names: state.nodes().map(|(_, card)| card.name.clone()).collect(),
        jobs,
        removed,
    }
}

/// The same of everything that was ever written, read in one go.
fn remembered(hosts: [&Host; 2], cluster: ClusterId) -> Seen {
    let mut batches = hosts.map(|host| host.written.clone()).concat();
    batches.sort_by_key(|batch| (batch.log, batch.first));
    let contents = crate::store::journal::Contents { batches, ..Default::default() };
    let nobody = NodeId::new([0; NodeId::LENGTH]);
    let mut state = State::default();
    for (log, update) in learn(&contents, cluster, nobody, Suspects::default()).past {
        state.apply(log, update);
    }
    seen(&state)
}

fn run(seed: u64) {
    let dice = &mut StdRng::seed_from_u64(seed);
    let keys = [1, 2, 3].map(|n| Key::from_seed([n; 32]));
    let (cluster, chain) = Chain::found(&keys[0], 1);
    let invited =
        |key: &Key| chain.extend(&keys[0], &cluster, key.id(), Role::Member, 1).expect("short");
    let mut a = Host::new(keys[0].clone(), cluster, chain.clone());
    let mut b = Host::new(keys[1].clone(), cluster, invited(&keys[1]));
    for _ in 0..120 {
        let (one, other) = if dice.random_bool(0.5) { (&mut a, &mut b) } else { (&mut b, &mut a) };
        match dice.random_range(0..20) {
            0 => one.restart(),
            1 => one.checkpoint(),
            2 if dice.random_bool(0.5) => one.save_or_restore(other, dice),
            3..=8 => drop(one.pull(other, dice)),
            9 => one.unload(),
            _ => one.act(dice),
        }
    }
    while a.pull(&mut b, dice) || b.pull(&mut a, dice) {}
    let all = remembered([&a, &b], cluster);
    assert_eq!(seen(&a.state), all, "seed {seed}: a");
    assert_eq!(seen(&b.state), all, "seed {seed}: b");
    assert_eq!(a.hash(), b.hash(), "seed {seed}");

    // Twice: what was removed since the last checkpoint is kept until the next.
    for host in [&mut a, &mut b] {
        host.checkpoint();
        host.checkpoint();
        let me = host.key.id();
        assert_eq!(logs_of(&me, host.knowledge().held()).count(), 1, "seed {seed}");
    }
    while a.pull(&mut b, dice) || b.pull(&mut a, dice) {}
    let mut late = Host::new(keys[2].clone(), cluster, invited(&keys[2]));
    while late.pull(&mut a, dice) || late.pull(&mut b, dice) {}
    a.restart();
    while b.pull(&mut a, dice) || late.pull(&mut a, dice) {}
    while a.pull(&mut late, dice) || b.pull(&mut late, dice) {}
    let (of_a, of_b) = (seen(&a.state), seen(&b.state));
    assert_eq!((&of_a.jobs, &of_a.removed), (&all.jobs, &all.removed), "seed {seed}");
    assert_eq!((&of_a.specs, &of_a.outcomes), (&all.specs, &all.outcomes), "seed {seed}");
    assert_eq!(of_a.claims, all.claims, "seed {seed}");
    assert_eq!(of_a, of_b, "seed {seed}");
    assert_eq!(of_b, seen(&late.state), "seed {seed}: late");
    assert_eq!([a.hash(), b.hash()], [late.hash(); 2], "seed {seed}");
    let records = |batch: &Batch| batch.records.iter().flatten().cloned().collect::<Vec<_>>();
    let updates = a.kept().iter().flat_map(records).collect::<Vec<_>>();
    let is_old = |bytes: &Vec<u8>| {
        let (job, chapter) = match Record::decode(bytes) {
            Ok(Some(Record::Intent { job, chapter, .. })) => (job, chapter),
            Ok(Some(Record::FormerIntent { job, chapter, .. })) => (job, chapter),
            _ => return false,
        };
        all.jobs.get(&job).is_none_or(|it| chapter > 0 && chapter < it.oldest_chapter())
    };
    assert!(!updates.iter().any(is_old), "seed {seed}: changes that count no more are kept");
}

#[test]
fn who_forgets_knows_what_everybody_knows() {
    seeds().for_each(run);
}

#[test]
fn a_job_that_was_removed_a_while_ago_goes_with_the_first_checkpoint() {
    for (looks, jobs_left) in [(1, 1), (2, 0)] {
        let key = Key::from_seed([1; 32]);
        let (cluster, chain) = Chain::found(&key, 0);
        let mut host = Host::new(key, cluster, chain);
        host.append(vec![Entry::Edit { job: JobId::new([1; 16]), edit: Edit::Remove }]);
        let scribe = host.scribe.as_mut().expect("runs");
        (0..looks)
            .for_each(|_| scribe.age(scribe.ageing.0 + super::OLD_AFTER, &mut Round::default()));
        scribe.checkpoint(&mut Round::default()).expect("written");
        assert_eq!(scribe.knowledge.documents().removed().len(), jobs_left);
    }
}

#[test]
fn removed_jobs_leave_the_memory_without_a_write_unless_a_task_still_runs() {
    let key = Key::from_seed([1; 32]);
    let (cluster, chain) = Chain::found(&key, 0);
    let mut host = Host::new(key, cluster, chain);
    let jobs: Vec<_> = (0..super::UNLOAD_BATCH as u8).map(|n| JobId::new([n; 16])).collect();
    host.append(vec![Entry::Fact(Record::Claim(claim(jobs[0], 1, 1)))]);
    host.append(jobs.iter().map(|&job| Entry::Edit { job, edit: Edit::Remove }).collect());
    let before = (host.hash(), host.kept());
    for left in [&jobs[..], &jobs[..1]] {
        host.commit(|scribe, round| scribe.age(scribe.ageing.0 + super::OLD_AFTER, round));
        assert!(host.state.jobs().map(|(job, _)| job).eq(left));
        assert!(host.knowledge().documents().removed().iter().eq(left));
    }
    assert_eq!((host.hash(), host.kept()), before);
    host.checkpoint();
    host.restart();
    assert!(jobs.iter().all(|job| host.state.job(job).is_some_and(|intent| intent.removed)));
}

#[test]
fn who_got_half_a_checkpoint_of_a_writer_that_died_hears_the_rest_from_others() {
    let dice = &mut StdRng::seed_from_u64(1);
    let keys = [1, 2, 3, 4].map(|n| Key::from_seed([n; 32]));
    let (cluster, chain) = Chain::found(&keys[0], 1);
    let [mut writer, mut other, mut late, mut later] = keys.clone().map(|key| {
        let granted = chain.extend(&keys[0], &cluster, key.id(), Role::Member, 1).expect("short");
        Host::new(key, cluster, granted)
    });
    // More outcomes than one batch holds.
    let job = JobId::new([1; 16]);
    let outcome = |index| {
        let Claim { slot, generation, epoch, .. } = claim(job, index, 1);
        let (end, at) = (TaskEnd::Stopped, WallTime(1));
        Entry::Fact(Record::Outcome(Outcome {
            containers: Vec::new(),
            final_update: None,
            slot,
            generation,
            epoch,
            end,
            at,
            restarts: 0,
        }))
    };
    writer.append((0..=BATCH_RECORDS_MAX as u32).map(outcome).collect());
    while other.pull(&mut writer, dice) {}
    writer.checkpoint();
    let half = writer.kept().remove(0);
    late.commit(|scribe, round| _ = scribe.take(half.log.node, half, round));
    while late.pull(&mut other, dice) {}
    // And where it lives to send all of it.
    while later.pull(&mut writer, dice) {}
    let outcomes = |host: &Host| host.state.all_outcomes().count();
    assert_eq!([outcomes(&late), outcomes(&later)], [BATCH_RECORDS_MAX + 1; 2]);
}
