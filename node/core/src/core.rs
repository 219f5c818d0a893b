//! The node as one machine: everything it knows, in; everything it does, out.
//!
//! Organs share it: `placing` drives tenders for what is wanted, `answering` bids, `offering` and
//! `drawing` bind an array's tasks late, `recording` writes down who bid what, `holding` looks
//! after what this node claimed, `giving` hands on what it cannot start, `seeking` asks for room
//! where all are full and `preempting` makes some, `rolling` makes way for updates, `seating`
//! keeps copies single, `following` has jobs wait for others, `gathering` tasks for each other,
//! `timing` begins what is due, `leasing` has copies ask before they run, `asking` answers users,
//! `describing` hears what they say of this node, `emptying` drains it, `checking` hears how tasks are,
//! `parting` sees members go, `judging` hears whom
//! the watch doubts, `losing` counts what was lost, `balancing` moves copies, `reseating`
//! replaces witnesses, `sidecars` keeps tasks beside a copy's first. Their rules live in the
//! machines they use; this file only routes. What a node says to itself takes the same road as what
//! others say.

mod adverts;
mod answering;
mod asking;
mod balancing;
mod bounding;
mod checking;
mod clearing;
mod describing;
mod doubling;
mod drawing;
mod emptying;
mod following;
mod gathering;
mod giving;
mod holding;
mod homing;
mod joining;
mod judging;
pub(crate) mod leading;
mod learning;
mod leasing;
mod looking;
mod losing;
mod noting;
mod offering;
mod parting;
mod placing;
mod preempting;
mod recording;
mod reseating;
mod restoring;
mod returning;
mod reverting;
mod rolling;
mod seating;
mod seeking;
mod sidecars;
mod takers;
#[cfg(test)]
pub(crate) mod tests;
mod timing;
mod waking;
mod yielding;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use gossip_core::advert::Advert;
use gossip_core::by_node::ByNode;
use gossip_core::constraint::Place;
use gossip_core::fact::{Entry, NodeCard, OPEN_CLAIMS_MAX, Record, TaskEnd, Update};
use gossip_core::id::{ClusterId, JobId, NodeId};
use gossip_core::labels::Labels;
use gossip_core::log::LogId;
use gossip_core::market::Message;
use gossip_core::moment::Moment;
use gossip_core::resources::Resources;
use gossip_core::room::Room;
use gossip_core::slot::{Epoch, Generation};
use gossip_core::spec::JobSpec;
use gossip_core::state::State;
use gossip_core::twin::Twin;

use crate::allocation::Allocation;
use crate::bidder::{Bidder, Lacks, Trust};
use crate::driver::Drive;
use crate::effect::{Dice, Effect, Input, Now, Ticket};
use crate::event::What;
use crate::gpus::Gpu;
use crate::lease::Witness;
use crate::ledger::{AllocationId, Ledger};
use crate::lines::Lines;
use crate::liveness::{Liveness, Verdict};
use crate::verdicts::Verdicts;

pub use self::sidecars::SidecarFinds;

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

/// What a call was about, kept for its award.
#[derive(Clone, Debug)]
struct Called {
    generation: Generation,
    spec: JobSpec,
    /// The spec as bytes, where the log has not brought it yet.
    blob: Vec<u8>,
}

