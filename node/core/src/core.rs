//! The node as one state machine: inputs in, effects out.
//!
//! `Core` routes each input and fixes the order of steps. All state is private to its owners.
//! An owner changes itself and the outbox, and reads the others by shared reference. To change
//! another owner it requests a `Change`. The one exception is inside `worker`: `Allocations`
//! calls `Bidding` directly to claim and free capacity.
//!
//! A message from this node to itself takes the same path as a message from a peer.

mod deadline;
mod membership;
mod messages;
mod queries;
mod reconcile;
mod requests;
mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod updates;
mod volumes;

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Entry, NodeCard, OPEN_CLAIMS_MAX, Record, TaskEnd, Update};
use gossip_core::id::{ClusterId, NodeId};
use gossip_core::log::LogId;
use gossip_core::market::Message;
use gossip_core::room::Room;
use gossip_core::state::State;

use crate::changes::Changed;
use crate::cluster::Cluster;
use crate::cluster::liveness::Verdict;
use crate::effect::{Dice, Effect, Input, Now};
use crate::event::What;
use crate::jobs::Jobs;
use crate::leases::Leases;
use crate::outbox::Outbox;
use crate::scheduler::Scheduler;
use crate::worker::Worker;
use crate::worker::bidder::Lacks;

use crate::worker::gpus::Gpu;
use crate::worker::ledger::AllocationId;

pub use crate::worker::allocations::sidecars::SidecarFinds;

/// An unchanged advert is said again this often: it is also a sign of life.
pub const ADVERT_EVERY: Duration = Duration::from_secs(1);

/// A changed one is not said sooner than this after the last.
pub const ADVERT_MIN_GAP: Duration = Duration::from_millis(50);

/// How long a restarted node waits to hear a peer before it starts again what it held.
pub const SETTLE_FOR: Duration = Duration::from_secs(3);

/// Who this node is.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its key.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// What it says of itself.
    pub card: NodeCard,
    /// The kinds of limits it cannot enforce.
    pub lacks: Lacks,
    /// Its GPUs.
    pub gpus: Vec<Gpu>,
    /// Whether it does not know what it wrote, and is to hear that from others before it starts
    /// once more. Until then it takes and places nothing: it would be placed twice.
    pub is_rescued: bool,
    /// Whether it came from a backup, and no start since was taken in by the others.
    pub is_restored: bool,
}

/// What was found of a task after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// It runs.
    Running,
    /// It ended while no agent looked.
    Ended(TaskEnd),
}

/// What was found of each, and its restarts: which one it is.
pub type Finds = BTreeMap<AllocationId, (u32, Found)>;

/// The whole node.
#[derive(Debug)]
pub struct Core {
    cluster: Cluster,
    jobs: Jobs,
    scheduler: Scheduler,
    worker: Worker,
    leases: Leases,
    outbox: Outbox,
    changed: Changed,
}

impl Core {
    /// A node that starts, with what its journal and its runtime remember.
    /// The first effect restates its holdings in a fresh log.
    pub fn start(
        now: Now,
        identity: Identity,
        past: Vec<(LogId, Update)>,
        found: &Finds,
        out: &mut Vec<Effect>,
    ) -> Self {
        Self::start_from(
            now,
            identity,
            past.into_iter().collect(),
            (found, &SidecarFinds::new()),
            out,
        )
    }

    /// The same, where what is remembered was merged already, and there may be sidecars.
    pub fn start_from(
        now: Now,
        identity: Identity,
        state: State,
        (found, sidecars): (&Finds, &SidecarFinds),
        out: &mut Vec<Effect>,
    ) -> Self {
        let cluster = Cluster::new(now, &identity, state);
        let mut core = Self {
            jobs: Jobs::new(now),
            scheduler: Scheduler::default(),
            worker: Worker::new(identity, &cluster, now),
            leases: Leases::new(&cluster, now),
            outbox: Outbox::new(cluster.me()),
            changed: Changed::default(),
            cluster,
        };
        core.recover(now, found, sidecars);
        core.outbox.flush(out);
        core
    }

    /// Takes one input whole. Effects are to be performed in order.
    pub fn handle(&mut self, now: Now, dice: &mut dyn Dice, input: Input, out: &mut Vec<Effect>) {
        self.changed = Changed::default();
        self.judge(now);
        self.route(now, dice, input);
        // Before any bid can take the reserved resources that a task has just freed.
        if self.worker.frameworks.has_reservations() {
            self.with_frameworks((now, dice), |it, step| {
                it.set_reserved_aside(step, &Default::default())
            });
        }
        loop {
            self.with_bidding(|it, cx, out| it.draw(cx, now, out));
            self.look(now, dice);
            let Some(message) = self.outbox.next_local_message() else { break };
            self.market(now, dice, self.cluster.me(), message);
        }
        if !self.worker.frameworks.is_idle() {
            self.with_frameworks((now, dice), |it, step| it.settle(step));
        }
        let ledger = &self.worker.bidding.bidder().ledger;
        self.cluster.publish(
            now,
            ledger.free(),
            ledger.capacity(),
            self.worker.allocations.running(),
            &mut self.outbox,
        );
        self.outbox.flush(out);
    }

