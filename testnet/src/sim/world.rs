//! One run: hosts, a network, a plan, and what happens in which order.
//!
//! Everything follows from the seed. This file performs the plan and shows the
//! judges the world; it must never decide what a host does.

pub(super) mod loss;

use std::rc::Rc;
use std::sync::OnceLock;

use gossip_core::fact::{Grants, NodeCard};
use gossip_core::grant::Chain;
use gossip_core::id::NodeId;
use gossip_core::lease::WITNESSES_MIN;
use gossip_core::resources::Resources;
use gossip_core::sign::Key;
use gossip_core::spec::{JobKind, OnLoss};
use starling_core::effect::Ask;
use starling_core::worker::memory::MemoryUse;

use super::act::{self, Act};
use super::air::{Air, Event, Mail};
use super::dice::Seeded;
use super::host::Host;
use super::jobs::{self, Job};
use super::judges::{Bench, Judge};
use super::mixed;
use super::rumours::Rumours;
use super::schedule::Plan;
use super::{
    END_AT, HEAL_AT, HEAL_MS_MAX, NODES_MAX, Options, Outcome, STOP_AT, Situation, WARM_UP, Weather,
};

/// The judges look this often once everything is healed.
const LOOK_MS: u64 = 100;

/// A user who has no answer after this long asks another node.
const PATIENCE_MS: u64 = 4000;

/// So often, then the user gives up.
const TRIES_MAX: u32 = 8;

/// Replicas are compared when nobody wrote for so long.
const QUIET_MS: u64 = 2500;

/// Clocks run wrong by up to this many millionths.
const DRIFT: u64 = 15_000;

pub(super) struct World {
    air: Air,
    hosts: Vec<Host>,
    jobs: Vec<Job>,
    /// One that comes last.
    urgent: Option<Job>,
    plan: Plan,
    acts: Vec<(u64, Act)>,
    rumours: Rumours,
    compared: bool,
}