/// The whole node.
#[derive(Debug)]
pub struct Core {
    me: NodeId,
    card: NodeCard,
    state: State,
    liveness: Liveness,
    verdicts: Verdicts,
    adverts: ByNode<Arc<Advert>>,
    bidder: Bidder,
    allocations: BTreeMap<AllocationId, Allocation>,
    drives: BTreeMap<JobId, Drive>,
    lines: Lines,
    rounds: recording::Rounds,
    draws: drawing::Draws,
    moves: balancing::Moves,
    silent: BTreeSet<NodeId>,
    seats: seating::Seats,
    leases: leasing::Leases,
    panels: reseating::Panels,
    asks: asking::Asks,
    tickets: Ticket,
    dirty: BTreeMap<JobId, Moment>,
    looked: BTreeMap<JobId, Moment>,
    /// When it was last looked for jobs that ended long ago.
    cleared: Moment,
    own_mail: VecDeque<Message>,
    called: BTreeMap<Epoch, Called>,
    drivers_waiting: BTreeMap<Epoch, NodeId>,
    given_back: giving::GivenBack,
    ways: preempting::Ways,
    doubles: doubling::Doubles,
    published: Option<(Moment, Resources, u32)>,
    /// How far other nodes' clocks are ahead of this one, in milliseconds, and when they were.
    clocks: ByNode<(i64, Moment)>,
    heard_since: Option<Moment>,
    draining: bool,
    emptying: Option<emptying::Emptying>,
    room: Room,
    twin: Option<Twin>,
    is_rescued: bool,
    restored: Option<restoring::Restored>,
    started: Moment,
    settle_until: Moment,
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
        let capacity = identity.card.capacity;
        let trust = if identity.card.trusts_jobs { Trust::Given } else { Trust::Withheld };
        let (id, name, labels) = (identity.node, identity.card.name.clone(), Labels::new());
        let place = Place { id, name, labels };
        let ledger = Ledger::new(capacity, identity.gpus);
        let is_new = state == State::default() && !identity.is_rescued;
        let witness = Witness::new(Some(now.moment).filter(|_| !is_new));
        let mut core = Self {
            me: identity.node,
            card: identity.card,
            liveness: Liveness::new(state.by_node()),
            verdicts: Verdicts::default(),
            adverts: state.by_node(),
            bidder: Bidder::new(ledger, trust, identity.lacks, place),
            allocations: BTreeMap::new(),
            drives: BTreeMap::new(),
            lines: Lines::default(),
            rounds: recording::Rounds::default(),
            draws: drawing::Draws::default(),
            moves: balancing::Moves::default(),
            silent: BTreeSet::new(),
            seats: seating::Seats::default(),
            leases: leasing::Leases::new(witness),
            panels: reseating::Panels::default(),
            asks: asking::Asks::default(),
            tickets: 0,
            dirty: BTreeMap::new(),
            looked: BTreeMap::new(),
            cleared: now.moment,
            own_mail: VecDeque::new(),
            called: BTreeMap::new(),
            drivers_waiting: BTreeMap::new(),
            given_back: giving::GivenBack::default(),
            ways: preempting::Ways::default(),
            doubles: doubling::Doubles::new(now),
            published: None,
            clocks: state.by_node(),
            heard_since: None,
            draining: false,
            emptying: None,
            room: Room::default(),
            twin: None,
            is_rescued: identity.is_rescued,
            restored: identity.is_restored.then(Default::default),
            started: now.moment,
            settle_until: now.moment + SETTLE_FOR,
            state,
        };
        core.stay_described(now);
        let others: Vec<_> = core.others().collect();
        for node in &others {
            core.liveness.watch(*node, now.moment);
        }
        if others.is_empty() {
            core.settle_until = now.moment;
        }
        let mut holdings = core.restore(now, found);
        let rest = holdings.split_off(holdings.len().min(OPEN_CLAIMS_MAX));
        let open = Record::Open { card: core.card.clone(), holdings };
        let rest = rest.into_iter().map(Record::Claim);
        core.append(std::iter::once(open).chain(rest).map(Entry::Fact).collect(), out);
        core.restore_sidecars(now, sidecars);
        core.finish_found(now, found, out);
        core.go_on_making_way(now, out);
        core.read_notes(now, out);
        if core.is_outcast() {
            core.stop_all(now, out);
        }
        let jobs: Vec<_> = core.state.jobs().map(|(job, _)| *job).collect();
        for job in jobs.into_iter().chain(core.card.votes.keys().copied()) {
            core.dirty.insert(job, now.moment);
        }
        core
    }

    /// Takes one input whole. Effects are to be performed in order.
    pub fn handle(&mut self, now: Now, dice: &mut dyn Dice, input: Input, out: &mut Vec<Effect>) {
        self.judge(now, out);
        self.route(now, dice, input, out);
        loop {
            self.draw(now, out);
            self.look(now, dice, out);
            let Some(message) = self.own_mail.pop_front() else { break };
            self.market(now, self.me, message, out);
        }
        self.publish(now, out);
    }

    fn route(&mut self, now: Now, dice: &mut dyn Dice, input: Input, out: &mut Vec<Effect>) {
        match input {
            Input::Updates(updates) => self.learn_all(now, updates, out),
            Input::Durable(ticket) => {
                self.claims_durable(now, ticket, out);
                self.outweighed(now, ticket, out);
                self.ask_durable(ticket, out);
            }
            Input::Refused { ticket, reason } => {
                self.claims_refused(ticket, out);
                self.not_outweighed(ticket);
                self.ask_refused(ticket, reason, out);
            }
            Input::Persisted { ticket, by } => self.ask_persisted(ticket, by, out),
            Input::Advert(advert) => self.advert(now, advert, out),
            Input::Heard(node) => self.hear(now, node, out),
            Input::HeardAll(nodes) => {
                nodes.into_iter().for_each(|node| self.hear(now, node, out));
                self.tick(now, dice, out);
            }
            Input::Listening(addresses) => self.listens(addresses, out),
            Input::Judged(verdict) => self.judged(now, verdict, out),
            Input::Market { from, message } => {
                self.hear(now, from, out);
                self.market(now, from, message, out);
            }
            Input::Asked { request, ask, ack } => self.asked(now, (request, ack), ask, out),
            Input::Started(id) => self.started(now, &id, out),
            Input::Held { id, paused } => self.held(&id, paused, out),
            Input::Checked { id, concern, health } => {
                self.checked(now, &id, (concern, health), out)
            }
            Input::Ended { id, end } => self.ended(now, &id, end, out),
            Input::NotHere { id, end } => self.not_here(now, &id, end, out),
            Input::Sidecar { id, name, start, end } => {
                self.sidecar(now, (&id, &name, start), end, out)
            }
            Input::Stock(stock) => self.bidder.stock = stock,
            Input::Fetched { id, of, is_here } => self.fetched(now, &id, of, is_here),
            Input::Room(room) => self.has_room(now, room, out),
            Input::Twin(twin) => self.meet_twin(now, twin, out),
            Input::Slept(by) => {
                self.slept(by);
                self.withdraw_offers();
            }
            Input::Drain => self.drain(now, out),
            Input::Away => self.go_away(out),
            Input::Tick => self.tick(now, dice, out),
        }
    }

    /// The merged state, for views.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The node this is.
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// What this node bids with.
    pub(crate) fn bidder(&self) -> &Bidder {
        &self.bidder
    }

    /// This node's resources, for views and judges.
    pub fn ledger(&self) -> &Ledger {
        &self.bidder.ledger
    }

    /// What is placed on this node.
    pub fn allocations(&self) -> &BTreeMap<AllocationId, Allocation> {
        &self.allocations
    }

    /// Whether a node is thought to be gone.
    pub fn is_lost(&self, node: &NodeId) -> bool {
        *node != self.me && (self.liveness.is_lost(node) || self.state.is_out(node))
    }

    /// How long a node has been silent.
    pub fn silence(&self, node: &NodeId, now: Moment) -> Option<Duration> {
        if *node == self.me { Some(Duration::ZERO) } else { self.liveness.silence(node, now) }
    }

    /// The newest advert of a node.
    pub fn advert_of(&self, node: &NodeId) -> Option<&Advert> {
        self.adverts.get(node).map(Arc::as_ref)
    }

    /// Whether nothing of this node's work is left after a drain.
    pub fn is_drained(&self) -> bool {
        self.draining && self.allocations.is_empty()
    }

    /// What the disk has for this node's log.
    pub fn room(&self) -> Room {
        self.room
    }

    /// Why no call at all is answered with bids, where that is so.
    pub fn declines_all(&self) -> Option<&'static str> {
        let told = "it was told to take none: `starling node uncordon` ends that";
        self.hindrance().or(self.card.cordoned.then_some(told))
    }

    /// Why this node could not take work if it wanted to.
    fn hindrance(&self) -> Option<&'static str> {
        if self.draining {
            Some("it is shutting down")
        } else if self.is_outcast() {
            Some("it was removed from its cluster")
        } else if self.twin.is_some() {
            Some("another agent has its key")
        } else if self.is_rescued {
            Some("its journal was damaged, and others have yet to say what was in it")
        } else {
            (self.room != Room::Enough).then_some("its disk is full")
        }
    }

    /// Whether a node is known to take no work.
    pub(crate) fn declines(&self, node: &NodeId) -> bool {
        if *node == self.me {
            return self.declines_all().is_some();
        }
        self.adverts.get(node).is_some_and(|advert| !advert.bidding)
    }

    fn has_room(&mut self, now: Now, room: Room, out: &mut Vec<Effect>) {
        if room == Room::Enough {
            self.mark_own(now);
        }
        self.room = room;
        // It is said with the next step.
        self.published = None;
        if room == Room::Nothing {
            self.asks_stuck(out);
        }
    }

    /// Everybody else is told that this node is back soon.
    fn go_away(&mut self, out: &mut Vec<Effect>) {
        self.write_rounds(out);
        let for_ms = u32::try_from(crate::liveness::AWAY_MAX.as_millis()).unwrap_or(u32::MAX);
        for to in self.alive().into_iter().filter(|to| *to != self.me) {
            out.push(Effect::Send { to, message: Message::Away { for_ms } });
        }
    }

    fn others(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        self.state.nodes().map(|(node, _)| *node).filter(|node| *node != self.me)
    }

    /// Those who may answer: neither lost, nor known to be unable to.
    fn alive(&self) -> BTreeSet<NodeId> {
        let is_gone = |node: &NodeId| self.is_lost(node) || self.verdicts.cannot_answer(node);
        let mut alive: BTreeSet<_> = self.others().filter(|node| !is_gone(node)).collect();
        alive.insert(self.me);
        alive
    }

    fn running(&self) -> u32 {
        u32::try_from(self.allocations.values().filter(|it| it.has_task()).count())
            .unwrap_or(u32::MAX)
    }

    fn append(&mut self, entries: Vec<Entry>, out: &mut Vec<Effect>) -> Ticket {
        self.tickets += 1;
        out.push(Effect::Append { ticket: self.tickets, entries });
        self.tickets
    }

    fn send(&mut self, to: NodeId, message: Message, out: &mut Vec<Effect>) {
        if to == self.me {
            self.own_mail.push_back(message);
        } else {
            out.push(Effect::Send { to, message });
        }
    }

    fn judge(&mut self, now: Now, out: &mut Vec<Effect>) {
        let (mut verdicts, listened_since) = (Vec::new(), self.liveness.listens_since());
        self.liveness.step(now.moment, &mut verdicts);
        if self.liveness.listens_since() != listened_since {
            self.withdraw_offers();
        }
        for verdict in verdicts {
            self.opinion(now, verdict, out);
        }
    }

    fn opinion(&mut self, now: Now, verdict: Verdict, out: &mut Vec<Effect>) {
        let (node, what) = match verdict {
            Verdict::Lost(node) => (node, What::NodeLost { node }),
            Verdict::Back(node) => (node, What::NodeBack { node }),
        };
        out.push(Effect::Tell(what));
        let jobs: BTreeSet<_> =
            self.state.holdings(&node).into_iter().map(|claim| claim.slot.job).collect();
        self.mark(now, jobs);
        self.mark_panels(now, &node);
        if matches!(verdict, Verdict::Back(_)) {
            self.withdraw_offers();
            self.poke(now);
        }
    }

    fn hear(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        if node == self.me || self.state.is_out(&node) {
            return;
        }
        self.heard_since.get_or_insert(now.moment);
        self.restored.iter_mut().for_each(|it| it.hear(node, now.moment));
        if let Some(verdict) = self.liveness.hear(node, now.moment) {
            self.opinion(now, verdict, out);
        }
    }

    fn tick(&mut self, now: Now, dice: &mut dyn Dice, out: &mut Vec<Effect>) {
        self.bidder.ledger.lapse(now.moment);
        self.tick_holdings(now, out);
        self.tick_sidecars(now, out);
        self.tick_trials(now, out);
        self.tick_leases(now, dice, out);
        self.tick_tenders(now, out);
        self.tick_silent(now);
        self.tick_restored();
        self.tick_asks(now, out);
        self.empty(now, out);
        self.tick_remains(now, out);
        self.tick_rounds(now, out);
    }

    fn market(&mut self, now: Now, from: NodeId, message: Message, out: &mut Vec<Effect>) {
        match message {
            Message::Call(call) => self.called(now, from, &call, out),
            Message::Award { epoch, .. } | Message::Release { epoch }
                if self.draws.holds_for(&epoch) => {}
            Message::Award { epoch, indices } => self.awarded(now, from, epoch, &indices, out),
            Message::Release { epoch } => self.bidder.release(&from, &epoch),
            Message::Answer(answer) => self.answered(now, from, answer, out),
            Message::Claimed { epoch, indices } => {
                self.confirmed(now, from, (epoch, indices, true), out);
            }
            Message::Refused { epoch, indices } => {
                self.confirmed(now, from, (epoch, indices, false), out);
            }
            Message::Away { for_ms } => {
                if self.liveness.excuse(from, now.moment, Duration::from_millis(for_ms.into())) {
                    out.push(Effect::Tell(What::NodeAway { node: from }));
                }
            }
            Message::Driving { job } => self.other_drives(now, from, job, out),
            Message::Probe { slot, rank, nonce } => self.probed(from, slot, rank, nonce, out),
            Message::Ready { slot, rank, nonce } => {
                self.winner_ready(now, from, &slot, rank, nonce, out);
            }
            Message::Lease(word) => self.about_lease(now, from, word, out),
            Message::Draw(word) => self.about_draw(now, from, word, out),
            Message::MakeWay(call) => self.give_way(now, &call, out),
        }
    }
}