    fn route(&mut self, now: Now, dice: &mut dyn Dice, input: Input) {
        match input {
            Input::Updates(updates) => self.learn_all(now, updates),
            Input::Durable(ticket) => {
                self.with_allocations(|it, cx, out| it.claims_durable(cx, now, ticket, out));
                self.with_allocations(|it, cx, out| it.outweighed(cx, now, ticket, out));
                self.jobs.ask_durable(&self.cluster, ticket, &mut self.outbox);
            }
            Input::Refused { ticket, reason } => {
                self.with_allocations(|it, cx, out| it.claims_refused(cx, ticket, out));
                self.worker.allocations.not_outweighed(ticket);
                self.jobs.ask_refused(ticket, reason, &mut self.outbox);
            }
            Input::Persisted { ticket, by } => {
                self.jobs.ask_persisted(&self.cluster, ticket, by, &mut self.outbox)
            }
            Input::Advert(advert) => self.advert(now, advert),
            Input::Heard(node) => self.hear(now, node),
            Input::HeardAll(nodes) => {
                nodes.into_iter().for_each(|node| self.hear(now, node));
                self.tick(now, dice);
            }
            Input::Listening(addresses) => self.cluster.listens(addresses, &mut self.outbox),
            Input::Judged(verdict) => {
                self.changed.nodes.insert(verdict.node);
                self.judged(now, verdict)
            }
            Input::Market { from, message } => {
                self.hear(now, from);
                self.market(now, dice, from, message);
            }
            Input::Asked { request, ask, ack } => self.asked(now, (request, ack), ask),
            Input::Started(id) => {
                self.with_allocations(|it, cx, out| it.started(cx, now, &id, out))
            }
            Input::Restart(id) => self.worker.allocations.restart(now, &id, &mut self.outbox),
            Input::Held { id, paused } => {
                self.worker.allocations.held(&id, paused, &mut self.outbox)
            }
            Input::Checked { id, concern, health } => self
                .with_allocations(|it, cx, out| it.checked(cx, now, &id, (concern, health), out)),
            Input::Ended { id, end } => {
                self.with_allocations(|it, cx, out| it.ended(cx, now, &id, end, out))
            }
            Input::NotHere { id, end } => {
                self.with_allocations(|it, cx, out| it.not_here(cx, now, &id, end, out))
            }
            Input::Sidecar { id, name, start, end } => self
                .with_allocations(|it, cx, out| it.sidecar(cx, now, (&id, &name, start), end, out)),
            Input::Pod(id, event) => {
                self.with_allocations(|it, cx, out| it.pod_event(cx, now, &id, event, out))
            }
            Input::Stock(stock) => self.worker.bidding.set_stock(stock),
            Input::Software(software) => self.cluster.report_software(software, &mut self.outbox),
            Input::Listeners(all) => {
                self.cluster.report(all, |card| &mut card.listeners, &mut self.outbox)
            }
            Input::Unmet(all) => self.cluster.report(all, |card| &mut card.unmet, &mut self.outbox),
            Input::Lacks(all) => self.cluster.report(all, |card| &mut card.lacks, &mut self.outbox),
            Input::Overlay(report) => self.cluster.report_overlay(*report, &mut self.outbox),
            Input::Fetched { id, of, is_here } => {
                self.with_allocations(|it, cx, out| it.fetched(cx, now, &id, of, is_here, out))
            }
            Input::Symptoms(symptoms) => {
                self.cluster.set_symptoms(symptoms);
                self.step_fitness(now);
            }
            Input::Memory(used) => self.worker.bidding.set_memory_use(used),
            Input::LinkDown => self.cluster.note_link_down(now.moment),
            Input::Room(room) => self.has_room(now, room),
            Input::Twin(twin) => self.meet_twin(now, twin),
            Input::Slept(by) => {
                self.worker.allocations.slept(by);
                self.scheduler.withdraw_offers();
            }
            Input::Framework(input) => {
                self.with_frameworks((now, dice), |it, step| it.handle(step, *input))
            }
            Input::Drain => self.drain(now),
            Input::Away => self.go_away(crate::cluster::liveness::AWAY_MAX),
            Input::AwayFor(absence) => self.go_away(absence),
            Input::Tick => self.tick(now, dice),
        }
    }