impl World {
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let mut dice = Seeded::new(seed);
        let count = options.nodes.clamp(1, NODES_MAX);
        let (capacities, jobs) = if let Weather::Trial(specs) = &options.weather {
            jobs::of_trial(&mut dice, specs, count)
        } else if matches!(options.weather, Weather::Mixed) {
            (vec![mixed::CAPACITY; count], mixed::draw(&mut dice))
        } else {
            let capacities = jobs::capacities(&mut dice, count);
            let jobs = jobs::draw(&mut dice, &capacities);
            (capacities, jobs)
        };
        let plan = Plan::draw(&mut dice, &options.weather, count, jobs.len());
        let acts = plan.acts(options.only.as_ref());
        let urgent = jobs::urgent(&mut dice, &jobs);
        let cards = &cards()[..count];
        let peers: Rc<Vec<NodeId>> = Rc::new(cards.iter().map(|(node, _)| *node).collect());
        let hosts = cards.iter().zip(&capacities).enumerate().map(|(index, ((_, card), has))| {
            let is_late = acts.iter().any(|(_, it)| matches!(it, Act::Join(it) if *it == index));
            let card = NodeCard {
                chain: is_late
                    .then(|| invited(peers[index]))
                    .flatten()
                    .unwrap_or_else(|| card.chain.clone()),
                capacity: *has,
                pools: jobs::pools(),
                trusts_jobs: true,
                mirror_port: Some(1),
                labels: if matches!(options.weather, Weather::Mixed) {
                    mixed::labels(index)
                } else {
                    Default::default()
                },
                ..card.clone()
            };
            let rate = 1_000_000 - DRIFT + dice.range(0, 2 * DRIFT + 1);
            Host::new(index, Rc::clone(&peers), card, rate)
        });
        let hosts: Vec<_> = hosts.collect();
        let air =
            Air::new(dice, count, Bench::new(&options.weather), options.mutant, options.trace);
        let rumours = Rumours::new(seed);
        Self { air, hosts, jobs, urgent, plan, acts, rumours, compared: false }
    }

    pub(super) fn into_plan(self) -> Plan {
        self.plan
    }

    pub(super) fn run(mut self) -> Outcome {
        for (index, host) in self.hosts.iter_mut().enumerate() {
            host.is_absent =
                self.acts.iter().any(|(_, it)| matches!(it, Act::Join(it) if *it == index));
            host.start(&mut self.air);
        }
        self.air.after(WARM_UP, Event::WarmedUp);
        for (number, (at, _)) in self.acts.iter().enumerate() {
            self.air.after(*at, Event::Act(number));
        }
        self.air.after(HEAL_AT + LOOK_MS, Event::Look);
        self.air.after(0, Event::Rumours);
        while let Some(event) = self.air.next(END_AT) {
            self.happen(event);
        }
        self.air.bench.look_for_residue(END_AT, &self.hosts);
        self.air.bench.compare_promises(END_AT, &self.hosts);
        self.air.bench.compare_replicas(END_AT, &self.hosts);
        self.air.bench.compare_orders(END_AT, &self.hosts);
        self.air.bench.compare_exits(END_AT, &self.hosts);
        self.air.bench.compare_deliveries(END_AT, &self.hosts);
        self.outcome()
    }

    fn outcome(mut self) -> Outcome {
        for (at, what) in self.air.bench.capacity.take() {
            self.air.bench.complain(Judge::Capacity, at, what);
        }
        let bench = self.air.bench;
        Outcome {
            packets: self.air.packets,
            promised: bench.promises.promised(),
            reached: bench.reached,
            worst: bench.bounds.worst,
            worst_copies: bench.sight.worst(),
            heal_ms: bench.healing.took(),
            violations: bench.violations,
        }
    }

    fn happen(&mut self, event: Event) {
        let air = &mut self.air;
        match event {
            Event::Agent { host, start, mail } => {
                air.packets += u64::from(matches!(mail, Mail::Packet { .. }));
                self.hosts[host].receive(air, start, mail);
            }
            Event::Launched { host, boot, name, fails, service } => {
                self.hosts[host].launched(air, (boot, name), fails, service);
                self.look();
            }
            Event::Exits { host, boot, name, end } => {
                self.hosts[host].exits(air, boot, name, end);
                self.look();
            }
            Event::Due { host, boot, name } => {
                self.hosts[host].due(air, boot, &name);
                self.look();
            }
            Event::Act(number) => {
                let act = self.acts[number].1.clone();
                self.act(act);
            }
            Event::Rumours => {
                let nodes: Vec<_> = cards().iter().map(|(node, _)| *node).collect();
                self.rumours.spread(air, &self.hosts, &nodes);
                air.bench.compare_reboots(air.now, &self.hosts);
            }
            Event::Impatient { ask, tries } => self.ask(ask, tries),
            // Quotas, constraints and volumes keep some of the mixed jobs waiting on purpose.
            Event::WarmedUp if self.air.bench.is_mixed => {}
            Event::WarmedUp => {
                let room = self.room();
                self.air.bench.compare_first_placements(WARM_UP, &room);
            }
            Event::Look => {
                self.look();
                self.compare();
                self.air.after(LOOK_MS, Event::Look);
            }
        }
    }

    fn act(&mut self, act: Act) {
        let air = &mut self.air;
        air.note(None, || act.to_string());
        match act {
            Act::Spoil => air.links.spoil(),
            Act::Cut(pairs) => air.links.cut(&pairs),
            Act::Mend(pairs) => air.links.mend(&pairs),
            Act::KillAgent(host) => self.hosts[host].kill_agent(air),
            Act::KillHost(host) => self.hosts[host].kill_host(air),
            Act::Start(host) => self.hosts[host].start(air),
            Act::Freeze(host) => self.hosts[host].freeze(air),
            Act::Thaw(host) => self.hosts[host].thaw(air),
            Act::Clog(host) => self.hosts[host].clog(true),
            Act::Unclog(host) => self.hosts[host].clog(false),
            Act::Fill(host, is_full) => self.hosts[host].fill(air, is_full),
            Act::Hang(host, is_hung) => {
                if !is_hung {
                    air.bench.check_work_has_left(air.now, host);
                }
                self.hosts[host].hang(air, is_hung);
            }
            Act::Symptom(host, symptom, is_present) => {
                air.bench.harm.failed_disks.extend(symptom.is_disk_failure().then_some(host));
                self.hosts[host].observe(air, symptom, is_present)
            }
            Act::Leak(host) => self.leak(host),
            Act::Alone(fault) => {
                let present = self.hosts.iter().filter(|host| !host.is_absent).count();
                air.bench.begin_lone_fault(fault, present)
            }
            Act::FailSync(host) => self.hosts[host].fails_sync = true,
            Act::SetClock(host, ahead_ms) => self.hosts[host].ahead_ms = ahead_ms,
            Act::Join(host) => {
                air.bench.reach(Situation::Joined);
                self.hosts[host].is_absent = false;
                self.hosts[host].start(air);
            }
            Act::Retire(host) => {
                self.hosts[host].kill_host(air);
                self.hosts[host].is_absent = true;
            }
            Act::Remove(host) => self.remove(host),
            Act::Leave(host) => self.hosts[host].leave(air),
            Act::Describe(host, said) => self.hosts[host].describe(air, said),
            Act::Submit(job) => self.submit(job),
            Act::SetQuota => {
                let Job { id, spec } = mixed::quota();
                self.add_ask(Ask::Submit { job: id, spec: Box::new(spec) });
            }
            Act::Change(job) if air.bench.is_mixed => {
                let spec = &mut self.jobs[job].spec;
                if spec.kind == JobKind::Service {
                    *spec = mixed::updated(&mut air.dice, spec, true);
                    self.submit(job);
                }
            }
            Act::Change(job) => {
                self.jobs[job].spec = jobs::changed(&mut self.air.dice, &self.jobs[job].spec);
                self.submit(job);
            }
            Act::Settle => self.settle(),
            Act::Renew => self.renew(),
            Act::Stop(job) => {
                let ask = Ask::Stop(self.jobs[job].id);
                self.add_ask(ask);
            }
            Act::Heal => self.heal(),
            Act::StopAll => {
                let room = self.room();
                self.air.bench.compare_batches(STOP_AT, &room);
                self.air.bench.compare_updates(STOP_AT, &room);
                self.air.bench.end_gaps(STOP_AT);
                if self.air.bench.is_mixed {
                    self.air.bench.compare_services(STOP_AT, &self.hosts);
                }
                for job in 0..self.jobs.len() {
                    let ask = Ask::Stop(self.jobs[job].id);
                    self.add_ask(ask);
                }
            }
        }
    }

    /// Only the first host has the memory for a replacement.
    fn leak(&mut self, leaking: Option<usize>) {
        let (bench, limit) = (&mut self.air.bench, mixed::CAPACITY.memory_bytes);
        let tasks = leaking.into_iter().flat_map(|host| self.hosts[host].tasks.names());
        let task = tasks
            .map(|(id, _)| id)
            .find(|id| bench.sight.is_service(&id.slot.job) && bench.runs_anywhere(&id.slot));
        bench.harm.leak = task.as_ref().map(|id| id.slot.clone());
        for (index, host) in self.hosts.iter_mut().enumerate() {
            let own = task.iter().filter(|_| leaking == Some(index));
            let tasks = own.map(|id| (id.clone(), (limit / 2, limit / 2))).collect();
            let available = if index == 0 || task.is_none() { limit } else { limit / 4 };
            host.measure(&mut self.air, MemoryUse { limit, available, tasks });
        }
    }

    fn heal(&mut self) {
        self.air.links.heal();
        for host in &mut self.hosts {
            host.clog(false);
            host.thaw(&mut self.air);
            host.start(&mut self.air);
            host.describe(&mut self.air, act::open());
            host.fill(&mut self.air, false);
        }
        let items =
            self.hosts.iter().filter(|host| !host.is_absent).flat_map(|host| host.journal.items());
        self.air.bench.sight.learn_again(items.map(|item| &**item));
        let Some(gone) = self.hosts.iter().position(|host| host.is_absent) else { return };
        self.air.bench.reach(Situation::Bereft);
        // What waits for a host goes on by a user's word alone.
        let mut specs = self.jobs.iter().map(|job| &job.spec);
        if specs.any(|spec| {
            spec.on_loss == OnLoss::Wait
                || spec.is_declared_once()
                || spec.groups.iter().any(|it| spec.waits_for_volumes(it))
        }) {
            self.remove(gone);
        }
    }

    fn remove(&mut self, host: usize) {
        self.air.bench.homes.abandoned.insert(host);
        self.add_ask(Ask::RemoveNode { node: self.hosts[host].me(), grants: Grants::Keep });
    }

    fn submit(&mut self, job: usize) {
        let Job { id, spec } = &self.jobs[job];
        let ask = Ask::Submit { job: *id, spec: Box::new(spec.clone()) };
        self.add_ask(ask);
    }

    /// Of what was asked for apart people choose what all nodes do meanwhile.
    fn settle(&mut self) {
        let sight = &self.air.bench.sight;
        let apart = |(number, job): (usize, &Job)| Some((number, sight.merged(&job.id)?));
        let apart: Vec<_> = self.jobs.iter().enumerate().filter_map(apart).collect();
        for (job, mut spec) in apart {
            self.air.bench.reach(Situation::Conflict);
            // A word that changes no copy.
            spec.labels.insert("settled".to_owned(), String::new());
            self.jobs[job].spec = spec;
            self.submit(job);
        }
    }

    /// As many copies as there are, whichever of the changes before this one won.
    fn renew(&mut self) {
        let sight = &self.air.bench.sight;
        let services = self.jobs.iter().enumerate().filter_map(|(number, job)| {
            let spec = sight.spec(&job.id).filter(|spec| spec.kind == JobKind::Service)?;
            Some((number, spec.clone()))
        });
        let services: Vec<_> = services.collect();
        for (job, spec) in services {
            // A rollback needs a good version to return to.
            let is_first_update = self.air.bench.sight.has_one_version(&self.jobs[job].id);
            self.jobs[job].spec = match self.air.bench.is_mixed {
                true => mixed::updated(&mut self.air.dice, &spec, is_first_update),
                false => jobs::renewed(&mut self.air.dice, &spec),
            };
            self.submit(job);
        }
        if let Some(job) = self.urgent.take() {
            self.jobs.push(job);
            self.submit(self.jobs.len() - 1);
        }
    }

    fn add_ask(&mut self, ask: Ask) {
        let number = self.air.bench.promises.add(ask);
        self.ask(number, 0);
    }

    /// A user turns to some node that is up, again and again until answered.
    fn ask(&mut self, ask: usize, tries: u32) {
        if self.air.bench.promises.is_answered(ask) || tries >= TRIES_MAX {
            return;
        }
        let only = self.air.bench.promises.ask(ask).and_then(|ask| self.only_host(&ask));
        let hosts = (0..self.hosts.len()).filter(|host| only.is_none_or(|only| only == *host));
        let up: Vec<_> = hosts.filter(|host| self.hosts[*host].answers()).collect();
        if !up.is_empty() {
            let host = up[self.air.dice.index(up.len())];
            self.air.note(Some(host), || format!("is asked {ask}"));
            self.hosts[host].receive(&mut self.air, None, Mail::Ask(ask));
        }
        self.air.after(PATIENCE_MS, Event::Impatient { ask, tries: tries + 1 });
    }

    /// Where a job is submitted that must never run twice: whoever turned to another host with it,
    /// across a cut, would have asked for just that.
    fn only_host(&self, ask: &Ask) -> Option<usize> {
        let Ask::Submit { job, spec } = ask else { return None };
        let place = usize::from(job.as_bytes()[0]) % self.hosts.len();
        let is_pinned = spec.on_loss == OnLoss::NeverTwice && self.hosts.len() < WITNESSES_MIN;
        ((spec.on_loss == OnLoss::Wait || is_pinned) && self.air.now < HEAL_AT).then_some(place)
    }

    fn room(&self) -> Vec<Resources> {
        self.hosts.iter().map(|it| it.capacity().saturating_sub(&it.tasks.used())).collect()
    }

    fn look(&mut self) {
        // These judges assume that a task may run wherever it fits.
        if self.air.now > HEAL_AT && self.air.now < STOP_AT && !self.air.bench.is_mixed {
            let room = self.room();
            self.air.bench.compare(self.air.now, &room);
            self.air.bench.compare_priorities(self.air.now, &self.hosts, &room);
            self.air.bench.compare_joined(self.air.now, &room);
        }
    }

    fn compare(&mut self) {
        let (now, bench) = (self.air.now, &mut self.air.bench);
        let quiet = bench.written_at + QUIET_MS < now;
        if !self.compared && quiet && now > HEAL_AT + HEAL_MS_MAX && now < STOP_AT {
            self.compared = true;
            bench.compare_replicas(now, &self.hosts);
            bench.compare_orders(now, &self.hosts);
            bench.compare_views(now, &self.hosts);
        }
    }
}

/// Nodes as every run has them: making keys is slow.
fn cards() -> &'static [(NodeId, NodeCard)] {
    static CARDS: OnceLock<Vec<(NodeId, NodeCard)>> = OnceLock::new();
    CARDS.get_or_init(|| {
        let seeds = 1..=u8::try_from(NODES_MAX).unwrap_or(u8::MAX);
        seeds.map(card).collect()
    })
}

fn card(number: u8) -> (NodeId, NodeCard) {
    let key = Key::from_seed([number; 32]);
    let card = NodeCard::of(format!("h{number}"), Chain::found(&key, 0).1);
    (key.id(), card)
}

/// The grant of a node that joins, from a member that takes no part in the run.
fn invited(node: NodeId) -> Option<Chain> {
    let key = Key::from_seed([0; 32]);
    let (cluster, chain) = Chain::found(&key, 0);
    chain.extend(&key, &cluster, node, chain.links().first()?.role, 0).ok()
}