    fn has_room(&mut self, now: Now, room: Room) {
        self.cluster.set_room(room);
        self.step_fitness(now);
        if room == Room::Nothing {
            self.jobs.asks_stuck(&mut self.outbox);
        }
    }

    fn step_fitness(&mut self, now: Now) {
        if self.cluster.step_fitness(now.moment) {
            self.conditions_changed(now, self.cluster.me());
        }
    }

    fn conditions_changed(&mut self, now: Now, node: NodeId) {
        self.changed.add_node(self.cluster.state(), node);
        let jobs = self.cluster.state().unfinished_jobs();
        // A node with a failed disk neither keeps its tasks nor places any job.
        let jobs: Vec<_> =
            jobs.map(|(job, _)| *job).filter(|job| self.cluster.state().wants_any(job)).collect();
        self.mark(now, jobs);
        self.poke(now);
    }

    /// Everybody else is told that this node is back soon.
    fn go_away(&mut self, absence: Duration) {
        self.scheduler.write_rounds(&self.cluster, &mut self.outbox);
        let for_ms = u32::try_from(absence.as_millis()).unwrap_or(u32::MAX);
        for to in self.cluster.alive().into_iter().filter(|to| *to != self.cluster.me()) {
            self.outbox.push(Effect::Send { to, message: Message::Away { for_ms } });
        }
    }

    fn judge(&mut self, now: Now) {
        let (verdicts, was_paused) = self.cluster.step_liveness(now);
        if was_paused {
            self.scheduler.withdraw_offers();
        }
        for verdict in verdicts {
            self.opinion(now, verdict);
        }
    }

    fn opinion(&mut self, now: Now, verdict: Verdict) {
        let (node, what) = match verdict {
            Verdict::Lost(node) => (node, Some(What::NodeLost { node })),
            Verdict::Back(node) => (node, Some(What::NodeBack { node })),
            Verdict::GivenUp(node) => (node, None),
        };
        self.outbox.extend(what.map(Effect::Tell));
        self.changed.add_node(self.cluster.state(), node);
        self.mark_jobs_on(now, &node);
        self.mark_panels(now, &node);
        if matches!(verdict, Verdict::Back(_)) {
            self.scheduler.withdraw_offers();
            self.poke(now);
        }
    }

    fn hear(&mut self, now: Now, node: NodeId) {
        if let Some(verdict) = self.cluster.record_contact(now, node) {
            self.opinion(now, verdict);
        }
    }

    fn tick(&mut self, now: Now, dice: &mut dyn Dice) {
        self.step_fitness(now);
        self.worker.bidding.tick(now);
        self.with_allocations(|it, cx, out| it.tick(cx, now, out));
        for node in self.leases.tick(&self.cluster, now) {
            self.mark_jobs_on(now, &node);
        }
        self.with_allocations(|it, cx, out| it.tick_leases(cx, now, dice, out));
        self.with_scheduler(|it, cx, out| it.tick(cx, now, out));
        self.tick_restored(now);
        self.jobs.tick_asks(&self.cluster, now, &mut self.outbox);
        self.with_allocations(|it, cx, out| it.empty(cx, now, out));
        self.jobs.tick_remains(&self.cluster, now, &mut self.outbox);
        self.scheduler.tick_rounds(&self.cluster, now, &mut self.outbox);
    }

    /// Resumes from the journal and from the tasks that the runtime found.
    fn recover(&mut self, now: Now, found: &Finds, sidecars: &SidecarFinds) {
        let directories = self.cluster.stay_described();
        self.cluster.settle_overlay_block(now);
        self.heed_card(now);
        let mut holdings = self.with_allocations(|it, cx, _| it.restore(cx, now, found));
        self.recover_volumes(now, directories);
        let rest = holdings.split_off(holdings.len().min(OPEN_CLAIMS_MAX));
        let open = Record::Open { card: self.cluster.card().clone(), holdings };
        let rest = rest.into_iter().map(Record::Claim);
        self.outbox.append(std::iter::once(open).chain(rest).map(Entry::Fact).collect());
        self.worker.allocations.restore_sidecars(&self.cluster, now, sidecars);
        self.with_allocations(|it, cx, out| it.finish_found(cx, now, found, out));
        self.with_allocations(|it, cx, out| it.go_on_making_way(cx, now, out));
        self.read_notes(now);
        if self.cluster.is_outcast() {
            self.with_allocations(|it, cx, out| it.stop_all(cx, now, out));
        }
        let jobs: Vec<_> = self.cluster.state().jobs().map(|(job, _)| *job).collect();
        for job in jobs.into_iter().chain(self.cluster.card().votes.keys().copied()) {
            self.outbox.look_again(job, now.moment);
        }
    }
}
